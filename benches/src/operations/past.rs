//! Reads of keys that have a long and untidy past.

use std::io;

use urd_base::random::SplitMix64;
use urd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseGrantResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
    TxnResponse,
};

use super::session::Session;

const LEASE: i64 = 7;
const LIVE_KEYS: usize = 100;
/// Reads of each kind. The first ones pay for merges, which the figure includes.
const READS: u64 = 200;

/// Lists in the order of keys, in reverse, by revision and by value.
pub(super) fn versions(session: &Session<'_>, keys: u64, versions: u64) -> io::Result<Vec<f64>> {
    let keys = random_keys(keys);
    let puts = (0..versions).flat_map(|version| keys.iter().map(move |key| put(key, version, 0)));
    write(session, puts, keys.len())?;
    let orders = [
        (SortTarget::Key, SortOrder::None),
        (SortTarget::Key, SortOrder::Descend),
        (SortTarget::Mod, SortOrder::Descend),
        (SortTarget::Value, SortOrder::Ascend),
    ];
    orders.into_iter().map(|(target, order)| list(session, target, order, keys.len())).collect()
}

/// Lists the keys that are left, and then those of their lease. The store has more other keys than
/// deleted ones, so their number alone is no reason for a merge.
pub(super) fn deletions(session: &Session<'_>, deleted: u64) -> io::Result<Vec<f64>> {
    session.fill(3 * deleted)?;
    let grant = LeaseGrantRequest { id: LEASE, ttl: 3600 };
    session.call::<LeaseGrantResponse>("/etcdserverpb.Lease/LeaseGrant", &grant)?;
    let keys = random_keys(deleted + LIVE_KEYS as u64);
    write(session, keys.iter().map(|key| put(key, 0, LEASE)), keys.len())?;
    let delete =
        |key: &String| DeleteRangeRequest { key: key.clone().into(), ..Default::default() };
    write(
        session,
        keys[LIVE_KEYS..].iter().map(delete).map(Request::RequestDeleteRange),
        keys.len(),
    )?;
    session.compact()?;
    let listed = list(session, SortTarget::Key, SortOrder::None, LIVE_KEYS)?;
    let request = LeaseTimeToLiveRequest { id: LEASE, keys: true };
    let of_lease = session.cpu_per_call(
        "/etcdserverpb.Lease/LeaseTimeToLive",
        &request,
        session.fixed(READS),
        |response: LeaseTimeToLiveResponse| response.keys.len() == LIVE_KEYS,
    )?;
    Ok(vec![listed, of_lease])
}

fn random_keys(count: u64) -> Vec<String> {
    let mut random = SplitMix64::new(1);
    (0..count).map(|_| format!("/tasks/{:016x}", random.draw())).collect()
}

fn put(key: &str, version: u64, lease: i64) -> Request {
    let value = format!("{key} is in state {version}").into();
    Request::RequestPut(PutRequest {
        key: key.to_owned().into(),
        value,
        lease,
        ..Default::default()
    })
}

/// The requests take turns among `keys` keys, and a transaction must not have one twice.
fn write(
    session: &Session<'_>,
    requests: impl Iterator<Item = Request>,
    keys: usize,
) -> io::Result<()> {
    let mut operations = requests.map(|it| RequestOp { request: Some(it) });
    let txns = std::iter::from_fn(|| {
        let success: Vec<_> = operations.by_ref().take(keys.min(125)).collect();
        (!success.is_empty()).then(|| TxnRequest { success, ..TxnRequest::default() })
    });
    session.call_each("/etcdserverpb.KV/Txn", txns, |response: TxnResponse| response.succeeded)
}

fn list(
    session: &Session<'_>,
    target: SortTarget,
    order: SortOrder,
    keys: usize,
) -> io::Result<f64> {
    let request = RangeRequest {
        key: "/tasks/".into(),
        range_end: "/tasks0".into(),
        sort_target: target.into(),
        sort_order: order.into(),
        ..RangeRequest::default()
    };
    let is_complete = |response: RangeResponse| response.kvs.len() == keys;
    session.cpu_per_call("/etcdserverpb.KV/Range", &request, session.fixed(READS), is_complete)
}
