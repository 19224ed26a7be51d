//! Spawns the tasks of the log shard's executor. `shard` is always the shard of that executor.

use std::rc::Rc;
use std::sync::Arc;

use urd_api::node::Tasks;
use urd_config::Config;
use urd_peer::PeerTransport;
use urd_runtime as runtime;
use urd_shard::mesh::inbox::Inbox;
use urd_shard::{MemberShared, ServerShard};
use urd_start::PreparedMember;
use urd_start::admission_io::roster::Roster;

use crate::tasks::hashes::comparer::Comparer;
use crate::tasks::hashes::{conversion, corruption};
use crate::tasks::scrubber::Scrubber;
use crate::tasks::{auto_compaction, member_reports, publish, sampling, warnings};

/// Starts the tasks that propose without a client: compactions, and this member's name and URLs.
pub fn proposing_tasks(shard: &Rc<ServerShard>, config: &Config) {
    shard.spawn(auto_compaction::run(Rc::clone(shard), config.auto_compaction));
    shard.spawn(publish::run(Rc::clone(shard)));
}

/// Starts the tasks that look for damaged files, and for data that differ between members.
pub fn periodic_corruption_checks(
    shard: &Rc<ServerShard>,
    prepared: &PreparedMember,
    comparer: &Comparer,
    inbox: &Rc<Inbox>,
    roster: &Rc<Roster>,
) {
    corruption::start(shard, comparer, &prepared.config);
    runtime::spawn_local(conversion::check::run(Rc::clone(shard), comparer.clone())).detach();
    let scrubber = Scrubber {
        shard: Rc::clone(shard),
        comparer: comparer.clone(),
        inbox: Rc::clone(inbox),
        config: prepared.config.clone(),
        identity: prepared.claim.identity.clone(),
        roster: Rc::clone(roster),
        stop: prepared.stop.clone(),
        pool: runtime::Pool::in_background("urd-scrub", 1, shard.host().shared.shards.cpus.clone()),
    };
    runtime::spawn_local(scrubber.run()).detach();
}

/// Starts the tasks that sample the metrics for the web console's graphs, and collect the status of
/// all members.
pub fn reporting_tasks(shared: &Arc<MemberShared>, transport: &Rc<PeerTransport>) {
    if shared.limits.console {
        runtime::spawn_local(sampling::run(Arc::clone(shared), Rc::clone(transport))).detach();
    }
    runtime::spawn_local(member_reports::record_symptoms(Arc::clone(shared))).detach();
    runtime::spawn_local(warnings::run(Arc::clone(shared), Rc::clone(transport))).detach();
    runtime::spawn_local(member_reports::run_link_tests(Arc::clone(shared), Rc::clone(transport)))
        .detach();
    runtime::spawn_local(member_reports::run(Arc::clone(shared), Rc::clone(transport))).detach();
}
