//! Imports the data directory of an etcd that was the only member of its cluster, or one that etcd's tool has
//! restored, in place (safety 57).
//!
//! ```text
//! source     locks etcd's files, and refuses whatever could not be imported exactly
//! convert    writes the embedded engine's data as a draft: etcd's database, then the rest of its log
//! exchange   swaps etcd's directory `member` with the guard, which commits the import, and moves the draft in
//! restored   waits for the other members for which the same snapshot was restored
//! ```
//!
//! etcd's files are only read, and later renamed. Until the commit, etcd can start from them as before, and
//! an interrupted import begins anew.

mod convert;
mod exchange;
mod progress;
mod restored;
mod source;

use std::fmt::Display;
use std::path::{Path, PathBuf};

use quorate_cluster::render::{InitialState, NodeConfig};
use quorate_cluster::{DataOwner, ExitKind, with_causes};
use quorate_engine::mvcc::StoreError;
use quorate_engine::raft::StartError;
use quorate_engine::snapshot_file::FileError;
use quorate_io::clock::Clock;

use self::exchange::Draft;
pub(crate) use self::exchange::{finish_interrupted, is_interrupted};
use self::progress::Progress;
pub(crate) use self::restored::{RESTORED_RECORD_FILE, wait_for_other_restores};
use self::source::Source;
pub(crate) use self::source::read_stored_revision;
use crate::barrier::StartRefusal;
use crate::data::{log_dir, read_embedded_ids};
use crate::decide::Decision;
use crate::home::{
    ETCD_DATABASE, HomeError, HomeLock, NodeHome, Stamp, check_member_dir_movable, engine_dir,
    has_guard,
};
use crate::prepare::{lock_data, new_stamp, other_peer_urls, refusal};
use crate::quorum_answer::find_quorum_answer;
use crate::run::{Engine, NodeRun};
use crate::tls::NodeTls;
use crate::unverified_data::{DataOrigin, decide_with_unverified_data};
use crate::waiting::HealthPages;
use crate::wal::{self, WalError};
use crate::{listen_urls, lone_founder, peer_address};

/// Why nothing was imported, and what to do.
#[derive(Debug)]
struct ImportError(StartRefusal);

/// The fix for data that etcd may be able to repair or to bring up to date.
const RUN_ETCD_ONCE: &str = "start that etcd once more, write any key, and stop it with SIGTERM";

impl ImportError {
    fn new(kind: ExitKind, why: impl Display, fix: &str) -> ImportError {
        ImportError(refusal(kind, format!("{why}; {fix}")))
    }

    /// The data is intact, but could not be imported exactly.
    fn unsuitable(why: impl Display, fix: &str) -> ImportError {
        ImportError::new(ExitKind::Foreign, why, fix)
    }

    fn damaged(why: impl Display) -> ImportError {
        let fix = "see whether etcd still starts from it, and otherwise restore a snapshot";
        ImportError::new(ExitKind::DataDamaged, why, fix)
    }

    fn into_refusal(self, data: &Path) -> StartRefusal {
        let (StartRefusal { kind, detail }, data) = (self.0, data.display());
        refusal(
            kind,
            format!("etcd's data in {data} is not imported, and is left as it is: {detail}"),
        )
    }
}

impl From<HomeError> for ImportError {
    fn from(error: HomeError) -> ImportError {
        ImportError(error.into())
    }
}

impl From<WalError> for ImportError {
    fn from(error: WalError) -> ImportError {
        match error {
            WalError::Io { path, source } => HomeError::Io { action: "read", path, source }.into(),
            damaged @ WalError::Damaged(_) => ImportError::damaged(damaged),
        }
    }
}

impl From<FileError> for ImportError {
    fn from(error: FileError) -> ImportError {
        let why = format!("member/snap/db cannot be read: {error}");
        match error {
            FileError::Io(_) => ImportError(refusal(ExitKind::Unknown, why)),
            FileError::TooManyUsers => ImportError(refusal(ExitKind::Foreign, why)),
            FileError::Damaged(_) | FileError::NotASnapshot(_) => ImportError::damaged(why),
        }
    }
}

