//! The members of an etcd cluster, as the log changes them.
//!
//! They also show whether etcd counted a change in v2's index, because it keeps its members in v2's
//! store, too.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use urd_store::v2::EventNode;

use super::request::{Attributes, MemberAttributesSet};
use crate::etcd::buckets::EtcdMember;
use crate::etcd::wal::message::{ConfChange, ConfState};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EtcdMembers {
    pub members: BTreeMap<u64, EtcdMember>,
    /// Ids of removed members. Later configuration changes that name them are ignored.
    pub removed: BTreeSet<u64>,
    /// Learners whose peer URLs were updated. Some releases then record them as voters, although
    /// they stay learners in raft, and refuse to promote them.
    pub updated_learners: BTreeSet<u64>,
}

/// The JSON in the context of a raft configuration change.
#[derive(Deserialize)]
struct Context {
    #[serde(flatten)]
    member: EtcdMember,
    #[serde(default, rename = "isPromote")]
    is_promotion: bool,
}

impl EtcdMembers {
    /// Updates the members from a node of etcd's v2 store. `path` is relative to `/0`, where etcd
    /// keeps its cluster data.
    pub fn read(&mut self, path: &str, node: &EventNode) -> Result<(), serde_json::Error> {
        let parse_id = |digits| u64::from_str_radix(digits, 16).ok();
        if let Some(id) = path.strip_prefix("/removed_members/").and_then(parse_id) {
            self.removed.insert(id);
        }
        let id_and_name = path.strip_prefix("/members/").and_then(|path| path.split_once('/'));
        let Some((Some(id), node_name)) =
            id_and_name.map(|(member, node_name)| (parse_id(member), node_name))
        else {
            return Ok(());
        };
        let stored: EtcdMember = serde_json::from_slice(node.value.as_deref().unwrap_or_default())?;
        let member = self.members.entry(id).or_default();
        member.id = id;
        // Each member has two nodes: `attributes` and `raftAttributes`.
        if node_name == "attributes" {
            member.name = stored.name;
            member.client_urls = stored.client_urls;
        } else {
            member.peer_urls = stored.peer_urls;
            member.is_learner = stored.is_learner;
        }
        Ok(())
    }

    /// Corrects the members' records by raft's configuration, which is what etcd obeys.
    pub(super) fn take_roles_from(&mut self, conf_state: &ConfState) {
        for member in self.members.values_mut() {
            if conf_state.learners.contains(&member.id) && !member.is_learner {
                member.is_learner = true;
                self.updated_learners.insert(member.id);
            } else if conf_state.voters.contains(&member.id) {
                member.is_learner = false;
            }
        }
    }

    /// Sets a member's name and client URLs, and returns the member. `None` if it is unknown.
    pub fn set_attributes(&mut self, request: MemberAttributesSet) -> Option<&EtcdMember> {
        let member = self.members.get_mut(&request.member)?;
        let attributes = request.attributes.unwrap_or_default();
        member.name = attributes.name;
        member.client_urls = attributes.client_urls;
        Some(member)
    }

    /// Like `set_attributes`, for the JSON of a v2 request.
    pub(crate) fn set_attributes_from_json(&mut self, id: u64, json: &[u8]) -> Option<&EtcdMember> {
        // Malformed JSON clears both, and need not fail the import: a member publishes them again
        // at each start.
        let EtcdMember { name, client_urls, .. } = serde_json::from_slice(json).unwrap_or_default();
        self.set_attributes(MemberAttributesSet {
            member: id,
            attributes: Some(Attributes { name, client_urls }),
        })
    }

