//! Clients of the lock and election services, and the check that a lock has one holder.
//!
//! Each client has a lease that outlives the run, and all compete for one name. A call that times
//! out is repeated at any member with the same lease, or abandoned for a while. A member may learn
//! late that a `Lock` or a `Campaign` was cancelled. Holders repeat their call, proclaim values and
//! compact the history.
//!
//! A client holds the lock from the response that grants it until it sends its first `Unlock` or
//! `Resign`. In that time no other client may hold it, and its key must not be deleted.

use bytes::Bytes;
use fastrand::Rng;
use prost::Message;
use urd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::{CompactionRequest, LeaseGrantRequest, RequestOp};
use urd_proto::mvccpb::Event;
use urd_proto::mvccpb::event::EventType;
use urd_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, ProclaimRequest, ResignRequest,
};
use urd_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use urd_rpc::{Method, Status};
use urd_store::command::{Batch, BatchBuilder, Command};

use super::operator_calls::OperatorCall;
use urd_checkers::history::revision_of;

const NAME: &str = "job";
const LEASE_TTL: i64 = 100_000;
/// Begins the values of `Proclaim`, which go on with a rising number.
const PROCLAIMED: &str = "proclaimed ";

#[derive(Clone, Debug)]
struct Grant {
    key: Bytes,
    /// The key's create revision, if it was granted by an election.
    created: i64,
    /// The key existed at this revision.
    revision: i64,
}

#[derive(Clone, Debug)]
enum Stage {
    NeedsLease,
    Acquiring,
    Holding(Grant),
    /// After an `Unlock` or `Resign` has failed, the client repeats it or locks again.
    Releasing(Grant),
}

#[derive(Debug)]
pub(super) struct Lockers {
    /// By client. The lease of a client is its number plus one.
    stages: Vec<Stage>,
    is_election: bool,
    proclamations: u64,
    pub(super) grants: u64,
}

impl Lockers {
    pub(super) fn new(count: usize, is_election: bool) -> Self {
        Self { stages: vec![Stage::NeedsLease; count], is_election, proclamations: 0, grants: 0 }
    }

    pub(super) fn next_call(&mut self, client: usize, rng: &mut Rng) -> OperatorCall {
        let lease = client as i64 + 1;
        match self.stages[client].clone() {
            Stage::NeedsLease => {
                let request = LeaseGrantRequest { id: lease, ttl: LEASE_TTL };
                OperatorCall::new(Method::LeaseGrant, &request)
            }
            Stage::Acquiring => self.acquisition(lease, rng),
            Stage::Holding(grant) => match rng.u32(0..8) {
                0 => self.acquisition(lease, rng),
                1 => {
                    let request = CompactionRequest { revision: grant.revision, physical: false };
                    OperatorCall::new(Method::Compact, &request)
                }
                2..5 if self.is_election => {
                    self.proclamations += 1;
                    let value = format!("{PROCLAIMED}{:09}", self.proclamations).into();
                    let request = ProclaimRequest { leader: leader_key(&grant, lease), value };
                    OperatorCall::new(Method::Proclaim, &request)
                }
                _ => {
                    self.stages[client] = Stage::Releasing(grant.clone());
                    self.release(grant, lease)
                }
            },
            Stage::Releasing(grant) if rng.bool() => self.release(grant, lease),
            Stage::Releasing(_) => {
                self.stages[client] = Stage::Acquiring;
                self.acquisition(lease, rng)
            }
        }
    }

    fn release(&self, grant: Grant, lease: i64) -> OperatorCall {
        if self.is_election {
            OperatorCall::new(Method::Resign, &ResignRequest { leader: leader_key(&grant, lease) })
        } else {
            OperatorCall::new(Method::Unlock, &UnlockRequest { key: grant.key })
        }
    }

    fn acquisition(&self, lease: i64, rng: &mut Rng) -> OperatorCall {
        let name = NAME.into();
        if !self.is_election {
            return OperatorCall::new(Method::Lock, &LockRequest { name, lease });
        }
        let value = if rng.u32(0..4) == 0 { "unusual" } else { "usual" }.into();
        OperatorCall::new(Method::Campaign, &CampaignRequest { name, lease, value })
    }

