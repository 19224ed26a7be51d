//! Snapshots between members: how they are sent and received, and how fast.
//!
//! [`member::snapshots`](urd_member::snapshots) describes why a member needs one, and how it is
//! installed. Each travels on a separate connection, and another thread reads its pages.
//!
//! A snapshot shares the disk, the network and both ends' CPUs with writes. So the receiver pauses
//! after each piece as long as the piece took. The sender sends a chunk when the receiver has
//! written the one before, and then pauses [`SENDER_PAUSE_FACTOR`] times as long as that took. It
//! does not pause while nobody writes, or while the entries after the snapshot fill their
//! budget faster than the snapshot is sent ([`Pace`]). Pauses never slow it below
//! [`BYTES_PER_SECOND_MIN`].

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::Message;
use tokio::sync::{Mutex, oneshot};
use urd_base::ids::{Index, MemberId};
use urd_base::random;
use urd_member::raft::message::snapshot_message;
use urd_member::repair::RepairCause;
use urd_member::{MemberEvent, PeerEvent, snapshots};
use urd_peer::{PeerTransport, SnapshotError, SnapshotReader};
use urd_runtime as runtime;
use urd_shard::MemberShared;
use urd_shard::mesh::inbox::{Inbox, LogSize};
use urd_start::repair::restart::Restarter;
use urd_store::View;
use urd_store::storage::{EngineError, SnapshotExport};
use urd_wal::disk::ReadDisk;

/// The longest pause after writing a piece of a received snapshot.
const RECEIVER_PAUSE_MAX: Duration = Duration::from_millis(100);
/// After sending a chunk of a snapshot, the leader pauses this many times as long as the chunk
/// took.
const SENDER_PAUSE_FACTOR: u32 = 3;
/// Longest pause after sending a snapshot chunk. Pauses grow with the time that a chunk took, so a
/// slow disk needs this cap.
const SENDER_PAUSE_MAX: Duration = Duration::from_millis(50);
/// Snapshots are never throttled below this rate (30 s a gigabyte): fault tolerance is reduced
/// while a member waits for one.
const BYTES_PER_SECOND_MIN: f64 = 36e6;
/// The log that may pile up during a transfer, and that the receiver has to apply afterwards. The
/// transfer is not throttled while this budget fills faster than the snapshot is sent.
const RETAINED_BYTES_BUDGET: u64 = 256 << 20;

/// Receives snapshots, one at a time.
pub struct SnapshotReceiver {
    inbox: Rc<Inbox>,
    shared: Arc<MemberShared>,
    disk: runtime::Disk,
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
    /// Makes transfers begin in the order in which raft has asked for them.
    pub export_lock: Mutex<()>,
}

/// Chooses the sender's pauses.
#[derive(Default)]
struct Pace {
    /// The log's last index at the previous chunk. If it has not changed, no client is writing.
    previous_last_index: Index,
}

impl Pace {
    /// How long to pause after a chunk whose transfer lasted `took`.
    fn pause(
        &mut self,
        took: Duration,
        sent_fraction: f64,
        last_index: Index,
        retained_bytes: u64,
    ) -> Duration {
        let is_idle = self.previous_last_index == last_index;
        self.previous_last_index = last_index;
        let is_urgent = retained_bytes as f64 > sent_fraction * RETAINED_BYTES_BUDGET as f64;
        if is_idle || is_urgent {
            Duration::ZERO
        } else {
            (took * SENDER_PAUSE_FACTOR).min(SENDER_PAUSE_MAX)
        }
    }
}

impl SnapshotReceiver {
    pub fn new(inbox: Rc<Inbox>, shared: Arc<MemberShared>, disk: runtime::Disk) -> Rc<Self> {
        Rc::new(Self { inbox, shared, disk, receive_lock: Mutex::new(()) })
    }

    /// Starts a task that receives and installs a snapshot, and reports the outcome to its sender.
    pub fn receive(self: Rc<Self>, from: MemberId, header: &[u8], mut reader: SnapshotReader) {
        let message = snapshot_message(header, from, self.shared.identity.member);
        runtime::spawn_local(async move {
            let receive_guard = self.receive_lock.lock().await;
            let started_at = Instant::now();
            let received = match message {
                Err(malformed) => Err(format!("malformed announcement: {malformed}")),
                Ok(message) => self.write_and_install(message, &mut reader).await,
            };
            drop(receive_guard);
            match &received {
                Ok(()) => {
                    tracing::info!(%from, took = ?started_at.elapsed(), "installed a snapshot")
                }
                Err(reason) => tracing::warn!(%from, "did not install a snapshot: {reason}"),
            }
            // An error is ignored: a leader that has disconnected will send another snapshot.
            reader.finish(received).await.ok();
        })
        .detach();
    }

