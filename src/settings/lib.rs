//! What flags describe, for the server and the tools.
//!
//! - [`values`], [`url_credentials`]: flag values as etcd and Go parse them
//! - [`source`], [`credentials`], [`tls`], [`pem`]: client and TLS settings, and the system's CAs

pub mod credentials;
pub mod pem;
pub mod source;
pub mod tls;
pub mod url_credentials;
pub mod values;
