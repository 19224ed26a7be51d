//! A data directory, and the steps of the server that open it.

use raft::eraftpb::HardState;
use urd_base::history::{DirectoryId, Timeline};
use urd_base::identity::MemberIdentity;
use urd_base::ids::{Index, MemberId};
use urd_formats::etcd::bolt::read::Database;
use urd_formats::etcd::{history, restore};
use urd_member::admission::DirectoryIdentity;
use urd_member::raft::replay::ApplyObserver;
use urd_member::raft::{DriverOptions, Flow, entry};
use urd_start::bootstrap;
use urd_store::Store;
use urd_store::members::Member;
use urd_wal::Log;
use urd_wal::disk::memory::MemoryDisk;

use super::checks::Hashes;
use super::flags::{ForceRequest, MachineFlags};
use crate::member::drive;
use crate::process::MemberDriver;
use crate::settings::{BLOCK, SEGMENT_BYTES_MIN, Settings};
use crate::world::AppliedEntries;

/// What `identity.json` has, and the members that a joiner has found.
#[derive(Clone)]
pub(crate) struct Membership {
    pub(crate) identity: MemberIdentity,
    pub(crate) members: Vec<Member>,
    /// `members` are the first ones of the cluster, and the store begins with them.
    pub(crate) is_bootstrap_peer: bool,
}

impl Membership {
    pub(super) fn initial(flags: &MachineFlags, machine: usize) -> Self {
        let members = flags.initial_members().iter().map(bootstrap::to_member_message).collect();
        Self { identity: flags.identity(machine), members, is_bootstrap_peer: true }
    }
}

pub(crate) struct MachineDirectory {
    pub(crate) disk: MemoryDisk,
    /// The file `disk`.
    pub(crate) record: Option<DirectoryIdentity>,
    pub(crate) membership: Option<Membership>,
    /// The marker by which `--force-new-cluster` acts once.
    pub(super) has_force_marker: bool,
    /// For the checks: the keys that this directory has had.
    pub(super) hashes: Hashes,
    /// For the checks: the flag with which this directory's member has last run.
    pub(super) ran_with: Option<ForceRequest>,
    /// For the checks: the directory lacks what its member has done since this step.
    pub(super) outdated_since: Option<u64>,
    /// For the checks: its member has abandoned another directory, whose entries a leader may expect.
    pub(super) has_started_over: bool,
    /// The directory is a copy, whose original may have gone on.
    pub(crate) is_copy: bool,
}

impl MachineDirectory {
    pub(crate) fn empty() -> Self {
        Self {
            disk: MemoryDisk::new(BLOCK),
            record: None,
            membership: None,
            hashes: Hashes::new(),
            has_force_marker: false,
            ran_with: None,
            outdated_since: None,
            has_started_over: false,
            is_copy: false,
        }
    }

    pub(crate) fn copy(&self) -> Self {
        Self {
            disk: self.disk.copy(),
            record: self.record.clone(),
            membership: self.membership.clone(),
            hashes: self.hashes.clone(),
            has_force_marker: self.has_force_marker,
            ran_with: self.ran_with,
            outdated_since: self.outdated_since,
            has_started_over: self.has_started_over,
            is_copy: true,
        }
    }

    /// The directory that `urdutl snapshot restore` makes of `backup` for `machine`.
    pub(super) fn restored(
        backup: &Database,
        flags: &MachineFlags,
        machine: usize,
        random: u64,
    ) -> Self {
        let membership = Membership::initial(flags, machine);
        let disk = MemoryDisk::new(BLOCK);
        let mut store = restore::build(backup, 0, |_| Ok(())).expect("the backup is sound");
        history::restore(backup, &mut store).expect("the backup is sound");
        store.begin_cluster(&membership.members).expect("the files are sound");
        let record = DirectoryIdentity::of_restored(DirectoryId::from_random(random), &store)
            .expect("the files are sound");
        let applied = store.applied();
        let hard_state =
            HardState { term: store.term().0, commit: applied.0, ..HardState::default() };
        let write = async {
            store.write_checkpoint(&disk).await.map_err(|error| error.to_string())?;
            entry::write_log(
                disk.clone(),
                log_options(SEGMENT_BYTES_MIN, random),
                applied,
                &hard_state,
                &[],
            )
            .await
        };
        drive(&disk, write).expect("the disk has power").expect("the disk has space");
        let has_force_marker = membership.members.len() > 1;
        Self {
            disk,
            record: Some(record),
            membership: Some(membership),
            has_force_marker,
            ..Self::empty()
        }
    }

