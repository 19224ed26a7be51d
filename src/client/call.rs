//! The rules of a call by tonic that [`Client`](crate::Client) and `urdctl` share: its metadata, what its status means, and
//! when to log in again.

use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status};

/// Part of the status text of a login while authentication is disabled.
pub const AUTH_NOT_ENABLED: &str = "authentication is not enabled";
/// Logins for one request. Each change of users and roles makes a new one necessary.
pub const LOGINS_MAX: usize = 10;
/// Oldest token for a new stream. etcd checks the token only when the stream sends a request.
pub const TOKEN_AGE_MAX: Duration = Duration::from_secs(5);

/// Metadata of a call.
#[derive(Clone, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Metadata {
    pub token: Option<Bytes>,
    /// The call ends with an error while the member knows no leader.
    pub needs_leader: bool,
}

impl Metadata {
    /// A request with this metadata. A token that is not a valid header value is left out.
    pub fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let metadata = request.metadata_mut();
        let token = self.token.as_ref().map(|token| MetadataValue::try_from(&token[..]));
        if let Some(Ok(mut token)) = token {
            token.set_sensitive(true);
            metadata.insert("token", token);
        }
        if self.needs_leader {
            metadata.insert("hasleader", MetadataValue::from_static("true"));
        }
        request
    }
}

/// Whether the connection has failed. Otherwise the status is from a server.
pub fn is_broken(status: &Status) -> bool {
    let codes = [Code::Unavailable, Code::Unknown, Code::Cancelled, Code::Internal];
    status.source().is_some() && codes.contains(&status.code())
}

/// Whether a refused request may succeed after a new login. `has_password`: the client can get a new token.
pub fn needs_login(status: &Status, has_password: bool) -> bool {
    match status.message() {
        // A user with a certificate has no token, and sends the same request again.
        "etcdserver: revision of auth store is old" => true,
        "etcdserver: invalid auth token" | "etcdserver: user name is empty" => has_password,
        _ => false,
    }
}

/// An error and its sources, the first cause last.
pub fn causes<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}
