//! `/v2/keys`.

use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use urd_base::error::{Rejected, Unavailable};
use urd_base::limits;
use urd_member::published::Published;
use urd_memory::{Account, Grant, Kind};
use urd_rpc::Status;
use urd_rpc::body::Body;
use urd_rpc::call::ClientInfo;
use urd_rpc::fair::Share;
use urd_rpc::reply::response_to;
use urd_rpc::responses::{self, JSON};
use urd_rpc::status::REQUEST_TOO_LARGE;
use urd_store::v2::{V2Error, V2ErrorCode, V2Event, V2Listing, V2Path, V2Request, WriteAction};

use super::auth::access;
use super::guard::{Admission, Denied, NEEDS_ROOT, NOT_COPIED};
use super::json;
use super::parameters::{KeyParameters, error_of};
use super::refusal::{INSUFFICIENT, internal_error, v2_fail_if_damaged};
use super::watch::V2WatchBody;
use crate::node::{LogAccess, Tasks, WatchAccess, linearizable, with_owned_state, with_timeout};
use crate::quota;

/// Size above which the JSON of a v2 directory listing is encoded on another thread, so that it
/// does not block the shard.
const JSON_ON_SHARD_BYTES_MAX: usize = 256 * 1024;
/// v2 nodes that a read lists before its shard does other work.
const V2_NODES_PER_SLICE: usize = 256;
const NANOSECONDS: i64 = 1_000_000_000;

/// Permissions are checked against `url_key`, the key as in the URL, with any trailing slash.
pub(super) async fn serve<N: LogAccess + WatchAccess>(
    node: &Rc<N>,
    client: &ClientInfo,
    request: &Request<Bytes>,
    url_key: &str,
    admitted: Result<Admission, Denied>,
) -> Response<Body> {
    let methods = [Method::HEAD, Method::GET, Method::PUT, Method::POST, Method::DELETE];
    if !methods.contains(request.method()) {
        return responses::method_not_allowed("HEAD,GET,PUT,POST,DELETE").map(Body::Whole);
    }
    let outcome = respond(node, client, request, url_key, admitted).await;
    let mut response = outcome.unwrap_or_else(|error| error_response(&error).map(Body::Whole));
    responses::add_cluster(node.state().identity.cluster, &mut response);
    response
}

async fn respond<N: LogAccess + WatchAccess>(
    node: &Rc<N>,
    client: &ClientInfo,
    request: &Request<Bytes>,
    url_key: &str,
    admitted: Result<Admission, Denied>,
) -> Result<Response<Body>, V2Error> {
    let admission = admitted.map_err(denial_error)?;
    let parameters = KeyParameters::read(request)?;
    let path = V2Path::new(url_key);
    if path.is_too_long() {
        return Err(error_of(V2ErrorCode::InvalidField, "the key is too long"));
    }
    if !access::is_permitted(node, client, request, url_key, parameters.recursive)
        .await
        .map_err(internal_error)?
    {
        return Err(error_of(V2ErrorCode::Unauthorized, INSUFFICIENT));
    }
    let method = request.method();
    let share = Share { user: None, connection: client.connection };
    let account = &client.account;
    match WriteAction::of_method(method.as_str(), parameters.prev_exist, parameters.compares()) {
        Some(action) => write(node, action, &path, &parameters, &share, account, &admission).await,
        None if parameters.wait && !parameters.quorum => {
            start_watch(node, path, &parameters, account, admission)
        }
        None => {
            if parameters.quorum && method == Method::GET {
                linearizable(node).await.map_err(internal_error)?;
            }
            read(node, path, parameters.recursive, &share, account, &admission).await
        }
    }
}

/// `admission` is checked again on the view that is read.
async fn read<N: LogAccess>(
    node: &Rc<N>,
    path: V2Path,
    recursive: bool,
    share: &Share,
    account: &Account,
    admission: &Admission,
) -> Result<Response<Body>, V2Error> {
    // The connection covers the response as soon as this grant ends.
    let mut grant = account.grant(Kind::Work);
    let tally = &node.state().v2_tally;
    loop {
        let published = node.published();
        if !admission.permits_access(&node.state().limits, &published.view) {
            return Err(denial_error(Denied::NotRoot));
        }
        let listed = list(node, &published, &path, recursive, share, &mut grant).await;
        let needed = match listed.inspect_err(|_| _ = tally.gets_failed.fetch_add(1, Relaxed))? {
            Listed::Json(json, index) => {
                tally.gets.fetch_add(1, Relaxed);
                return Ok(with_indexes(Body::Whole(json), &published, index));
            }
            Listed::Needs(bytes) => bytes,
        };
        drop(published);
        grant.resize_for_retry(0, needed).await.map_err(|_| no_memory_error())?;
    }
}

