//! The data that all shards of a member share. All of them are immutable or atomic.
//!
//! A task or thread that needs only one part gets that part, such as the [`Publication`].

use std::sync::Arc;

use urd_api::limits::ServiceLimits;
use urd_api::memory::SharedServiceMemory;
use urd_api::migration::Migration;
use urd_api::shard::Publication;
use urd_base::identity::MemberIdentity;
use urd_member::defragmentation::DefragmentationRequests;
use urd_monitoring::metrics::Metrics;
use urd_rpc::fair::MemoryBudget;

use crate::access::ClientAccess;
use crate::compaction_hashes::{CompactionHashes, OnDamage};
use crate::observers::CallMonitors;
use crate::startup::Startup;
use crate::table::ShardTable;
use urd_insight::data::ConsoleData;

pub struct MemberShared {
    pub identity: MemberIdentity,
    pub limits: ServiceLimits,
    pub startup: Startup,
    pub shards: ShardTable,
    pub publication: Arc<Publication>,
    pub access: ClientAccess,
    /// The memory budget for requests and responses.
    pub memory: Arc<MemoryBudget>,
    pub service_memory: Arc<SharedServiceMemory>,
    pub metrics: Arc<Metrics>,
    pub monitors: CallMonitors,
    pub console: Arc<ConsoleData>,
    /// The migration from an etcd, if one is under way.
    pub migration: Arc<Migration>,
    /// Counts the defragmentations of the store that shards have requested, and those that are
    /// done.
    pub defragmentations: Arc<DefragmentationRequests>,
    pub compaction_hashes: CompactionHashes,
    pub on_damage: OnDamage,
}
