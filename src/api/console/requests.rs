//! The parameters of a request to the console.

use bytes::Bytes;
use http::Request;

/// A parameter of a request's query. `None` if it is missing or not a number.
pub(super) fn number(request: &Request<Bytes>, name: &str) -> Option<i64> {
    let mut pairs = request.uri().query()?.split('&').filter_map(|pair| pair.split_once('='));
    pairs.find(|(known, _)| *known == name)?.1.parse().ok()
}
