//! A cluster without raft: one store, the list of its committed entries, and how far each member
//! has applied them.

use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use futures_lite::future::block_on;
use urd_base::history::{ClusterHistory, LogId, Origin, Timeline};
use urd_base::ids::{Revision, Term};
use urd_engine::EngineImport;
use urd_formats::archive::UtcTime;
use urd_formats::archive::catalogue::{ArchiveFile, Moment};
use urd_formats::archive::uploader::{BaseAges, UploaderRole};
use urd_proto::etcdserverpb::{
    AuthUserAddRequest, AuthUserDeleteRequest, Member as Record, PutRequest,
};
use urd_store::auth::AuthRequest;
use urd_store::command::{Batch, BatchBuilder, Command};
use urd_store::history::Identify;
use urd_store::{Store, View};
use urd_wal::disk::memory::MemoryDisk;

use super::agent::UploadAgent;
use super::dates::ClockReadings;
use super::truth::{DataDigest, DigestGraph};

/// A committed entry, with the store after it.
#[derive(Clone)]
pub(super) struct Entry {
    proposal: Vec<u8>,
    batch: Bytes,
    pub(super) view: View,
    pub(super) state: DataDigest,
}

/// A member's data directory. Entries are counted by their places in [`ArchivedCluster::entries`].
#[derive(Clone, Copy)]
pub(super) struct Directory {
    pub(super) applied: usize,
    /// The first entry that the log has.
    pub(super) first: usize,
    pub(super) progress: Option<ArchiveFile>,
}

pub(super) struct ArchivedMember {
    pub(super) directory: Directory,
    pub(super) base_ages: BaseAges,
    /// `None` while the member is down.
    pub(super) agent: Option<UploadAgent>,
    /// Until then the member is cut off, and believes that it still leads.
    pub(super) deposed_until: Duration,
    /// Milliseconds by which its clock is ahead, even if it is set right.
    pub(super) skew: u64,
    /// Milliseconds by which its clock has jumped. This outlasts a restart.
    pub(super) clock_error: i64,
}

/// A copy of the directories of all members.
#[derive(Clone)]
pub(super) struct Backup {
    pub(super) entries: Vec<Entry>,
    pub(super) directories: Vec<Directory>,
}

impl Backup {
    /// Whether the log of `older` is a prefix of this one.
    pub(super) fn continues(&self, older: &Self) -> bool {
        let is_same = |(a, b): (&Entry, &Entry)| a.proposal == b.proposal && a.state == b.state;
        older.entries.len() <= self.entries.len()
            && self.entries.iter().zip(&older.entries).all(is_same)
    }
}

pub(super) struct ArchivedCluster {
    store: Store,
    /// The first one only has the cluster's first state, and is in no log.
    pub(super) entries: Vec<Entry>,
    pub(super) members: Vec<ArchivedMember>,
    pub(super) leader: Option<usize>,
    /// The random part of the ids of proposals. It changes with the leader.
    start_id: u64,
}

fn records(members: usize) -> Vec<Record> {
    (1..=members as u64).map(|id| Record { id, ..Record::default() }).collect()
}

/// A store with the data of `view`.
pub(super) fn revive(view: &View) -> Store {
    let mut export = view.export();
    let mut import = block_on(EngineImport::begin(MemoryDisk::new(512))).expect("the disk works");
    while let Some(chunk) = export.next_chunk().expect("the view is sound") {
        import = block_on(import.write(&chunk)).expect("the disk works");
    }
    let incoming = block_on(import.finish()).expect("the stream is whole");
    Store::open(block_on(incoming.install()).expect("the disk works")).expect("the store is sound")
}

/// Gives `store` a new timeline, as bootstrapping a cluster does.
fn give_new_timeline(store: &mut Store, rng: &mut Rng) {
    let drawn = Origin::from_random(rng.u64(..));
    let origin = store.members().history().map_or(drawn, |history| history.origin);
    let timeline = Timeline::from_random(rng.u64(..));
    store
        .record_bootstrap(LogId { origin, timeline, assigned_by_upgrade: false })
        .expect("the files are sound");
}

impl ArchivedCluster {
    /// An empty cluster. One in four is like those of an earlier release, and has no history yet.
    pub(super) fn empty(members: usize, truth: &mut DigestGraph, rng: &mut Rng) -> Self {
        let mut store = Store::new();
        store.bootstrap(&records(members)).expect("the files are sound");
        if rng.u8(..4) > 0 {
            give_new_timeline(&mut store, rng);
        }
        Self::of_store(store, members, truth)
    }

    /// A new cluster with the data of a backup.
    pub(super) fn restored(
        mut store: Store,
        members: usize,
        truth: &mut DigestGraph,
        rng: &mut Rng,
    ) -> Self {
        store.begin_cluster_without_gap(&records(members)).expect("the files are sound");
        give_new_timeline(&mut store, rng);
        Self::of_store(store, members, truth)
    }

