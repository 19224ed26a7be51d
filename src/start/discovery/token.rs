//! Finds the members of a new cluster, which register at another cluster with one token
//! (`--discovery-token`).
//!
//! Keys and values are those of etcd's v3 discovery:
//!
//! ```text
//! /_etcd/registry/TOKEN/_config/size    number of members, which an operator writes before the first start
//! /_etcd/registry/TOKEN/members/ID      NAME=URL,... of the member with this id, in hexadecimal
//! ```
//!
//! The members whose keys were created first become the cluster. Each member registers, and waits
//! for the others.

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

/// Registers this member at the discovery cluster, and waits until all initial members have
/// registered.
pub fn register_and_await_members(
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
        client: Client::start_with_timeouts(&cluster, timing).map_err(TokenError::from)?,
        request_timeout,
        own_key: format!("{prefix}/members/{id:x}"),
        // With discovery, `--initial-cluster` has only this member: its name and peer URLs.
        own_record: config.initial_cluster.to_string(),
        token,
        prefix,
    };
    // The other members may start much later, so this has no timeout. A signal ends the wait with
    // an error.
    let members = stop.run_on_thread(move || block_on(registration.run()))??;
    tracing::info!(%members, "discovery joined cluster successfully");
    Ok(members)
}

struct Registration {
    client: Client,
    request_timeout: Duration,
    token: String,
    /// Prefix of this cluster's keys at the discovery cluster: `/_etcd/registry/TOKEN`.
    prefix: String,
    own_key: String,
    own_record: String,
}

impl Registration {
    async fn run(self) -> Result<InitialCluster, TokenError> {
        let size = self.read_cluster_size().await?;
        // A member must not register if the cluster is full already.
        self.read_registrations(size).await?;
        let request = pb::PutRequest {
            key: self.own_key.clone().into(),
            value: self.own_record.clone().into(),
            ..pb::PutRequest::default()
        };
        let _: pb::PutResponse = self.call(PUT, request).await?;
        tracing::info!(
            key = self.own_key,
            record = self.own_record,
            "registered at the discovery cluster"
        );
        loop {
            let (members, revision) = self.read_registrations(size).await?;
            let own_registration =
                members.iter().find(|member| member.key == self.own_key.as_bytes());
            let stored_record =
                own_registration.map(|it| trimmed_text(&it.value)).unwrap_or_default();
            // The key is a hash of the peer URLs, so another member with the same URLs overwrites
            // it.
            if stored_record != self.own_record {
                return Err(TokenError::SameUrls(stored_record));
            }
            if let Some(members) = members.get(..size) {
                return join_registrations(members);
            }
            tracing::info!(
                size,
                found = members.len(),
                "waiting for the other members to register"
            );
            self.await_registration(revision.next()).await;
        }
    }

    async fn read_cluster_size(&self) -> Result<usize, TokenError> {
        let key = format!("{}/_config/size", self.prefix);
        let request = pb::RangeRequest { key: key.clone().into(), ..pb::RangeRequest::default() };
        let found: pb::RangeResponse = self.call(RANGE, request).await?;
        let Some(found) = found.kvs.first() else {
            return Err(TokenError::NoSize { token: self.token.clone(), key });
        };
        let value = trimmed_text(&found.value);
        match value.parse::<usize>() {
            Ok(size) if size > 0 => Ok(size),
            _ => Err(TokenError::BadSize { key, value }),
        }
    }

    /// Reads the registered members in the order of registration. Also returns the discovery
    /// cluster's revision at that read.
    ///
    /// # Errors
    /// `size` other members have registered before this one, so that the new cluster is full.
    async fn read_registrations(
        &self,
        size: usize,
    ) -> Result<(Vec<KeyValue>, Revision), TokenError> {
        let (key, range_end) = self.members_range();
        let request = pb::RangeRequest { key, range_end, ..pb::RangeRequest::default() };
        let mut response: pb::RangeResponse = self.call(RANGE, request).await?;
        response.kvs.sort_unstable_by_key(|member| (member.create_revision, member.key.clone()));
        if let Some(first_registered) = response.kvs.get(..size)
            && first_registered.iter().all(|member| member.key != self.own_key.as_bytes())
        {
            let members: Vec<String> =
                first_registered.iter().map(|member| trimmed_text(&member.value)).collect();
            return Err(TokenError::Full {
                token: self.token.clone(),
                size,
                members: members.join(","),
            });
        }
        Ok((response.kvs, Revision(response.header.unwrap_or_default().revision)))
    }

    /// Waits until a member registers at `start_revision` or later, or until the watch on the
    /// discovery cluster ends.
    async fn await_registration(&self, start_revision: Revision) {
        let (key, range_end) = self.members_range();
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
        // The watch has failed or ended. The caller reads the members again, and the pause keeps
        // that from spinning. It may block: this thread runs no other task, and the client's
        // connections have their own thread.
        std::thread::sleep(PAUSE_MIN);
    }

    fn members_range(&self) -> (Bytes, Bytes) {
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
                Err(status) if is_permanent(&status) => {
                    return Err(TokenError::Refused(status.message().to_owned()));
                }
                Err(status) => status,
            };
            tracing::warn!(
                reason = status.message(),
                ?pause,
                "the discovery cluster cannot be used yet, retrying: is --discovery-endpoints \
                 right?"
            );
            // This may block: the thread runs no other task, and the client's connections have
            // their own thread.
            std::thread::sleep(pause);
            pause = (2 * pause).min(PAUSE_MAX);
        }
    }
}

fn is_permanent(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::InvalidArgument
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::FailedPrecondition
            | Code::Unimplemented
    )
}

fn trimmed_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim().to_owned()
}

/// Fails if a registration is malformed or repeats a name.
fn join_registrations(records: &[KeyValue]) -> Result<InitialCluster, TokenError> {
    let mut members = BTreeMap::new();
    for record in records {
        let value = trimmed_text(&record.value);
        let parsed = InitialCluster::parse(&value);
        let reason = match parsed.malformed {
            None if parsed.members.is_empty() => Some("it names no member".to_owned()),
            malformed => malformed,
        };
        if let Some(reason) = reason {
            return Err(TokenError::Record { key: trimmed_text(&record.key), value, reason });
        }
        for (name, urls) in parsed.members {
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
        join_registrations(&records).map(|it| it.to_string()).map_err(|error| error.to_string())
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
