//! Applies v2's requests.
//!
//! The checks have the same order and error causes as in etcd, so that clients see the same error texts.

use std::task::{Poll, ready};

use urd_engine::{Checked, Engine};

use super::error::{Error, ErrorCode};
use super::event::{Action as EventAction, Node, Outcome, V2Event};
use super::get::{find, first_expiring};
use super::history;
use super::keys;
use super::meta::{Counts, Ends, Numbers};
use super::path::V2Path;
use super::record::{Record, is_dir};
use super::request::{Action, Expiry, V2Request};
use crate::failure::{RequestFailure, separate};
use crate::work::{self, spend};

/// As in etcd, a set or create ignores an expiration before this time (the year 2000, in Unix nanoseconds).
const EXPIRATION_MIN: i64 = 946_684_800 * 1_000_000_000;
/// A v2 directory's contents are removed in groups of this many nodes, which bounds the memory for their names.
const REMOVED_PER_ROUND: usize = 256;

/// Path of a node that is stored beside v2's users and roles. Its value is [`AUTH_IS_ENABLED`] while v2's authentication is on.
pub const AUTH_ENABLED: &str = "/enabled";
pub const AUTH_IS_ENABLED: &str = "true";

/// How far a v2 request is applied. Removing a directory's contents, or many expired nodes, may take several passes.
#[derive(Debug, Default)]
pub(crate) struct V2Progress {
    /// The key prefix of a removed directory whose contents are still to be removed.
    content: Option<Vec<u8>>,
    outcome: Option<Box<Outcome>>,
    /// Number of `expire` events that the current expiry request has added.
    events: u64,
    removed: u64,
}

impl V2Progress {
    /// Applies a v2 write, and counts it for the statistics. `Pending` if the budget `work` runs out while the contents of a
    /// deleted directory are removed: the next call continues with them.
    pub(crate) fn apply(
        &mut self,
        engine: &mut Engine,
        numbers: &mut Numbers,
        request: &V2Request,
        work: &mut usize,
    ) -> Poll<Checked<Box<Outcome>>> {
        if self.outcome.is_none() {
            let now = request.now;
            let bound = request.history;
            let mut change = Change { engine, numbers, now, bound, content: &mut self.content };
            let outcome = separate(change.request(request))?;
            numbers.counts.of(request.action()).count(outcome.is_ok());
            // This node says whether v2's authentication is enabled. The flag is cached, since every request needs it.
            if request.auth
                && outcome.is_ok()
                && V2Path::new(&request.path).as_str() == AUTH_ENABLED
            {
                numbers.auth_enabled = request.value == AUTH_IS_ENABLED;
            }
            spend(work, work::OPERATION + request.value.len());
            self.outcome = Some(Box::new(outcome));
        }
        ready!(self.remove_content(engine, work))?;
        Poll::Ready(Ok(self.outcome.take().expect("invariant: it was set above")))
    }

    /// Removes expired v2 nodes, and pauses when `work` is spent. Returns the number of `expire` events that it has added.
    pub(crate) fn expire(
        &mut self,
        engine: &mut Engine,
        numbers: &mut Numbers,
        request: &Expiry,
        work: &mut usize,
    ) -> Poll<Checked<u64>> {
        loop {
            ready!(self.remove_content(engine, work))?;
            if *work == 0 {
                return Poll::Pending;
            }
            if self.removed >= request.nodes_max {
                return Poll::Ready(Ok(self.events));
            }
            let now = request.cutoff;
            let bound = request.history;
            let mut change = Change { engine, numbers, now, bound, content: &mut self.content };
            let Some(path) = change.expire_first()? else { return Poll::Ready(Ok(self.events)) };
            spend(work, work::DELETED_KEY + path.as_str().len());
            self.removed += 1;
            self.events += 1;
        }
    }

