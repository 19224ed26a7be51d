//! Migration from a running etcd: copies its data and every later change. [`mod@urd_client`] has the connection.

pub(crate) mod follow;
mod state;
pub(crate) mod watchers;

pub use self::state::{Migration, Progress, is_empty};
