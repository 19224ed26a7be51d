//! The store: etcd's key-value semantics as a deterministic state machine.
//!
//! [`Store::apply`] applies entries of the raft log and returns an outcome for each request.
//! [`Store::publish`] returns a
//! [`View`]: an immutable state that any shard can read.
//!
//! - [`command`]: the bytes of an entry. [`validate`]: checks of a request before it is proposed.
//! - `store`: owns all parts, and lends them to the modules below. `bootstrap`: its changes outside
//!   of entries. `state`: the data that it keeps decoded.
//! - `entry`: applies an entry, in slices of `work` if it is long. `apply`: applies one of
//!   its requests. `estimate`: how long it may be. `outcome`: its results. `failure`: keeps them
//!   apart from damage.
//! - `keys`, `record`, `meta`: the records in the engine. `table_scan`: reads one table of them.
//!   `check`: checks them.
//! - `value`, `compressed`, `compression`, `dictionary`, `imported_values`: long values are stored
//!   compressed.
//! - `mvcc`: puts and deletions. `txn`, `compare`: transactions. [`lease`]: leases. [`members`],
//!   `membership`: the members and their changes. `compactions`: the compacted revision.
//!   [`gaps`]: the revisions that recoveries have skipped.
//! - `walk`, `scan`, `sorted`, `count`, `range_scan`: ranges. `encoding`: etcd's messages. `draft`:
//!   responses to writes, whose key-values are read afterwards. `large`: responses encoded in
//!   parts. [`watch`]: changes since a revision. `hash`: compares members.
//! - `changes`, `tables`, `versions`: the whole data, for tools and for files in etcd's format.
//!   [`load`]: builds a store from another program's data. [`usage`]: sizes by prefix.
//! - [`raw`]: the records as bytes, for the conversion of old data. `old_entries`: the rules that
//!   only the logs of old releases need.
//! - `prefetch`: reads pages before the log shard needs them. `look_ups`: finds the keys of an
//!   entry's puts together.
//! - [`auth`]: users and roles. [`v2`]: the keyspace of etcd's v2 API. [`migration`]: a migration
//!   from another cluster.
//!
//! # What it may know
//!
//! `urd_base`, etcd's messages in `urd_proto`, the engine, and the disk of `urd_wal`. It knows
//! neither raft nor the network, and not when a lease expires: the lessor of `urd_member` does.
//!
//! The [engine](urd_engine) keeps the versions of users' keys, counts them, and removes those that
//! are compacted. The store gives them etcd's meaning.
//!
//! # What always holds
//!
//! - The same entries give the same outcomes and data on every member: applying depends on no
//!   clock, random number, socket or order of a hash map, nor on where its slices end.
//! - Entries are applied once, in the order of the log. Views and checkpoints have whole entries,
//!   and the position of the last.
//! - A rejected request changes no key.
//! - [`Damage`] is never an outcome or a rejection: it is the outer error of a [`Checked`]. After
//!   it, a scan must be dropped, and a store that was applying an entry stays
//!   [unfinished](Store::is_applying) for ever.
//! - Changes are removed only up to the compacted revision, which is at most the newest one.

pub mod auth;
pub mod command;
pub mod command_rules;
pub mod fingerprint;
pub mod gaps;
pub mod history;
pub mod lease;
pub mod load;
pub mod members;
pub mod migration;
pub mod raw;
mod unconfirmed;
pub mod usage;
pub mod v2;
pub mod validate;
pub mod watch;

mod alarm;
mod apply;
mod bootstrap;
mod changes;
mod check;
mod compactions;
mod compare;
pub mod compressed;
mod compression;
mod count;
mod crc;
mod dictionary;
mod draft;
mod encoding;
mod entry;
mod estimate;
mod failure;
mod fault;
mod hash;
mod hashed_blocks;
mod imported_values;
mod keys;
mod large;
mod look_ups;
mod membership;
mod meta;
mod mvcc;
mod old_entries;
mod outcome;
mod prefetch;
mod range_scan;
mod record;
mod rope;
mod scan;
mod sorted;
mod state;
mod store;
mod table_scan;
mod tables;
mod txn;
mod value;
mod versions;
mod view;
mod walk;
mod work;

#[cfg(test)]
mod tests;

pub use changes::{ChangeBlock, ChangeKeyValue, ChangePlace, KeptChanges};
pub use check::{check, check_records};
pub use draft::{OPERATION_BYTES, ResponseDraft};
pub use fault::StoreFault;
pub use hash::{CompactionHash, HashKv, HashScan, StoreHash};
pub use large::{LargeMessage, LargeRead};
pub use meta::Stamp;
pub use outcome::{CommandOutcome, CommandResponse, DraftKeyValues};
pub use prefetch::{LookUp, look_up_puts, prefetch, prefetch_leases, request_leaves};
pub use range_scan::{RangeNext, RangeScan, RangeStart, RangeStep, RangeTail};
pub use record::{KeyRecord, VersionRecord};
pub use store::{BlockingSpill, Store};
pub use tables::ExportedTable;
pub use txn::{TxnRead, has_writes, is_read_only, is_serializable};
pub use value::StoredValue;
pub use versions::{StoredVersion, for_each_change, for_each_version};
pub use view::View;

pub use urd_engine::{Checked, Damage, EngineStatistics};
