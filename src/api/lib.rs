//! etcd's APIs: decodes and validates requests, and encodes responses.
//!
//! - [`v3`] has the gRPC services, [`v2`] the older API, and [`http`] the other pages.
//! - `console` has the web page for people, and `profile` the CPU profiles.
//! - [`auth`] has passwords and tokens, and [`migrate`] follows a running etcd.
//! - [`quota`] is the space quota.
//!
//! Requests arrive through [`rpc`](urd_rpc), and [`node`] is the interface to the member. The scope of an address
//! decides which APIs it serves.

pub mod auth;
pub mod busiest;
pub mod conflicts;
mod console;
pub mod http;
pub mod limits;
pub mod member_report;
pub mod migrate;
pub mod node;
pub mod operations;
mod profile;
pub mod quota;
pub mod read;
mod required_auth;
pub mod samples;
pub mod scrubs;
pub mod state;
pub mod v2;
pub mod v3;
