//! Reads and writes v2's nodes and events with given indexes, to import files of etcd and to make files for it.
//!
//! These changes are in no entry. A member that imports data makes a checkpoint before it applies an entry.

use bytes::Bytes;
use urd_base::limits::{RECEIVED_NUMBER_MAX, V2_HISTORY_EVENTS_DEFAULT};
use urd_engine::{Checked, Engine};

use super::apply::{AUTH_ENABLED, AUTH_IS_ENABLED, V2Progress};
use super::event::{EventAction, EventNode, Outcome, V2Event};
use super::history;
use super::keys;
use super::meta::{Counts, Numbers};
use super::path::V2Path;
use super::record::NodeRecord;
use super::request::{Expiry, V2Request};
use crate::work::without_pausing;

/// Changes v2's nodes and events outside of raft entries.
pub struct V2Importer<'a> {
    pub(crate) engine: &'a mut Engine,
    pub(crate) numbers: &'a mut Numbers,
}

impl V2Importer<'_> {
    /// Begins an import: removes all v2 nodes and events, so that the next event gets `index + 1`. False if `index` is too large.
    pub fn begin(&mut self, index: u64, counts: Counts) -> Checked<bool> {
        if index > RECEIVED_NUMBER_MAX {
            return Ok(false);
        }
        // This range has v2's tables of expirations, nodes and events.
        self.engine.remove_range(keys::EXPIRING_PREFIX, crate::keys::V2_NUMBERS_KEY)?;
        *self.numbers = Numbers { index, first: index + 1, counts, ..Numbers::default() };
        Ok(true)
    }

    /// Appends an imported event to v2's history, with the next v2 index. `event` is `None` for a change that clients cannot see.
    /// With `refresh`, watchers are not notified.
    pub fn add_event(&mut self, event: Option<V2Event>, refresh: bool) -> Checked<()> {
        let index = self.numbers.index + 1;
        // The history has no gaps, so an invisible change is stored as a refresh of the root, which notifies no watcher.
        let invisible_event = || {
            let node = NodeRecord::implicit_directory(index).to_node("/", 0);
            V2Event { action: EventAction::Set, node, prev_node: None, index }
        };
        let refresh = refresh || event.is_none();
        let event = V2Event { index, ..event.unwrap_or_else(invisible_event) };
        history::append_event(self.engine, self.numbers, &event, refresh, V2_HISTORY_EVENTS_DEFAULT)
    }

    /// Applies a v2 request from an etcd log that is being imported, regardless of v3's alarms.
    pub fn apply(&mut self, request: &V2Request) -> Checked<Outcome> {
        Ok(*without_pausing(|work| {
            V2Progress::default().apply(self.engine, self.numbers, request, work)
        })?)
    }

    /// Applies an expiry of v2 nodes from an etcd log that is being imported.
    pub fn expire(&mut self, request: &Expiry) -> Checked<()> {
        without_pausing(|work| {
            V2Progress::default().expire_nodes(self.engine, self.numbers, request, work)
        })?;
        Ok(())
    }

    /// Adds an imported v2 node. Its directory may be added later. `node.key` is the whole path, for users and roles with the
    /// prefix of [`V2Path::auth`]. Returns false if the node is invalid or exists already.
    pub fn put_node(&mut self, node: &EventNode) -> Checked<bool> {
        let path = V2Path::from_stored(&node.key);
        let EventNode { dir, expiration, modified_index, created_index, .. } = *node;
        let is_valid_path = path.as_str() == node.key && !path.is_root() && !path.is_too_long();
        if !is_valid_path || created_index > modified_index || modified_index > self.numbers.index {
            return Ok(false);
        }
        let value = if node.dir { Bytes::new() } else { node.value.clone().unwrap_or_default() };
        // This node says whether v2's authentication is enabled. The flag is cached, since every request needs it.
        if path == V2Path::auth(AUTH_ENABLED) {
            self.numbers.auth_enabled = value == AUTH_IS_ENABLED;
        }
        let record =
            NodeRecord { dir, modified: modified_index, created: created_index, expiration, value };
        let is_new = self.engine.get(&keys::node(path.as_str()))?.is_none();
        if is_new {
            record.insert(self.engine, path.as_str())?;
        }
        Ok(is_new)
    }
}
