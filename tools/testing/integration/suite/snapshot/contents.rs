//! All data that a client can read from a server, for comparisons.

use std::collections::BTreeMap;

use urd_proto::authpb::permission::Type;
use urd_proto::{etcdserverpb as pb, mvccpb};

use super::put_operation;
use crate::auth::fixture::{add_role, add_user, give_role, grant};
use crate::harness::{Client, get_request, put_request};

/// Seconds. No lease expires during a test.
const TTL: i64 = 100_000;

/// Writes deletions, compacted revisions, leases, users, unusual keys and values, and transactions
/// with many changes.
pub(super) async fn fill(client: &mut Client) {
    for id in [7, i64::MAX, 1] {
        client.lease_grant(pb::LeaseGrantRequest { ttl: TTL + id % 10, id }).await.expect("grant");
    }
    for round in 0..3_u8 {
        for number in 0..300_usize {
            let key = format!("m/{number}");
            let value = vec![round; number * usize::from(round)];
            client.put(put_request(&key, &value)).await.expect("put");
        }
        let delete =
            pb::DeleteRangeRequest { key: "m/1".into(), range_end: "m/15".into(), prev_kv: false };
        let deleted = client.delete_range(delete).await.expect("delete");
        if round == 1 {
            let revision = deleted.header.expect("a header").revision;
            let compaction = pb::CompactionRequest { revision, physical: false };
            client.compact(compaction).await.expect("compact");
        }
    }
    let odd: [&[u8]; 6] = [b"\0", b"\0\0", b"a\0b", b"\xFF\xFF", &[b'k'; 3000], b"a"];
    let operations = odd.iter().map(|key| put_operation(key, b"", 7)).collect();
    let odd = pb::TxnRequest { success: operations, ..Default::default() };
    client.txn(odd).await.expect("a transaction");
    for part in 0..5 {
        let key = |number: u8| [b"txn/", &[part, number][..]].concat();
        let puts = (0..120).map(|number| put_operation(&key(number), &[number], 1)).collect();
        let txn = pb::TxnRequest { success: puts, ..Default::default() };
        client.txn(txn).await.expect("a transaction");
    }
    client.put(put_request("large", &vec![1; 1_500_000])).await.expect("put");
    add_role(client, "some").await;
    grant(client, "some", Type::Readwrite, "m/", "m0").await;
    for user in ["one", "two"] {
        add_user(client, user).await;
        give_role(client, user, "some").await;
    }
}

#[derive(Debug, PartialEq)]
pub(super) struct Contents {
    hash: pb::HashKvResponse,
    /// By revision.
    keys: BTreeMap<i64, Vec<mvccpb::KeyValue>>,
    /// By id: the granted TTL, and the keys.
    leases: BTreeMap<i64, (i64, Vec<Vec<u8>>)>,
    users: Vec<(String, Vec<String>)>,
    roles: Vec<pb::AuthRoleGetResponse>,
}

impl Contents {
    /// Reads the state at a revision and at some earlier ones.
    pub(super) async fn read(client: &mut Client, revision: i64) -> Contents {
        let range = client.range(get_request("a")).await.expect("a range");
        let newest = range.header.expect("a header").revision;
        // A server may keep the hash that a revision had before its compaction. The hash of the
        // newest revision is always computed.
        let asked = if revision == newest { 0 } else { revision };
        let request = pb::HashKvRequest { revision: asked };
        let mut hash = client.hash_kv(request).await.expect("a hash");
        hash.header = None;
        // etcd 3.4 does not have this field.
        hash.hash_revision = revision;
        let mut keys = BTreeMap::new();
        let first = hash.compact_revision.max(2);
        for revision in (first..=revision).rev().step_by(37).chain([first]) {
            let all = pb::RangeRequest {
                key: "\0".into(),
                range_end: "\0".into(),
                revision,
                ..Default::default()
            };
            if first <= revision {
                keys.insert(revision, client.range(all).await.expect("all keys").kvs);
            }
        }
        let leases = leases(client).await;
        let (users, roles) = users(client).await;
        Contents { hash, keys, leases, users, roles }
    }

    /// The number of keys at the newest revision.
    pub(super) fn keys(&self) -> usize {
        self.keys.last_key_value().map_or(0, |(_, keys)| keys.len())
    }

    /// Like `assert_eq`, without printing all values.
    pub(super) fn assert_equal(&self, expected: &Contents) {
        self.assert_same_data(expected);
        assert_eq!(self.hash, expected.hash);
    }

    /// Compares everything except the hash.
    pub(super) fn assert_same_data(&self, expected: &Contents) {
        for (revision, expected) in &expected.keys {
            let found = &self.keys[revision];
            let differs = found.iter().zip(expected).find(|(found, expected)| found != expected);
            if let Some((found, expected)) = differs {
                panic!("at {revision}: {:?} is not {:?}", found.key, expected.key);
            }
            assert_eq!(found.len(), expected.len(), "keys at {revision}");
        }
        assert_eq!(self.leases, expected.leases);
        assert_eq!((&self.users, &self.roles), (&expected.users, &expected.roles));
    }
}

async fn leases(client: &mut Client) -> BTreeMap<i64, (i64, Vec<Vec<u8>>)> {
    let listed = client.lease_leases(pb::LeaseLeasesRequest {}).await.expect("leases").leases;
    let mut leases = BTreeMap::new();
    for pb::LeaseStatus { id } in listed {
        let request = pb::LeaseTimeToLiveRequest { id, keys: true };
        let lease = client.lease_time_to_live(request).await.expect("a lease");
        assert!((TTL / 2..=lease.granted_ttl).contains(&lease.ttl), "{lease:?}");
        let mut keys: Vec<Vec<u8>> = lease.keys.iter().map(|key| key.to_vec()).collect();
        keys.sort();
        leases.insert(id, (lease.granted_ttl, keys));
    }
    leases
}

async fn users(client: &mut Client) -> (Vec<(String, Vec<String>)>, Vec<pb::AuthRoleGetResponse>) {
    let path = "/etcdserverpb.Auth/UserList";
    let listed: pb::AuthUserListResponse =
        client.call(path, pb::AuthUserListRequest {}).await.expect("users");
    let mut users = Vec::new();
    for name in listed.users {
        let request = pb::AuthUserGetRequest { name: name.clone() };
        let user: pb::AuthUserGetResponse =
            client.call("/etcdserverpb.Auth/UserGet", request).await.expect("a user");
        users.push((name, user.roles));
    }
    let path = "/etcdserverpb.Auth/RoleList";
    let listed: pb::AuthRoleListResponse =
        client.call(path, pb::AuthRoleListRequest {}).await.expect("roles");
    let mut roles = Vec::new();
    for role in listed.roles {
        let request = pb::AuthRoleGetRequest { role };
        let role: pb::AuthRoleGetResponse =
            client.call("/etcdserverpb.Auth/RoleGet", request).await.expect("a role");
        roles.push(pb::AuthRoleGetResponse { header: None, ..role });
    }
    (users, roles)
}
