//! Snapshots between members: how they are sent and received.
//!
//! [`member::snapshots`](urd_member::snapshots) describes why a member needs one, and how it is
//! installed. Each travels on a separate connection, and another thread reads its pages.
//!
//! The sender's reads from disk take their turns in the [`io_scheduler`]. The receiver writes at full
//! speed, because its log is idle until it has the snapshot.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::Message;
use tokio::sync::{Mutex, oneshot};
use urd_base::ids::{Index, MemberId};
use urd_base::io_scheduler;
use urd_base::progress::{OperationKind, Operations};
use urd_config::Config;
use urd_engine::remove_received_files;
use urd_member::raft::message::snapshot_message;
use urd_member::repair::RepairCause;
use urd_member::snapshots::ReceiveError;
use urd_member::{MemberEvent, PeerEvent, snapshots};
use urd_peer::{PeerTransport, SnapshotError, SnapshotReader};
use urd_runtime as runtime;
use urd_shard::MemberShared;
use urd_shard::mesh::ToShard;
use urd_shard::mesh::inbox::Inbox;
use urd_shard::mesh::port::{Port, post_to_all};
use urd_start::repair::kept_files::save_if_in_doubt;
use urd_start::repair::restart::Restarter;
use urd_store::View;
use urd_wal::disk::ReadDisk;

use crate::tasks::hashes::conversion::snapshot::before_install;
use crate::tasks::hashes::conversion::state::ConversionState;

const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);

/// Receives snapshots, one at a time.
pub struct SnapshotReceiver {
    inbox: Rc<Inbox>,
    ports: Rc<[Port]>,
    shared: Arc<MemberShared>,
    disk: runtime::Disk,
    config: Config,
    conversion: Rc<ConversionState>,
    /// Held while a snapshot is received, so that the next snapshot waits until this one's files
    /// are installed or removed.
    receive_lock: Mutex<()>,
}

/// Sends snapshots to members that lag.
pub struct SnapshotSender {
    pub inbox: Rc<Inbox>,
    pub transport: Rc<PeerTransport>,
    /// The directory of the store.
    pub disk: runtime::Disk,
    pub restarter: Arc<Restarter>,
    pub operations: Operations,
}

impl SnapshotReceiver {
    pub fn new(
        inbox: Rc<Inbox>,
        ports: Rc<[Port]>,
        shared: Arc<MemberShared>,
        disk: runtime::Disk,
        config: Config,
        conversion: Rc<ConversionState>,
    ) -> Rc<Self> {
        let receiver = Rc::new(Self {
            inbox,
            ports,
            shared,
            disk,
            config,
            conversion,
            receive_lock: Mutex::new(()),
        });
        runtime::spawn_local(Rc::clone(&receiver).remove_received_files_at(Index(0))).detach();
        receiver
    }

    /// Removes the files of failed transfers once the member has caught up and applied `index`,
    /// which it may do from the log of another leader, or once it needs their space.
    async fn remove_received_files_at(self: Rc<Self>, index: Index) {
        let is_due = || {
            let published = self.shared.publication.load();
            published.is_disk_full
                || published.serving.has_caught_up() && published.view.applied() >= index
        };
        while !is_due() {
            runtime::sleep(CLEANUP_INTERVAL).await;
        }
        // A running transfer takes care of them itself.
        if let Ok(_guard) = self.receive_lock.try_lock() {
            remove_received_files(&self.disk).await;
        }
    }

    /// Starts a task that receives and installs a snapshot, and reports the outcome to its sender.
    pub fn receive(self: Rc<Self>, from: MemberId, header: &[u8], mut reader: SnapshotReader) {
        let message = snapshot_message(header, from, self.shared.identity.member);
        let index = message.as_ref().map_or(0, |it| it.get_snapshot().get_metadata().index);
        runtime::spawn_local(async move {
            let receive_guard = self.receive_lock.lock().await;
            // Shards that were spared some changes must read them before the snapshot may compact them.
            post_to_all(&self.ports, || ToShard::Published);
            let started_at = Instant::now();
            let received = match message {
                Err(malformed) => Err(format!("malformed announcement: {malformed}")),
                Ok(message) => {
                    self.write_and_install(message, &mut reader).await.map_err(|error| {
                        if let ReceiveError::NoSpace(shortage) = error {
                            self.inbox.push(MemberEvent::SnapshotLackedSpace(shortage));
                        }
                        error.to_string()
                    })
                }
            };
            drop(receive_guard);
            match &received {
                Ok(()) => {
                    tracing::info!(%from, took = ?started_at.elapsed(), "installed a snapshot")
                }
                Err(reason) => tracing::warn!(%from, "did not install a snapshot: {reason}"),
            }
            // An error is ignored: a leader that has disconnected will send another snapshot.
            let has_failed = received.is_err();
            reader.finish(received).await.ok();
            if has_failed {
                self.remove_received_files_at(Index(index)).await;
            }
        })
        .detach();
    }

