//! Probes: calls beside the clients' history, from a client beside each member.
//!
//! They stream ranges, list leases and their keys, log in, make [`unusual`] changes of users,
//! [read](super::v2::reads) v2's keys, and send [`invalid`] requests of v2. A response names its
//! revision, so that it can be compared with the model in the end.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use prost::Message;
use urd_api::node::{StateAccess, Tasks};
use urd_api::shard::Shard;
use urd_base::error::Rejected;
use urd_base::ids::{Index, LeaseId};
use urd_proto::etcdserverpb::{
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    RangeRequest, RangeResponse, RangeStreamResponse, ResponseHeader,
};
use urd_rpc::{Method, Status};
use urd_store::auth::ROOT;

use super::access::{self, Judged, unusual};
use super::connection::{CallStatus, ClientEnd};
use super::operator_calls::OperatorCall;
use super::settings::Settings;
use super::v2::invalid;
use super::v2::reads::{AnsweredV2Read, V2Read};
use crate::host::SteppedHost;
use urd_checkers::execute::ModelState;
use urd_checkers::history::{ClientOperation, ClientOutcome, ClientRequest, ClientResponse};
use urd_checkers::model::StoreModel;

#[derive(Debug)]
pub(super) enum ProbeResult {
    V2(AnsweredV2Read),
    V3(V3Response),
    /// An invalid request of v2 was not refused with its error.
    NotRefused(String),
}

#[derive(Debug)]
pub(super) enum V3Response {
    /// The pieces of a `RangeStream` are merged.
    Range(RangeRequest, RangeResponse),
    TimeToLive(LeaseTimeToLiveResponse),
    Leases(LeaseLeasesResponse),
    Login {
        is_password_right: bool,
        status: Status,
    },
}

#[derive(Debug, Default)]
pub(super) struct ProbeResults {
    pub(super) responses: Vec<ProbeResult>,
    /// The reads for the judge of permissions.
    pub(super) reads: Vec<Judged>,
}

pub(super) struct Probe {
    pub(super) shard: Rc<Shard<SteppedHost>>,
    pub(super) settings: Rc<Settings>,
    pub(super) rng: Rng,
    pub(super) results: ProbeResults,
}

struct EndedCall<M> {
    status: Status,
    /// All responses, merged.
    response: M,
    /// The newest published entry at the time of the first response, or else of the status.
    index: Index,
}

impl Probe {
    pub(super) async fn run(mut self) -> ProbeResults {
        let user = access::user_of(self.rng.u32(0..3));
        let response = match self.rng.u32(0..16) {
            0 | 1 => self.stream(user).await.map(ProbeResult::V3),
            2 | 3 => self.time_to_live(user).await.map(ProbeResult::V3),
            4 => self.leases(user).await.map(ProbeResult::V3),
            5 if self.settings.users => self.login().await.map(ProbeResult::V3),
            6..9 if self.settings.users => {
                self.change_users(user).await;
                None
            }
            9 => invalid::send(&self.shard, &mut self.rng).await.err().map(ProbeResult::NotRefused),
            _ => self.read_v2().await.map(ProbeResult::V2),
        };
        self.results.responses.extend(response);
        self.results
    }

    fn tick(&self) -> Duration {
        Duration::from_micros(self.settings.tick)
    }

    async fn call<M: Message + Default>(&self, user: &str, call: OperatorCall) -> EndedCall<M> {
        let client = ClientEnd::call(&self.shard, user, call.method, call.message);
        let (status, ended) = loop {
            match client.status() {
                Some(CallStatus::Sent(status, index)) => break (status, index),
                Some(CallStatus::Dropped) => panic!("a probe was dropped without a response"),
                None => self.shard.sleep(self.tick()).await,
            }
        };
        let mut response = M::default();
        let mut begun = None;
        while let Some((message, index)) = client.receive() {
            response.merge(message).expect("a response can be decoded");
            begun.get_or_insert(index);
        }
        EndedCall { status, response, index: begun.unwrap_or(ended) }
    }

    async fn stream(&mut self, user: &'static str) -> Option<V3Response> {
        let request = RangeRequest {
            key: format!("k{}", self.rng.u32(0..self.settings.keys)).into(),
            range_end: if self.rng.bool() { "l" } else { "\0" }.into(),
            limit: self.rng.i64(0..2) * self.rng.i64(1..30),
            serializable: self.rng.bool(),
            keys_only: self.rng.u32(0..4) == 0,
            ..RangeRequest::default()
        };
        let call = OperatorCall::new(Method::RangeStream, &request);
        let EndedCall::<RangeStreamResponse> { status, response, index } =
            self.call(user, call).await;
        let is_answered = status == Status::OK;
        if is_answered || status == Rejected::PermissionDenied.into() {
            let RangeRequest { key, range_end, .. } = request.clone();
            self.results.reads.push(Judged { user, index, key, range_end, is_answered });
        }
        if !is_answered {
            return None;
        }
        Some(V3Response::Range(request, response.range_response.unwrap_or_default()))
    }

