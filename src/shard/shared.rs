//! The data that all shards of a member share. All of them are immutable or atomic.
//!
//! A task or thread that needs only one part gets that part, such as the [`Publication`].

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use urd_api::limits::ServiceLimits;
use urd_api::migration::Migration;
use urd_api::shard::Publication;
use urd_base::identity::MemberIdentity;
use urd_member::defragmentation::DefragmentationRequests;
use urd_memory::{MemoryPlan, Pool};
use urd_monitoring::metrics::Metrics;

use crate::access::ClientAccess;
use crate::compaction_hashes::{CompactionHashes, OnDamage};
use crate::observers::CallMonitors;
use crate::spill_space::SparseFile;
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
    pub memory_plan: MemoryPlan,
    pub memory: Arc<Pool>,
    pub spill_space: Arc<SparseFile>,
    /// The large reads that wait for their turn.
    pub waiting_reads: Arc<AtomicUsize>,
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