    /// Writes a snapshot to disk, passes it to the member's loop to install, and waits for the
    /// outcome. `message` announces it.
    async fn write_and_install(
        &self,
        message: Message,
        reader: &mut SnapshotReader,
    ) -> Result<(), ReceiveError> {
        let started_at = Instant::now();
        let mut waited = Duration::ZERO;
        let kind = OperationKind::SnapshotReceive(MemberId(message.from));
        let tracker = self.shared.metrics.operations.begin(kind);
        tracker.start(0);
        let next_chunk = async |reply| {
            let asked_at = Instant::now();
            reader.set_reply(reply);
            let chunk = reader.next().await.map_err(|error| error.to_string());
            waited += asked_at.elapsed();
            chunk.inspect(|chunk| tracker.count_chunk(chunk.as_deref()))
        };
        let progress = |done, total| tracker.correct(done, total);
        let has_lacked_space = self.shared.publication.load().missing_snapshot_bytes > 0;
        let received =
            snapshots::receive(self.disk.clone(), message, has_lacked_space, next_chunk, progress)
                .await?;
        let arrived = reader.keep_alive_during(received.verify()).await?;
        let own = self.shared.publication.load().view.members().recorded().clone();
        let arrived =
            reader.keep_alive_during(save_if_in_doubt(&self.config, &own, arrived)).await?;
        let own_view = self.shared.publication.load().view.clone();
        let comparing = before_install(&self.conversion, &self.config, own_view, &arrived);
        if let Err(reason) = reader.keep_alive_during(comparing).await {
            arrived.incoming.discard().await;
            return Err(reason.into());
        }
        self.shared.metrics.snapshot_saved(started_at.elapsed(), started_at.elapsed() - waited);
        let (sender, outcome) = oneshot::channel();
        let former_sender = self.inbox.snapshot_outcome.replace(Some(sender));
        debug_assert!(former_sender.is_none(), "invariant: the member gets one snapshot at a time");
        self.inbox.push(MemberEvent::SnapshotArrived(Box::new(arrived)));
        Ok(outcome.await.unwrap_or_else(|_| Err("this member is stopping".to_owned()))?)
    }
}

impl SnapshotSender {
    /// Starts a task that sends the snapshot which `message` announces, and reports the outcome to
    /// the member.
    pub fn send(self: Rc<Self>, message: Message, view: View) {
        let to = MemberId(message.to);
        let index = message.get_snapshot().get_metadata().index;
        runtime::spawn_local(async move {
            tracing::info!(%to, index, "sending a snapshot to a lagging member");
            let sent = match message.write_to_bytes() {
                Err(error) => Err(source_error(error)),
                Ok(header) => self.stream(to, header.into(), view).await,
            };
            if let Err(error) = &sent {
                tracing::warn!(%to, index, "the snapshot was not installed: {error}");
            }
            if sent == Err(SnapshotError::Replaced) {
                return;
            }
            self.inbox.push_peer(PeerEvent::SnapshotSent {
                to,
                index: Index(index),
                is_installed: sent.is_ok(),
            });
        })
        .detach();
    }

    /// Sends `view`. `header` is raft's encoded `MsgSnapshot`.
    async fn stream(&self, to: MemberId, header: Bytes, view: View) -> Result<(), SnapshotError> {
        let Self { transport, disk, restarter, .. } = self;
        let tracker = self.operations.begin(OperationKind::SnapshotSend(to));
        let mut export = Some(view.export().with_offer());
        // The export has all that the transfer needs, so do not hold the view for that long.
        drop(view);
        tracker.start(0);
        let next_chunk = async |reply: Bytes| {
            // The export moves to the reading thread and back for each chunk.
            let mut source = export.take().ok_or("the previous chunk failed")?;
            source.take_reply(&reply);
            // Read on another thread, so that the log shard does not wait for the disk.
            let read_chunk = move || {
                let (chunk, wait) = io_scheduler::copy_step(|| source.next_chunk());
                std::thread::sleep(wait);
                (source, chunk)
            };
            let (source, chunk) = disk.compute(read_chunk).await;
            if let Ok(chunk) = &chunk {
                tracker.count_chunk(chunk.as_deref());
                let total = source.bytes();
                tracker.correct((source.progress() * total as f64).round() as u64, total);
            }
            export = Some(source);
            chunk.map(|chunk| chunk.map(Bytes::from)).map_err(|damage| {
                // Only this transfer has met the damage, so the member serves on. The scrubber
                // stops it for the repair once the cluster can do without it.
                restarter.record_damage(RepairCause::Damaged, &damage.to_string());
                damage.to_string()
            })
        };
        transport.send_snapshot(to, header, next_chunk).await
    }
}

fn source_error(error: impl ToString) -> SnapshotError {
    SnapshotError::Source(error.to_string())
}
