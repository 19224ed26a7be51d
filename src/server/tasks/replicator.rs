//! Runs [`urd_replicator`] on its own thread. It reads the published view, and proposes through the
//! shard on the log shard's executor.

use std::fs;
use std::io::{self, Write};
use std::path::PathBuf;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use futures_lite::future::or;
use tokio::sync::{mpsc, oneshot};
use urd_api::migration::Migration;
use urd_api::migration::source::SourceClient;
use urd_api::node::Tasks;
use urd_base::files::{create_private, remove_if_present, sync_path};
use urd_base::ids::Term;
use urd_base::limits::REQUEST_BYTES_MAX;
use urd_base::race::after;
use urd_formats::etcd::bolt::read::Database;
use urd_formats::etcd::{EtcdFileError, snapshot};
use urd_replicator::{MigratingMember, MigrationMeasurement, SnapshotFiles};
use urd_rpc::reply::callback;
use urd_shard::{MemberShared, ServerShard};
use urd_store::View;
use urd_store::command::CommandKind;
use urd_system::clock::unix_seconds;

type Outcome = Result<(), String>;

struct Proposal {
    term: Term,
    message: Bytes,
    outcome: oneshot::Sender<Outcome>,
}

struct MemberAccess {
    shared: Arc<MemberShared>,
    proposals: mpsc::UnboundedSender<Proposal>,
    directory: Directory,
}

impl MigratingMember for MemberAccess {
    fn view(&self) -> View {
        self.shared.publication.load().view.clone()
    }

    fn migration(&self) -> &Migration {
        &self.shared.migration
    }

    fn files(&self) -> &impl SnapshotFiles {
        &self.directory
    }

    fn leading_term(&self) -> Option<Term> {
        urd_replicator::leading_term(&self.shared.publication.load(), self.shared.identity.member)
    }

    fn refuses_growth(&self) -> bool {
        self.shared.publication.refuses_growth()
    }

    fn is_stopping(&self) -> bool {
        self.proposals.is_closed()
    }

    fn request_bytes_max(&self) -> usize {
        REQUEST_BYTES_MAX
    }

    fn propose(&self, term: Term, message: Bytes) -> oneshot::Receiver<Outcome> {
        let (sender, receiver) = oneshot::channel();
        // A failed send drops the proposal's outcome channel, which shows the caller that the
        // member is stopping.
        self.proposals.send(Proposal { term, message, outcome: sender }).ok();
        receiver
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wall_clock(&self) -> SystemTime {
        SystemTime::now()
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> {
        tokio::time::sleep(duration)
    }

    fn report_damage(&self, damage: &urd_store::Damage) {
        (self.shared.on_damage)(damage);
    }

    fn measure(&self, measurement: MigrationMeasurement) {
        use MigrationMeasurement::{CaughtUp, Failure, HeldLeases, Watchers};
        let metrics = &self.shared.metrics.migration;
        match measurement {
            Failure => drop(metrics.failures.fetch_add(1, Relaxed)),
            CaughtUp(time) => metrics.caught_up.store(unix_seconds(time), Relaxed),
            HeldLeases(count) => metrics.held_leases.store(count as u64, Relaxed),
            Watchers(count) => metrics.watchers.store(count, Relaxed),
        }
    }
}

struct Directory(PathBuf);

impl SnapshotFiles for Directory {
    fn path(&self, name: &str) -> PathBuf {
        let path = self.0.join(name);
        std::path::absolute(&path).unwrap_or(path)
    }

    fn list(&self) -> io::Result<Vec<(String, u64)>> {
        // The engine deletes files of this directory at any time.
        let describe = |entry: fs::DirEntry| {
            Some((entry.file_name().into_string().ok()?, entry.metadata().ok()?.len()))
        };
        Ok(fs::read_dir(&self.0)?.flatten().filter_map(describe).collect())
    }

    fn free_bytes(&self) -> u64 {
        urd_wal::disk::free_bytes(&self.0)
    }

    fn create(&self, name: &str) -> io::Result<impl Write> {
        create_private(&self.0.join(name))
    }

    fn keep_as(&self, name: &str, new_name: &str) -> io::Result<()> {
        sync_path(&self.0.join(name))?;
        fs::rename(self.0.join(name), self.0.join(new_name))?;
        sync_path(&self.0)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        remove_if_present(&self.0.join(name))
    }

    async fn open_verified(&self, name: &str) -> Result<Database, EtcdFileError> {
        let path = self.0.join(name);
        let verification = tokio::task::spawn_blocking(move || {
            let database = Database::open(&path)?;
            snapshot::verify(&database).map(|()| database)
        });
        verification.await.map_err(io::Error::other)?
    }
}

/// Starts the replicator's thread, and proposes its steps until the member stops.
pub async fn run(shard: Rc<ServerShard>, client: SourceClient, snapshot_dir: PathBuf) {
    let (proposals, mut proposal_receiver) = mpsc::unbounded_channel();
    let shared = Arc::clone(&shard.host().shared);
    let member_access = MemberAccess { shared, proposals, directory: Directory(snapshot_dir) };
    let cpus = shard.host().shared.shards.cpus.clone();
    let thread = urd_base::thread::spawn("urd-follow", move || {
        // Ignore a failure to set the CPU affinity: the thread then shares the CPU of the executor
        // that started it.
        urd_runtime::set_affinity(&cpus).ok();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        match runtime {
            Ok(runtime) => runtime.block_on(urd_replicator::run(member_access, client)),
            Err(error) => tracing::error!(%error, "cannot follow etcd: start a runtime"),
        }
    });
    if let Err(error) = thread {
        tracing::error!(%error, "cannot follow etcd: start a thread");
    }
    let mut stopping = pin!(shard.until_draining());
    // Propose until the member stops. Queued changes are dropped at the stop: the next leader reads
    // them from etcd again.
    while let Some(Proposal { term, message, outcome }) =
        or(proposal_receiver.recv(), after(stopping.as_mut(), None)).await
    {
        let reply = callback(|response| {
            // The replicator may no longer be waiting.
            outcome.send(response.map(drop).map_err(|status| status.message.into_owned())).ok();
        });
        shard.propose_as_leader(term, CommandKind::Migration, &message, reply);
    }
}
