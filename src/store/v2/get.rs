//! Reads nodes. A directory's contents are sorted by name, without hidden nodes, and read in
//! slices.

use urd_base::limits::RANGE_SLICE_BYTES;
use urd_engine::{Checked, EngineReader};
use urd_proto::keys::prefix_end;

use super::error::{V2Error, V2ErrorCode};
use super::event::{EventAction, EventNode, V2Event};
use super::keys;
use super::meta::Counts;
use super::path::V2Path;
use super::record::{NodeRecord, is_dir};
use crate::failure::{RequestFailure, separate_damage};
use crate::table_scan::TableScan;
use crate::view::View;

/// Looks up the v2 node at `path`. The error names the first missing part of the path, or an
/// ancestor that is not a directory. `v2_index` is only for the error.
pub(super) fn find(
    reader: &EngineReader,
    path: &V2Path,
    v2_index: u64,
) -> Result<NodeRecord, RequestFailure<V2Error>> {
    if path.is_root() {
        return Ok(NodeRecord::ROOT);
    }
    if let Some(record) = reader.get(&keys::node(path.as_str()))? {
        return Ok(NodeRecord::decode_or_panic(record));
    }
    for ancestor in path.ancestors() {
        match reader.get(&keys::node(ancestor))? {
            None => return Err(V2Error::new(V2ErrorCode::KeyNotFound, ancestor, v2_index).into()),
            Some(record) if !is_dir(record) => {
                return Err(V2Error::new(V2ErrorCode::NotDir, ancestor, v2_index).into());
            }
            Some(_) => {}
        }
    }
    Err(V2Error::new(V2ErrorCode::KeyNotFound, path.as_str(), v2_index).into())
}

/// The v2 nodes with a TTL, the earliest first, from the key `from` of the table of expirations on.
pub(super) fn expiring_from<'a>(
    reader: &'a EngineReader,
    from: &[u8],
) -> Checked<impl Iterator<Item = Checked<keys::ExpiringNode>> + use<'a>> {
    let from = from.max(keys::EXPIRING_PREFIX);
    let mut records = reader.cursor_in(from, prefix_end(keys::EXPIRING_PREFIX).into())?;
    Ok(std::iter::from_fn(move || {
        let record = records.try_next();
        record.map(|record| record.and_then(|(key, _)| keys::parse_expiring_key(key))).transpose()
    }))
}

/// Estimated memory of a node in a listing and in its JSON, without its key and value.
const NODE_BYTES: usize = 256;
/// A key with a longer value is read in a step, so that the caller can get its memory first.
const READ_AT_ONCE_BYTES_MAX: usize = 2048;

/// Reads a v2 node in steps, with its contents if it is a directory.
#[derive(Debug)]
pub struct V2Listing {
    view: View,
    recursive: bool,
    now: i64,
    /// The table key at which the listing continues.
    next_key: Vec<u8>,
    end_key: Vec<u8>,
    /// Stack of the nodes whose contents are still being read, the requested node first, each with
    /// its table key.
    open_nodes: Vec<(Vec<u8>, EventNode)>,
    /// The requested key, until its long value is read.
    unread_key: Option<V2Path>,
    is_key: bool,
    read_bytes: usize,
    read_nodes: usize,
}

impl V2Listing {
    /// Starts a listing of the v2 node at `path`, with the contents of subdirectories if
    /// `recursive`. Remaining TTLs are computed from `now`, in nanoseconds of Unix time. Fails if
    /// there is no such node.
    pub fn new(
        view: View,
        path: &V2Path,
        recursive: bool,
        now: i64,
    ) -> Checked<Result<Self, V2Error>> {
        let record = match separate_damage(find(view.snapshot(), path, view.v2_index()))? {
            Ok(record) => record,
            Err(error) => return Ok(Err(error)),
        };
        let key = keys::node(path.as_str());
        let end_key = keys::subtree_end(&key);
        // The contents of a directory follow it as one range of table keys. A file has none, so its
        // range is empty.
        let next_key = if record.dir { keys::contents_prefix(&key) } else { end_key.clone() };
        let (read_bytes, is_key) = (record.value.bytes(), !record.dir);
        let unread_key = (read_bytes > READ_AT_ONCE_BYTES_MAX).then(|| path.clone());
        let open_nodes = match unread_key {
            Some(_) => Vec::new(),
            None => vec![(key, record.into_node(view.snapshot(), path.to_string(), now)?)],
        };
        Ok(Ok(Self {
            view,
            recursive,
            now,
            next_key,
            end_key,
            open_nodes,
            unread_key,
            is_key,
            read_bytes,
            read_nodes: 0,
        }))
    }

    pub fn is_key(&self) -> bool {
        self.is_key
    }

    /// Size of the keys and values read so far. The value of a single key counts from the start.
    pub fn bytes(&self) -> usize {
        self.read_bytes
    }

    /// Estimated memory of the nodes read so far. Keys and values count twice: in the nodes, and in
    /// their JSON.
    pub fn held_bytes(&self) -> usize {
        2 * self.read_bytes + NODE_BYTES * self.read_nodes
    }

