//! Applies v2's requests.
//!
//! The checks have the same order and error causes as in etcd, so that clients see the same error
//! texts.

use std::collections::VecDeque;
use std::task::{Poll, ready};

use urd_base::version::{Feature, Version};
use urd_engine::{Checked, Engine};
use urd_proto::keys::prefix_end;

use super::error::{V2Error, V2ErrorCode};
use super::event::{EventAction, EventNode, Outcome, V2Event};
use super::get::{expiring_from, find};
use super::history::{self, ValueUses};
use super::keys;
use super::meta::{Counts, OutcomeCounts, V2Meta};
use super::path::V2Path;
use super::record::{NodeRecord, has_other_records, is_dir};
use super::request::{Expiry, V2Request, WriteAction};
use super::value::NodeValue;
use crate::failure::{RequestFailure, separate_damage};
use crate::work::{self, spend};

/// As in etcd, a set or create ignores an expiration before this time (the year 2000, in Unix
/// nanoseconds).
const EXPIRATION_MIN: i64 = 946_684_800 * 1_000_000_000;
/// A v2 directory's contents are removed in groups of this many nodes, which bounds the memory for
/// their names.
const REMOVED_PER_BATCH: usize = 1024;
/// So many expired nodes share one search of the table of expirations.
const DUE_PER_BATCH: usize = 128;

/// Path of a node that is stored beside v2's users and roles. Its value is [`AUTH_IS_ENABLED`]
/// while v2's authentication is on.
pub const AUTH_ENABLED: &str = "/enabled";
pub const AUTH_IS_ENABLED: &str = "true";

/// How far a v2 request is applied. Removing a directory's contents, or many expired nodes, may
/// take several passes.
#[derive(Debug, Default)]
pub(crate) struct V2Progress {
    /// The key prefix of a removed directory whose contents are still to be removed.
    pending_contents: Option<Vec<u8>>,
    /// The last key of those contents that was removed. Otherwise empty.
    last_removed: Vec<u8>,
    /// The key of the last expired node in the table of expirations. Only deleted ones precede it.
    last_expired: Vec<u8>,
    /// The next nodes to expire, which were read together, each with its expiration.
    due_paths: VecDeque<(V2Path, i64)>,
    outcome: Option<Box<Outcome>>,
    /// Number of `expire` events that the current expiry request has added.
    expire_events: u64,
    removed_nodes: u64,
}

impl V2Progress {
    /// Applies a write. It pauses only while it removes the contents of a deleted directory.
    pub(crate) fn apply(
        &mut self,
        engine: &mut Engine,
        v2_meta: &mut V2Meta,
        request: &V2Request,
        version: Version,
        work: &mut usize,
    ) -> Poll<Checked<Box<Outcome>>> {
        // With an outcome, this call continues a paused request, which has only a directory's
        // contents left to remove.
        if self.outcome.is_none() {
            let mut writer = NodeWriter {
                engine,
                v2_meta,
                now: request.now,
                stores_apart: version.has(Feature::V2ValuesApart),
                uses: ValueUses::default(),
                pending_contents: &mut self.pending_contents,
            };
            let outcome = separate_damage(writer.apply_request(request))?;
            v2_meta.counts.for_action(request.action()).count(outcome.is_ok());
            if request.auth
                && outcome.is_ok()
                && V2Path::new(&request.path).as_str() == AUTH_ENABLED
            {
                v2_meta.auth_enabled = request.value == AUTH_IS_ENABLED;
            }
            // A refresh, or a compare that fails, copies a value that the request does not have.
            let outcome_bytes =
                outcome.as_ref().map_or_else(|error| error.cause.len(), V2Event::bytes);
            spend(work, work::OPERATION_COST + request.value.len().max(outcome_bytes));
            self.outcome = Some(Box::new(outcome));
        }
        ready!(self.remove_pending_contents(engine, work))?;
        Poll::Ready(Ok(self.outcome.take().expect("invariant: it was set above")))
    }

