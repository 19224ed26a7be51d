//! Carries the calls of one [`Link`] to a cluster, and their responses back.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use fastrand::Rng;
use prost::Message;
use urd_base::error::Rejected;
use urd_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, LeaseTimeToLiveResponse, RangeRequest, StatusResponse,
};
use urd_rpc::status::Code;
use urd_rpc::{Method, Status};

use super::super::connection::{CallStatus, ClientEnd};
use super::super::operator_calls::OperatorCall;
use super::super::settings::{Canary, SECOND, Time};
use super::super::standby::link::{Link, LinkRequest, no_response};
use super::super::violation::ClusterViolation;
use super::SimulatedCluster;

/// A call that has reached a process.
struct Served {
    member: u64,
    incarnation: u64,
    end: ClientEnd,
}

struct OpenCall {
    request: LinkRequest,
    served: Option<Served>,
    /// Nothing of this call moves until then.
    delayed_until: Time,
    deadline: Time,
}

#[derive(Default)]
pub(super) struct Route {
    pub(super) link: Arc<Link>,
    pub(super) cut_until: Time,
    /// Hides what only Urd reports, so that the cluster looks like etcd 3.4.
    pub(super) imitates_etcd: bool,
    pub(super) canary: Option<Canary>,
    /// The member ids of the alarms that this caller has named.
    named_alarms: BTreeSet<u64>,
    calls: Vec<OpenCall>,
}

impl Route {
    /// Moves each call by one hop. Returns whether the caller has anything new. `cluster` is `None`
    /// if it is down.
    pub(super) fn advance(
        &mut self,
        mut cluster: Option<&mut SimulatedCluster>,
        now: Time,
        is_calm: bool,
        rng: &mut Rng,
    ) -> Result<bool, ClusterViolation> {
        for request in self.link.take_requests() {
            let deadline = now + request.timeout.as_micros() as Time;
            self.calls.push(OpenCall { request, served: None, delayed_until: 0, deadline });
        }
        let mut has_news = false;
        for mut call in std::mem::take(&mut self.calls) {
            let is_abandoned = call.request.is_stream && call.request.responses.is_closed();
            let mut responses = Vec::new();
            let mut is_open = !is_abandoned && now < call.deadline;
            if !is_open {
                responses.push(Err(no_response()));
            } else if let Some(cluster) = cluster.as_deref_mut()
                && now >= self.cut_until.max(call.delayed_until)
            {
                is_open = self.exchange(&mut call, cluster, &mut responses, rng)?;
                if call.request.is_stream && call.served.is_some() {
                    call.deadline = now + call.request.timeout.as_micros() as Time;
                }
                let odds = if call.request.method == Method::Snapshot { 4 } else { 200 };
                if !is_calm && rng.u32(..odds) == 0 {
                    call.delayed_until = now + rng.u64(..4 * SECOND);
                }
            }
            has_news |= !responses.is_empty() || !is_open;
            for response in responses {
                call.request.responses.send(response).ok();
            }
            if is_open {
                self.calls.push(call);
            } else if let Some(served) = call.served {
                served.end.cancel();
            }
        }
        Ok(has_news)
    }

    /// The cluster's processes are gone, and those of another one will have the same numbers.
    pub(super) fn reset_connections(&mut self) {
        for call in self.calls.iter_mut().filter(|call| call.served.is_some()) {
            call.deadline = 0;
        }
    }

    /// Delivers the request, or collects responses. Returns whether the call goes on.
    fn exchange(
        &mut self,
        call: &mut OpenCall,
        cluster: &mut SimulatedCluster,
        responses: &mut Vec<Result<Bytes, Status>>,
        rng: &mut Rng,
    ) -> Result<bool, ClusterViolation> {
        let LinkRequest { method, ref message, .. } = call.request;
        let Some(Served { member, incarnation, end }) = &call.served else {
            if let Some(refusal) = self.refusal_of(method, message) {
                responses.push(Err(refusal));
                return Ok(false);
            }
            let mut members = cluster.running();
            members.retain(|id| cluster.paused_until(*id).is_none());
            let Some(member) = rng.choice(members) else { return Ok(true) };
            let process = cluster.process(member).expect("the member runs");
            let end =
                process.shards.begin_call(OperatorCall { method, message: message.clone() }, rng);
            let incarnation = cluster.members[&member].incarnation;
            call.served = Some(Served { member, incarnation, end });
            return cluster.work(member).map(|()| true);
        };
        while let Some((response, _)) = end.receive() {
            responses.push(Ok(self.alter(method, response)));
        }
        match end.status() {
            None if cluster.is_up(*member, *incarnation) => return Ok(true),
            None | Some(CallStatus::Dropped) => responses.push(Err(no_response())),
            Some(CallStatus::Sent(status, _)) if status != Status::OK => {
                responses.push(Err(status))
            }
            Some(CallStatus::Sent(..)) => {}
        }
        Ok(false)
    }

    fn refusal_of(&mut self, method: Method, request: &Bytes) -> Option<Status> {
        match (method, self.canary) {
            (Method::AuthStatus, _) if self.imitates_etcd => {
                return Some(Status::new(Code::Unimplemented, "unknown method"));
            }
            (Method::Range, Some(Canary::SkipSamples))
                if decode::<RangeRequest>(request).key != "\0" =>
            {
                return Some(Rejected::Compacted.into());
            }
            (Method::Alarm, _) => {
                self.named_alarms.insert(decode::<AlarmRequest>(request).member_id);
            }
            _ => {}
        }
        None
    }

    fn alter(&self, method: Method, response: Bytes) -> Bytes {
        let altered = match (method, self.canary) {
            (Method::Status, _) if self.imitates_etcd => {
                let status = decode(&response);
                StatusResponse { urd_history: Bytes::new(), urd_cluster_version: 0, ..status }
                    .encode_to_vec()
            }
            (Method::Alarm, Some(Canary::IgnoreOtherSwitch)) => {
                let mut listed: AlarmResponse = decode(&response);
                listed.alarms.retain(|alarm| self.named_alarms.contains(&alarm.member_id));
                listed.encode_to_vec()
            }
            (Method::LeaseTimeToLive, Some(Canary::ReleaseHeldLeases)) => {
                LeaseTimeToLiveResponse { ttl: -1, ..decode(&response) }.encode_to_vec()
            }
            _ => return response,
        };
        altered.into()
    }
}

fn decode<M: Message + Default>(message: &Bytes) -> M {
    M::decode(message.clone()).expect("a message can be decoded")
}