    /// Writes a snapshot to disk, passes it to the member's loop to install, and waits for the
    /// outcome. `message` announces it.
    async fn write_and_install(
        &self,
        message: Message,
        reader: &mut SnapshotReader,
    ) -> Result<(), String> {
        let started_at = Instant::now();
        let total_write_time = Cell::new(Duration::ZERO);
        let write_started_at = Cell::new(started_at);
        let next_chunk = async || {
            let chunk = reader.next().await.map_err(|error| error.to_string());
            write_started_at.set(Instant::now());
            chunk
        };
        let pause = async || {
            total_write_time.set(total_write_time.get() + write_started_at.get().elapsed());
            runtime::sleep(write_started_at.get().elapsed().min(RECEIVER_PAUSE_MAX)).await;
            write_started_at.set(Instant::now());
        };
        let arrived = snapshots::receive(self.disk.clone(), message, next_chunk, pause).await?;
        self.shared.metrics.snapshot_saved(
            started_at.elapsed(),
            total_write_time.get() + write_started_at.get().elapsed(),
        );
        let (sender, outcome) = oneshot::channel();
        let former_sender = self.inbox.snapshot_outcome.replace(Some(sender));
        debug_assert!(former_sender.is_none(), "invariant: the member gets one snapshot at a time");
        self.inbox.push(MemberEvent::SnapshotArrived(Box::new(arrived)));
        outcome.await.unwrap_or_else(|_| Err("this member is stopping".to_owned()))
    }
}

impl SnapshotSender {
    /// Starts a task that sends the snapshot which `message` announces, and reports the outcome to
    /// the member.
    pub fn send(self: Rc<Self>, message: Message, view: View) {
        let to = MemberId(message.to);
        let index = message.get_snapshot().get_metadata().index;
        runtime::spawn_local(async move {
            tracing::info!(%to, index, "sending a snapshot to a member that lags");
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

    /// Sends `view` in a format that the receiver's release can read. `header` is raft's encoded
    /// `MsgSnapshot`.
    async fn stream(&self, to: MemberId, header: Bytes, view: View) -> Result<(), SnapshotError> {
        let Self { inbox, transport, disk, restarter, export_lock } = self;
        let version = transport.highest_version(to).unwrap_or(view.members().version());
        if SnapshotExport::needs_conversion(version) {
            tracing::info!(%to, "converting the snapshot for a member that runs an earlier release");
        }
        let file_number = random::unpredictable().map_err(source_error)?;
        let exporting = export_lock.lock().await;
        let export = SnapshotExport::for_version(disk, &view, version, file_number).await;
        drop(exporting);
        if let Err(EngineError::Damaged(damage)) = &export {
            // As after any failed read of the store, the process restarts at once to repair its
            // files.
            restarter.restart_after_failed_read(damage);
        }
        let mut export = Some(export.map_err(source_error)?);
        // The export has all that the transfer needs, so do not hold the view for that long.
        drop(view);
        let mut chunk_started_at: Option<Instant> = None;
        let mut pace = Pace::default();
        let started_at = Instant::now();
        let mut sent_bytes = 0;
        let next_chunk = async || {
            // The export moves to the reading thread and back for each chunk.
            let mut source = export.take().ok_or("the chunk before has failed")?;
            if let Some(chunk_started_at) = chunk_started_at {
                let took = chunk_started_at.elapsed();
                let sent_fraction = source.progress();
                let time_at_min_rate =
                    Duration::from_secs_f64(sent_bytes as f64 / BYTES_PER_SECOND_MIN);
                let pause_max = time_at_min_rate.saturating_sub(started_at.elapsed());
                let LogSize { last_index, retained_bytes } = inbox.log_size.get();
                runtime::sleep(
                    pace.pause(took, sent_fraction, last_index, retained_bytes).min(pause_max),
                )
                .await;
            }
            chunk_started_at = Some(Instant::now());
            // Read on another thread, so that the log shard does not wait for the disk.
            let read_chunk = move || {
                let chunk = source.next_chunk();
                (source, chunk)
            };
            let (source, chunk) = disk.compute(read_chunk).await;
            export = Some(source);
            sent_bytes += chunk.iter().flatten().map(|it| it.len()).sum::<usize>();
            chunk.map_err(|damage| {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_gives_way_to_writes_unless_entries_pile_up() {
        let mut pace = Pace::default();
        let took = Duration::from_millis(10);
        assert_eq!(pace.pause(took, 0.1, Index(5), 0), took * SENDER_PAUSE_FACTOR);
        assert_eq!(pace.pause(took, 0.1, Index(5), 0), Duration::ZERO, "nobody writes");
        assert_eq!(pace.pause(took * 100, 0.1, Index(6), 0), SENDER_PAUSE_MAX);
        // A tenth of the allowance is used up. That is fine with a fifth of the snapshot sent, not
        // with a twentieth.
        let tenth = RETAINED_BYTES_BUDGET / 10;
        assert_eq!(pace.pause(took, 0.2, Index(7), tenth), took * SENDER_PAUSE_FACTOR);
        assert_eq!(pace.pause(took, 0.05, Index(8), tenth), Duration::ZERO);
        let all = 2 * RETAINED_BYTES_BUDGET;
        assert_eq!(pace.pause(took, 1.0, Index(9), all), Duration::ZERO);
    }
}
