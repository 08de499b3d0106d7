//! Members of the former release and of this one, side by side under load, as during every upgrade.

use std::path::PathBuf;

use quorate_cluster::ExitKind;
use quorate_testkit::process::Ran;
use quorate_testkit::wire;

use crate::durability::load::Load;
use crate::durability::nodes::{Node, Nodes};

fn replace_member(through: &Node, id: u64, node: &Node) {
    for change in [format!("remove {id:x}"), format!("add {} --peer-urls={}", node.name, node.peer)]
    {
        let args = format!("--endpoints={} --command-timeout=20s member {change}", through.client);
        Ran::of("etcdctl", &args.split(' ').collect::<Vec<_>>()).ok();
    }
}

#[test]
#[ignore = "needs the former release's program in QUORATE_FORMER: `make upgrade` builds it"]
fn a_cluster_of_the_former_release_is_upgraded_and_taken_back_under_load() {
    let former = std::env::var_os("QUORATE_FORMER").expect("QUORATE_FORMER names a program");
    let (former, this) = (PathBuf::from(former), PathBuf::from(env!("CARGO_BIN_EXE_quorate")));
    let nodes = Nodes::of(3).with_short_logs().set("STRICT_RECONFIG_CHECK", false);
    nodes.all.iter().for_each(|node| node.use_program(&former));
    let nodes = nodes.run();
    let mut load = Load::start(&nodes.endpoints(), 8);
    load.goes_on(500, &nodes.all);
    // An upgrade from 0.1 that is given up half-way is taken back by replacing members, because that
    // release cannot read their stores. Later ones start from the data, beside the guard against etcd.
    let is_0_1 = Ran::of(former.to_str().unwrap(), &["--version"]).text().contains(" 0.1.");
    let (a, b, c) = (&nodes.all[0], &nodes.all[1], &nodes.all[2]);
    for (node, program) in
        [(a, &this), (b, &this), (b, &former), (a, &former), (c, &this), (a, &this), (b, &this)]
    {
        let release = if *program == this { "this" } else { "the former" };
        if *program == former && is_0_1 {
            // With a complete log, the former release would build its store again.
            node.wait_until_log_is_purged();
        }
        let id = wire::status(&node.client).unwrap().member;
        node.stop();
        // More than the logs keep, so that a member of one release sends it a snapshot, and one of the
        // other release may lead.
        load.goes_on(1000, &nodes.all);
        node.use_program(program);
        if *program == former && is_0_1 {
            nodes.start(node);
            node.ended().is(ExitKind::DataDamaged);
            node.wipe();
            replace_member(c, id, node);
        }
        nodes.start_as(node, "existing");
        node.serves();
        load.goes_on(200, &nodes.all);
        // Each member leads in its turn, since the leader is the one that is killed.
        let leader = nodes.leader();
        leader.kill_9();
        load.goes_on(200, &nodes.all);
        nodes.start(leader);
        nodes.all.iter().for_each(|it| it.serves());
        nodes.agree();
        let told = format!("{} runs {release} release", node.name);
        load.is_kept_by(&nodes.all.iter().collect::<Vec<_>>(), &told);
    }
    load.pause();
    nodes.agree();
    load.is_kept_by(&nodes.all.iter().collect::<Vec<_>>(), "at the end");
    eprintln!("{}", load.summary());
}