enum Listed {
    /// The response's body, and its index.
    Json(Bytes, u64),
    /// The listing has outgrown its grant. It needs at least this many bytes.
    Needs(usize),
}

/// A smaller listing or value is part of the state of its connection.
const UNGRANTED_BYTES_MAX: usize = 4096;

/// Reads a key or directory in slices, and encodes it.
async fn list<N: Tasks>(
    node: &Rc<N>,
    published: &Published,
    path: &V2Path,
    recursive: bool,
    share: &Share,
    grant: &mut Grant,
) -> Result<Listed, V2Error> {
    let path = path.clone();
    let view = published.view.clone();
    let now = node.unix_nanoseconds();
    let listing = node.run_store_read(move || V2Listing::new(view, &path, recursive, now)).await;
    let mut listing = v2_fail_if_damaged(&**node, listing)??;
    let key_bytes_max = grant.account().pool().grant_bytes_max(Kind::Work) / 2;
    // One key is served even if it exceeds what a call can get.
    let is_one_key = listing.is_key();
    let mut lacks = |bytes: usize| {
        let bytes = if is_one_key { bytes.min(key_bytes_max) } else { bytes };
        let fits = bytes <= grant.bytes().max(UNGRANTED_BYTES_MAX) || grant.try_resize(bytes);
        (!fits).then_some(Listed::Needs(bytes))
    };
    // The parameter `sorted` needs no work: a listing's nodes are always sorted.
    let (mut event, mut is_first_step) = (listing.take_if_complete(), true);
    let event = loop {
        if let Some(needs) = lacks(listing.held_bytes()) {
            return Ok(needs);
        }
        if let Some(event) = event {
            break event;
        }
        let turns = &node.state().turns;
        if !std::mem::take(&mut is_first_step) || turns.is_busy() {
            turns.wait_for_turn(share).await;
        }
        let step_result;
        (listing, step_result) = node
            .run_store_step(with_owned_state(listing, |listing| listing.step(V2_NODES_PER_SLICE)))
            .await;
        if listing.bytes() > limits::RESPONSE_BYTES_MAX {
            return Err(too_large_error());
        }
        event = v2_fail_if_damaged(&**node, step_result)?;
    };
    let index = event.index;
    let json = if listing.bytes() <= JSON_ON_SHARD_BYTES_MAX {
        json::event(&event)
    } else {
        // Escapes can make the JSON six times as long.
        let measure = with_owned_state(event, |event| json::escape_bytes(&event.node));
        let (event, escape_bytes) = node.compute(measure).await;
        let needed = listing.held_bytes() + escape_bytes;
        if let Some(needs) = lacks(needed) {
            return Ok(needs);
        }
        let json_bytes_max = needed - listing.bytes();
        node.compute(move || json::event_with_capacity(&event, json_bytes_max)).await
    };
    Ok(lacks(json.len()).unwrap_or_else(|| Listed::Json(json.into(), index)))
}

/// Answers `wait=true`: the headers are sent at once, and the body follows with the events.
fn start_watch<N: Tasks + WatchAccess>(
    node: &Rc<N>,
    path: V2Path,
    parameters: &KeyParameters,
    account: &Account,
    admission: Admission,
) -> Result<Response<Body>, V2Error> {
    let published = node.published();
    let watch = V2WatchBody::new(node, path, parameters, account, admission)?;
    Ok(with_indexes(Body::Pieces(Box::new(watch)), &published, published.view.v2_index()))
}

/// A write holds a value in the parameters, the proposal, the event and the response, where escapes
/// can make it six times as long.
const VALUE_COPIES: usize = 7;

async fn write<N: LogAccess>(
    node: &Rc<N>,
    action: WriteAction,
    path: &V2Path,
    parameters: &KeyParameters,
    share: &Share,
    account: &Account,
    admission: &Admission,
) -> Result<Response<Body>, V2Error> {
    let _grant = grant_for_values(node, path, parameters.value.len(), account).await?;
    let now = node.unix_nanoseconds();
    let change = V2Request {
        action: action.into(),
        path: path.as_str().to_owned(),
        value: parameters.value.clone(),
        dir: parameters.dir,
        recursive: parameters.recursive,
        refresh: parameters.refresh,
        prev_value: parameters.prev_value.clone(),
        prev_index: parameters.prev_index,
        expiration: parameters.ttl.and_then(|ttl| expiration(now, ttl)),
        now,
        is_guest: admission.is_guest,
        ..V2Request::default()
    };
    if change.path.len() + change.value.len() > node.state().limits.request_bytes {
        return Err(internal_error(REQUEST_TOO_LARGE));
    }
    if !action.deletes() && quota::is_exceeded(node, quota::v2_cost(&change)) {
        // Wait until the NOSPACE alarm is raised, if it is due. The reply is always an error, and
        // is not needed.
        response_to(|reply| quota::refuse(node, reply)).await.ok();
        return Err(internal_error(quota::refusal(node)));
    }
    let outcome = node.propose_v2(change, share).await;
    let applied_event = outcome.map_err(|error| match Status::from(error) {
        // The store has rejected a guest's write.
        status if status == Rejected::UserNameEmpty.into() => denial_error(Denied::NotRoot),
        status => internal_error(status),
    })??;
    let body = if parameters.no_value_on_success && !action.deletes() {
        json::action_only(&applied_event)
    } else {
        json::event(&applied_event)
    };
    Ok(event_response(&node.published(), &applied_event, body))
}

