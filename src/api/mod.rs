//! etcd's APIs: decodes and validates requests, and encodes responses.
//!
//! - [`v3`] has the gRPC services, [`v2`] the older API, and [`http`] the other pages.
//! - `console` has the web page for people.
//! - [`quota`] is the space quota.
//!
//! Requests arrive through [`rpc`](crate::rpc), and [`node`] is the interface to the member. The scope of an address
//! decides which APIs it serves.

pub mod busiest;
pub mod conflicts;
mod console;
pub mod http;
pub mod limits;
pub mod member_report;
pub mod node;
pub(crate) mod operations;
pub mod quota;
pub mod read;
mod required_auth;
pub mod samples;
pub mod scrubs;
pub mod state;
pub mod v2;
pub mod v3;
