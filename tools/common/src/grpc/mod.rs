//! A gRPC client for load generators.
//!
//! The `h2` crate spends several microseconds per request on allocations, header maps and wake-ups.
//! A load generator would take them from the cores of the server that it measures.
//!
//! - [`request_head`]: request headers. [`urd_proto::http2`] has frame heads and header
//!   compression.
//! - [`connection`], `frames`, `response`, `window`: the state of a connection, without I/O.
//! - [`status`]: errors of calls.
//! - [`transport`]: the socket of a connection, with TLS or without.
//! - [`login`]: a user's token.
//! - [`dial`]: connecting, also after a loss.
//! - [`failover`]: connecting to another server.
//! - `call`, `exchange`: the calls of a channel, and the loop of its connection, with retries and
//!   new logins.
//! - [`channel`]: a connection that tasks share, with calls and streams as futures.
//! - [`resumer`]: continues a caller without a task switch.
//! - [`unary`]: a single call on its own connection.
//!
//! Callers repeat failed calls themselves.

mod call;
pub mod channel;
pub mod connection;
pub mod dial;
pub mod endpoint;
mod exchange;
pub mod failover;
mod frames;
pub mod login;
pub mod request_head;
mod response;
pub mod resumer;
pub mod status;
pub mod transport;
pub mod unary;
mod window;