    /// Removes expired nodes, the earliest first, and returns the number of `expire` events.
    pub(crate) fn expire_nodes(
        &mut self,
        engine: &mut Engine,
        v2_meta: &mut V2Meta,
        request: &Expiry,
        work: &mut usize,
    ) -> Poll<Checked<u64>> {
        loop {
            ready!(self.remove_pending_contents(engine, work))?;
            if *work == 0 {
                return Poll::Pending;
            }
            if self.removed_nodes >= request.nodes_max {
                return Poll::Ready(Ok(self.expire_events));
            }
            let Some((path, expiration)) = self.next_due_path(engine, request.cutoff)? else {
                return Poll::Ready(Ok(self.expire_events));
            };
            let mut writer = NodeWriter {
                engine,
                v2_meta,
                now: request.cutoff,
                stores_apart: false,
                uses: ValueUses::default(),
                pending_contents: &mut self.pending_contents,
            };
            self.last_expired = writer.expire(&path, expiration, request.history)?;
            if self.pending_contents.is_some() {
                self.due_paths.retain(|(it, _)| !it.is_within(path.as_str()));
            }
            spend(work, work::DELETED_KEY_COST + path.as_str().len());
            self.removed_nodes += 1;
            self.expire_events += 1;
        }
    }

    /// The node that expires first, unless that is after `cutoff`.
    fn next_due_path(&mut self, engine: &Engine, cutoff: i64) -> Checked<Option<(V2Path, i64)>> {
        if self.due_paths.is_empty() {
            for node in expiring_from(engine, &self.last_expired)?.take(DUE_PER_BATCH) {
                let node = node?;
                if node.expiration > cutoff {
                    break;
                }
                self.due_paths.push_back((V2Path::from_normalized(node.path), node.expiration));
            }
        }
        Ok(self.due_paths.pop_front())
    }

