//! State that the services of one shard share.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use urd_base::identity::MemberIdentity;
use urd_memory::Account;
use urd_rpc::fair::Turns;
use urd_rpc::slow::SlowCalls;

use super::busiest::Sampler;
use super::limits::ServiceLimits;
use super::scrubs::Scrubs;
use super::v2::hub as v2_hub;
use super::v3::watch::hub::WatchHub;
use crate::auth::Authenticator;
use crate::fair_queue::Lanes;
use crate::migration::Migration;
use crate::slow_readers::SlowReaders;

pub struct ShardState {
    pub identity: MemberIdentity,
    pub limits: ServiceLimits,
    /// Time of the member's start, in nanoseconds of Unix time.
    pub started: i64,
    /// Shared by all shards.
    pub migration: Arc<Migration>,
    /// The tokens and passwords that this shard has verified.
    pub authenticator: Authenticator,
    pub slow_calls: Rc<SlowCalls>,
    pub sampler: Rc<Sampler>,
    /// Number of running calls of `Diagnostics.Usage`.
    pub usage_scans: Cell<usize>,
    /// Pays for what belongs to no one connection, such as the events that watchers share.
    pub account: Account,
    pub slow_readers: SlowReaders,
    /// Calls that write the key of a lock or an election.
    pub queue_key_lanes: Lanes,
    /// The shard's watchers of the v3 API.
    pub watchers: RefCell<WatchHub>,
    pub v2_watchers: RefCell<v2_hub::V2WatchHub>,
    /// The bcrypt cost of new passwords of v2's users.
    pub v2_bcrypt_cost: u32,
    /// Counters for v2's statistics. All shards share them.
    pub v2_tally: Arc<v2_hub::V2Tally>,
    /// Shared by all shards.
    pub scrubs: Arc<Scrubs>,
    pub turns: Turns,
}
