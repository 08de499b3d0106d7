"""Two Python clients: aetcd, which uses gRPC and has no TLS, and etcd3gw for the JSON gateway."""

import asyncio
import hashlib
import io

import aetcd
import etcd3gw
import pytest
from cluster import HOST, PASSWORD


@pytest.mark.parametrize("security", ["plain", "auth"])
def test_aetcd_works(start_cluster, engine, security):
    cluster = start_cluster(engine, security)
    user = {"username": "root", "password": PASSWORD} if cluster.has_auth else {}

    async def check():
        async with aetcd.Client(HOST, cluster.members[0].port, **user) as client:
            await check_keys_and_watches(client)
            await check_leases_and_locks(client)
            await check_maintenance(client, cluster)

    asyncio.run(check())


async def check_keys_and_watches(client):
    watch = await client.watch_prefix(b"k/", prev_kv=True)
    await client.put(b"k/a", b"\0\xff")
    assert await client.replace(b"k/a", b"\0\xff", b"1")
    assert not await client.replace(b"k/a", b"\0\xff", b"2")
    ops = client.transactions
    succeeded, _ = await client.transaction([ops.version(b"k/a") > 1], [ops.put(b"k/b", b"2")], [])
    assert succeeded and (await client.get(b"k/b", serializable=True)).value == b"2"
    assert [it.value for it in await client.get_prefix(b"k/", "descend")] == [b"2", b"1"]
    assert [it.key for it in await client.get_range(b"k/a", b"k/b")] == [b"k/a"]
    assert (await client.delete(b"k/a", prev_kv=True)).prev_kv.value == b"1"
    assert (await client.delete_prefix(b"k/")).deleted == 1
    events = aiter(watch)
    assert [(await anext(events)).kind for _ in range(5)] == ["PUT"] * 3 + ["DELETE"] * 2
    await watch.cancel()
    await client.compact(3, physical=True)
    assert (await client.watch_once(b"k/b", start_revision=3)).kv.value == b"2"
    with pytest.raises(aetcd.RevisionCompactedError):
        await anext(aiter(await client.watch(b"k/a", start_revision=2)))


async def check_leases_and_locks(client):
    lease = await client.lease(600, lease_id=7)
    await client.put(b"leased", b"", lease=lease)
    assert (await lease.refresh()).TTL == await lease.granted_ttl() == 600
    assert await lease.keys() == [b"leased"]
    with pytest.raises(aetcd.DuplicateLeaseError):
        await client.lease(600, lease_id=7)
    await lease.revoke()
    assert await client.get(b"leased") is None
    async with client.lock(b"lock") as lock:
        assert await lock.is_acquired()
        assert not await client.lock(b"lock").acquire(timeout=0)
    assert await client.lock(b"lock").acquire()


async def check_maintenance(client, cluster):
    members = [member async for member in client.members()]
    assert {it.client_urls[0] for it in members} == {it.url for it in cluster.members}
    await members[0].update(members[0].peer_urls)
    assert (await client.status()).leader.name == cluster.leader().name
    await client.create_alarm(members[0].id)
    assert [alarm.member_id async for alarm in client.list_alarms()] == [members[0].id]
    assert len(await client.disarm_alarm(members[0].id)) == 1
    await client.defragment()
    file = io.BytesIO()
    await client.snapshot(file)
    assert hashlib.sha256(file.getvalue()[:-32]).digest() == file.getvalue()[-32:]


@pytest.mark.parametrize("security", ["plain", "tls", "tls+auth"])
def test_etcd3gw_works(start_cluster, engine, security):
    cluster = start_cluster(engine, security)
    client = etcd3gw.client(
        host=HOST,
        port=cluster.members[0].port,
        protocol=cluster.scheme,
        ca_cert=cluster.path("ca.pem"),
        cert_cert=cluster.path("client.pem"),
        cert_key=cluster.path("client.key"),
    )
    client.session.trust_env = False
    if cluster.has_auth:
        with pytest.raises(etcd3gw.exceptions.Etcd3Exception):
            client.get("k/a")
        user = {"name": "root", "password": PASSWORD}
        token = client.post(client.get_url("/auth/authenticate"), json=user)["token"]
        client.session.headers["Authorization"] = token
    assert client.status()["leader"] in [member["ID"] for member in client.members()]

    assert client.create("k/a", "1") and not client.create("k/a", "2")
    assert client.replace("k/a", "1", "2") and not client.replace("k/a", "1", "3")
    assert client.get("k/a", revision=2) == [b"1"]
    events, cancel = client.watch_prefix("k/", start_revision=3)
    try:
        assert next(events)["kv"]["value"] == b"2"
        # This client expects each response in one HTTP chunk, however large it is.
        large = b"x" * 200_000
        client.put("k/b", large)
        assert next(events)["kv"]["value"] == large
        assert [value for value, _ in client.get_prefix("k/", "descend")] == [large, b"2"]
        assert client.delete_prefix("k/") and not client.delete("k/a")
        assert next(events)["type"] == "DELETE"
    finally:
        cancel()

    lease = client.lease(600)
    client.put("leased", "v", lease)
    assert (lease.refresh(), lease.keys()) == (600, [b"leased"])
    assert 500 < lease.ttl() <= 600
    lease.revoke()
    assert (client.get("leased"), lease.refresh()) == ([], -1)
    with client.lock("lock") as lock:
        assert lock.is_acquired() and not client.lock("lock").acquire()
    assert client.lock("lock").acquire()