    /// Removes the nodes below the directory that was just removed, if any.
    fn remove_pending_contents(
        &mut self,
        engine: &mut Engine,
        work: &mut usize,
    ) -> Poll<Checked<()>> {
        while let Some(prefix) = &self.pending_contents {
            if *work == 0 {
                return Poll::Pending;
            }
            // Collect a batch of nodes first, since the cursor borrows the engine.
            let (mut key_bytes, mut batch) = (Vec::new(), Vec::with_capacity(REMOVED_PER_BATCH));
            let from = prefix.max(&self.last_removed);
            let mut records = engine.cursor_in(from, prefix_end(prefix).into())?;
            while *work > 0
                && batch.len() < REMOVED_PER_BATCH
                && let Some((key, value)) = records.try_next()?
            {
                spend(work, work::DELETED_KEY_COST + key.len() + value.len());
                let record = has_other_records(value).then(|| NodeRecord::decode_or_panic(value));
                batch.push((key_bytes.len()..key_bytes.len() + key.len(), value.len(), record));
                key_bytes.extend_from_slice(key);
            }
            let last_key = batch.last().map(|(key, ..)| key_bytes[key.clone()].to_vec());
            self.last_removed = last_key.unwrap_or_default();
            if batch.is_empty() {
                self.pending_contents = None;
            }
            self.removed_nodes += batch.len() as u64;
            for (key, value_bytes, record) in batch {
                let key = &key_bytes[key];
                if let Some(record) = record {
                    if let Some(value) = record.value.reference() {
                        history::release_value(engine, value, record.modified)?;
                    }
                    if let Some(expiring_key) = record.expiring_key(key) {
                        engine.remove_known(&expiring_key, 0);
                    }
                }
                engine.remove_known(key, value_bytes);
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl Counts {
    fn for_action(&mut self, action: WriteAction) -> &mut OutcomeCounts {
        match action {
            WriteAction::Set => &mut self.sets,
            WriteAction::Create | WriteAction::CreateInOrder => &mut self.creates,
            WriteAction::Update => &mut self.updates,
            WriteAction::CompareAndSwap => &mut self.swaps,
            WriteAction::Delete => &mut self.deletes,
            WriteAction::CompareAndDelete => &mut self.compared_deletes,
        }
    }
}

/// Applies one v2 request to the engine's tables.
struct NodeWriter<'a> {
    engine: &'a mut Engine,
    v2_meta: &'a mut V2Meta,
    now: i64,
    stores_apart: bool,
    /// The long values of the request's event.
    uses: ValueUses,
    pending_contents: &'a mut Option<Vec<u8>>,
}

impl NodeWriter<'_> {
    /// Applies a write, adds its event to the history, and returns it.
    fn apply_request(&mut self, request: &V2Request) -> Result<V2Event, RequestFailure<V2Error>> {
        let path = request.target_path(self.next_index());
        if path.is_too_long() {
            return Err(self.error(V2ErrorCode::InvalidField, "the key is too long").into());
        }
        let event = match request.action() {
            // As in etcd, this action fails on the root as on any directory, not with
            // `RootReadOnly`.
            WriteAction::CompareAndDelete => self.compare_and_delete(&path, request),
            _ if path.is_root() => Err(self.error(V2ErrorCode::RootReadOnly, "/").into()),
            WriteAction::Set => self.set(&path, request),
            WriteAction::Create | WriteAction::CreateInOrder => self.create(&path, request),
            WriteAction::Update => self.update(&path, request),
            WriteAction::CompareAndSwap => self.compare_and_swap(&path, request),
            WriteAction::Delete => self.delete(&path, request),
        }?;
        // Watchers are notified of a creation or a deletion, even if the request has `refresh`.
        let can_refresh = matches!(
            event.action,
            EventAction::Set | EventAction::Update | EventAction::CompareAndSwap
        );
        let is_refresh = request.refresh && can_refresh;
        self.append_event(&event, is_refresh, request.history)?;
        Ok(event)
    }

    fn append_event(&mut self, event: &V2Event, is_refresh: bool, events_max: u64) -> Checked<()> {
        history::append_event(self.engine, self.v2_meta, event, self.uses, is_refresh, events_max)
    }

    fn error(&self, code: V2ErrorCode, cause: impl Into<String>) -> V2Error {
        V2Error::new(code, cause, self.v2_meta.index)
    }

    fn next_index(&self) -> u64 {
        self.v2_meta.index + 1
    }

    fn find(&self, path: &V2Path) -> Result<NodeRecord, RequestFailure<V2Error>> {
        find(self.engine, path, self.v2_meta.index)
    }

    /// Creates a node with its missing directories, or replaces a file. A `refresh` needs an
    /// existing file, and keeps its value.
    fn set(
        &mut self,
        path: &V2Path,
        request: &V2Request,
    ) -> Result<V2Event, RequestFailure<V2Error>> {
        let existing = match separate_damage(self.find(path))? {
            Ok(existing) => Some(existing),
            Err(error) if error.code == V2ErrorCode::KeyNotFound && !request.refresh => None,
            Err(error) => return Err(error.into()),
        };
        if existing.as_ref().is_some_and(|existing| existing.dir) {
            return Err(self.error(V2ErrorCode::NotFile, path.as_str()).into());
        }
        match &existing {
            Some(existing) => self.remove_expiration(path, existing),
            None => self.make_directories(path)?,
        }
        let record = self.new_record(request, existing.as_ref().filter(|_| request.refresh));
        Ok(self.write_node(EventAction::Set, path, &record, existing.as_ref())?)
    }

    /// Creates a node with its missing directories. Fails if it exists.
    fn create(
        &mut self,
        path: &V2Path,
        request: &V2Request,
    ) -> Result<V2Event, RequestFailure<V2Error>> {
        if self.engine.get(&keys::node(path.as_str()))?.is_some() {
            return Err(self.error(V2ErrorCode::NodeExist, path.as_str()).into());
        }
        self.make_directories(path)?;
        let record = self.new_record(request, None);
        Ok(self.write_node(EventAction::Create, path, &record, None)?)
    }

    fn new_record(&mut self, request: &V2Request, refreshed: Option<&NodeRecord>) -> NodeRecord {
        let index = self.next_index();
        NodeRecord {
            dir: request.dir,
            modified: index,
            created: index,
            expiration: request.expiration.filter(|expiration| *expiration >= EXPIRATION_MIN),
            value: if request.dir {
                NodeValue::EMPTY
            } else {
                self.store_value(request, refreshed)
            },
        }
    }

    /// Call it only once the request cannot fail any more. A `refreshed` node keeps its value.
    fn store_value(&mut self, request: &V2Request, refreshed: Option<&NodeRecord>) -> NodeValue {
        let index = self.next_index();
        match refreshed {
            Some(node) => node.value.clone(),
            None if self.stores_apart => NodeValue::store(self.engine, index, &request.value),
            None => NodeValue::Inline(request.value.clone()),
        }
    }

    fn update(
        &mut self,
        path: &V2Path,
        request: &V2Request,
    ) -> Result<V2Event, RequestFailure<V2Error>> {
        let existing = self.find(path)?;
        if existing.dir && !request.value.is_empty() {
            return Err(self.error(V2ErrorCode::NotFile, path.as_str()).into());
        }
        Ok(self.update_node(EventAction::Update, path, &existing, request)?)
    }

    fn compare_and_swap(
        &mut self,
        path: &V2Path,
        request: &V2Request,
    ) -> Result<V2Event, RequestFailure<V2Error>> {
        let existing = self.find_if_compare_holds(path, request)?;
        Ok(self.update_node(EventAction::CompareAndSwap, path, &existing, request)?)
    }

    fn update_node(
        &mut self,
        action: EventAction,
        path: &V2Path,
        existing: &NodeRecord,
        request: &V2Request,
    ) -> Checked<V2Event> {
        let index = self.next_index();
        let value = self.store_value(request, request.refresh.then_some(existing));
        self.remove_expiration(path, existing);
        let record = NodeRecord {
            // Updating a directory leaves its stored `modifiedIndex` unchanged, although the event
            // reports a new one.
            modified: if existing.dir { existing.modified } else { index },
            expiration: request.expiration,
            value,
            ..*existing
        };
        self.write_node(action, path, &record, Some(existing))
    }

    /// Deletes a node. An empty directory needs `dir` or `recursive` in the request, and one with
    /// contents needs `recursive`.
    fn delete(
        &mut self,
        path: &V2Path,
        request: &V2Request,
    ) -> Result<V2Event, RequestFailure<V2Error>> {
        let existing = self.find(path)?;
        if existing.dir && !request.dir && !request.recursive {
            return Err(self.error(V2ErrorCode::NotFile, path.as_str()).into());
        }
        if existing.dir && !request.recursive && !self.is_empty_directory(path)? {
            return Err(self.error(V2ErrorCode::DirNotEmpty, path.as_str()).into());
        }
        Ok(self.remove_node(EventAction::Delete, path, existing)?)
    }

    fn compare_and_delete(
        &mut self,
        path: &V2Path,
        request: &V2Request,
    ) -> Result<V2Event, RequestFailure<V2Error>> {
        let existing = self.find_if_compare_holds(path, request)?;
        Ok(self.remove_node(EventAction::CompareAndDelete, path, existing)?)
    }

    /// Finds the v2 key at `path`. Fails if it is a directory, or does not match the request's
    /// `prevValue` and `prevIndex`.
    fn find_if_compare_holds(
        &self,
        path: &V2Path,
        request: &V2Request,
    ) -> Result<NodeRecord, RequestFailure<V2Error>> {
        let existing = self.find(path)?;
        if existing.dir {
            // For the root, the error's `cause` is empty, as in etcd.
            let cause = if path.is_root() { "" } else { path.as_str() };
            return Err(self.error(V2ErrorCode::NotFile, cause).into());
        }
        let V2Request { prev_value, prev_index, .. } = request;
        let value = existing.value.clone().load(self.engine)?;
        let value_matches = prev_value.is_empty() || *prev_value == value;
        let index_matches = *prev_index == 0 || *prev_index == existing.modified;
        let text = |value| String::from_utf8_lossy(value);
        let value_mismatch = || format!("[{} != {}]", text(prev_value), text(&value));
        let index_mismatch = || format!("[{prev_index} != {}]", existing.modified);
        let cause = match (value_matches, index_matches) {
            (true, true) => return Ok(existing),
            (false, true) => value_mismatch(),
            (true, false) => index_mismatch(),
            (false, false) => format!("{} {}", value_mismatch(), index_mismatch()),
        };
        Err(self.error(V2ErrorCode::TestFailed, cause).into())
    }

    /// Creates the missing directories above `path`.
    fn make_directories(&mut self, path: &V2Path) -> Result<(), RequestFailure<V2Error>> {
        let ancestors: Vec<&str> = path.ancestors().collect();
        // Search upwards for the nearest existing directory: all of its ancestors exist too.
        let mut first_missing = ancestors.len();
        while let Some(nearest) = first_missing.checked_sub(1).and_then(|at| ancestors.get(at)) {
            match self.engine.get(&keys::node(nearest))? {
                None => first_missing -= 1,
                Some(record) if is_dir(record) => break,
                Some(_) => return Err(self.error(V2ErrorCode::NotDir, *nearest).into()),
            }
        }
        let index = self.next_index();
        for directory in ancestors.into_iter().skip(first_missing) {
            NodeRecord::implicit_directory(index).insert(self.engine, directory)?;
        }
        Ok(())
    }

    /// Stores a v2 node at `path`, and returns the event for this change. `previous` is the node
    /// that it replaces, if any.
    fn write_node(
        &mut self,
        action: EventAction,
        path: &V2Path,
        record: &NodeRecord,
        previous: Option<&NodeRecord>,
    ) -> Checked<V2Event> {
        record.insert(self.engine, path.as_str())?;
        let index = self.next_index();
        // The event always reports the new index, also for an updated directory, whose record keeps
        // the old one.
        let to_node = |record: &NodeRecord| {
            record.clone().into_node(self.engine, path.as_str().into(), self.now)
        };
        let node = EventNode { modified_index: index, ..to_node(record)? };
        let prev_node = previous.map(to_node).transpose()?;
        self.uses.value = record.value.reference();
        self.uses.prev_value = previous.and_then(|previous| previous.value.reference());
        Ok(V2Event { action, node, prev_node, index })
    }

    /// Removes a node, and returns its event. Leaves a directory's contents to
    /// [`V2Progress::remove_pending_contents`].
    fn remove_node(
        &mut self,
        action: EventAction,
        path: &V2Path,
        existing: NodeRecord,
    ) -> Checked<V2Event> {
        let key = keys::node(path.as_str());
        *self.pending_contents = existing.dir.then(|| keys::contents_prefix(&key));
        self.remove_expiration(path, &existing);
        self.engine.remove_known(&key, existing.encode().len());
        let node = EventNode {
            key: path.as_str().to_owned(),
            dir: existing.dir,
            modified_index: self.next_index(),
            created_index: existing.created,
            ..EventNode::default()
        };
        self.uses.prev_value = existing.value.reference();
        let prev_node = Some(existing.into_node(self.engine, node.key.clone(), self.now)?);
        Ok(V2Event { action, index: node.modified_index, node, prev_node })
    }

    fn is_empty_directory(&self, path: &V2Path) -> Checked<bool> {
        let begin = keys::contents_prefix(&keys::node(path.as_str()));
        Ok(self.engine.cursor_in(&begin, prefix_end(&begin).into())?.try_next()?.is_none())
    }

    fn remove_expiration(&mut self, path: &V2Path, existing: &NodeRecord) {
        if let Some(expiration) = existing.expiration {
            let node_key = keys::node(path.as_str());
            self.engine.remove_known(&keys::expiring(expiration, existing.created, &node_key), 0);
        }
    }

    /// Removes an expired node, and returns the key that it had in the table of expirations.
    fn expire(&mut self, path: &V2Path, expiration: i64, events_max: u64) -> Checked<Vec<u8>> {
        let existing = separate_damage(self.find(path))?;
        let existing = existing.unwrap_or_else(|error| panic!("invariant: it is there: {error}"));
        let expiring_key = keys::expiring(expiration, existing.created, &keys::node(path.as_str()));
        let event = self.remove_node(EventAction::Expire, path, existing)?;
        let is_refresh = false;
        self.append_event(&event, is_refresh, events_max)?;
        self.v2_meta.counts.expired += 1;
        Ok(expiring_key)
    }
}