    /// A client has received the end of its call.
    pub(super) fn end_call(
        &mut self,
        client: usize,
        method: Method,
        status: &Status,
        response: Option<Bytes>,
    ) -> Result<(), String> {
        match (method, response) {
            // An earlier attempt may have been applied.
            (Method::LeaseGrant, None) if !status.message.contains("already exists") => {}
            (Method::LeaseGrant, _) | (Method::Unlock | Method::Resign, Some(_)) => {
                self.stages[client] = Stage::Acquiring;
            }
            (Method::Lock | Method::Campaign, Some(response)) => {
                return self.record_grant(client, decode_grant(method, response));
            }
            _ => {}
        }
        Ok(())
    }

    fn record_grant(&mut self, client: usize, grant: Grant) -> Result<(), String> {
        for (other, stage) in self.stages.iter().enumerate() {
            if let Stage::Holding(held) = stage
                && other != client
            {
                return Err(format!("the lock has two holders: {held:?} and {grant:?}"));
            }
        }
        // After a repeated call, the earlier grant still counts.
        if matches!(self.stages[client], Stage::Acquiring) {
            self.stages[client] = Stage::Holding(grant);
            self.grants += 1;
        }
        Ok(())
    }

    /// Checks that the holder's key was not deleted. `events` has all revisions so far.
    pub(super) fn check_holder(&self, events: &[(i64, Vec<Event>)]) -> Result<(), String> {
        for stage in &self.stages {
            let Stage::Holding(grant) = stage else { continue };
            let later = events.iter().rev().take_while(|(revision, _)| *revision > grant.revision);
            let deletion = later.flat_map(|(_, events)| events).find(|event| {
                event.r#type() == EventType::Delete
                    && event.kv.as_ref().is_some_and(|kv| kv.key == grant.key)
            });
            if let Some(revision) = deletion.map(revision_of) {
                return Err(format!("revision {revision} has deleted the key of {grant:?}"));
            }
        }
        Ok(())
    }
}

/// Checks that no `Proclaim` has replaced the value of a later one.
pub(super) fn check_proclamations(events: &[(i64, Vec<Event>)]) -> Result<(), String> {
    let is_proclaimed = |value: &Bytes| value.starts_with(PROCLAIMED.as_bytes());
    for event in events.iter().flat_map(|(_, events)| events) {
        if let (Some(old), Some(new)) = (&event.prev_kv, &event.kv)
            && is_proclaimed(&old.value)
            && is_proclaimed(&new.value)
            && new.value < old.value
        {
            return Err(format!("an earlier proclamation has replaced a later one: {event:?}"));
        }
    }
    Ok(())
}

/// Plants [`Canary::LateLockCleanup`](super::Canary::LateLockCleanup): a deletion that compares the
/// mod revision of a lock's key only checks that the key was not created again since then.
pub(super) fn with_loose_cleanups(batch: BatchBuilder) -> BatchBuilder {
    let batch = Batch::decode(batch.finish()).expect("a shard's batch can be decoded");
    let mut changed = BatchBuilder::default();
    for mut command in batch.commands().iter().cloned() {
        if let Command::Txn(txn) = &mut command
            && let [RequestOp { request: Some(Request::RequestDeleteRange(_)) }] = txn.success[..]
            && let [compare] = &mut txn.compare[..]
            && compare.key.starts_with(NAME.as_bytes())
            && let Some(TargetUnion::ModRevision(revision)) = compare.target_union
        {
            compare.set_target(CompareTarget::Create);
            compare.set_result(CompareResult::Less);
            compare.target_union = Some(TargetUnion::CreateRevision(revision + 1));
        }
        changed.append_command(&command);
    }
    changed
}

fn leader_key(grant: &Grant, lease: i64) -> Option<LeaderKey> {
    Some(LeaderKey { name: NAME.into(), key: grant.key.clone(), rev: grant.created, lease })
}

fn decode_grant(method: Method, response: Bytes) -> Grant {
    let (header, key, created) = if method == Method::Lock {
        let response = LockResponse::decode(response).expect("a response can be decoded");
        (response.header, response.key, 0)
    } else {
        let response = CampaignResponse::decode(response).expect("a response can be decoded");
        let leader = response.leader.expect("a response names the leader");
        (response.header, leader.key, leader.rev)
    };
    Grant { key, created, revision: header.expect("a response has a header").revision }
}