impl From<StartError> for ImportError {
    fn from(error: StartError) -> ImportError {
        // This is about the draft, so it must not be reported as damaged data.
        let (kind, fix) = if error.is_full() {
            (ExitKind::DiskFull, "make room on its disk")
        } else {
            (ExitKind::Unknown, "check its disk")
        };
        ImportError::new(kind, format!("the copy has failed: {}", with_causes(&error)), fix)
    }
}

impl From<StoreError> for ImportError {
    fn from(error: StoreError) -> ImportError {
        StartError::from(error).into()
    }
}

/// Imports etcd's data if the data directory has that, and none of the embedded engine.
pub(crate) async fn import_if_due(
    run: &NodeRun,
    lock: &HomeLock,
    tls: &NodeTls,
) -> Result<(), StartRefusal> {
    let (home, config, data) = (&run.home, &run.config, run.home.data_dir());
    if !matches!(run.engine, Engine::Embedded(_)) || !has_etcd_data(&data) {
        return Ok(());
    }
    if let Some(dir) = find_engine_dir(&data) {
        // With the data of both engines, the usual checks of a start name both revisions.
        if !matches!(read_embedded_ids(&data), Ok(None)) {
            return Ok(());
        }
        let why = format!("{} is in the way", dir.display());
        let error = ImportError::unsuitable(why, "move it out of the data directory");
        return Err(error.into_refusal(&data));
    }
    if run.is_managed() {
        let what = "--import-etcd is refused, because `quorate up` or the operator manages this node; \
                    leave it out, and move with a standby or a snapshot";
        return Err(refusal(ExitKind::BadConfig, what));
    }
    lock_data(home, lock)?;
    check_member_dir_movable(&data)
        .map_err(|it| ImportError(refusal(ExitKind::BadConfig, it)).into_refusal(&data))?;
    // The start must not fail for a reason that could have been known before the commit.
    listen_urls::check_ports_free(config)?;
    let (began, dir) = (Clock.monotonic(), data.clone());
    let source = run_blocking(move || Source::open(&dir)).await;
    let source = source.map_err(|it| it.into_refusal(&data))?;
    let peer_urls = source.peer_urls().unwrap_or(&config.initial_advertise_peer_urls).clone();
    if !source.has_peers() && !peer_address::is_reached_at(config, &peer_urls) {
        tracing::warn!(
            "the member list has the peer URL {}; before you add a member, run: etcdctl member update {} \
             --peer-urls={}",
            peer_urls.join(","),
            source.ids.member,
            config.initial_advertise_peer_urls.join(",")
        );
    }
    let checked = check_address(&source, &peer_urls, config, tls).await;
    checked.and_then(|()| check_room(home, &source)).map_err(|it| it.into_refusal(&data))?;

    let stamp = new_stamp(source.ids.cluster, source.ids.member, None)?;
    tracing::info!(member = %stamp.member, "importing etcd's data");
    let pages = HealthPages::open(config, &tls.clients, "the node imports etcd's data");
    let (progress, _cancel_on_drop) = Progress::new(source.database.database_bytes);
    let (dir, urls, runtime) = (data.clone(), peer_urls.clone(), tokio::runtime::Handle::current());
    let layout = run.request.layout;
    // The commit is not on that thread, so that a node which is asked to stop never commits.
    let converted = run_blocking(move || {
        let draft = Draft::create(&dir, layout)?;
        let dir = engine_dir(draft.dir());
        let converted = convert::convert(&source, &dir, &stamp, urls, &progress);
        Ok((runtime.block_on(converted)?, draft, source))
    })
    .await;
    pages.close().await;
    let ((revision, cluster), draft, source) = converted.map_err(|it| it.into_refusal(&data))?;
    let stamp = Stamp::new(cluster, stamp.member, stamp.incarnation, None);
    let drafted = home.clone().with_data(draft.dir());
    if source.has_peers() {
        restored::record_members(&drafted, cluster, &source.restored)?;
    } else if !source.restored.is_empty() {
        lone_founder::record_restore(&drafted, config, &stamp)?;
    }
    let kept = draft.commit(home, lock, &stamp, &peer_urls)?;
    tracing::info!(
        %cluster,
        revision,
        took_ms = Clock.monotonic().since(began).as_millis(),
        "etcd's data is imported; its files are kept in {}, are outdated after the next write, and can \
         be deleted",
        kept.display()
    );
    Ok(())
}

