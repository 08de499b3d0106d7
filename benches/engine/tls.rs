//! Measures how much TLS on the client and peer ports slows down each load.

use quorate_testkit::home::Home;
use quorate_testkit::member::{self, Member, found_together};
use quorate_testkit::spec::Addresses;

use crate::engine::{Engine, leader_among};
use crate::load::Load;
use crate::parts::Trial;
use crate::table::Goal::AtLeast;

pub(crate) fn slowdown(trial: &mut Trial) {
    let clusters = ["http", "https"].map(|scheme| BareCluster::start(trial.engine, scheme));
    for (row, load) in [
        ("get, 1 client", "range --key-space 10000"),
        ("get, 100 clients", "range --key-space 10000 --clients 100"),
        ("serializable get, 100 clients", "range --key-space 10000 --clients 100 --serializable"),
        ("1,000 watchers", "watch --watchers 1000"),
        ("put, 1 client", "put"),
        ("put, 100 clients", "put --clients 100"),
    ] {
        let load = format!("{load} --duration 500ms --insecure-skip-tls-verify");
        // The clusters take short turns, so that changes of the machine's speed affect both alike.
        let mut rates = [0.0; 2];
        for turn in (0..trial.options.seconds).flat_map(|_| [0, 1, 1, 0]) {
            rates[turn] += Load::run(&clusters[turn].leader_url, &load).rate();
        }
        trial.record(row, rates[1] / rates[0], "", AtLeast(0.85));
    }
}

/// Three members with 10,000 keys. They run without `quorate up`, so that they can have a second
/// client port in plain text, through which the leader is found.
struct BareCluster {
    leader_url: String,
    _members: [Member; 3],
    _home: Home,
    _addresses: Addresses,
}

impl BareCluster {
    fn start(engine: &Engine, scheme: &str) -> BareCluster {
        let (home, addresses) = (Home::new(), Addresses::claim());
        let hosts = [1, 2, 3].map(|it| addresses.host(it));
        let kind =
            if engine.is_embedded() { member::Engine::Embedded } else { member::Engine::Etcd };
        let mut members = hosts.each_ref().map(|host| {
            let mut member = Member::new(kind, host).below(home.dir());
            [member.client, member.peer] = [2379, 2380].map(|it| format!("{scheme}://{host}:{it}"));
            if !engine.is_embedded() {
                member.use_program(&engine.name);
            }
            member
        });
        found_together(&mut members);

        let plain_urls = hosts.map(|host| format!("http://{host}:2381"));
        for (member, plain_url) in members.iter().zip(&plain_urls) {
            let listen = format!("--listen-client-urls={},{plain_url}", member.client);
            match scheme {
                "https" => member.start(&[&listen, "--auto-tls", "--peer-auto-tls"]),
                _ => member.start(&[&listen]),
            };
        }
        let leader = leader_among(&plain_urls);
        Load::fill(&leader, 10_000);
        let leader_url = leader.replace("http", scheme).replace(":2381", ":2379");
        BareCluster { leader_url, _members: members, _home: home, _addresses: addresses }
    }
}