    fn of_store(mut store: Store, members: usize, truth: &mut DigestGraph) -> Self {
        let view = store.publish();
        let state = truth.record(None, &view);
        let entries = vec![Entry { proposal: Vec::new(), batch: Bytes::new(), view, state }];
        let directories = vec![Directory { applied: 0, first: 1, progress: None }; members];
        Self::new(store, Backup { entries, directories })
    }

    /// The cluster that starts on a copy of directories.
    pub(super) fn of_backup(backup: Backup) -> Self {
        Self::new(revive(&backup.entries[backup.entries.len() - 1].view), backup)
    }

    fn new(store: Store, Backup { entries, directories }: Backup) -> Self {
        let member = |directory| ArchivedMember {
            directory,
            agent: None,
            deposed_until: Duration::ZERO,
            skew: 0,
            clock_error: 0,
            base_ages: BaseAges::default(),
        };
        let members = directories.into_iter().map(member).collect();
        Self { store, entries, members, leader: None, start_id: 0 }
    }

    pub(super) fn backup(&self) -> Backup {
        let directories = self.members.iter().map(|member| member.directory).collect();
        Backup { entries: self.entries.clone(), directories }
    }

    pub(super) fn last(&self) -> usize {
        self.entries.len() - 1
    }

    fn commit(&mut self, term: Term, command: Option<Command>, truth: &mut DigestGraph) {
        let index = self.store.applied().next();
        let mut proposal = Vec::new();
        let mut builder = BatchBuilder::default();
        if let Some(command) = command {
            proposal = [self.start_id, index.0].map(u64::to_le_bytes).concat();
            builder.append_command(&command);
        }
        let batch = builder.finish();
        self.store
            .apply(index, term, &Batch::decode(batch.clone()).expect("it was built here"))
            .expect("the files are sound");
        let view = self.store.publish();
        let state = truth.record(Some(self.entries[self.last()].state), &view);
        self.entries.push(Entry { proposal, batch, view, state });
    }

    /// Begins the next term. Without a `leader`, the cluster runs without its archive.
    pub(super) fn elect(&mut self, leader: Option<usize>, truth: &mut DigestGraph, rng: &mut Rng) {
        self.leader = leader;
        self.start_id = rng.u64(..);
        self.commit(Term(self.store.term().0 + 1), None, truth);
    }

    /// Commits one of a few requests, so that different clusters often have equal entries. Changes
    /// of users raise no revision.
    pub(super) fn write(&mut self, truth: &mut DigestGraph, rng: &mut Rng) {
        let name = ["a", "b"][rng.usize(..2)];
        let command = match rng.u8(..6) {
            0 => Command::Auth(AuthRequest::UserAdd(AuthUserAddRequest {
                name: name.into(),
                ..Default::default()
            })),
            1 => {
                Command::Auth(AuthRequest::UserDelete(AuthUserDeleteRequest { name: name.into() }))
            }
            _ => Command::Put(PutRequest {
                key: name.into(),
                value: "v".into(),
                ..Default::default()
            }),
        };
        self.commit(self.store.term(), Some(command), truth);
    }

    /// Changes the history by an entry, as after an upgrade, or when a standby takes over.
    pub(super) fn identify(&mut self, truth: &mut DigestGraph, rng: &mut Rng) {
        let current = self.store.members().history().cloned();
        let mut next = ClusterHistory::new(
            Origin::from_random(rng.u64(..)),
            Timeline::from_random(rng.u64(..)),
        );
        if current.is_some() {
            next =
                next.branch(Timeline::from_random(rng.u64(..)), self.store.applied(), Revision(1));
        }
        let command = Command::Identify(Identify::history(current.as_ref(), &next));
        self.commit(self.store.term(), Some(command), truth);
    }

    /// Passes the entry at `place` to the uploader of `member`.
    pub(super) fn pass(
        &mut self,
        member: usize,
        place: usize,
        time: UtcTime,
        readings: &mut ClockReadings,
    ) {
        let Entry { proposal, batch, view, .. } = &self.entries[place];
        let moment = Moment { index: view.applied(), revision: view.revision(), time };
        readings.record(moment.index, view.term(), time);
        // Other late entries are backdated, and so would have a time that `readings` lacks.
        let is_write = Batch::decode(batch.clone())
            .is_ok_and(|batch| batch.commands().iter().any(|it| it.rules().is_client_write));
        let is_late = is_write && view.term() < self.store.term();
        if let Some(agent) = &mut self.members[member].agent {
            agent.applied(moment, view.term(), proposal, batch.clone(), is_late);
        }
    }

    pub(super) fn role(&self, member: usize, now: Duration) -> UploaderRole {
        let ArchivedMember { directory, deposed_until, .. } = &self.members[member];
        let has_term = self.entries[directory.applied].view.term() == self.store.term();
        match self.leader {
            _ if now < *deposed_until => UploaderRole::Leader,
            Some(leader) if has_term && leader == member => UploaderRole::Leader,
            Some(_) if has_term => UploaderRole::Follower,
            _ => UploaderRole::Unsettled,
        }
    }
}
