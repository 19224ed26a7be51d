//! The nodes of etcd's v2 store.
//!
//! The JSON nests twice as deep as the directories; `serde_json` reads 128 levels.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use urd_base::rfc3339::Rfc3339Time;
use urd_store::v2::EventNode;

use super::fields::{MalformedV2, NEVER, parse_expiration};

/// A key or directory in the JSON of etcd's v2 store. Paths and values borrow from the JSON text,
/// to save memory.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct StoredNode<'a> {
    #[serde(borrow)]
    path: Cow<'a, str>,
    created_index: u64,
    modified_index: u64,
    #[serde(borrow)]
    expire_time: Cow<'a, str>,
    #[serde(borrow)]
    value: Cow<'a, str>,
    /// A directory's nodes by name. `None` for a file.
    children: Option<BTreeMap<String, StoredNode<'a>>>,
}

impl StoredNode<'_> {
    /// Converts a v2 node, without a directory's contents. Invalid UTF-8 in its value is replaced.
    fn new(node: &EventNode) -> Self {
        let value = String::from_utf8_lossy(node.value.as_deref().unwrap_or_default());
        let expires = node.expiration.map(|time| Rfc3339Time(time).to_string());
        Self {
            path: node.key.clone().into(),
            created_index: node.created_index,
            modified_index: node.modified_index,
            expire_time: expires.map_or(NEVER.into(), Cow::Owned),
            value: value.into_owned().into(),
            children: node.dir.then(BTreeMap::new),
        }
    }

    /// An empty directory with the indexes 0.
    pub(super) fn directory(path: &str) -> Self {
        Self::new(&EventNode { key: path.to_owned(), dir: true, ..EventNode::default() })
    }

    /// Returns the entry `name` of this directory. A missing one is created as a directory.
    fn child(&mut self, name: &str) -> &mut Self {
        let missing = || Self::directory(&format!("{}/{name}", self.path.trim_end_matches('/')));
        self.children.get_or_insert_default().entry(name.to_owned()).or_insert_with(missing)
    }

    /// Adds a node below this root directory. Its key is its full path. A directory must be added
    /// before its contents.
    pub(super) fn insert(&mut self, node: &EventNode) {
        let mut target = self;
        for name in node.key.split('/').skip(1) {
            target = target.child(name);
        }
        *target = Self::new(node);
    }

    /// Calls `visit` for this v2 node and its descendants, children first, with their full paths as
    /// keys. Skips the root `/`. Fails if this node's stored path is not `path`, or at the first
    /// error of `visit`.
    pub fn read<E: From<MalformedV2>>(
        self,
        path: &str,
        visit: &mut dyn FnMut(EventNode) -> Result<(), E>,
    ) -> Result<(), E> {
        if self.path != path {
            let found = self.path;
            return Err(MalformedV2::new(format!(
                "node {found:?} was found where {path:?} was expected"
            ))
            .into());
        }
        let is_directory = self.children.is_some();
        for (name, child) in self.children.into_iter().flatten() {
            child.read(&format!("{}/{name}", path.trim_end_matches('/')), visit)?;
        }
        if path == "/" {
            return Ok(());
        }
        visit(EventNode {
            key: path.to_owned(),
            value: (!is_directory).then(|| self.value.into_owned().into()),
            dir: is_directory,
            expiration: parse_expiration(&self.expire_time)?,
            modified_index: self.modified_index,
            created_index: self.created_index,
            ..EventNode::default()
        })
    }
}
