//! Reads and writes v2's nodes and events with given indexes, to import files of etcd and to make
//! files for it.
//!
//! These changes are in no entry. A member that imports data makes a checkpoint before it applies
//! an entry.

use bytes::Bytes;
use urd_base::limits::{RECEIVED_NUMBER_MAX, V2_HISTORY_EVENTS_DEFAULT};
use urd_base::version::FIRST;
use urd_engine::{Checked, Engine};

use super::apply::{AUTH_ENABLED, AUTH_IS_ENABLED, V2Progress};
use super::event::{EventAction, EventNode, Outcome, V2Event};
use super::history::{self, ValueUses};
use super::keys;
use super::meta::{Counts, V2Meta};
use super::path::V2Path;
use super::record::NodeRecord;
use super::request::{Expiry, V2Request};
use super::value::NodeValue;
use crate::work::without_pausing;

/// Changes v2's nodes and events outside of raft entries.
pub struct V2Importer<'a> {
    pub(crate) engine: &'a mut Engine,
    pub(crate) v2_meta: &'a mut V2Meta,
}

impl V2Importer<'_> {
    /// Begins an import: removes all v2 nodes and events, so that the next event gets `index + 1`.
    /// False if `index` is too large. `counts` are the imported request statistics of
    /// `/v2/stats/store`.
    pub fn begin(&mut self, index: u64, counts: Counts) -> Checked<bool> {
        if index > RECEIVED_NUMBER_MAX {
            return Ok(false);
        }
        // This range has v2's tables of expirations, nodes and events.
        self.engine.remove_range(keys::EXPIRING_PREFIX, crate::keys::V2_NUMBERS_KEY)?;
        self.engine.remove_range(&keys::value(0), crate::keys::V2_END)?;
        *self.v2_meta = V2Meta { index, first_event_index: index + 1, counts, ..V2Meta::default() };
        Ok(true)
    }

    /// Appends an imported event to v2's history, with the next v2 index. `event` is `None` for a
    /// change that clients cannot see. With `refresh`, watchers are not notified.
    pub fn add_event(&mut self, event: Option<V2Event>, refresh: bool) -> Checked<()> {
        let Some(event) = event else { return self.add_invisible_event() };
        let event = V2Event { index: self.v2_meta.index + 1, ..event };
        history::append_event(
            self.engine,
            self.v2_meta,
            &event,
            ValueUses::default(),
            refresh,
            V2_HISTORY_EVENTS_DEFAULT,
        )
    }

    /// Advances the v2 index for a change that clients cannot see. v2's history has no gaps, so it
    /// gets a refresh of the root, which notifies no watcher.
    pub(crate) fn add_invisible_event(&mut self) -> Checked<()> {
        let index = self.v2_meta.index + 1;
        let node = EventNode {
            key: "/".to_owned(),
            dir: true,
            modified_index: index,
            created_index: index,
            ..EventNode::default()
        };
        let event = V2Event { action: EventAction::Set, node, prev_node: None, index };
        let is_refresh = true;
        history::append_event(
            self.engine,
            self.v2_meta,
            &event,
            ValueUses::default(),
            is_refresh,
            V2_HISTORY_EVENTS_DEFAULT,
        )
    }

    /// Applies a v2 request from an etcd log that is being imported, regardless of v3's alarms.
    pub fn apply(&mut self, request: &V2Request) -> Checked<Outcome> {
        Ok(*without_pausing(|work| {
            V2Progress::default().apply(self.engine, self.v2_meta, request, FIRST, work)
        })?)
    }

    /// Applies an expiry of v2 nodes from an etcd log that is being imported.
    pub fn expire(&mut self, request: &Expiry) -> Checked<()> {
        without_pausing(|work| {
            V2Progress::default().expire_nodes(self.engine, self.v2_meta, request, work)
        })?;
        Ok(())
    }

    /// Adds an imported v2 node. Its directory may be added later. `node.key` is the whole path,
    /// for users and roles with the prefix of [`V2Path::auth`]. Returns false if the node is
    /// invalid or exists already.
    pub fn put_node(&mut self, node: &EventNode) -> Checked<bool> {
        let path = V2Path::from_stored(&node.key);
        let EventNode { dir, expiration, modified_index, created_index, .. } = *node;
        let is_valid_path = path.as_str() == node.key && !path.is_root() && !path.is_too_long();
        if !is_valid_path || created_index > modified_index || modified_index > self.v2_meta.index {
            return Ok(false);
        }
        if self.engine.get(&keys::node(path.as_str()))?.is_some() {
            return Ok(false);
        }
        let value = if node.dir { Bytes::new() } else { node.value.clone().unwrap_or_default() };
        if path == V2Path::auth(AUTH_ENABLED) {
            self.v2_meta.auth_enabled = value == AUTH_IS_ENABLED;
        }
        let value = NodeValue::Inline(value);
        let record =
            NodeRecord { dir, modified: modified_index, created: created_index, expiration, value };
        record.insert(self.engine, path.as_str())?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_duplicate_does_not_enable_authentication() {
        let mut importer =
            V2Importer { engine: &mut Engine::new(), v2_meta: &mut V2Meta::default() };
        let key = V2Path::auth(AUTH_ENABLED).as_str().to_owned();
        let node = EventNode { key, ..EventNode::default() };
        assert!(importer.put_node(&node).unwrap());
        let duplicate = EventNode { value: Some(AUTH_IS_ENABLED.into()), ..node };
        assert!(!importer.put_node(&duplicate).unwrap());
        assert!(!importer.v2_meta.auth_enabled);
    }
}
