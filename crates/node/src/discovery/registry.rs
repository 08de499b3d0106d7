//! The protocol that both versions of etcd's discovery service share. A token has a cluster size,
//! each node registers under its member ID, and the first ones to register create the cluster.
//!
//! Source: etcd's server/etcdserver/api/v3discovery and v2discovery. etcd watches the
//! registrations. Here they are polled, so a lost connection or a compaction is no special case.

use quorate_cluster::render::{InitialState, NodeConfig};
use quorate_cluster::{ExitKind, MemberId, checked_url, founding_member_id};
use quorate_home::{NodeHome, RecordFile};

use super::{Failure, InitialCluster, MAX_MEMBERS, REPLACEMENT_ADVICE, Record, format_members};
use crate::peers::founders::find_repeated_url;
use crate::refusal::refusal;

/// The largest answer of a discovery service that is read.
pub(super) const MAX_ANSWER_BYTES: usize = 1 << 20;
/// The most peer URLs of one member.
const MAX_PEER_URLS: usize = 16;

/// The keys of one token at a discovery service.
pub(super) trait Registry {
    /// The value of the key with the cluster size.
    async fn read_size(&mut self) -> Result<String, Failure>;
    /// All registrations, in any order.
    async fn read_registrations(&mut self) -> Result<Vec<Registration>, Failure>;
    /// Creates the key of a member. This may be repeated.
    async fn register(&mut self, member: MemberId, value: &str) -> Result<(), Failure>;
}

/// The key that one node has written.
pub(super) struct Registration {
    /// The path of the key, which ends with the member ID.
    pub(super) key: String,
    /// The node's entries for the initial cluster.
    pub(super) value: String,
    /// The revision or index at which the key was created.
    pub(super) created: i64,
}

impl Registration {
    fn error(&self, what: &str) -> Failure {
        Failure::bad_config(format!("the discovery key {:?} {what}", self.key))
    }

    fn entries(&self) -> Result<InitialCluster, Failure> {
        let entry = |part: &str| {
            let (name, url) = part.trim().split_once('=').filter(|it| !it.0.is_empty())?;
            Some((name.to_owned(), checked_url(url, 2380).ok()?))
        };
        let entries: Option<Vec<_>> = self.value.split(',').map(entry).collect();
        let entries = entries.filter(|it| it.len() <= MAX_PEER_URLS);
        entries.ok_or_else(|| self.error("is not NAME=PEER-URL; delete it, or use a new token"))
    }
}

/// Registers this node if that is still to do, and returns the members if all have registered.
pub(super) async fn find_members(
    registry: &mut impl Registry,
    config: &NodeConfig,
    home: &NodeHome,
) -> Result<InitialCluster, Failure> {
    let size = parse_size(&registry.read_size().await?)?;
    let mut founders = registry.read_registrations().await?;
    founders.sort_by_key(|it| it.created);
    founders.truncate(size);
    let members = initial_cluster(&founders)?;
    if config.initial_cluster_state == InitialState::Existing {
        return Ok(members);
    }
    let (member, value) = own_registration(config);
    let own_key = format!("/{member}");
    let is_full = founders.len() == size;
    let is_recorded = matches!(Record::read(home)?,
        Some(Record::Registering(id) | Record::Started { member: id, .. }) if id == member);
    let record = || {
        home.create_data_dir()?;
        Record::Registering(member).write(home)
    };
    match founders.iter().find(|it| it.key.ends_with(&own_key)) {
        Some(own) if own.value.trim() != value => {
            return Err(own.error(
                "has this node's peer URL with another name; give each node its own \
                 initial-advertise-peer-urls",
            ));
        }
        Some(_) if is_full && is_recorded => return Ok(members),
        // The cluster may have other members by now, which the founding barrier would not ask.
        Some(_) if is_full => {
            let what = format!(
                "member {member} has previously registered with the discovery service, and its \
                 data is not there: {REPLACEMENT_ADVICE}. A new cluster needs a new token"
            );
            return Err(Failure::Refuse(refusal(ExitKind::DataLost, what)));
        }
        None if is_full => {
            let what = format!(
                "discovery: cluster is full, with {}. To join it: etcdctl member add, then start \
                 with --initial-cluster-state=existing. A new cluster needs a new token",
                format_members(&members)
            );
            return Err(Failure::Refuse(refusal(ExitKind::AlreadyBootstrapped, what)));
        }
        Some(_) if is_recorded => {}
        Some(_) => record()?,
        None if members.iter().any(|(name, _)| *name == config.name) => {
            return Err(Failure::bad_config(format!(
                "name: {:?} is registered for discovery with another peer URL; give each node \
                 its own name",
                config.name
            )));
        }
        None => {
            record()?;
            registry.register(member, &value).await?;
            return Err(Failure::Retry("this node has just registered".to_owned()));
        }
    }
    let (count, members) = (founders.len(), format_members(&members));
    Err(Failure::Retry(format!("{count} of {size} members have registered: {members}")))
}

fn parse_size(value: &str) -> Result<usize, Failure> {
    value.trim().parse().ok().filter(|it| (1..=MAX_MEMBERS).contains(it)).ok_or_else(|| {
        Failure::bad_config(format!(
            "discovery: size key is bad; set _config/size to a number from 1 to {MAX_MEMBERS}"
        ))
    })
}

/// The ID of this node's member, and the value of its key.
fn own_registration(config: &NodeConfig) -> (MemberId, String) {
    let urls = &config.initial_advertise_peer_urls;
    let mut entries: Vec<_> = urls.iter().map(|url| (config.name.clone(), url.clone())).collect();
    entries.sort();
    let member = founding_member_id(urls.iter().map(String::as_str), &config.initial_cluster_token);
    (member, format_members(&entries))
}

fn initial_cluster(founders: &[Registration]) -> Result<InitialCluster, Failure> {
    let mut members = InitialCluster::new();
    for founder in founders {
        let entries = founder.entries()?;
        // Two nodes with one name would count as one member with two URLs.
        let repeats_name = entries.iter().any(|new| members.iter().any(|old| old.0 == new.0));
        members.extend(entries);
        if repeats_name || find_repeated_url(&members).is_some() {
            return Err(founder.error(
                "repeats the name or peer URL of another; give each node its own, and use a new token",
            ));
        }
    }
    Ok(members)
}
