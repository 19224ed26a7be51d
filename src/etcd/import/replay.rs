//! Applies a member's `.snap` file and log to a store that has the content of its database.

use std::collections::BTreeMap;

use prost::Message;
use prost::bytes::Bytes;

use super::error::Error;
use super::members::Members;
use super::request::{Hashing, Request};
use crate::etcd::buckets::Member;
use crate::etcd::snap::Snapshot;
use crate::etcd::v2::request::Change;
use crate::etcd::v2::{Contents, Malformed, Space};
use crate::etcd::wal::Log;
use crate::etcd::wal::message::{ConfChange, Entry, Position};
use crate::limits::V2_HISTORY_EVENTS_DEFAULT;
use crate::store::Store;
use crate::store::auth::Caller;
use crate::store::command::{Batch, BatchBuilder, Command};
use crate::store::v2::{Counts, Expiry, Node};

/// Events of v2 that are kept.
const HISTORY: u64 = V2_HISTORY_EVENTS_DEFAULT;

/// The result of an import, besides the data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// By id, as of the last entry.
    pub members: BTreeMap<u64, Member>,
    /// Number of entries after the database's that were applied to v3's data.
    pub entries: u64,
    /// The last entry of the log.
    pub last: Position,
}

/// The files of a member, except for its database.
#[derive(Debug)]
pub struct Replay<'a> {
    pub log: &'a Log,
    /// The newest `.snap` file that the log follows.
    pub snapshot: Option<Snapshot>,
    /// The last entry before those that apply to v2.
    pub begin: u64,
    /// The last entry in the database.
    pub consistent_index: u64,
    /// The members in the database, if neither the `.snap` file nor the log has the earlier ones.
    pub known_members: Vec<Member>,
    /// Whether the member is known to have run etcd 3.4 or earlier, which treats empty passwords differently.
    pub is_before_3_5: bool,
}

impl Replay<'_> {
    /// Updates a store that has the database's content: loads v2's keys, and applies the log. `now`, in nanoseconds of Unix
    /// time, is for remaining TTLs in v2's events.
    pub fn apply(self, store: &mut Store, now: i64) -> Result<Report, Error> {
        let Self { log, snapshot, begin, consistent_index, known_members, is_before_3_5 } = self;
        let (members, salt) = (Members::default(), log.owner.cluster.to_be_bytes());
        let mut import =
            Import { store, members, now, salt, is_before_3_5, consistent_index, entries: 0 };
        match snapshot {
            Some(snapshot) => import.v2(&snapshot.data).map_err(Error::V2)?,
            None => drop(import.store.begin_v2(0, Counts::default())),
        }
        for member in known_members {
            import.members.add_known(member);
        }
        let entries = log.entries_after(begin)?;
        let last = entries.last().map_or(begin, |entry| entry.index);
        let committed = log.state.commit.max(consistent_index);
        if last < committed {
            return Err(Error::LogEnds { last, committed });
        }
        let mut last = Position { index: last, term: log.state.term };
        for entry in entries {
            let index = entry.index;
            last = Position { index, term: entry.term };
            import.entry(entry).map_err(|reason| Error::Entry { index, reason })?;
        }
        import.store.publish();
        let Import { members, entries, .. } = import;
        Ok(Report { members: members.members, entries, last })
    }
}

struct Import<'a> {
    store: &'a mut Store,
    members: Members,
    now: i64,
    /// See [`Hashing`].
    salt: [u8; 8],
    is_before_3_5: bool,
    consistent_index: u64,
    entries: u64,
}

impl Import<'_> {
    /// Loads v2's store.
    fn v2(&mut self, json: &[u8]) -> Result<(), Malformed> {
        let Contents { index, events, counts, root } = Contents::read(json)?;
        let before = index.saturating_sub(events.len() as u64);
        if !self.store.begin_v2(before, counts) {
            return Err(Malformed::new(format!("its index is {index}")));
        }
        for event in events {
            let (event, refresh) = event.map_or((None, false), |(event, it)| (Some(event), it));
            self.store.add_v2_event(event, refresh);
        }
        root.read("/", &mut |node| self.node(node))
    }

    fn node(&mut self, node: Node) -> Result<(), Malformed> {
        match Space::of(&node.key) {
            Some(Space::Store(path)) if path.is_root() => Ok(()),
            Some(Space::Store(path)) => {
                let key = path.as_str().to_owned();
                if self.store.put_v2_node(&Node { key, ..node }) {
                    return Ok(());
                }
                Err(Malformed::new(format!(
                    "node {path} has impossible indexes, or a path that is too long"
                )))
            }
            Some(Space::Cluster(path)) => self.members.read(&path, &node).map_err(Malformed::new),
            None => Ok(()),
        }
    }

    fn entry(&mut self, entry: &Entry) -> Result<(), String> {
        if entry.kind == Entry::CONF_CHANGE {
            let change = ConfChange::decode(&entry.data[..]);
            let change = change.map_err(|_| "its change of the members is not readable")?;
            let changes = self.members.change(&change).map_err(|error| error.to_string())?;
            self.count_v2(changes);
            return Ok(());
        }
        // A new leader's first entry is empty.
        if entry.data.is_empty() {
            return Ok(());
        }
        let salt = [self.salt, entry.index.to_be_bytes()].concat();
        let hashing = Hashing { salt: &salt, is_before_3_5: self.is_before_3_5 };
        match Request::decode(entry.data.clone(), &hashing)? {
            Request::V3(command, caller) if entry.index > self.consistent_index => {
                self.command(command, caller)?;
                self.entries += 1;
            }
            Request::V3(..) | Request::None => {}
            Request::V2(request) => self.change_v2(request.change(self.now, HISTORY)),
            Request::Attributes(request) => {
                let changes = self.members.publish(request);
                self.count_v2(changes);
            }
            Request::ClusterVersion => self.count_v2(1),
        }
        Ok(())
    }

    fn change_v2(&mut self, change: Change) {
        match change {
            // The store rejects the requests that etcd has rejected.
            Change::Store(request) => drop(self.store.change_v2(&request)),
            Change::Expire(cutoff) => {
                self.store.expire_v2(&Expiry { cutoff, nodes_max: u64::MAX, history: HISTORY });
            }
            Change::Attributes { member, json } => {
                let changes = self.members.publish_json(member, &json);
                self.count_v2(changes);
            }
            Change::ClusterVersion => self.count_v2(1),
            Change::None => {}
        }
    }

    /// Counts changes of etcd's own nodes in v2's index.
    fn count_v2(&mut self, changes: u64) {
        (0..changes).for_each(|_| self.store.add_v2_event(None, false));
    }

    fn command(&mut self, mut command: Command, caller: Option<Caller>) -> Result<(), String> {
        let applied = self.store.applied();
        if let Command::LeaseCheckpoints(request) = &mut command {
            request.as_of = applied.0;
        }
        let mut entry = BatchBuilder::default();
        if let Some(caller) = caller {
            entry.append_caller(&caller);
        }
        entry.append_command(&command);
        let entry: Bytes = entry.finish();
        let batch = Batch::decode(entry).map_err(|error| error.to_string())?;
        // etcd has already sent the outcome to its client.
        self.store.apply(applied.next(), self.store.term(), &batch);
        Ok(())
    }
}
