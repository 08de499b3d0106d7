//! The child process that works on a home [as the member's user](quorate_home::as_member).

use std::io;

use quorate_home::as_member;
use quorate_home::aside::AsideTask;
use quorate_home::disk::ReadTask;
use serde::Deserialize;

use crate::recovery::RecoveryTask;

/// Any task that root delegates. Their names differ, so the name tells the kind.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum MemberTask {
    Read(ReadTask),
    Aside(AsideTask),
    Recovery(RecoveryTask),
}

/// Does what a parent has requested, and returns the answer for it.
///
/// # Errors
///
/// The request cannot be understood, or this process cannot be set up.
pub fn do_task_as_member(request: &str) -> io::Result<String> {
    as_member::serve(request, async |task, home, lock| match task {
        MemberTask::Read(task) => task.run(home),
        MemberTask::Aside(task) => task.run(home, lock),
        MemberTask::Recovery(task) => task.run(home, lock).await,
    })
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use quorate_cluster::{ClusterId, FoundingId, Member, MemberId, MemberList, Role};
    use serde::Serialize;

    use super::*;

    fn assert_arrives(task: impl Serialize + Debug, kind: &str) {
        let sent = serde_json::to_string(&task).unwrap();
        let received: MemberTask = serde_json::from_str(&sent).unwrap();
        assert_eq!(format!("{received:?}"), format!("{kind}({task:?})"));
    }

    #[test]
    fn the_child_reads_each_kind_of_task_as_the_parent_has_sent_it() {
        let cluster = ClusterId(u64::MAX);
        let member = Member {
            id: MemberId(u64::MAX),
            name: "a".to_owned(),
            peer_urls: vec!["http://a:2380".to_owned()],
            client_urls: Vec::new(),
            role: Role::Voter,
        };
        let members = MemberList { cluster, members: vec![member], leader: None };

        assert_arrives(ReadTask::Disk, "Read");
        assert_arrives(AsideTask::SetAnyDataAside, "Aside");
        assert_arrives(AsideTask::Retention(members, Some(FoundingId(1))), "Aside");
        assert_arrives(RecoveryTask::WriteRecoveryDraft(cluster, FoundingId(1)), "Recovery");
    }
}
