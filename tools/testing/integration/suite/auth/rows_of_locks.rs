//! The requests of the table for locks and elections. Only root's succeed, so no caller waits for
//! another.

use bytes::Bytes;
use urd_proto::v3electionpb::{
    CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest,
};
use urd_proto::v3lockpb::{LockRequest, UnlockRequest};
use urd_rpc::Method;

use super::rows::DescribedRequest;
use crate::harness::grpc::Raw;

pub(super) fn of(method: Method) -> Vec<DescribedRequest> {
    match method {
        Method::Lock => locks(),
        Method::Unlock => vec![
            ("a key of the role", Raw::new(&UnlockRequest { key: "a/l/7".into() })),
            ("another key", Raw::new(&UnlockRequest { key: "y/7".into() })),
            ("no key", Raw::default()),
        ],
        Method::Campaign => {
            elections(|name, _| Raw::new(&CampaignRequest { name, lease: 7, value: "v".into() }))
        }
        Method::Proclaim => elections(|_, leader| {
            Raw::new(&ProclaimRequest { leader: Some(leader), value: "v".into() })
        }),
        Method::Resign => elections(|_, leader| Raw::new(&ResignRequest { leader: Some(leader) })),
        _ => elections(|name, _| Raw::new(&LeaderRequest { name })),
    }
}

fn locks() -> Vec<DescribedRequest> {
    let lock = |name: &'static str, lease| Raw::new(&LockRequest { name: name.into(), lease });
    vec![
        ("a key of the role", lock("a/l", 7)),
        ("another key", lock("y", 7)),
        ("a key of the role, with a lease that does not exist", lock("a/l", 99)),
        ("a key of the role, without a lease", lock("a/m", 0)),
        ("another key, without a lease", lock("x", 0)),
    ]
}

/// Requests about an election. The leader's key has a wrong create revision.
fn elections(request: impl Fn(Bytes, LeaderKey) -> Raw) -> Vec<DescribedRequest> {
    let of = |(what, name, key): (_, &'static str, &'static str)| {
        let name = Bytes::from(name);
        let key = key.into();
        let leader = LeaderKey { name: name.clone(), key, rev: 1, lease: 7 };
        (what, request(name, leader))
    };
    [("a key of the role", "a/e", "a/e/7"), ("another key", "w", "w/7")].map(of).into()
}
