//! Checks that a cluster can spare the data that a restore of set-aside data would replace.

use quorate_agent::BadInput;
use quorate_agent::home::{ClusterHome, is_host_home};
use quorate_cluster::{Disk, NodeName, quorum};
use quorate_home::NodeHome;
use quorate_home::aside;
use quorate_home::aside::SetAside;

use super::next_command;
use crate::access::{Result, refuse};

/// Returns an error if the cluster would have no quorum after `set_aside` is restored on `node`.
///
/// A set-aside is the data of a removed member, which cannot vote. So if the present data of the
/// node is replaced by it, the cluster loses the vote of the node's present member.
pub(crate) fn check_quorum_after_restore(
    node: &NodeName,
    home: &NodeHome,
    set_aside: &SetAside,
) -> Result<()> {
    let cluster = home.dir().parent().map(ClusterHome::new);
    let Some(cluster) = cluster.filter(|it| it.dir().join("cluster.json").exists()) else {
        return Ok(());
    };
    // The node has no vote that could be lost if it has no data, or if an earlier restore has
    // already replaced the data of its member.
    let was_restored = aside::member_before_restore(home)?.is_some();
    let has_vote = matches!(home.disk(), Disk::Holds(_)) && !was_restored;
    // No vote is lost either if the set-aside belongs to the node's present member.
    if !has_vote || home.read_stamp()?.is_some_and(|it| it.member == set_aside.member) {
        return Ok(());
    }
    if is_host_home(&cluster) {
        refuse!(
            "{node} has the data of a member, whose vote the cluster may need; if `quorate status` \
             shows a quorum on the other hosts, add --force"
        );
    }
    let nodes = cluster.nodes()?;
    let (mut other_votes, mut restored) = (0, Vec::new());
    for other in nodes.iter().filter(|it| *it != node) {
        let home = cluster.node_home(other);
        match aside::member_before_restore(&home)? {
            Some(member) => restored.push((other, home, member)),
            None => other_votes += usize::from(matches!(home.disk(), Disk::Holds(_))),
        }
    }
    if other_votes >= quorum(nodes.len()) {
        return Ok(());
    }
    let mut text = format!(
        "{node} has data that the cluster needs: without it {other_votes} of {} nodes have theirs, \
         which is no quorum",
        nodes.len()
    );
    // The other nodes whose data was replaced by an earlier restore can get their votes back.
    for (other, home, member) in restored {
        let previous_data =
            aside::list(&home)?.into_iter().rev().find(|set_aside| set_aside.member == member);
        if let Some(previous_data) = previous_data {
            let command = next_command::command_for_home(
                cluster.dir(),
                &format!("aside restore {other} {}", previous_data.name),
            );
            text.extend(["; ", &other.0, " gets its own back with: ", &command]);
        }
    }
    text += "; if the newer data is not wanted, add --force";
    Err(BadInput(text).into())
}
