//! One shard of the server: the API's [shard](urd_api::shard) on an executor, with the services
//! that its connections call.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use urd_api::node::{StateAccess, Tasks};
use urd_api::slow_readers::SlowReaders;
use urd_api::state::ShardState;
use urd_api::v3::watch::hub::WatchHub;
use urd_base::limits;
use urd_base::random::SplitMix64;
use urd_memory::Account;
use urd_monitoring::audit;
use urd_rpc::body::Body;
use urd_rpc::call::Call;
use urd_rpc::fair::Turns;
use urd_rpc::gateway;
use urd_rpc::scope::Scope;
use urd_rpc::service::Service;
use urd_rpc::slow::SlowCalls;

use crate::host::ServerHost;
use crate::mesh::uplink::Uplink;
use crate::shared::MemberShared;
use crate::slices;

/// The buffers that a shard can always have, so that small events never touch the pool. They are
/// among the shard's own.
const SHARD_FLOOR_BYTES: usize = 64 * 1024;

/// The state of one executor that serves clients.
pub type ServerShard = urd_api::shard::Shard<ServerHost>;

/// Creates the shard with number `id`. Its `Frontend` starts its tasks.
pub fn new_shard(id: usize, shared: Arc<MemberShared>, uplink: Uplink) -> Rc<ServerShard> {
    // Give each shard another seed, so that the shards choose different lease ids.
    let seed = SplitMix64::new(shared.startup.lease_id_seed.wrapping_add(id as u64)).draw();
    let state = new_shard_state(id, &shared);
    ServerShard::new(ServerHost::new(id, shared, uplink), state, seed)
}

pub fn start_shard(shard: &Rc<ServerShard>) {
    shard.start();
    shard.spawn(slices::grant_turns(Rc::clone(shard)));
    let task_shard = Rc::clone(shard);
    shard.spawn(async move { task_shard.host().measure_response_latency().await });
}

fn new_shard_state(shard_id: usize, shared: &MemberShared) -> ShardState {
    // Watch responses above this size can be sent in fragments.
    let mut hub = WatchHub::new(shared.limits.request_bytes + limits::REQUEST_OVERHEAD_BYTES);
    let account = Account::new(&shared.memory, SHARD_FLOOR_BYTES);
    hub.count_in(account.clone());
    ShardState {
        scrubs: Arc::clone(&shared.metrics.scrubs),
        identity: shared.identity,
        limits: shared.limits,
        started: shared.startup.started_unix_nanoseconds,
        migration: Arc::clone(&shared.migration),
        authenticator: shared.access.authenticator(),
        sampler: Rc::new(shared.console.busiest.sampler(shard_id)),
        usage_scans: Cell::new(0),
        slow_calls: Rc::new(SlowCalls::new(Arc::clone(&shared.monitors.slow))),
        account,
        slow_readers: SlowReaders::new(Arc::clone(&shared.spill_space) as _),
        queue_key_lanes: Default::default(),
        watchers: RefCell::new(hub),
        v2_watchers: RefCell::default(),
        // As in etcd, `--bcrypt-cost` applies only to v3's users.
        v2_bcrypt_cost: urd_config::auth::BCRYPT_COST_DEFAULT,
        v2_tally: Arc::clone(&shared.monitors.v2_tally),
        turns: Turns::new(Arc::clone(&shared.waiting_reads)),
    }
}

/// A shard as its connections see it.
pub struct ShardService(pub Rc<ServerShard>);

impl Service for ShardService {
    fn call(self: &Rc<Self>, call: Call) {
        self.0.call(call);
    }

    async fn http(
        self: &Rc<Self>,
        scope: Scope,
        client: &Rc<urd_rpc::ClientInfo>,
        mut request: ::http::Request<Bytes>,
    ) -> ::http::Response<Body> {
        let audit = self.0.host().shared.monitors.audit.as_ref();
        let audit_entry =
            audit.and_then(|audit| audit::requests::begin(audit, client, &mut request));
        let console = &self.0.host().shared.console;
        let response = urd_insight::http::serve(&self.0, console, scope, client, request).await;
        if let Some(audit_entry) = audit_entry {
            audit_entry.end(&response);
        }
        response
    }

    fn gateway(&self) -> Option<gateway::GatewaySettings> {
        if !self.0.host().shared.limits.gateway {
            return None;
        }
        Some(gateway::GatewaySettings { is_auth_enabled: self.0.is_auth_enabled() })
    }
}
