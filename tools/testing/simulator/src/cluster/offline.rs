//! Offline operations on the files of stopped members: restoring a backup, and reading them as
//! `urdutl` does.

use fastrand::Rng;
use raft::eraftpb::HardState;
use urd_base::history::{LogId, Origin, Timeline};
use urd_base::ids::{Index, MemberId};
use urd_member::raft::{entry, replay};
use urd_store::fingerprint::DataFingerprint;
use urd_store::{Store, View};
use urd_wal::disk::memory::MemoryDisk;
use urd_wal::{LogOptions, LogPosition, Offline};

use super::super::backup::{Backup, Checking};
use super::super::contents::{KeyChanges, same};
use super::super::member::{Loss, drive};
use super::super::sequel::Sequel;
use super::super::settings::BLOCK;
use super::super::violation::{ClusterChecker, ClusterViolation};
use super::{ScheduledEvent, SimulatedCluster};

const POWER: &str = "the disk has power";
/// Upper bound of the attempts to find the cluster without an election.
const RECOVERIES_MAX: u32 = 20;

impl SimulatedCluster {
    /// The view of the member that has applied the most entries.
    pub(super) fn newest_view(&self) -> Option<View> {
        let processes = self.members.values().filter_map(|member| member.process.as_ref());
        processes.map(|process| &process.view).max_by_key(|view| view.applied()).cloned()
    }

    /// Restores or reads the files of all members, if the seed calls for it. The cluster must be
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
            Some(Sequel::Inspection) => {
                for id in self.running() {
                    let inspected =
                        self.read_offline(id).map_err(|error| format!("member {id}: {error}"));
                    ClusterChecker::Copies.check(inspected)?;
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
            store.begin_cluster_without_gap(&known.to_vec())?;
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
            store.begin_cluster_without_gap(&self.first)?;
            store.record_bootstrap(log)?;
            let options = LogOptions {
                segment_bytes: self.settings.usual_segment_bytes(),
                salt: rng.u64(..),
            };
            drive(disk, write_member(disk, store, options)).expect(POWER)?;
        }
        Ok(())
    }

    /// Kills a member, and checks that its files have all changes up to their revision.
    fn read_offline(&mut self, id: u64) -> Checking<()> {
        self.lose(id, Loss::Kill);
        let view = self.replayed(id)?;
        KeyChanges::new(&self.truth.events).check(&view, view.revision().0)?;
        Ok(())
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
    Ok(Store::open(urd_engine::read(disk).await?)?)
}
