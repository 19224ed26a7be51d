//! The nodes of etcd's v2 store.
//!
//! The JSON nests twice as deep as the directories; `serde_json` reads 128 levels.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::Deserialize;
use urd_store::v2::Node;

use super::fields::{MalformedV2, expiration, node};

/// A key or directory in the JSON of etcd's v2 store. Paths and values borrow from the JSON text, to save memory.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Stored<'a> {
    #[serde(borrow)]
    path: Cow<'a, str>,
    created_index: u64,
    modified_index: u64,
    #[serde(borrow)]
    expire_time: Cow<'a, str>,
    #[serde(borrow)]
    value: Cow<'a, str>,
    /// A directory's nodes by name. `None` for a file.
    children: Option<BTreeMap<String, Stored<'a>>>,
}

impl Stored<'_> {
    /// Calls `show` for this v2 node and its descendants, children first, with their full paths as keys. Skips the root `/`.
    /// Fails if this node's stored path is not `path`, or at the first error of `show`.
    pub fn read<E: From<MalformedV2>>(
        self,
        path: &str,
        show: &mut dyn FnMut(Node) -> Result<(), E>,
    ) -> Result<(), E> {
        if self.path != path {
            let found = self.path;
            return Err(
                MalformedV2::new(format!("node {found:?} is in the place of {path:?}")).into()
            );
        }
        let value = if self.children.is_none() { Some(self.value.into_owned()) } else { None };
        for (name, child) in self.children.into_iter().flatten() {
            child.read(&format!("{}/{name}", path.trim_end_matches('/')), show)?;
        }
        if path == "/" {
            return Ok(());
        }
        let indexes = [self.created_index, self.modified_index];
        show(node(path.to_owned(), value, expiration(&self.expire_time)?, indexes))
    }
}
