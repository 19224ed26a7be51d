//! Migration from a running etcd: copies its data and every later change. [`mod@urd_client`] has
//! the connection.

pub mod replicator;
mod state;
pub mod watchers;

pub use self::state::{Migration, MigrationProgress, SourceFault, is_empty};