    /// Requests the keys of a lease that this member knows.
    async fn time_to_live(&mut self, user: &'static str) -> Option<V3Response> {
        let request = keys_of_lease(any_lease(&self.shard, &mut self.rng)?);
        let call = OperatorCall::new(Method::LeaseTimeToLive, &request);
        let EndedCall::<LeaseTimeToLiveResponse> { status, response, index } =
            self.call(user, call).await;
        for key in response.keys.iter().cloned() {
            let range_end = Bytes::new();
            self.results.reads.push(Judged { user, index, key, range_end, is_answered: true });
        }
        (status == Status::OK).then_some(V3Response::TimeToLive(response))
    }

    async fn leases(&self, user: &str) -> Option<V3Response> {
        let call = OperatorCall::new(Method::LeaseLeases, &LeaseLeasesRequest {});
        let EndedCall { status, response, .. } = self.call(user, call).await;
        (status == Status::OK).then_some(V3Response::Leases(response))
    }

    async fn login(&mut self) -> Option<V3Response> {
        let login = unusual::login(self.shard.published().view.auth(), &mut self.rng);
        let (call, is_password_right) = login?;
        let EndedCall::<()> { status, .. } = self.call(ROOT, call).await;
        Some(V3Response::Login { is_password_right, status })
    }

    /// The judge of permissions sees the change in the log, and checks its effect.
    async fn change_users(&mut self, user: &str) {
        let user = if self.rng.bool() { ROOT } else { user };
        let call = unusual::change(self.shard.published().view.auth(), &mut self.rng);
        self.call::<()>(user, call).await;
    }

    async fn read_v2(&mut self) -> Option<AnsweredV2Read> {
        let index = self.shard.published().view.v2_index();
        let read = V2Read::draw(index, self.settings.space.v2_history, &mut self.rng);
        read.send(&self.shard, 5 * self.tick()).await
    }
}

pub(super) fn any_lease(shard: &Rc<Shard<SteppedHost>>, rng: &mut Rng) -> Option<i64> {
    let mut ids = Vec::new();
    let view = shard.published().view.clone();
    view.for_each_lease(LeaseId(0), usize::MAX, |id, _| ids.push(id.0)).ok()?;
    rng.choice(ids)
}

pub(super) fn keys_of_lease(id: i64) -> LeaseTimeToLiveRequest {
    LeaseTimeToLiveRequest { id, keys: true }
}

impl V3Response {
    /// Compares the response with the model of all revisions, and with the clients' grants of
    /// leases in `history`.
    pub(super) fn check(
        &self,
        model: &StoreModel,
        history: &[ClientOperation],
    ) -> Result<(), String> {
        let is_right = match self {
            Self::Range(request, response) => is_range_right(request, response, model),
            Self::TimeToLive(response) => is_lease_right(response, model, history),
            Self::Leases(response) => are_leases_right(response, model, history),
            Self::Login { is_password_right: true, status } => {
                *status != Rejected::AuthFailed.into()
            }
            Self::Login { is_password_right: false, status } => *status != Status::OK,
        };
        if is_right { Ok(()) } else { Err(format!("a probe got a wrong response: {self:?}")) }
    }
}

fn revision(header: Option<ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

fn is_range_right(request: &RangeRequest, response: &RangeResponse, model: &StoreModel) -> bool {
    let request = ClientRequest::Range(request.clone());
    let expected = model.execute_at(revision(response.header), &request).map(|it| it.response);
    let Ok(ClientResponse::Range(expected)) = expected else { return false };
    *response == RangeResponse { header: response.header, ..expected }
}

/// The TTL in the request for a lease. `None` if no client has requested it, or if that was
/// refused.
fn requested_ttl(id: i64, history: &[ClientOperation]) -> Option<i64> {
    history.iter().find_map(|operation| match (&operation.request, &operation.answer) {
        (_, ClientOutcome::Refused(_)) => None,
        (ClientRequest::LeaseGrant(grant), _) if grant.id == id => Some(grant.ttl),
        _ => None,
    })
}

/// A lease that has ended has the TTL -1. Its keys may still exist at a member that lags.
fn is_lease_right(
    response: &LeaseTimeToLiveResponse,
    model: &StoreModel,
    history: &[ClientOperation],
) -> bool {
    if response.ttl == -1 && response.granted_ttl == 0 {
        return response.keys.is_empty();
    }
    let all = model.select(&[], &[0], revision(response.header));
    let attached = all.iter().filter(|kv| kv.lease == response.id).map(|kv| &kv.key);
    attached.eq(&response.keys) && requested_ttl(response.id, history) == Some(response.granted_ttl)
}

/// The list is sorted, has the leases of all keys, and has only leases that clients have requested.
fn are_leases_right(
    response: &LeaseLeasesResponse,
    model: &StoreModel,
    history: &[ClientOperation],
) -> bool {
    let ids: Vec<i64> = response.leases.iter().map(|lease| lease.id).collect();
    let all = model.select(&[], &[0], revision(response.header));
    ids.is_sorted_by(|one, next| one < next)
        && all.iter().all(|kv| kv.lease == 0 || ids.contains(&kv.lease))
        && ids.iter().all(|id| requested_ttl(*id, history).is_some())
}