/// The response to a write has the key's previous value, however short the request is. This waits for
/// the memory of both values, but only until the write times out.
async fn grant_for_values<N: Tasks>(
    node: &Rc<N>,
    path: &V2Path,
    value_bytes: usize,
    account: &Account,
) -> Result<Option<Grant>, V2Error> {
    let (view, path) = (node.published().view.clone(), path.clone());
    let find = move || V2Listing::new(view, &path, /* recursive */ false, /* now */ 0);
    // The write itself reports any error.
    let previous = node.run_store_read(find).await.ok().and_then(Result::ok);
    let bytes = value_bytes + previous.map_or(0, |listing| listing.bytes());
    if bytes <= UNGRANTED_BYTES_MAX {
        return Ok(None);
    }
    let bytes = (VALUE_COPIES * bytes).min(account.pool().grant_bytes_max(Kind::Work) / 2);
    let taking = async { Ok(account.take(Kind::Work, bytes).await.ok()) };
    let timeout = node.state().limits.request_timeout();
    let timed_out = || Err(Status::from(Unavailable::TimedOut));
    with_timeout(&**node, timeout, taking, timed_out).await.map_err(internal_error)
}

/// The expiry time `ttl` seconds after `now`, in nanoseconds of Unix time. `None` on overflow: the
/// key then never expires.
fn expiration(now: i64, ttl: u64) -> Option<i64> {
    now.checked_add(i64::try_from(ttl).ok()?.checked_mul(NANOSECONDS)?)
}

fn event_response(published: &Published, event: &V2Event, body: String) -> Response<Body> {
    let mut response = with_indexes(Body::Whole(body.into()), published, event.index);
    if event.is_created() {
        *response.status_mut() = StatusCode::CREATED;
    }
    response
}

fn with_indexes(body: Body, published: &Published, index: u64) -> Response<Body> {
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(http::header::CONTENT_TYPE, HeaderValue::from_static(JSON));
    headers.insert("x-etcd-index", index.into());
    headers.insert("x-raft-index", published.committed.0.into());
    headers.insert("x-raft-term", published.term.0.into());
    response
}

fn error_response(error: &V2Error) -> Response<Bytes> {
    let status = StatusCode::from_u16(error.code.status());
    let status = status.expect("invariant: the table of errors has statuses");
    let mut response = responses::json(status, json::error(error));
    response.headers_mut().insert("x-etcd-index", error.index.into());
    response
}

fn denial_error(denied: Denied) -> V2Error {
    match denied {
        Denied::NotRoot => error_of(V2ErrorCode::Unauthorized, NEEDS_ROOT),
        Denied::Unavailable(status) => internal_error(status),
        Denied::Following => error_of(V2ErrorCode::RaftInternal, NOT_COPIED),
    }
}

/// The error for a response above `RESPONSE_BYTES_MAX`. etcd has no such limit.
fn too_large_error() -> V2Error {
    let max = limits::RESPONSE_BYTES_MAX;
    error_of(
        V2ErrorCode::RaftInternal,
        format!("etcdserver: the answer is larger than {max} bytes"),
    )
}

fn no_memory_error() -> V2Error {
    let cause = "urd: the listing needs more memory than --memory-limit allows; \
                 list a smaller directory";
    error_of(V2ErrorCode::RaftInternal, cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_out_of_range_is_never() {
        assert_eq!(expiration(7, 0), Some(7));
        assert_eq!(expiration(7, 2), Some(2 * NANOSECONDS + 7));
        assert_eq!(expiration(7, 9_223_372_036), Some(9_223_372_036 * NANOSECONDS + 7));
        assert_eq!(expiration(1_795_967_288 * NANOSECONDS, 9_223_372_036), None);
        assert_eq!(expiration(7, u64::MAX), None);
    }
}
