//! Offline operations on the files of stopped members: restoring a backup, and downgrading to
//! release 0.1.0.

use fastrand::Rng;
use raft::eraftpb::HardState;
use urd_base::history::{LogId, Origin, Timeline};
use urd_base::ids::{Index, MemberId};
use urd_base::version::Feature;
use urd_engine::CHECKPOINT_FILE;
use urd_member::raft::{entry, replay};
use urd_store::fingerprint::DataFingerprint;
use urd_store::storage::{self, CheckpointFile};
use urd_store::{Store, View};
use urd_wal::disk::memory::MemoryDisk;
use urd_wal::{LogOptions, LogPosition, Offline};

use super::super::backup::{Backup, Checking};
use super::super::contents::{KeyChanges, same, same_hash, same_tables};
use super::super::member::{Loss, drive};
use super::super::sequel::Sequel;
use super::super::settings::BLOCK;
use super::super::violation::{ClusterChecker, ClusterViolation};
use super::{ScheduledEvent, SimulatedCluster};

const POWER: &str = "the disk has power";
/// Upper bound of the disk operations before a conversion loses power.
const OPERATIONS_MAX: u64 = 24;
/// Upper bound of the attempts to find the cluster without an election.
const RECOVERIES_MAX: u32 = 20;

impl SimulatedCluster {
    /// The view of the member that has applied the most entries.
    pub(super) fn newest_view(&self) -> Option<View> {
        let processes = self.members.values().filter_map(|member| member.process.as_ref());
        processes.map(|process| &process.view).max_by_key(|view| view.applied()).cloned()
    }

    /// Restores or converts the files of all members, if the seed calls for it. The cluster must be
    /// healthy.
    pub(super) fn work_offline(&mut self) -> Result<(), ClusterViolation> {
        let mut rng = Rng::with_seed(self.settings.seed ^ 0x0ff1_14e0);
        match self.settings.sequel {
            Some(Sequel::Restore) => {
                let earlier = ClusterChecker::Copies.check(self.save_backup())?;
                self.put_again()?;
                self.come_to_rest()?;
                ClusterChecker::Copies.check(self.restore_all(&earlier, &mut rng))?;
            }
            Some(Sequel::Downgrade) => {
                for id in self.running() {
                    let converted = self.downgrade(id, &mut rng);
                    let converted = converted.map_err(|error| format!("member {id}: {error}"));
                    ClusterChecker::Copies.check(converted)?;
                }
            }
            Some(Sequel::Standby) | None => return Ok(()),
        }
        self.recover()
    }

    /// Waits until no member has an entry or a term that a backup would lack.
    fn come_to_rest(&mut self) -> Result<(), ClusterViolation> {
        for _ in 0..RECOVERIES_MAX {
            self.recover()?;
            let mut processes = self.members.values().filter_map(|it| it.process.as_ref());
            if processes.all(|process| process.driver().node().term() == process.view.term()) {
                return Ok(());
            }
        }
        Err(ClusterChecker::Recovery.violation(format!("elections go on: {}", self.describe())))
    }

    fn save_backup(&self) -> Checking<Backup> {
        Backup::save(self.newest_view().ok_or("no member runs")?)
    }

    /// Replaces the files of all members by a restored backup. The members keep their ids.
    fn restore_all(&mut self, earlier: &Backup, rng: &mut Rng) -> Checking<()> {
        let backup = self.save_backup()?;
        let changes = KeyChanges::new(&self.truth.events);
        let sizes = self.settings.scale.engine;
        backup.convert(earlier, &changes, rng)?;
        earlier.restore(&MemoryDisk::new(BLOCK), sizes, rng.u64(1..1_000_000), &changes)?;
        let known = backup.original.members();
        let log = restored_log(&backup, rng);
        let mut fingerprints = Vec::new();
        for id in self.running() {
            self.lose(id, Loss::Power);
            let member = self.members.get_mut(&id).expect("it ran");
            member.is_raised = true;
            member.damage.known_end.set(LogPosition::default());
            let disk = &member.disk;
            disk.names().iter().for_each(|name| disk.take(name));
            let mut store = backup.restore(disk, sizes, 0, &changes)?;
            store.begin_cluster(&known.to_vec())?;
            fingerprints.push(DataFingerprint::of(&store.view())?);
            store.record_bootstrap(log)?;
            let options = LogOptions {
                segment_bytes: self.settings.usual_segment_bytes(),
                salt: rng.u64(..),
            };
            drive(disk, write_member(disk, store, options)).expect(POWER)?;
        }
        // The new cluster's members refuse the connections of the old one.
        self.events.retain(|_, event| {
            !matches!(
                event,
                ScheduledEvent::Message { .. }
                    | ScheduledEvent::Verdict { .. }
                    | ScheduledEvent::PeerCall { .. }
                    | ScheduledEvent::PeerReply { .. }
            )
        });
        Ok(fingerprints
            .iter()
            .try_for_each(|it| same("the seed of a founder", it, &fingerprints[0]))?)
    }

