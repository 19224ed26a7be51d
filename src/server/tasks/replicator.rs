//! Runs the migration's [`replicator`] on its own thread. It reads the published view, and proposes
//! through the shard on the log shard's executor.

use std::path::PathBuf;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::SystemTime;

use bytes::Bytes;
use futures_lite::future::or;
use prost::Message;
use tokio::sync::{mpsc, oneshot};
use urd_api::member_report::Reported;
use urd_api::migration::SourceFault;
use urd_api::migration::replicator::{self, MigratingMember};
use urd_api::node::Tasks;
use urd_base::ids::Term;
use urd_base::limits::REQUEST_BYTES_MAX;
use urd_base::race::after;
use urd_client::Client;
use urd_rpc::reply::callback;
use urd_shard::{MemberShared, ServerShard};
use urd_store::View;
use urd_store::command::CommandKind;
use urd_store::migration::{MigrationRequest, Step};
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
}

impl MigratingMember for MemberAccess {
    fn view(&self) -> View {
        self.shared.publication.load().view.clone()
    }

    fn report_damage(&self, damage: &urd_store::Damage) {
        (self.shared.on_damage)(damage);
    }

    /// Having applied an entry of its own term, a leader has applied all those of earlier leaders.
    fn leading_term(&self) -> Option<Term> {
        let published = self.shared.publication.load();
        let leads = published.leader == Some(self.shared.identity.member)
            && published.view.term() == published.term;
        leads.then_some(published.term)
    }

    fn is_stopping(&self) -> bool {
        self.proposals.is_closed()
    }

    fn propose(&self, term: Term, step: Step) -> oneshot::Receiver<Outcome> {
        let (sender, receiver) = oneshot::channel();
        let message = Bytes::from(MigrationRequest { step: Some(step) }.encode_to_vec());
        if message.len() > REQUEST_BYTES_MAX {
            let bytes = message.len();
            let text = format!("{bytes} bytes in one request; at most {REQUEST_BYTES_MAX} fit");
            sender.send(Err(text)).ok();
            return receiver;
        }
        // A failed send drops the proposal's outcome channel, which shows the caller that the
        // member is stopping.
        self.proposals.send(Proposal { term, message, outcome: sender }).ok();
        receiver
    }

    fn record_failure(&self, text: String, fault: Option<SourceFault>) {
        self.shared.metrics.migration.failures.fetch_add(1, Relaxed);
        self.shared.migration.record_failure(text, fault);
    }

    fn record_free_bytes(&self, bytes: u64) {
        self.shared.migration.record_free_bytes(bytes);
    }

    fn request_reports(&self) -> oneshot::Receiver<Arc<Vec<Reported>>> {
        self.shared.console.member_reports.request_link_tests()
    }

    fn clear_failure(&self) {
        self.shared.migration.clear_failure();
    }

    fn record_caught_up(&self, time: SystemTime) {
        self.shared.metrics.migration.caught_up.store(unix_seconds(time), Relaxed);
    }

    fn record_held(&self, leases: usize) {
        self.shared.metrics.migration.held_leases.store(leases as u64, Relaxed);
    }

    /// The count is signed only because protobuf's is.
    fn record_watchers(&self, watchers: i64) {
        self.shared.metrics.migration.watchers.store(watchers.unsigned_abs(), Relaxed);
    }
}

/// Starts the replicator's thread, and proposes its steps until the member stops.
pub async fn run(shard: Rc<ServerShard>, client: Client, snapshot_dir: PathBuf) {
    let (proposals, mut proposal_receiver) = mpsc::unbounded_channel();
    let member_access = MemberAccess { shared: Arc::clone(&shard.host().shared), proposals };
    let cpus = shard.host().shared.shards.cpus.clone();
    let thread = urd_base::thread::spawn("urd-follow", move || {
        // Ignore a failure to set the CPU affinity: the thread then shares the CPU of the executor
        // that started it.
        urd_runtime::set_affinity(&cpus).ok();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        match runtime {
            Ok(runtime) => runtime.block_on(replicator::run(member_access, client, snapshot_dir)),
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
