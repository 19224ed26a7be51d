//! The HTTP/1.1 client of the server and the tools.
//!
//! A [`Session`] is one connection, and runs on any executor. An [`Agent`] serves callers that block: it opens sessions, keeps
//! them between requests, and has the timeouts. Its [`Route`] may lead through a proxy.

mod agent;
mod response;
mod route;
mod session;

pub use self::agent::{Agent, Error, Limits, Timeouts};
pub use self::response::Answer;
pub use self::route::{Cause, Route};
pub use self::session::{HttpRequest, Session};
