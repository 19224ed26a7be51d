//! What the handlers and the replicator (`urd_replicator`) share about a migration from a running
//! etcd or Urd.
//!
//! Nothing here has a socket, a file or a clock of its own. They come through [`source`], so the
//! simulator runs this code between two simulated clusters.

pub mod leases;
pub mod source;
mod state;
pub mod users;
pub mod watchers;

pub use self::state::{Migration, MigrationProgress, SourceFault, is_empty};
