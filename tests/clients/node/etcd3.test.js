// Node's client etcd3, on the cluster that etcdctl's variables name.

const assert = require('node:assert/strict');
const { createHash } = require('node:crypto');
const dns = require('node:dns/promises');
const { on, once } = require('node:events');
const { readFileSync } = require('node:fs');
const { mock, test } = require('node:test');
const { setImmediate } = require('node:timers/promises');
const etcd = require('etcd3');
const etcdUtil = require('etcd3/lib/util');

const { env } = process;

// If the response to a keep-alive arrives after its lease was revoked, etcd3 restarts the timeout that
// it has just cancelled. That timer would keep this process alive for the lease's TTL.
const { debounce } = etcdUtil;
etcdUtil.debounce = (milliseconds, action) => {
  const timer = debounce(milliseconds, action);
  let isCancelled = false;
  const restart = () => isCancelled || timer();
  restart.cancel = () => {
    isCancelled = true;
    timer.cancel();
  };
  return restart;
};

// Node does not accept an IP address as the name of a TLS server, and etcd3 ignores gRPC's option for
// another name when it logs in. So the members, which share an address, get the name in their certificate.
const endpoints = env.ETCDCTL_ENDPOINTS.split(',').map((endpoint) => new URL(endpoint));
const hosts = endpoints.map(({ protocol, port }) => `${protocol}//localhost:${port}`);
mock.method(dns, 'lookup', async () => [{ address: endpoints[0].hostname, family: 4 }]);

function connect(t, user = env.ETCDCTL_USER) {
  const options = { hosts };
  if (env.ETCDCTL_CACERT) {
    options.credentials = {
      rootCertificate: readFileSync(env.ETCDCTL_CACERT),
      certChain: readFileSync(env.ETCDCTL_CERT),
      privateKey: readFileSync(env.ETCDCTL_KEY),
    };
  }
  if (user) {
    const [username, password] = user.split(':');
    options.auth = { username, password };
  }
  const client = new etcd.Etcd3(options);
  t.after(() => client.close());
  return client;
}

test('keys are written, compared, listed and deleted', async (t) => {
  const keys = connect(t).namespace('keys/');
  const { header } = await keys.put('a').value('1');
  assert.equal(String((await keys.put('a').value('2').getPrevious()).value), '1');
  assert.equal(await keys.get('a').revision(header.revision), '1');
  assert.ok((await keys.if('a', 'Value', '==', '2').then(keys.put('b').value('3')).commit()).succeeded);
  await keys.put('a').touch();
  assert.deepEqual(await keys.getAll().strings(), { a: '2', b: '3' });
  assert.deepEqual(await keys.getAll().sort('Mod', 'Ascend').limit(1).keys(), ['b']);
  assert.equal((await keys.delete().all()).deleted, '2');
  assert.equal(await keys.getAll().count(), 0);
});

test('a watch sees a key come and go with its lease', async (t) => {
  const client = connect(t);
  const watcher = await client.watch().prefix('leased/').withPreviousKV().create();
  const [put, deleted] = [once(watcher, 'put'), once(watcher, 'delete')];
  const lease = client.lease(600);
  await lease.put('leased/a').value('1');
  assert.equal((await put)[0].lease, await lease.grant());
  assert.equal((await lease.keepaliveOnce()).TTL, '600');
  await lease.revoke();
  assert.equal(String((await deleted)[1].value), '1');
  await watcher.cancel();
  await assert.rejects(client.put('a').lease(await lease.grant()).exec(), etcd.EtcdLeaseInvalidError);
});

test('a keep-alive is answered although its stream is closed at once', async (t) => {
  const lease = connect(t).lease(600);
  const answered = once(lease, 'keepaliveSucceeded');
  await once(lease, 'keepaliveFired');
  await setImmediate();
  lease.release();
  assert.equal((await answered)[0].TTL, '600');
  await lease.revoke();
});

test('locks and software transactions exclude each other', async (t) => {
  const client = connect(t);
  await client.lock('lock').do(() => assert.rejects(client.lock('lock').acquire(), etcd.EtcdLockFailedError));
  await client.lock('lock').do(() => client.put('counter').value(0).exec());
  const increment = async (tx) => tx.put('counter').value((await tx.get('counter').number()) + 1);
  await Promise.all([1, 2, 3, 4].map(() => client.stm({ retries: 10 }).transact(increment)));
  assert.equal(await client.get('counter').number(), 4);
});

test('an observer sees the next candidate win', async (t) => {
  const election = connect(t).election('chair');
  const first = await election.campaign('first').wait();
  const observer = await election.observe();
  assert.equal(observer.leader(), 'first');
  const changes = on(observer, 'change');
  // A candidate of this client can miss a resignation that comes while it begins to wait.
  await first.resign();
  const second = await election.campaign('second').wait();
  for await (const [leader] of changes) {
    if (leader === 'second') break;
  }
  await observer.cancel();
  await second.resign();
});

test('the cluster is inspected and saved', async (t) => {
  const { cluster, maintenance } = connect(t);
  const { leader } = await maintenance.status();
  assert.ok((await cluster.memberList({})).members.some((member) => member.ID === leader));
  assert.deepEqual((await maintenance.alarm({ action: 'Get' })).alarms, []);
  await maintenance.defragment();
  // This client sends no token when it asks for a snapshot.
  if (env.ETCDCTL_USER) return;
  const file = Buffer.concat(await (await maintenance.snapshot()).map((chunk) => chunk.blob).toArray());
  assert.deepEqual(createHash('sha256').update(file.subarray(0, -32)).digest(), file.subarray(-32));
});

test('a user has the rights of its role', { skip: !env.ETCDCTL_USER }, async (t) => {
  // Each change of users or roles makes JWTs invalid, and this client does not log in again.
  const root = () => connect(t);
  await root().role('app').create();
  await root().role('app').grant({ permission: 'Readwrite', range: etcd.Range.prefix('app/') });
  await root().user('alice').create('first');
  await root().user('alice').addRole('app');
  assert.deepEqual((await root().user('alice').roles()).map((role) => role.name), ['app']);
  const alice = connect(t, 'alice:first');
  await alice.put('app/a').value('1');
  await assert.rejects(alice.get('other').exec(), etcd.EtcdPermissionDeniedError);
  await assert.rejects(root().user('alice').create('again'), etcd.EtcdUserExistsError);
  await root().user('alice').setPassword('second');
  await assert.rejects(connect(t, 'alice:first').get('app/a').exec(), etcd.EtcdAuthenticationFailedError);
  await root().role('app').delete();
  await assert.rejects(root().role('app').permissions(), etcd.EtcdRoleNotFoundError);
});