    /// Gives the members of a cluster that has not started yet the data of `backup`.
    pub(super) fn restore_new(
        &self,
        backup: &Backup,
        changes: &KeyChanges,
        rng: &mut Rng,
    ) -> Checking<()> {
        let log = restored_log(backup, rng);
        for disk in self.members.values().map(|member| &member.disk) {
            let mut store = backup.restore(disk, self.settings.scale.engine, 0, changes)?;
            store.begin_cluster(&self.first)?;
            store.record_bootstrap(log)?;
            let options = LogOptions {
                segment_bytes: self.settings.usual_segment_bytes(),
                salt: rng.u64(..),
            };
            drive(disk, write_member(disk, store, options)).expect(POWER)?;
        }
        Ok(())
    }

    /// Kills a member, and converts its files as `urdutl downgrade` does, if the cluster version
    /// allows that. The conversions in both directions may lose power.
    fn downgrade(&mut self, id: u64, rng: &mut Rng) -> Checking<()> {
        self.lose(id, Loss::Kill);
        let original = self.replayed(id)?;
        KeyChanges::new(&self.truth.events).check(&original, original.revision().0)?;
        let disk = self.members[&id].disk.clone();
        let checkpoint = drive(&disk, read_store(&disk)).expect(POWER)?;
        if original.members().version().has(Feature::FileSnapshots)
            || checkpoint.statistics().checkpoint == 0
        {
            return Ok(());
        }
        let checkpoint = checkpoint.view();
        disk.crash_at(disk.operations() + rng.u64(..OPERATIONS_MAX));
        let written = drive(&disk, storage::downgrade(&disk, &checkpoint));
        if !disk.crashed() {
            written.expect(POWER)?;
            let copy = disk.copy();
            drive(&copy, check_tree(&copy, &checkpoint)).expect(POWER)?;
        }
        self.lose(id, Loss::Power);
        same_data(&self.replayed(id)?, &original)?;
        let disk = self.members[&id].disk.clone();
        disk.crash_at(disk.operations() + rng.u64(..OPERATIONS_MAX));
        let opened = drive(&disk, storage::open_in_steps(&disk, u64::MAX, 1 << rng.u32(8..20)));
        if !disk.crashed() {
            opened.expect(POWER)?;
        }
        self.lose(id, Loss::Power);
        Ok(same_data(&self.replayed(id)?, &original)?)
    }

    /// The data of a stopped member as `urdutl` reads them: its checkpoint, and the committed
    /// entries of its log.
    fn replayed(&self, id: u64) -> Checking<View> {
        let disk = &self.members[&id].disk;
        let mut store = drive(disk, read_store(disk)).expect(POWER)?;
        if store.applied() == Index(0) && self.first.iter().any(|member| member.id == id) {
            store.bootstrap(&self.first)?;
        }
        let log = drive(disk, Offline::open(disk.clone())).expect(POWER)?;
        let entries = log.entries();
        let commit = replay::hard_state(&entries, log.hard_state(), &store)?.commit;
        replay::replay_all(&entries, Index(commit), MemberId(id), &mut store)?;
        Ok(store.view())
    }
}

fn restored_log(backup: &Backup, rng: &mut Rng) -> LogId {
    let history = backup.original.members().history();
    let origin = history.map_or(Origin::from_random(rng.u64(..)), |it| it.origin);
    LogId { origin, timeline: Timeline::from_random(rng.u64(..)), assigned_by_upgrade: false }
}

/// Writes the checkpoint of a restored store, and an empty log after it.
async fn write_member(disk: &MemoryDisk, mut store: Store, options: LogOptions) -> Checking<()> {
    store.write_checkpoint(disk).await?;
    let applied = store.applied();
    let hard_state = HardState { term: store.term().0, commit: applied.0, ..HardState::default() };
    Ok(entry::write_log(disk.clone(), options, applied, &hard_state, &[]).await?)
}

async fn read_store(disk: &MemoryDisk) -> Checking<Store> {
    Ok(Store::open(storage::read(disk, &mut Vec::new()).await?)?)
}

/// A start without free space must leave the file of release 0.1.0 as it is. That file has all data
/// of the `checkpoint`.
async fn check_tree(disk: &MemoryDisk, checkpoint: &View) -> Checking<()> {
    if storage::open(disk, 0).await.is_ok() || !storage::has_tree_format(disk).await? {
        return Err("the store is converted without free space".into());
    }
    let CheckpointFile::Whole(engine) =
        storage::read_checkpoint_file(disk, CHECKPOINT_FILE).await?
    else {
        return Err("the file of release 0.1.0 has no data".into());
    };
    Ok(same_data(&Store::open(*engine)?.view(), checkpoint)?)
}

fn same_data(copy: &View, original: &View) -> Result<(), String> {
    same("the last entry", &copy.stamp(), &original.stamp())?;
    same("members", &copy.members().to_vec(), &original.members().to_vec())?;
    same_hash(copy, original)?;
    same_tables(copy, original)
}
