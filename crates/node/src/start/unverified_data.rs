//! Decides whether a node that a person starts may run on data that could be a copy of another
//! node's. The stamp, a file in the node's home that says whose data it has, is missing or was
//! moved together with the data. The decision is a pure function of what
//! `data_origin` has found out.
//!
//! Such data is often the right one: containers are replaced and keep their volume, data
//! directories are moved and renamed, and an etcd that ran without `quorate` is continued with it.
//! But a copy of a volume looks the same and has the same IDs, and two members with one ID lose
//! acknowledged writes. Only the address at which the cluster reaches the member distinguishes the
//! original from the copy.
//!
//! ```text
//! member list of a quorum   the node's own peer URL             decision
//! another cluster           any                                 refuse: ClusterIdMismatch
//! the member is missing     any                                 refuse: Removed
//! the member is listed      as listed, and nobody answers       start from the data
//! the member is listed      another one, or somebody answers    refuse: StaleData
//! (no quorum answers)       as in the data                      start from the data
//! (no quorum answers)       another one, or unknown             refuse: StaleData, unless the user
//!                                                               trusts the data (`--trust-data`)
//! ```
//!
//! There is one exception: the only member of a cluster may start at a new address without
//! `--trust-data`. With an upstream etcd, its home must have been moved together with the data.

use quorate_cluster::{DataOwner, ExitKind, MemberList};

use super::decision::{Decision, refuse, refuse_other_cluster, refuse_removed_member};

/// What is known of the origin of data that could be this node's own or a copy of another node's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataOrigin {
    /// The cluster and the member that are written in the data.
    pub owner: DataOwner,
    /// The peer URLs of the data's member: those in the member list of a quorum, or else those that
    /// were known when the data was last used. Empty if they are unknown.
    pub peer_urls: Vec<String>,
    /// Whether this node is reached at one of these URLs.
    pub is_at_own_address: bool,
    /// A peer URL of the member or of this node at which another process answers already, if there
    /// is one.
    pub answering_url: Option<String>,
    /// Whether the user says that this is the member's only data (`--trust-data`).
    pub is_trusted: bool,
    /// Whether the member is known to be the only one of its cluster. It may then start at a new
    /// address, because people often give a single node another address without telling etcd, and
    /// there are no other members that could still use the old one.
    pub is_only_member: bool,
}

/// Decides for a node that advertises these peer URLs whether it may start from the data. `live` is
/// the member list that a quorum confirmed; `None` if no quorum answered.
pub(crate) fn decide_with_unverified_data(
    origin: &DataOrigin,
    advertised: &[String],
    live: Option<&MemberList>,
) -> Decision {
    let DataOrigin { owner, .. } = origin;
    let member = owner.member;
    let listed = match live {
        Some(list) if list.cluster != owner.cluster => return refuse_other_cluster(owner, list),
        Some(list) => match list.members.iter().find(|listed| listed.id == member) {
            Some(listed) => Some(listed),
            None => return refuse_removed_member(owner),
        },
        None => None,
    };

    if let Some(url) = &origin.answering_url {
        return refuse_stale(format!(
            "the data is of member {member}, which answers at {url} already: this is a copy of its \
             data, or it runs elsewhere as well. Two members with one ID would lose writes. To add \
             a member, start with an empty data dir after `etcdctl member add`"
        ));
    }

    match listed {
        Some(_) if origin.is_at_own_address => Decision::StartFromData { member },
        Some(listed) => refuse_stale(format!(
            "the data is of member {member}, which the cluster reaches at {}, and this node \
             advertises {}. If that member was moved here, tell the cluster first: etcdctl member \
             update {member} --peer-urls={1}",
            listed.peer_urls.join(","),
            advertised.join(",")
        )),
        None if origin.is_at_own_address || origin.is_trusted || origin.is_only_member => {
            Decision::StartFromData { member }
        }
        None => {
            let known_address = match origin.peer_urls.as_slice() {
                [] => "does not say where that member is reached".to_owned(),
                urls => format!("was written at {}", urls.join(",")),
            };
            refuse_stale(format!(
                "the data is of member {member} and {known_address}, this node advertises {}, and \
                 no quorum answers that could tell whether the member runs elsewhere. Start this node \
                 with its own data dir. Or, if the member was moved here and this is its only data, \
                 start it with --trust-data={member}. The other members go on using the old address \
                 until `etcdctl member update` changes it, which needs a quorum. If most members \
                 were moved, first give their hosts the old addresses again, in addition to the new \
                 ones, and then move one member after the other",
                advertised.join(",")
            ))
        }
    }
}

fn refuse_stale(detail: String) -> Decision {
    refuse(ExitKind::StaleData, detail)
}

