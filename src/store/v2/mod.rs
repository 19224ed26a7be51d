//! etcd's v2 keyspace: a tree of directories and files, with one index that counts its changes.
//!
//! It shares the log, the entries and the engine with v3's keys, but neither sees the other's data.
//!
//! - [`V2Request`], [`Expiry`]: the requests in the log. [`V2Event`], [`V2Error`]: their results.
//! - `path`: names of nodes. `record`: a node's record in the tables. `value`: long values.
//!   `meta`: the index, and other numbers.
//! - `apply`: applies requests. `get`: reads. `history`: events for watchers.
//! - `check`: checks the data. `import`: nodes and events from etcd's files, and for them.
//!
//! It behaves like etcd 3.4 with `--enable-v2`, error codes and causes included, with three
//! intended differences. Events are in the tables, so a restarted or lagging member loses none. A
//! deletion of a directory notifies all watchers below it, even of nodes that did not exist. Paths
//! have a length limit.
//!
//! There is no clock. A request has the time of the member that proposed it, and the leader
//! proposes expiries.

mod apply;
mod check;
mod error;
mod event;
mod export;
mod get;
mod history;
mod import;
mod keys;
pub(super) mod meta;
mod path;
mod prefetch;
mod record;
mod recovery;
pub(super) mod request;
mod value;

#[cfg(test)]
mod tests;

pub use apply::{AUTH_ENABLED, AUTH_IS_ENABLED};
pub use error::{V2Error, V2ErrorCode};
pub use event::{EventAction, EventNode, Outcome, V2Event};
pub use get::V2Listing;
pub use history::{EventSearch, FoundEvent, Interest};
pub use import::V2Importer;
pub(crate) use keys::parse_node_path;
pub use meta::{Counts, OutcomeCounts};
pub use path::V2Path;
pub use request::{Expiry, V2Request, WriteAction};

pub(super) use apply::V2Progress;
pub(super) use check::{check, check_values, is_valid_record};
pub(super) use export::{exported_keys, exported_record};
pub(super) use meta::V2Meta;
pub(super) use prefetch::{prefetch, prefetch_expiry};
pub(super) use record::node_bytes_apart;
pub(super) use recovery::skip_lost_indexes;
