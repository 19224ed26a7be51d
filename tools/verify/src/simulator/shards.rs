//! The shards of a member: they take clients' calls as the services do, and exchange messages with the member over a mesh whose
//! channels are independent of each other. Their [`Batches`] are the server's.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};

use fastrand::Rng;
use slab::Slab;
use urd_api::quota;
use urd_base::error::{Rejected, Unavailable};
use urd_base::ids::{LeaseId, MemberId};
use urd_member::batches::Batches;
use urd_member::lease_request::LeaseRequest;
use urd_member::published::Published;
use urd_member::{MemberEvent, ShardRequest, ShardResponse};
use urd_proto::etcdserverpb::{Member as Record, RangeRequest};
use urd_rpc::status::Status;
use urd_store::command::{BatchBuilder, Command};
use urd_store::{self as store, CommandOutcome, v2};
use urd_wal::disk::memory::MemoryDisk;

use super::access::{self, Judged};
use super::calls::{CallId, ClientCall, ClientReply};
use super::settings::{Canary, Settings};

/// The sender of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Requester {
    Call(CallId),
    /// The alarm that is raised before this call is refused.
    Refusal(CallId),
    /// The member's own request about v2's keys.
    V2,
    /// The member publishes its name.
    Name,
    /// An operator or an administrator, who does not wait.
    Nobody,
}

