//! The HTTP/1.1 client of the server and the tools.
//!
//! An [`HttpSession`] is one connection, and runs on any executor. An [`HttpAgent`] serves callers
//! that block: it opens sessions, keeps them between requests, and has the timeouts. Its [`Route`]
//! may lead through a proxy.

mod agent;
mod response;
mod route;
mod session;

pub use self::agent::{HttpAgent, HttpClientError, HttpLimits, Timeouts};
pub use self::response::HttpAnswer;
pub use self::route::{HttpCause, Route, Tunnel};
pub use self::session::{HttpRequest, HttpSession};
