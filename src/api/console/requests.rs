//! The parameters and the user of a request to the console.

use std::rc::Rc;

use bytes::Bytes;
use http::{Request, header};

use crate::api::node::Log;
use crate::api::v3::{Rank, rank};

/// A parameter of a request's query. `None` if it is missing or not a number.
pub(super) fn number(request: &Request<Bytes>, name: &str) -> Option<i64> {
    let mut pairs = request.uri().query()?.split('&').filter_map(|pair| pair.split_once('='));
    pairs.find(|(known, _)| *known == name)?.1.parse().ok()
}

/// The access level of the user whose token is in the request's `Authorization` header.
pub(super) async fn rank_of<N: Log>(node: &Rc<N>, request: &Request<Bytes>) -> Rank {
    let token = request.headers().get(header::AUTHORIZATION);
    rank(node, token.map(|token| Bytes::copy_from_slice(token.as_bytes()))).await
}