    /// Whether the directory belongs to a log, or has restored data.
    pub(crate) fn has_data(&self) -> bool {
        self.membership.is_some()
    }

    /// Whether it has restored data, whose cluster has yet to be bootstrapped.
    pub(super) fn is_restored(&self) -> bool {
        self.record.as_ref().is_some_and(|record| record.restored_from.is_some())
    }

    /// Whether there is anything to force. A joiner has nothing until it gets its snapshot.
    pub(super) fn has_store(&self) -> bool {
        let has_snapshot = || {
            let opened = drive(&self.disk, urd_engine::open(&self.disk));
            let engine = opened.expect("the disk has power").expect("the files are sound");
            !Store::open(engine).expect("the files are sound").members().is_empty()
        };
        self.membership.as_ref().is_some_and(|it| it.is_bootstrap_peer || has_snapshot())
    }

    /// The timeline to which the directory belongs, or for whose bootstrap it has voted, and its
    /// member id there.
    pub(super) fn place(&self) -> Option<(Timeline, MemberId)> {
        let record = self.record.as_ref()?;
        if let (Some(log), Some(membership)) = (record.log, &self.membership) {
            return Some((log.timeline, membership.identity.member));
        }
        let vote = record.bootstrap_vote.as_ref()?;
        Some((vote.accepted.as_ref()?.1.log.timeline, vote.identity.member))
    }

    /// Opens the store and the log, as a start does after its admission.
    pub(crate) async fn open(
        &self,
        settings: &Settings,
        forces: bool,
        random: u64,
    ) -> Result<(MemberDriver, AppliedEntries), String> {
        let text = |error: &dyn std::error::Error| error.to_string();
        let membership = self.membership.as_ref().ok_or("it is not a member")?;
        let engine = urd_engine::open(&self.disk).await.map_err(|error| text(&error))?;
        let mut store = Store::open(engine).map_err(|error| text(&error))?;
        let opened =
            Log::open(self.disk.clone(), log_options(settings.segment_bytes, random)).await;
        let (log, recovered) = opened.map_err(|error| text(&error))?;
        if membership.is_bootstrap_peer && store.applied() == Index(0) {
            store.bootstrap(&membership.members).expect("the files are sound");
        }
        if let Some(record) = &self.record {
            record.write_bootstrap_to(&mut store).expect("the files are sound");
        }
        let own = membership.identity.member;
        let options = DriverOptions {
            member: own,
            election_ticks: settings.election_ticks,
            pre_vote: settings.pre_vote,
            has_priority_zero: false,
            force_new_cluster: forces,
            start_id: random,
            request_ticks: settings.patience / settings.tick,
            window_bytes: urd_base::limits::WINDOW_BYTES_MAX,
            window_entries: settings.window_entries,
            catch_up: settings.catch_up(),
            flow: Flow { message_bytes: u64::from(settings.segment_bytes) / 32, ..Flow::default() },
        };
        let entries = AppliedEntries::default();
        let observer = Some(Box::new(entries.clone()) as Box<dyn ApplyObserver>);
        let driver = MemberDriver::open_with_observer(&options, log, &recovered, store, observer);
        let mut driver = driver.map_err(|error| text(&error))?;
        if forces {
            let record = membership.members.iter().find(|member| member.id == own.0);
            let record = record.ok_or("it is not in its list of members")?;
            driver.force_new_cluster(record, random).map_err(|error| text(&error))?;
            driver.write_checkpoint(&self.disk).await.map_err(|error| text(&error))?;
        }
        Ok((driver, entries))
    }
}

fn log_options(segment_bytes: u32, salt: u64) -> urd_wal::LogOptions {
    urd_wal::LogOptions { segment_bytes, salt }
}
