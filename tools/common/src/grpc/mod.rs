//! A gRPC client for load generators.
//!
//! The `h2` crate spends several microseconds per request on allocations, header maps and wake-ups. A load generator
//! would take them from the cores of the server that it measures.
//!
//! | module | content |
//! |---|---|
//! | [`request_head`] | request headers. [`urd_proto::http2`] has frame heads and header compression |
//! | [`connection`], `frames`, `response`, `window` | the state of a connection, without I/O |
//! | [`status`] | errors of calls |
//! | [`transport`] | the socket of a connection, with TLS or without |
//! | [`login`] | a user's token |
//! | [`dial`] | connecting, also after a loss |
//! | [`exchange`] | the loop of a connection, with retries and new logins |
//! | [`channel`] | a connection that tasks share, with calls and streams as futures |
//! | [`unary`] | a single call on its own connection |
//!
//! Callers repeat failed calls themselves.

pub mod channel;
pub mod connection;
pub mod dial;
pub mod endpoint;
pub mod exchange;
mod frames;
pub mod login;
pub mod request_head;
mod response;
pub mod status;
pub mod transport;
pub mod unary;
mod window;