/// A directory that cannot be listed is reported by the usual checks of a start.
fn has_etcd_data(data: &Path) -> bool {
    // An etcd that the guard has stopped leaves an empty database.
    matches!(wal::has_segments(&data.join("member")), Ok(true))
        || data.join(ETCD_DATABASE).exists() && !has_guard(data)
}

fn find_engine_dir(data: &Path) -> Option<PathBuf> {
    [log_dir(data), engine_dir(data).join("store")].into_iter().find(|it| it.exists())
}

/// Refuses to bootstrap an empty cluster while somebody puts the files back that an import has kept. It would
/// have the IDs of the former one.
pub(crate) fn check_no_way_back_is_under_way(run: &NodeRun) -> Result<(), StartRefusal> {
    let data = run.home.data_dir();
    let kept = data.join(exchange::KEPT_DIR);
    let is_new = run.config.initial_cluster_state == InitialState::New;
    if !is_new || !kept.exists() || has_etcd_data(&data) || find_engine_dir(&data).is_some() {
        return Ok(());
    }
    let what = format!(
        "the only data here is {}, which an import has kept and which may be outdated; rename it to \
         `member` to go on from it, or move it away",
        kept.display()
    );
    Err(refusal(ExitKind::Foreign, what))
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ImportError> + Send + 'static,
) -> Result<T, ImportError> {
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(|it| ImportError(refusal(ExitKind::Unknown, it.to_string())))?
}

/// Refuses data of a member that runs elsewhere, or that is older than the cluster which the settings name.
async fn check_address(
    source: &Source,
    peer_urls: &[String],
    config: &NodeConfig,
    tls: &NodeTls,
) -> Result<(), ImportError> {
    let advertised = &config.initial_advertise_peer_urls;
    if source.has_peers() && !peer_address::is_reached_at(config, peer_urls) {
        let (theirs, own) = (peer_urls.join(","), advertised.join(","));
        let why = format!("it was restored for the member at {theirs}, and this one is at {own}");
        let fix = "restore the snapshot on each host, with its own --name and peer URL";
        return Err(ImportError::unsuitable(why, fix));
    }
    let listed = source.restored.iter().filter(|it| it.id != source.ids.member);
    let peers: Vec<_> =
        listed.flat_map(|it| it.peer_urls.clone()).chain(other_peer_urls(config)).collect();
    if let Some(live) = find_quorum_answer(&peers, tls).await {
        let why = format!("the other members serve as cluster {}", live.cluster);
        let fix = if source.has_peers() {
            restored::WAYS_OUT
        } else {
            "to begin anew from this data, stop them first"
        };
        return Err(ImportError::unsuitable(why, fix));
    }
    let origin = DataOrigin {
        owner: DataOwner { cluster: source.ids.cluster, member: source.ids.member, founding: None },
        peer_urls: peer_urls.to_owned(),
        is_at_own_address: peer_address::is_reached_at(config, peer_urls),
        answering_url: peer_address::find_answering_url(peer_urls, advertised).await,
        is_trusted: false,
        is_only_member: true,
    };
    match decide_with_unverified_data(&origin, advertised, None) {
        Decision::Refuse { kind, detail } => Err(ImportError(refusal(kind, detail))),
        _ => Ok(()),
    }
}

fn check_room(home: &NodeHome, source: &Source) -> Result<(), ImportError> {
    let (free, needed) = (home.free_bytes()?, source.needed_bytes());
    if free >= needed {
        return Ok(());
    }
    let why = format!("it needs {} MiB, and {} MiB are free", needed.div_ceil(1 << 20), free >> 20);
    let fix = "make room on its disk, or start etcd and have it compact and defragment";
    Err(ImportError::new(ExitKind::DiskFull, why, fix))
}
