//! Members of the former release and of this one, side by side under load, as during every upgrade.

use std::path::PathBuf;

use crate::durability::load::Load;
use crate::durability::nodes::Nodes;

#[test]
#[ignore = "needs the former release's program in QUORATE_FORMER: `make upgrade` builds it"]
fn a_cluster_of_the_former_release_is_upgraded_and_taken_back_under_load() {
    let former = std::env::var_os("QUORATE_FORMER").expect("QUORATE_FORMER names a program");
    let (former, this) = (PathBuf::from(former), PathBuf::from(env!("CARGO_BIN_EXE_quorate")));
    let nodes = Nodes::of(3).with_short_logs();
    nodes.all.iter().for_each(|node| node.use_program(&former));
    let nodes = nodes.run();
    let mut load = Load::start(&nodes.endpoints(), 8);
    load.goes_on(500, &nodes.all);
    let (a, b, c) = (&nodes.all[0], &nodes.all[1], &nodes.all[2]);
    for (node, program) in
        [(a, &this), (b, &this), (b, &former), (a, &former), (c, &this), (a, &this), (b, &this)]
    {
        let release = if *program == this { "this" } else { "the former" };
        node.stop();
        // More than the logs keep, so that a member of one release sends it a snapshot, and one of the
        // other release may lead.
        load.goes_on(1000, &nodes.all);
        node.use_program(program);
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