    /// Reads up to `nodes_max` further v2 nodes, or fewer if their values are long. `None` until
    /// the listing is complete. The listing is returned once: later calls give `None` again.
    pub fn step(&mut self, nodes_max: usize) -> Checked<Option<V2Event>> {
        let Self { view, recursive, now, next_key, end_key, open_nodes, .. } = self;
        let (read_bytes, read_nodes) = (&mut self.read_bytes, &mut self.read_nodes);
        if let Some(path) = self.unread_key.take() {
            let key = keys::node(path.as_str());
            let record = view.snapshot().get(&key)?.expect("invariant: the view has this key");
            let record = NodeRecord::decode_or_panic(record);
            open_nodes.push((key, record.into_node(view.snapshot(), path.to_string(), *now)?));
            return Ok(self.take_if_complete());
        }
        let mut cursor = view.snapshot().cursor_in(next_key, end_key.clone())?;
        let mut visited_nodes = 0;
        let bytes_max = *read_bytes + RANGE_SLICE_BYTES;
        while let Some((key, value)) = cursor.try_next()? {
            if visited_nodes == nodes_max || *read_bytes >= bytes_max {
                key.clone_into(next_key);
                return Ok(None);
            }
            visited_nodes += 1;
            let path =
                keys::parse_node_path(key).expect("invariant: a node's key was written here");
            let is_hidden = keys::is_hidden(key);
            let has_listed_contents = is_dir(value) && *recursive && !is_hidden;
            if !is_hidden {
                let record = NodeRecord::decode_or_panic(value);
                *read_bytes += path.len() + value.len() + record.value.bytes_apart();
                *read_nodes += 1;
                // Nodes come depth first. `open_nodes` is the path to the current one; a node that
                // leaves it is added to its parent.
                close_directories(open_nodes, key);
                let node = record.into_node(view.snapshot(), path, *now)?;
                match open_nodes.last_mut() {
                    Some((_, parent)) if !has_listed_contents => parent.nodes.push(node),
                    _ => open_nodes.push((key.to_vec(), node)),
                }
            }
            if is_dir(value) && !has_listed_contents {
                cursor.skip_to(&keys::subtree_end(key))?;
            }
        }
        next_key.clone_from(end_key);
        // `end_key` lies in no directory, so this adds all open nodes to their parents. Only the
        // requested node stays.
        close_directories(open_nodes, end_key);
        Ok(self.take_if_complete())
    }

    /// Reads nothing. A key with a short value is complete without a step.
    pub fn take_if_complete(&mut self) -> Option<V2Event> {
        let (_, node) = self.open_nodes.pop_if(|_| self.next_key == self.end_key)?;
        let index = self.view.v2_index();
        Some(V2Event { action: EventAction::Get, node, prev_node: None, index })
    }
}

/// Pops the nodes that are not ancestors of `key` from the stack `open_nodes`, and adds each to its
/// parent's contents. The requested node stays.
fn close_directories(open_nodes: &mut Vec<(Vec<u8>, EventNode)>, key: &[u8]) {
    while open_nodes.len() > 1
        && let Some((_, node)) = open_nodes.pop_if(|(node_key, _)| !keys::is_within(key, node_key))
        && let Some((_, directory)) = open_nodes.last_mut()
    {
        directory.nodes.push(node);
    }
}

impl View {
    /// Runs a whole [`V2Listing`] at once.
    pub fn v2_get(
        &self,
        path: &V2Path,
        recursive: bool,
        now: i64,
    ) -> Checked<Result<V2Event, V2Error>> {
        let mut listing = match V2Listing::new(self.clone(), path, recursive, now)? {
            Ok(listing) => listing,
            Err(error) => return Ok(Err(error)),
        };
        loop {
            if let Some(event) = listing.step(usize::MAX)? {
                return Ok(Ok(event));
            }
        }
    }

    /// Whether v2 has any key, directory, user or role.
    pub fn v2_has_nodes(&self) -> Checked<bool> {
        let mut nodes = TableScan::new(self.snapshot(), &keys::node("/"), keys::parse_node_path)?;
        Ok(nodes.try_next()?.is_some())
    }

    /// Like [`View::v2_has_nodes`], but ignores what remains after all users and roles are deleted:
    /// their directories, and the node that says whether authentication is enabled.
    pub fn v2_has_data(&self) -> Checked<bool> {
        let mut nodes = TableScan::new(self.snapshot(), &keys::node("/"), keys::parse_node_path)?;
        while let Some((path, _)) = nodes.try_next()? {
            if path.starts_with('/') || path.matches('/').count() > 1 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Calls `visit` for all v2 nodes, hidden ones too: clients' keys first, then users and roles,
    /// each directory before its contents. Each node's key is its whole path, for users and roles
    /// with the prefix of [`V2Path::auth`]. Only a node's `expiration` is meaningful, not its
    /// `ttl`.
    pub fn v2_for_each_node(&self, mut visit: impl FnMut(EventNode)) -> Checked<()> {
        let mut records = TableScan::new(self.snapshot(), &keys::node("/"), keys::parse_node_path)?;
        while let Some((path, value)) = records.try_next()? {
            visit(NodeRecord::decode_or_panic(value).into_node(self.snapshot(), path, 0)?);
        }
        Ok(())
    }

    /// The cluster's counts of v2 writes, for `/v2/stats/store`. Reads are not included: each
    /// member counts its own.
    pub fn v2_statistics(&self) -> Counts {
        self.v2().counts
    }

    /// Whether v2's users and roles are enforced.
    pub fn v2_auth_enabled(&self) -> bool {
        self.v2().auth_enabled
    }

    /// The earliest expiration of any v2 node, in nanoseconds of Unix time. `None` if no node has a
    /// TTL.
    pub fn v2_first_expiration(&self) -> Checked<Option<i64>> {
        Ok(expiring_from(self.snapshot(), &[])?.next().transpose()?.map(|node| node.expiration))
    }
}
