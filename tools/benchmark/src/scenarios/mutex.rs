//! The two ways to take a lock: through the Lock service, and as etcd's client library does it. Both
//! return the key whose deletion releases the lock.

use bytes::Bytes;
use urd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use urd_proto::etcdserverpb::{
    PutRequest, RangeRequest, RangeResponse, TxnRequest, TxnResponse, WatchCreateRequest,
};
use urd_proto::v3lockpb::{LockRequest, LockResponse};
use urd_tools::grpc::channel::Channel;

use super::events::EventStream;
use super::messages::{
    first_pair_of_range, get, prefix_range, put, put_op, range_op, revision_of, version_equals,
};
use super::thread::{LoadClient, Method, PerRoute, ScenarioThread};

/// `prefix` is the lock's name and a slash.
pub(super) async fn lock_by_service(
    thread: &ScenarioThread,
    channel: &Channel,
    prefix: &'static str,
    lease: i64,
) -> Result<Bytes, String> {
    let request = LockRequest { name: prefix.strip_suffix('/').unwrap_or(prefix).into(), lease };
    Ok(thread.call::<_, LockResponse>(channel, Method::Lock, &request).await?.0.key)
}

/// Creates a key under `prefix`, and waits until all older ones are gone.
pub(super) async fn lock_by_client(
    thread: &ScenarioThread,
    client: &LoadClient,
    streams: &PerRoute<EventStream>,
    prefix: &'static str,
    lease: i64,
) -> Result<Bytes, String> {
    let key = Bytes::from(format!("{prefix}{lease:x}"));
    let by_age = |order: SortOrder| RangeRequest {
        limit: 1,
        sort_target: SortTarget::Create.into(),
        sort_order: order.into(),
        ..prefix_range(prefix)
    };
    let holder = range_op(by_age(SortOrder::Ascend));
    let enqueue = TxnRequest {
        compare: vec![version_equals(key.clone(), 0)],
        success: vec![
            holder.clone(),
            put_op(PutRequest { lease, ..put(key.clone(), Bytes::new()) }),
        ],
        failure: vec![holder, range_op(get(key.clone()))],
    };
    let (response, _): (TxnResponse, _) =
        thread.call(&client.channel, Method::Txn, &enqueue).await?;
    let [holder, own] = &response.responses[..] else {
        return Err("a transaction lacks responses".into());
    };
    if first_pair_of_range(holder)?.is_none_or(|holder| holder.key == key) {
        return Ok(key);
    }
    let created = match response.succeeded {
        true => revision_of(response.header),
        false => first_pair_of_range(own)?.map_or(0, |own| own.create_revision),
    };
    let predecessor =
        RangeRequest { max_create_revision: created - 1, ..by_age(SortOrder::Descend) };
    loop {
        let (found, _): (RangeResponse, _) =
            thread.call(&client.channel, Method::Range, &predecessor).await?;
        let Some(pair) = found.kvs.first() else { return Ok(key) };
        let watcher = WatchCreateRequest {
            key: pair.key.clone(),
            start_revision: revision_of(found.header) + 1,
            ..WatchCreateRequest::default()
        };
        let wait = async || {
            let mut stream =
                streams.take(client).unwrap_or_else(|| EventStream::open(&client.channel));
            stream.wait_for_one_event(thread, watcher.clone()).await?;
            streams.put_back(client, stream);
            Ok(())
        };
        thread.with_valid_token(wait).await?;
    }
}
