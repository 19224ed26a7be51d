//! Finds the members of a new cluster, which register at another cluster with one token (`--discovery-token`).
//!
//! Keys and values are those of etcd's v3 discovery:
//!
//! ```text
//! /_etcd/registry/TOKEN/_config/size    number of members, which an operator writes before the first start
//! /_etcd/registry/TOKEN/members/ID      NAME=URL,... of the member with this id, in hexadecimal
//! ```
//!
//! The members whose keys were created first become the cluster. Each member registers, and waits for the others.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::block_on;
use prost::Message;
use tonic::{Code, Status};
use urd_base::identity;
use urd_base::ids::Revision;
use urd_base::url;
use urd_client::Client;
use urd_config::discovery::Registry;
use urd_config::{ClusterState, Config, InitialCluster};
use urd_proto::etcdserverpb as pb;
use urd_proto::mvccpb::KeyValue;
use urd_system::stop::Stop;

use super::error::TokenError;
use crate::error::RunError;

const RANGE: &str = "/etcdserverpb.KV/Range";
const PUT: &str = "/etcdserverpb.KV/Put";
const WATCH: &str = "/etcdserverpb.Watch/Watch";
/// First pause between attempts to reach the discovery cluster. It doubles up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Discovery practically never times out: the other members may start much later.
const PATIENCE: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// Registers this member at the discovery cluster, and waits until all initial members have registered.
pub fn members(
    config: &Config,
    registry: &Registry,
    stop: &Stop,
) -> Result<InitialCluster, RunError> {
    if config.initial_cluster_state == ClusterState::Existing {
        return Err(TokenError::Existing.into());
    }
    let Registry { token, cluster, timing, request_timeout } = registry.clone();
    let urls = url::texts(&config.initial_advertise_peer_urls);
    let id = identity::member_id(&urls, &token).0;
    let prefix = format!("/_etcd/registry/{}", token.trim_matches('/'));
    let registration = Registration {
        client: Client::start_timed(&cluster, timing).map_err(TokenError::from)?,
        request_timeout,
        key: format!("{prefix}/members/{id:x}"),
        record: config.initial_cluster.to_string(),
        token,
        prefix,
    };
    let found = stop.run_until_stopped(PATIENCE, move || block_on(registration.run()))?;
    let found = found.unwrap_or_else(|| Err(TokenError::Refused("no answer".to_owned())))?;
    tracing::info!(members = %found, "discovery joined cluster successfully");
    Ok(found)
}

struct Registration {
    client: Client,
    request_timeout: Duration,
    token: String,
    /// Prefix of this cluster's keys at the discovery cluster: `/_etcd/registry/TOKEN`.
    prefix: String,
    key: String,
    record: String,
}

impl Registration {
    /// Registers this member at the discovery cluster, and waits for the others. The first ones to register become the cluster.
    async fn run(self) -> Result<InitialCluster, TokenError> {
        let size = self.size().await?;
        // A member must not register if the cluster is full already.
        self.members(size).await?;
        let request = pb::PutRequest {
            key: self.key.clone().into(),
            value: self.record.clone().into(),
            ..pb::PutRequest::default()
        };
        let _: pb::PutResponse = self.call(PUT, request).await?;
        tracing::info!(key = self.key, record = self.record, "registered at the discovery cluster");
        loop {
            let (members, revision) = self.members(size).await?;
            let own = members.iter().find(|member| member.key == self.key.as_bytes());
            let own = own.map(|own| text(&own.value)).unwrap_or_default();
            if own != self.record {
                return Err(TokenError::SameUrls(own));
            }
            if let Some(members) = members.get(..size) {
                return cluster(members);
            }
            tracing::info!(
                size,
                found = members.len(),
                "waiting for the other members to register"
            );
            self.wait(revision.next()).await;
        }
    }

    /// Reads the number of initial members, which an operator has written to the discovery cluster.
    async fn size(&self) -> Result<usize, TokenError> {
        let key = format!("{}/_config/size", self.prefix);
        let request = pb::RangeRequest { key: key.clone().into(), ..pb::RangeRequest::default() };
        let found: pb::RangeResponse = self.call(RANGE, request).await?;
        let Some(found) = found.kvs.first() else {
            return Err(TokenError::NoSize { token: self.token.clone(), key });
        };
        let value = text(&found.value);
        match value.parse::<usize>() {
            Ok(size) if size > 0 => Ok(size),
            _ => Err(TokenError::BadSize { key, value }),
        }
    }