    /// Removes the nodes below the directory that was just removed, if any. `Pending` if the budget `work` runs out first.
    fn remove_content(&mut self, engine: &mut Engine, work: &mut usize) -> Poll<Checked<()>> {
        while let Some(begin) = &self.content {
            if *work == 0 {
                return Poll::Pending;
            }
            let mut round = Vec::new();
            let mut records = engine.cursor_in(begin, keys::after_all(begin))?;
            while round.len() < REMOVED_PER_ROUND
                && let Some((key, value)) = records.try_next()?
            {
                let record = Record::known(value);
                spend(work, work::DELETED_KEY + key.len() + value.len());
                round.push((key.to_vec(), record.expiring_key(key)));
                if *work == 0 {
                    break;
                }
            }
            if round.is_empty() {
                self.content = None;
            }
            self.removed += round.len() as u64;
            for (key, expiring) in round {
                if let Some(expiring) = expiring {
                    engine.remove(&expiring)?;
                }
                engine.remove(&key)?;
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl Counts {
    fn of(&mut self, action: Action) -> &mut Ends {
        match action {
            Action::Set => &mut self.sets,
            Action::Create | Action::CreateInOrder => &mut self.creates,
            Action::Update => &mut self.updates,
            Action::CompareAndSwap => &mut self.swaps,
            Action::Delete => &mut self.deletes,
            Action::CompareAndDelete => &mut self.compared_deletes,
        }
    }
}

/// Applies one v2 request to the engine's tables.
struct Change<'a> {
    engine: &'a mut Engine,
    numbers: &'a mut Numbers,
    now: i64,
    bound: u64,
    /// The key prefix of a removed directory whose contents are still to be removed.
    content: &'a mut Option<Vec<u8>>,
}

impl Change<'_> {
    fn request(&mut self, request: &V2Request) -> Result<V2Event, RequestFailure<Error>> {
        let path = request.target(self.next_index());
        if path.is_too_long() {
            return Err(self.error(ErrorCode::InvalidField, "the key is too long").into());
        }
        match request.action() {
            // As in etcd, this action fails on the root as on any directory, not with `RootReadOnly`.
            Action::CompareAndDelete => self.compare_and_delete(&path, request),
            _ if path.is_root() => Err(self.error(ErrorCode::RootReadOnly, "/").into()),
            Action::Set => self.set(&path, request),
            Action::Create | Action::CreateInOrder => self.create(&path, request),
            Action::Update => self.update(&path, request),
            Action::CompareAndSwap => self.compare_and_swap(&path, request),
            Action::Delete => self.delete(&path, request),
        }
    }

    fn error(&self, code: ErrorCode, cause: impl Into<String>) -> Error {
        Error::new(code, cause, self.numbers.index)
    }

    fn next_index(&self) -> u64 {
        self.numbers.index + 1
    }

    fn find(&self, path: &V2Path) -> Result<Record, RequestFailure<Error>> {
        find(self.engine, path, self.numbers.index)
    }

    /// Creates a node with its missing directories, or replaces a file. A `refresh` needs an existing file, and keeps its value.
    fn set(
        &mut self,
        path: &V2Path,
        request: &V2Request,
    ) -> Result<V2Event, RequestFailure<Error>> {
        let found = match separate(self.find(path))? {
            Ok(found) => Some(found),
            Err(error) if error.code == ErrorCode::KeyNotFound && !request.refresh => None,
            Err(error) => return Err(error.into()),
        };
        if found.as_ref().is_some_and(|found| found.dir) {
            return Err(self.error(ErrorCode::NotFile, path.as_str()).into());
        }
        let mut record = self.new_record(request);
        if let Some(found) = &found {
            if request.refresh && !request.dir {
                record.value = found.value.clone();
            }
            self.forget_expiration(path, found)?;
        } else {
            self.make_directories(path)?;
        }
        let prev_node = found.map(|found| found.node(path.as_str(), self.now));
        Ok(self.write(EventAction::Set, path, &record, prev_node, request.refresh)?)
    }

    fn create(
        &mut self,
        path: &V2Path,
        request: &V2Request,
    ) -> Result<V2Event, RequestFailure<Error>> {
        if self.engine.get(&keys::node(path.as_str()))?.is_some() {
            return Err(self.error(ErrorCode::NodeExist, path.as_str()).into());
        }
        self.make_directories(path)?;
        let record = self.new_record(request);
        Ok(self.write(EventAction::Create, path, &record, None, false)?)
    }

    /// The record of a node that `request` creates. As in etcd, an expiration before the year 2000 is ignored.
    fn new_record(&self, request: &V2Request) -> Record {
        let index = self.next_index();
        Record {
            dir: request.dir,
            modified: index,
            created: index,
            expiration: request.expiration.filter(|expiration| *expiration >= EXPIRATION_MIN),
            value: if request.dir { bytes::Bytes::new() } else { request.value.clone() },
        }
    }

    fn update(
        &mut self,
        path: &V2Path,
        request: &V2Request,
    ) -> Result<V2Event, RequestFailure<Error>> {
        let found = self.find(path)?;
        if found.dir && !request.value.is_empty() {
            return Err(self.error(ErrorCode::NotFile, path.as_str()).into());
        }
        Ok(self.change(EventAction::Update, path, &found, request)?)
    }

    fn compare_and_swap(
        &mut self,
        path: &V2Path,
        request: &V2Request,
    ) -> Result<V2Event, RequestFailure<Error>> {
        let found = self.find_as_compared(path, request)?;
        Ok(self.change(EventAction::CompareAndSwap, path, &found, request)?)
    }

    /// Changes value and expiration of a node.
    fn change(
        &mut self,
        action: EventAction,
        path: &V2Path,
        found: &Record,
        request: &V2Request,
    ) -> Checked<V2Event> {
        let index = self.next_index();
        let value = if request.refresh { &found.value } else { &request.value };
        self.forget_expiration(path, found)?;
        let record = Record {
            // Updating a directory leaves its stored `modifiedIndex` unchanged, although the event reports a new one.
            modified: if found.dir { found.modified } else { index },
            expiration: request.expiration,
            value: value.clone(),
            ..*found
        };
        let prev_node = Some(found.node(path.as_str(), self.now));
        self.write(action, path, &record, prev_node, request.refresh)
    }

    fn delete(
        &mut self,
        path: &V2Path,
        request: &V2Request,
    ) -> Result<V2Event, RequestFailure<Error>> {
        let found = self.find(path)?;
        if found.dir && !request.dir && !request.recursive {
            return Err(self.error(ErrorCode::NotFile, path.as_str()).into());
        }
        if found.dir && !request.recursive && !self.is_empty(path)? {
            return Err(self.error(ErrorCode::DirNotEmpty, path.as_str()).into());
        }
        Ok(self.remove(EventAction::Delete, path, &found)?)
    }

    fn compare_and_delete(
        &mut self,
        path: &V2Path,
        request: &V2Request,
    ) -> Result<V2Event, RequestFailure<Error>> {
        let found = self.find_as_compared(path, request)?;
        Ok(self.remove(EventAction::CompareAndDelete, path, &found)?)
    }

    /// Finds the v2 key at `path`. Fails if it is a directory, or does not match the request's `prevValue` and `prevIndex`.
    fn find_as_compared(
        &self,
        path: &V2Path,
        request: &V2Request,
    ) -> Result<Record, RequestFailure<Error>> {
        let found = self.find(path)?;
        if found.dir {
            // For the root, the error's `cause` is empty, as in etcd.
            let cause = if path.is_root() { "" } else { path.as_str() };
            return Err(self.error(ErrorCode::NotFile, cause).into());
        }
        let V2Request { prev_value, prev_index, .. } = request;
        let has_value = prev_value.is_empty() || *prev_value == found.value;
        let has_index = *prev_index == 0 || *prev_index == found.modified;
        let text = |value| String::from_utf8_lossy(value);
        let values = || format!("[{} != {}]", text(prev_value), text(&found.value));
        let indexes = || format!("[{prev_index} != {}]", found.modified);
        let cause = match (has_value, has_index) {
            (true, true) => return Ok(found),
            (false, true) => values(),
            (true, false) => indexes(),
            (false, false) => format!("{} {}", values(), indexes()),
        };
        Err(self.error(ErrorCode::TestFailed, cause).into())
    }

    /// Creates the missing directories above `path`.
    fn make_directories(&mut self, path: &V2Path) -> Result<(), RequestFailure<Error>> {
        let above: Vec<&str> = path.ancestors().collect();
        // Search upwards for the nearest existing directory: all of its ancestors exist too.
        let mut missing = above.len();
        while let Some(nearest) = missing.checked_sub(1).and_then(|at| above.get(at)) {
            match self.engine.get(&keys::node(nearest))? {
                None => missing -= 1,
                Some(record) if is_dir(record) => break,
                Some(_) => return Err(self.error(ErrorCode::NotDir, *nearest).into()),
            }
        }
        let index = self.next_index();
        for directory in above.into_iter().skip(missing) {
            Record::on_the_way(index).insert(self.engine, directory)?;
        }
        Ok(())
    }

    /// Stores a v2 node at `path`, and adds the event for this change to v2's event history.
    fn write(
        &mut self,
        action: EventAction,
        path: &V2Path,
        record: &Record,
        prev_node: Option<Node>,
        refresh: bool,
    ) -> Checked<V2Event> {
        record.insert(self.engine, path.as_str())?;
        let modified_index = self.next_index();
        let node = Node { modified_index, ..record.node(path.as_str(), self.now) };
        self.add_event(action, node, prev_node, refresh)
    }

    fn add_event(
        &mut self,
        action: EventAction,
        node: Node,
        prev_node: Option<Node>,
        refresh: bool,
    ) -> Checked<V2Event> {
        self.numbers.index += 1;
        let event = V2Event { action, node, prev_node, index: self.numbers.index };
        history::add(self.engine, self.numbers, &event, refresh, self.bound)?;
        Ok(event)
    }

    /// Removes a node, and adds its event. Leaves a directory's contents to [`V2Progress::remove_content`].
    fn remove(&mut self, action: EventAction, path: &V2Path, found: &Record) -> Checked<V2Event> {
        let key = keys::node(path.as_str());
        *self.content = if found.dir { Some(keys::content(&key)) } else { None };
        self.forget_expiration(path, found)?;
        let was_there = self.engine.remove(&key)?;
        assert!(was_there, "invariant: {path} was found");
        let node = Node {
            key: path.as_str().to_owned(),
            dir: found.dir,
            modified_index: self.next_index(),
            created_index: found.created,
            ..Node::default()
        };
        let prev_node = Some(found.node(path.as_str(), self.now));
        self.add_event(action, node, prev_node, false)
    }

    fn is_empty(&self, path: &V2Path) -> Checked<bool> {
        let begin = keys::content(&keys::node(path.as_str()));
        Ok(self.engine.cursor_in(&begin, keys::after_all(&begin))?.try_next()?.is_none())
    }

    fn forget_expiration(&mut self, path: &V2Path, found: &Record) -> Checked<()> {
        if let Some(expiration) = found.expiration {
            let node = keys::node(path.as_str());
            let was_there =
                self.engine.remove(&keys::expiring(expiration, found.created, &node))?;
            assert!(was_there, "invariant: what expires is in both tables");
        }
        Ok(())
    }

    /// Removes the node that expires first, and returns its path. `None` if no node has expired.
    fn expire_first(&mut self) -> Checked<Option<V2Path>> {
        let Some((expiration, _, path)) = first_expiring(self.engine)? else { return Ok(None) };
        if expiration > self.now {
            return Ok(None);
        }
        let path = V2Path::of_clean(path);
        let found = separate(self.find(&path))?;
        let found = found.unwrap_or_else(|error| panic!("invariant: it is there: {error}"));
        self.remove(EventAction::Expire, &path, &found)?;
        self.numbers.counts.expired += 1;
        Ok(Some(path))
    }
}