/// A linearizable read, with its user.
type Read = (CallId, &'static str, RangeRequest);

#[derive(Default)]
struct Shard {
    batches: Batches<Requester, Read>,
    keep_alives: Slab<CallId>,
    /// Leadership transfers without a response.
    transfers: usize,
    /// Messages on their way.
    requests: VecDeque<ShardRequest>,
    responses: VecDeque<ShardResponse>,
    has_drained: bool,
}

/// What clients, watchers and judges get from the shards.
#[derive(Default)]
pub(super) struct ShardResults {
    pub(super) replies: Vec<(CallId, ClientReply)>,
    /// Events of requests about v2's keys.
    pub(super) v2: Vec<v2::V2Event>,
    /// Reads that were served or refused.
    pub(super) reads: Vec<Judged>,
    /// Alarms that were raised because the quota is used up.
    pub(super) alarms: u64,
}

pub(super) struct Shards {
    member: u64,
    settings: Rc<Settings>,
    shards: Vec<Shard>,
    pub(super) results: ShardResults,
    /// The member has published its name, or is about to.
    has_name: bool,
    /// The time of the last delivery.
    now: Instant,
}

impl Shards {
    pub(super) fn new(member: u64, settings: &Rc<Settings>, count: usize, now: Instant) -> Self {
        let shards = (0..count).map(|_| Shard::default()).collect();
        let settings = Rc::clone(settings);
        let results = ShardResults::default();
        Self { member, settings, shards, results, has_name: false, now }
    }

    /// A user's call arrives at some shard.
    pub(super) fn call(
        &mut self,
        published: &Published,
        id: CallId,
        user: &'static str,
        call: ClientCall,
    ) {
        let nth = id as usize % self.shards.len();
        match call {
            ClientCall::Read(request)
                if request.serializable || self.skips_read_index(published) =>
            {
                self.read(published, id, user, &request);
            }
            ClientCall::Read(request) => self.shards[nth].batches.add_read((id, user, request)),
            ClientCall::KeepAlive(lease) => {
                let shard = &mut self.shards[nth];
                let key = shard.keep_alives.insert(id);
                let renew = LeaseRequest::Renew(LeaseId(lease));
                shard.requests.push_back(ShardRequest::Leases(vec![(key, renew)]));
            }
            ClientCall::Write(command) if self.has_no_space(published, &command) => {
                if self.settings.canary == Some(Canary::CarryOutRefused) {
                    self.propose(nth, Requester::Nobody, None, &command);
                }
                if !self.raise_alarm(published, Requester::Refusal(id)) {
                    self.results.replies.push((id, no_space()));
                }
            }
            ClientCall::Write(command) => {
                let caller = access::caller(&published.view, user);
                self.propose(nth, Requester::Call(id), caller, &command);
            }
        }
    }

    /// Whether a planted bug serves a linearizable read at once.
    fn skips_read_index(&self, published: &Published) -> bool {
        let leads = published.leader.is_some_and(|leader| leader.0 == self.member);
        let is_current = published.view.term() == published.term;
        match self.settings.canary {
            Some(Canary::StaleRead) => true,
            Some(Canary::ReadAtDeposedLeader) => leads && is_current,
            _ => false,
        }
    }

    fn propose(
        &mut self,
        nth: usize,
        owner: Requester,
        caller: Option<store::auth::Caller>,
        command: &Command,
    ) {
        self.shards[nth].batches.add_write(
            || self.now,
            0,
            owner,
            |batch| {
                if let Some(caller) = &caller {
                    batch.append_caller(caller);
                }
                batch.append_command(command);
            },
        );
    }

    /// Proposes a request of the member itself, or of an operator.
    pub(super) fn enqueue(&mut self, owner: Requester, command: &Command) {
        self.propose(0, owner, None, command);
    }

    /// An administrator changes users or roles.
    pub(super) fn change_users(&mut self, published: &Published, command: &Command) {
        let caller = access::caller(&published.view, store::auth::ROOT);
        self.propose(0, Requester::Nobody, caller, command);
    }

    /// An operator changes the members.
    pub(super) fn change_members(&mut self, command: &Command) {
        let mut batch = BatchBuilder::default();
        batch.append_command(command);
        let shard = &mut self.shards[0];
        let request = shard.batches.change_members(self.now, batch.finish(), Requester::Nobody);
        shard.requests.push_back(request);
    }

    /// An operator wants another leader.
    pub(super) fn move_leader(&mut self, to: MemberId) {
        let shard = &mut self.shards[0];
        shard.transfers += 1;
        shard.requests.push_back(ShardRequest::MoveLeader { key: 0, to });
    }

    /// A member publishes its name once it can.
    pub(super) fn publish_name(&mut self, published: &Published) {
        if !self.has_name && published.leader.is_some() && !published.view.members().is_empty() {
            self.has_name = true;
            self.enqueue(Requester::Name, &publication(self.member));
        }
    }

    /// Whether the quota forbids a command, as the services check it.
    pub(super) fn has_no_space(&self, published: &Published, command: &Command) -> bool {
        let quota_bytes = self.settings.space.quota_bytes;
        quota::exceeds(quota_bytes, published.sizes.bytes_in_use, quota::cost(command))
    }

    /// Raises the alarm for a quota that is used up, unless it is raised.
    pub(super) fn raise_alarm(&mut self, published: &Published, owner: Requester) -> bool {
        let Some(raise) = quota::alarm_to_raise(&published.view, MemberId(self.member)) else {
            return false;
        };
        self.results.alarms += 1;
        self.enqueue(owner, &Command::Alarm(raise));
        true
    }

    /// Serves a range from the newest view, if the user may read it there.
    fn read(&mut self, published: &Published, call: CallId, user: &'static str, it: &RangeRequest) {
        let view = &published.view;
        let caller = access::caller(&published.view, user);
        let permitted = match self.settings.canary {
            Some(Canary::ReadWithoutPermission) => Ok(()),
            _ => view.auth().check_range(caller.as_ref(), &it.key, &it.range_end),
        };
        let reply = match permitted.and_then(|()| view.range(it).expect("the files are sound")) {
            Ok(response) => ClientReply::Read(response),
            Err(rejected) => ClientReply::Refused(rejected.to_string()),
        };
        self.results.reads.push(Judged {
            user,
            index: view.applied(),
            key: it.key.clone(),
            range_end: it.range_end.clone(),
            is_answered: permitted != Err(Rejected::PermissionDenied),
        });
        self.results.replies.push((call, reply));
    }

    /// Messages of the shards that reach the member now. Each channel keeps its order, and some are late.
    pub(super) fn deliver(&mut self, now: Instant, rng: &mut Rng) -> Vec<MemberEvent<MemoryDisk>> {
        self.now = now;
        self.end_overdue();
        let mut events = Vec::new();
        for (number, shard) in self.shards.iter_mut().enumerate() {
            shard.requests.extend(std::iter::from_fn(|| shard.batches.next_request(now)));
            let arrived = arrivals(rng, shard.requests.len());
            let arrived = shard.requests.drain(..arrived);
            events.extend(arrived.map(|request| MemberEvent::Request { shard: number, request }));
        }
        events
    }

    /// Ends the requests that the member has not responded to in time.
    fn end_overdue(&mut self) {
        let now = self.now;
        let timeout = Duration::from_micros(self.settings.patience);
        for number in 0..self.shards.len() {
            let (writes, reads) = self.shards[number].batches.take_overdue(|at| now > at + timeout);
            writes.into_iter().for_each(|owner| self.failed(owner, Unavailable::TimedOut));
            let refused =
                |(call, ..): Read| (call, ClientReply::Refused(Unavailable::TimedOut.to_string()));
            self.results.replies.extend(reads.into_iter().map(refused));
        }
    }

    /// The member has sent responses. Some reach their shards now.
    pub(super) fn receive(
        &mut self,
        published: &Published,
        responses: Vec<(usize, ShardResponse)>,
        rng: &mut Rng,
    ) {
        for (shard, response) in responses {
            self.shards[shard].responses.push_back(response);
        }
        for number in 0..self.shards.len() {
            for _ in 0..arrivals(rng, self.shards[number].responses.len()) {
                if let Some(response) = self.shards[number].responses.pop_front() {
                    self.take(published, number, response);
                }
            }
        }
    }

    /// Whether messages are on their way.
    pub(super) fn is_busy(&self) -> bool {
        self.shards.iter().any(|shard| !shard.requests.is_empty() || !shard.responses.is_empty())
    }

    fn take(&mut self, published: &Published, number: usize, response: ShardResponse) {
        let shard = &mut self.shards[number];
        match response {
            ShardResponse::Applied { key, outcomes, view, .. } => {
                let owners = shard.batches.settle_writes(key);
                assert_eq!(owners.len(), outcomes.len(), "an outcome for each request");
                for (owner, outcome) in owners.into_iter().zip(outcomes) {
                    let Some(owner) = owner else { continue };
                    self.applied(
                        owner,
                        outcome
                            .map(|response| view.complete(response).expect("the files are sound")),
                    );
                }
            }
            ShardResponse::Failed { key, unavailable } => {
                let owners = shard.batches.settle_writes(key);
                owners.into_iter().flatten().for_each(|owner| self.failed(owner, unavailable));
            }
            ShardResponse::Readable { key, outcome } => {
                for (call, user, request) in shard.batches.settle_reads(key) {
                    match outcome {
                        Ok(()) => self.read(published, call, user, &request),
                        Err(error) => {
                            self.results
                                .replies
                                .push((call, ClientReply::Refused(error.to_string())));
                        }
                    }
                }
            }
            ShardResponse::Leases(responses) => {
                for (key, response) in responses {
                    let call = shard.keep_alives.remove(key);
                    let reply = match response {
                        Ok(ttl) => ClientReply::KeptAlive(ttl),
                        Err(unavailable) => ClientReply::Refused(unavailable.to_string()),
                    };
                    self.results.replies.push((call, reply));
                }
            }
            ShardResponse::LeaderMoved { .. } => shard.transfers -= 1,
        }
    }

    fn applied(&mut self, owner: Requester, outcome: CommandOutcome) {
        match (owner, outcome) {
            (Requester::Refusal(call), _) => self.results.replies.push((call, no_space())),
            (Requester::Call(call), Ok(response)) => {
                self.results.replies.push((call, ClientReply::Written(response)));
            }
            (Requester::Call(call), Err(rejected)) => {
                self.results.replies.push((call, ClientReply::Refused(rejected.to_string())));
            }
            (Requester::V2, Ok(store::CommandResponse::V2(outcome))) => {
                self.results.v2.extend(*outcome)
            }
            (Requester::V2 | Requester::Name | Requester::Nobody, _) => {}
        }
    }

    /// A request was not carried out, or its outcome is unknown. Clients trust the error: if it does not leave the outcome open,
    /// the checkers accept no trace of the request.
    fn failed(&mut self, owner: Requester, unavailable: Unavailable) {
        match owner {
            Requester::Call(call) => {
                let reply = match unavailable.leaves_outcome_open() {
                    true => ClientReply::Unknown,
                    false => ClientReply::Refused(unavailable.to_string()),
                };
                self.results.replies.push((call, reply));
            }
            Requester::Refusal(call) => self.results.replies.push((call, no_space())),
            Requester::Name => self.has_name = false,
            Requester::V2 | Requester::Nobody => {}
        }
    }

    /// The member stops: each shard reports it once it has responded to its calls, or with `is_late` in any case.
    pub(super) fn drain(&mut self, is_late: bool) {
        for shard in self.shards.iter_mut().filter(|shard| !shard.has_drained) {
            let is_idle =
                shard.batches.is_idle() && shard.keep_alives.is_empty() && shard.transfers == 0;
            if is_idle || is_late {
                shard.has_drained = true;
                shard.requests.push_back(ShardRequest::Drained);
            }
        }
    }
}

/// How many of the messages in a channel have arrived.
fn arrivals(rng: &mut Rng, messages: usize) -> usize {
    match rng.u32(0..4) {
        0 => rng.usize(0..=messages),
        _ => messages,
    }
}

/// The response if the quota is used up.
fn no_space() -> ClientReply {
    ClientReply::Refused(Status::from(Unavailable::NoSpace).message.into_owned())
}

/// The name and URLs that a member publishes.
pub(super) fn publication(id: u64) -> Command {
    let client_ur_ls = vec![format!("http://127.0.0.1:{}", 10_000 + id)];
    let name = format!("m{id}");
    Command::MemberPublish(Record { id, name, client_ur_ls, ..Record::default() })
}
