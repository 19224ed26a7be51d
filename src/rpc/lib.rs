//! The interface between connections (`net`) and services (`api`, `proxy`).
//!
//! - A [`Service`] takes a [`Call`] or an HTTP request. The [`Scope`] of an address decides which
//!   requests it gets.
//! - The response to a call goes to its [`Reply`]: an [`Encoded`] message, a [`ReplyStream`], or a
//!   [`Status`].
//! - `layer` wraps a reply, to follow the call or to add its user. `observed` is the layer of the
//!   audit log and of traces.
//! - [`gateway`] translates JSON requests to calls. [`cors`] and `hosts` check the origin and host
//!   of HTTP requests.
//! - [`fair`] has the turns of connections, and [`arrival`] the memory of their requests.
//! - [`slow`] logs slow calls, and `counters` counts all calls. `line_limit` bounds the log lines
//!   that clients can cause.
//!
//! # What it may know
//!
//! `urd_base`, `urd_memory`, `urd_proto`, and the commands of `urd_store`, which the log of slow calls describes.
//! It knows neither sockets, nor an executor, nor the member.
//!
//! # What always holds
//!
//! - A [`Reply`] is used once. A response to a client that has gone is dropped.
//! - The `Debug` output of a [`Redacted`] hides it.

pub mod arrival;
pub mod body;
pub mod call;
pub mod cors;
pub mod counters;
pub mod encoded;
pub mod fair;
pub mod gateway;
pub mod hosts;
pub mod layer;
pub mod line_limit;
pub mod method;
pub mod observed;
pub mod reply;
pub mod responses;
pub mod scope;
mod secret;
pub mod service;
pub mod slow;
pub mod status;
pub mod trace_parent;

pub use body::{Body, BodyPieces};
pub use call::{Call, ClientInfo, Credentials};
pub use encoded::{Encoded, Frames};
pub use method::Method;
pub use reply::{CallEvent, Cancelled, Proven, Reply, ReplyStream, Respond};
pub use scope::{NOT_READY_TEXT, Scope};
pub use service::Service;
pub use status::{Code, Status};

pub use self::secret::Redacted;
