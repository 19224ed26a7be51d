//! etcd's APIs: decodes and validates requests, and encodes responses.
//!
//! - [`service`], [`call`] and [`reply`] are the interface to the connections in `net`, [`node`] is the one to the
//!   member.
//! - [`v3`] has the gRPC services, [`gateway`] their JSON form, [`v2`] the older API, and [`http`] the other pages.
//! - `console` has the web page for people.
//! - [`quota`] is the space quota, and [`status`] has the text of each error.
//!
//! The [`scope`] of an address decides which of these it serves.

pub(crate) mod body;
pub mod busiest;
pub(crate) mod call;
mod console;
pub mod cors;
pub(crate) mod encoded;
pub mod gateway;
pub(crate) mod hosts;
pub mod http;
pub mod limits;
pub mod member_report;
pub mod method;
pub mod node;
pub(crate) mod observed;
pub(crate) mod operations;
pub mod peer_traffic;
pub mod quota;
pub mod read;
pub(crate) mod reply;
pub mod samples;
pub(crate) mod scope;
pub mod scrubs;
pub(crate) mod service;
pub mod slow;
pub mod state;
pub mod status;
pub(crate) mod trace_parent;
pub mod v2;
pub mod v3;

pub use body::{Body, Pieces};
pub use call::{Call, Client, Credentials};
pub use encoded::{Encoded, Frames};
pub use method::Method;
pub use reply::{Cancelled, Reply, ReplyStream, Respond};
pub use scope::Scope;
pub use service::Service;
pub use status::{Code, Status};

pub use crate::auth::Secret;