#[cfg(test)]
mod tests {
    use quorate_cluster::{ClusterId, Member, MemberId, Role};

    use super::*;

    const HERE: &str = "http://10.0.0.1:2380";
    const ELSEWHERE: &str = "http://10.0.0.9:2380";

    fn origin() -> DataOrigin {
        let owner = DataOwner { cluster: ClusterId(0xc), member: MemberId(1), founding: None };
        let peer_urls = vec![HERE.to_owned()];
        DataOrigin {
            owner,
            peer_urls,
            is_at_own_address: true,
            answering_url: None,
            is_trusted: false,
            is_only_member: false,
        }
    }

    /// The member list of a quorum, with one member that has this ID and peer URL.
    fn list(cluster: u64, id: u64, url: &str) -> MemberList {
        let member = Member {
            id: MemberId(id),
            name: "n".to_owned(),
            peer_urls: vec![url.to_owned()],
            client_urls: vec!["http://10.0.0.1:2379".to_owned()],
            role: Role::Voter,
        };
        MemberList { cluster: ClusterId(cluster), members: vec![member], leader: None }
    }

    /// The decision for a node that advertises [`HERE`].
    fn outcome(origin: &DataOrigin, live: Option<&MemberList>) -> Result<(), (ExitKind, String)> {
        match decide_with_unverified_data(origin, &[HERE.to_owned()], live) {
            Decision::StartFromData { member } => {
                assert_eq!(member, origin.owner.member);
                Ok(())
            }
            Decision::Refuse { kind, detail } => Err((kind, detail)),
            other => panic!("{other:?}"),
        }
    }

    fn kind(origin: &DataOrigin, live: Option<&MemberList>) -> ExitKind {
        outcome(origin, live).unwrap_err().0
    }

    #[test]
    fn the_member_list_of_a_quorum_decides_even_if_a_person_trusts_the_data() {
        for is_trusted in [false, true] {
            let origin = DataOrigin { is_trusted, ..origin() };
            assert_eq!(kind(&origin, Some(&list(0xd, 1, HERE))), ExitKind::ClusterIdMismatch);
            assert_eq!(kind(&origin, Some(&list(0xc, 2, HERE))), ExitKind::Removed);
            assert_eq!(outcome(&origin, Some(&list(0xc, 1, HERE))), Ok(()));

            // The member was moved here, or this is a copy of its data. If it was moved, the user
            // has to tell the cluster first.
            let origin = DataOrigin { is_at_own_address: false, ..origin };
            let (kind, text) = outcome(&origin, Some(&list(0xc, 1, ELSEWHERE))).unwrap_err();
            assert_eq!(kind, ExitKind::StaleData);
            let next = format!("etcdctl member update 1 --peer-urls={HERE}");
            assert!(text.contains(&next) && text.contains(ELSEWHERE), "{text}");
        }
    }

    #[test]
    fn a_copy_of_the_data_of_a_member_that_answers_never_starts() {
        let origin =
            DataOrigin { answering_url: Some(HERE.to_owned()), is_trusted: true, ..origin() };
        assert_eq!(kind(&origin, Some(&list(0xc, 1, HERE))), ExitKind::StaleData);
        assert_eq!(kind(&origin, None), ExitKind::StaleData);
        // That the member was removed matters more than that somebody answers.
        assert_eq!(kind(&origin, Some(&list(0xc, 2, HERE))), ExitKind::Removed);
    }

    #[test]
    fn without_a_quorum_data_starts_at_its_own_address_and_elsewhere_only_if_a_person_trusts_it() {
        assert_eq!(outcome(&origin(), None), Ok(()));
        let moved = DataOrigin {
            is_at_own_address: false,
            peer_urls: vec![ELSEWHERE.to_owned()],
            ..origin()
        };
        let unknown = DataOrigin { is_at_own_address: false, peer_urls: vec![], ..origin() };
        for origin in [moved, unknown] {
            let (kind, text) = outcome(&origin, None).unwrap_err();
            assert_eq!(kind, ExitKind::StaleData);
            assert!(text.contains("--trust-data=1"), "{text}");
            assert_eq!(outcome(&DataOrigin { is_trusted: true, ..origin }, None), Ok(()));
        }
    }

    #[test]
    fn a_single_member_may_be_given_another_address_unless_it_runs_at_the_old_one() {
        let moved = DataOrigin { is_at_own_address: false, is_only_member: true, ..origin() };
        assert_eq!(outcome(&moved, None), Ok(()));
        let copied = DataOrigin { answering_url: Some(ELSEWHERE.to_owned()), ..moved };
        assert_eq!(kind(&copied, None), ExitKind::StaleData);
    }
}