    /// Returns by how much etcd raises v2's index, which is 0 if it rejects the change.
    pub fn apply_conf_change(&mut self, change: &ConfChange) -> Result<u64, serde_json::Error> {
        let id = change.member;
        if self.removed.contains(&id) {
            return Ok(0);
        }
        if change.kind == ConfChange::REMOVE {
            if self.members.remove(&id).is_none() {
                return Ok(0);
            }
            self.removed.insert(id);
            // A removal raises v2's index twice: etcd deletes the member's directory, and creates a
            // node in `removed_members`.
            return Ok(2);
        }
        let Context { member, is_promotion } = serde_json::from_slice(&change.context)?;
        let mut others = self.members.values().filter(|other| other.id != id);
        let is_url_taken =
            others.any(|it| it.peer_urls.iter().any(|it| member.peer_urls.contains(it)));
        let known = self.members.get_mut(&id);
        match (change.kind, known) {
            (ConfChange::ADD, Some(known)) if is_promotion && known.is_learner => {
                known.is_learner = false;
                self.updated_learners.remove(&id);
            }
            (ConfChange::UPDATE, Some(known)) if !is_url_taken => {
                known.peer_urls = member.peer_urls;
                self.updated_learners.extend(known.is_learner.then_some(id));
            }
            (ConfChange::ADD | ConfChange::ADD_LEARNER, None) if !is_url_taken && !is_promotion => {
                self.members.insert(id, EtcdMember { id, ..member });
            }
            _ => return Ok(0),
        }
        Ok(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn context(id: u64, url: &str, more: &str) -> String {
        format!(r#"{{"id":{id},"peerURLs":["{url}"],"name":"m{id}"{more}}}"#)
    }

    #[test]
    fn changes_are_counted_as_etcd_does() {
        let mut members = EtcdMembers::default();
        let mut change = |kind, member, context: &str| {
            members
                .apply_conf_change(&ConfChange { kind, member, context: context.to_owned().into() })
                .unwrap()
        };
        assert_eq!(change(ConfChange::ADD, 1, &context(1, "a", "")), 1);
        assert_eq!(change(ConfChange::ADD, 1, &context(1, "a", "")), 0, "it is there");
        assert_eq!(change(ConfChange::ADD, 2, &context(2, "a", "")), 0, "its URL is another one's");
        assert_eq!(change(ConfChange::ADD_LEARNER, 2, &context(2, "b", r#","isLearner":true"#)), 1);
        assert_eq!(change(ConfChange::ADD, 2, &context(2, "b", r#","isPromote":true"#)), 1);
        assert_eq!(change(ConfChange::UPDATE, 2, &context(2, "a", "")), 0);
        assert_eq!(change(ConfChange::UPDATE, 2, &context(2, "c", "")), 1);
        assert_eq!(change(ConfChange::REMOVE, 3, ""), 0);
        assert_eq!(change(ConfChange::REMOVE, 1, ""), 2);
        assert_eq!(change(ConfChange::ADD, 1, &context(1, "a", "")), 0, "it was removed");
        let second = &members.members[&2];
        assert_eq!(
            (members.members.len(), &second.peer_urls[0], second.is_learner),
            (1, &"c".into(), false)
        );
        assert!(
            members.set_attributes_from_json(2, br#"{"name":"n","clientURLs":["d"]}"#).is_some()
        );
        assert_eq!(members.members[&2].name, "n");
        assert_eq!(members.set_attributes_from_json(1, b"{}"), None);
    }

    #[test]
    fn members_are_read_from_v2s_store() {
        let mut members = EtcdMembers::default();
        let node =
            |json: &'static str| EventNode { value: Some(json.into()), ..EventNode::default() };
        members.read("/members/a/attributes", &node(r#"{"name":"n"}"#)).unwrap();
        members.read("/members/a/raftAttributes", &node(r#"{"peerURLs":["u"]}"#)).unwrap();
        members.read("/removed_members/b", &node("")).unwrap();
        members.read("/version", &node("3.4.0")).unwrap();
        members.read("/members/a", &node("")).unwrap();
        let member = EtcdMember {
            id: 10,
            name: "n".into(),
            peer_urls: vec!["u".into()],
            ..EtcdMember::default()
        };
        assert_eq!(members.members.get(&10), Some(&member));
        assert_eq!(members.removed, BTreeSet::from([11]));
    }
}
