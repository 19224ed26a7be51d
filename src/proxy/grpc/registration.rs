//! `--resolver-prefix`: proxies with the same prefix register, and return all registered proxies as
//! the list of members.
//!
//! Each proxy has a key under the prefix, with a lease that it renews. Keys (`PREFIX/ADDRESS`) and
//! values (JSON with the address) are those of etcd's endpoint manager, which its Go client reads,
//! too.

use std::rc::Rc;
use std::time::Duration;

use prost::Message;
use serde_json::{Value, json};
use urd_client::Metadata;
use urd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, Member, PutRequest, PutResponse, RangeRequest,
    RangeResponse,
};
use urd_proto::keys::prefix_end;
use urd_rpc::{Method, Status};
use urd_runtime as runtime;

use super::proxy::{Proxy, decode_response};
use super::settings::RegistrationSettings;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Keeps this proxy registered under `--resolver-prefix`: writes its key again after an error or an
/// expired lease.
pub(super) async fn stay_registered(proxy: Rc<Proxy>, resolver: RegistrationSettings) {
    loop {
        match register_until_expiry(&proxy, &resolver).await {
            Ok(()) => tracing::warn!("the lease of this proxy has expired; registering again"),
            Err(status) => {
                tracing::warn!(reason = %status.message, "cannot register this proxy; retrying");
            }
        }
        runtime::sleep(RETRY_PAUSE).await;
    }
}

/// Registers this proxy under a lease, and keeps the lease alive. Returns `Ok` when the lease has
/// expired.
async fn register_until_expiry(
    proxy: &Proxy,
    resolver: &RegistrationSettings,
) -> Result<(), Status> {
    let RegistrationSettings { prefix, ttl } = resolver;
    let grant = LeaseGrantRequest { ttl: i64::from(*ttl), id: 0 };
    let lease: LeaseGrantResponse = call_cluster(proxy, Method::LeaseGrant, &grant).await?;
    let address = &proxy.settings.advertised_address;
    let metadata = json!({ "name": proxy.host_name }).to_string();
    let value = json!({ "Op": 0, "Addr": address, "Metadata": metadata });
    let put = PutRequest {
        key: format!("{prefix}/{address}").into(),
        value: value.to_string().into(),
        lease: lease.id,
        ..PutRequest::default()
    };
    let _: PutResponse = call_cluster(proxy, Method::Put, &put).await?;
    tracing::info!(addr = address, lease_ttl = ttl, "registered session with lease");
    let renewal_interval = Duration::from_secs(u64::from(*ttl)) / 3;
    loop {
        runtime::sleep(renewal_interval).await;
        match proxy.client.keep_alive(lease.id).await {
            // A TTL of 0 means that the lease has expired.
            Ok(0) => return Ok(()),
            Ok(_) => {}
            Err(status) => tracing::warn!(reason = status.message(), "cannot renew the lease"),
        }
    }
}

pub(super) async fn registered_proxies(
    proxy: &Proxy,
    resolver: &RegistrationSettings,
) -> Result<Vec<Member>, Status> {
    let prefix = format!("{}/", resolver.prefix);
    let range_end = prefix_end(prefix.as_bytes());
    let range = RangeRequest { key: prefix.into(), range_end, ..RangeRequest::default() };
    let found: RangeResponse = call_cluster(proxy, Method::Range, &range).await?;
    Ok(found.kvs.iter().filter_map(|pair| parse_registration(&pair.value)).collect())
}

fn parse_registration(value: &[u8]) -> Option<Member> {
    let value: Value = serde_json::from_slice(value).ok()?;
    let address = value.get("Addr")?.as_str()?.to_owned();
    let metadata = value.get("Metadata").and_then(Value::as_str).unwrap_or_default();
    let metadata: Value = serde_json::from_str(metadata).unwrap_or_default();
    let name = metadata.get("name").and_then(Value::as_str).unwrap_or_default().to_owned();
    Some(Member { name, client_urls: vec![address], ..Member::default() })
}

/// Sends a request of the proxy itself to the cluster, without a token and within `--namespace`.
async fn call_cluster<R: Message + Default>(
    proxy: &Proxy,
    method: Method,
    request: &impl Message,
) -> Result<R, Status> {
    let request = request.encode_to_vec().into();
    decode_response(proxy.forward(method, Metadata::default(), request).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_read_from_the_values_of_etcds_proxies() {
        let value = br#"{"Op":0,"Addr":"10.0.0.1:23790","Metadata":"{\"name\":\"host\"}"}"#;
        let found = parse_registration(value).unwrap();
        assert_eq!((&*found.name, &*found.client_urls[0]), ("host", "10.0.0.1:23790"));
        assert_eq!(parse_registration(b"other"), None);
    }
}