    /// Reads the registered members in the order of registration. Also returns the discovery cluster's revision at that read.
    ///
    /// # Errors
    /// `size` other members have registered before this one, so that the new cluster is full.
    async fn members(&self, size: usize) -> Result<(Vec<KeyValue>, Revision), TokenError> {
        let (key, range_end) = self.range();
        let request = pb::RangeRequest { key, range_end, ..pb::RangeRequest::default() };
        let mut found: pb::RangeResponse = self.call(RANGE, request).await?;
        found.kvs.sort_by_key(|member| member.create_revision);
        if let Some(first) = found.kvs.get(..size)
            && first.iter().all(|member| member.key != self.key.as_bytes())
        {
            let members: Vec<String> = first.iter().map(|member| text(&member.value)).collect();
            return Err(TokenError::Full {
                token: self.token.clone(),
                size,
                members: members.join(","),
            });
        }
        Ok((found.kvs, Revision(found.header.unwrap_or_default().revision)))
    }

    /// Waits until a member registers at `start_revision` or later, or until the watch on the discovery cluster ends.
    async fn wait(&self, start_revision: Revision) {
        let (key, range_end) = self.range();
        let create = pb::WatchCreateRequest {
            key,
            range_end,
            start_revision: start_revision.0,
            ..pb::WatchCreateRequest::default()
        };
        let request = pb::WatchRequest {
            request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
        };
        if let Ok((_requests, mut answers)) =
            self.client.streaming::<_, pb::WatchResponse>(WATCH, request).await
        {
            while let Some(Ok(answer)) = answers.next().await {
                if !answer.events.is_empty() {
                    return;
                }
                if answer.canceled {
                    break;
                }
            }
        }
        // The watch has failed or ended. The caller reads the members again, and the pause keeps that from spinning.
        std::thread::sleep(PAUSE_MIN);
    }

    /// The `key` and `range_end` of the range in which members register at the discovery cluster.
    fn range(&self) -> (Bytes, Bytes) {
        // `0` follows `/` in ASCII, so the range has exactly the keys with the prefix `members/`.
        (format!("{}/members/", self.prefix).into(), format!("{}/members0", self.prefix).into())
    }

    /// Calls the discovery cluster until it responds, as etcd does.
    async fn call<Q, A>(&self, path: &'static str, request: Q) -> Result<A, TokenError>
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        let mut pause = PAUSE_MIN;
        loop {
            let called = self.client.unary_within(self.request_timeout, path, request.clone());
            let status = match called.await {
                Ok(answer) => return Ok(answer),
                Err(status) if is_final(&status) => {
                    return Err(TokenError::Refused(status.message().to_owned()));
                }
                Err(status) => status,
            };
            tracing::warn!(
                reason = status.message(),
                ?pause,
                "the discovery cluster cannot be used yet, trying again: is --discovery-endpoints right?"
            );
            std::thread::sleep(pause);
            pause = (2 * pause).min(PAUSE_MAX);
        }
    }
}

/// Whether an error of the discovery cluster is permanent, so that a retry is useless.
fn is_final(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::InvalidArgument
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::FailedPrecondition
            | Code::Unimplemented
    )
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim().to_owned()
}

/// Joins the members' registrations, each `NAME=URL,...`, into the initial cluster. Fails if one is malformed or repeats a name.
fn cluster(records: &[KeyValue]) -> Result<InitialCluster, TokenError> {
    let mut members = BTreeMap::new();
    for record in records {
        let value = text(&record.value);
        let found = InitialCluster::parse(&value);
        let reason = match found.malformed {
            None if found.members.is_empty() => Some("it names no member".to_owned()),
            malformed => malformed,
        };
        if let Some(reason) = reason {
            return Err(TokenError::Record { key: text(&record.key), value, reason });
        }
        for (name, urls) in found.members {
            if members.contains_key(&name) {
                return Err(TokenError::SameName(name));
            }
            members.insert(name, urls);
        }
    }
    Ok(InitialCluster { members, malformed: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records(values: &[&str]) -> Result<String, String> {
        let record = |value: &&str| KeyValue {
            key: "/_etcd/registry/t/members/1".into(),
            value: value.as_bytes().to_vec().into(),
            ..KeyValue::default()
        };
        let records: Vec<KeyValue> = values.iter().map(record).collect();
        cluster(&records).map(|it| it.to_string()).map_err(|error| error.to_string())
    }

    #[test]
    fn records_make_a_cluster() {
        assert_eq!(
            records(&["b=http://b:2,b=http://b:1", " a=http://a:1\n"]).unwrap(),
            "a=http://a:1,b=http://b:1,b=http://b:2"
        );
        let error = |values: &[&str]| records(values).unwrap_err();
        assert!(
            error(&["a=http://a:1", "a=http://b:1"]).contains("two members have the name \"a\"")
        );
        assert!(error(&["a=b:1"]).contains("/members/1 is \"a=b:1\": URL scheme must be http"));
        assert!(error(&[""]).contains("it names no member"));
    }
}
