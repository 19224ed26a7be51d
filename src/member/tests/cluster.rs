//! Whole members in one thread, with disks in memory. The test runs their passes and delivers their
//! messages.

use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::block_on;
use urd_base::ids::MemberId;
use urd_base::limits;
use urd_base::version::SUPPORTED_VERSIONS;
use urd_proto::etcdserverpb;
use urd_store::Store;
use urd_store::command::{BatchBuilder, Command};
use urd_wal::disk::memory::MemoryDisk;
use urd_wal::{Log, LogOptions};

use super::world::TestWorld;
use crate::defragmentation::DefragmentationRequests;
use crate::raft::{Driver, DriverOptions, Flow};
use crate::{
    FailoverSettings, Member, MemberEvent, MemberSettings, PeerEvent, Quota, ShardRequest,
    WorkBounds, World,
};

pub(super) const SEGMENT_BYTES: u32 = 256 << 10;
pub(super) const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

fn settings(member: MemberId) -> MemberSettings {
    MemberSettings {
        member,
        shards: 1,
        understands: SUPPORTED_VERSIONS,
        request_timeout: 5 * ELECTION_TIMEOUT,
        election_timeout: ELECTION_TIMEOUT,
        strict_reconfig_check: true,
        promotes_learners: false,
        failover: FailoverSettings {
            priority: 1,
            heartbeat_interval: ELECTION_TIMEOUT / 10,
            silence_min: ELECTION_TIMEOUT,
            checkpoints_leases: true,
            sheds_clients: true,
            takes_clients: true,
            campaigns_at_start: false,
        },
        v2_history: 10,
        checkpoint_entries: u64::MAX,
        quota: Quota { bytes: 0, request_cost: 0, disarms: false },
        upgrade_after: ELECTION_TIMEOUT,
        random: member.0,
        slow_request: ELECTION_TIMEOUT,
        bounds: WorkBounds::default(),
    }
}

/// A member with the parts that its owner keeps.
pub(super) struct Node {
    pub(super) member: Member<TestWorld>,
    pub(super) disk: MemoryDisk,
    pub(super) defragmentations: Arc<DefragmentationRequests>,
}

impl Node {
    /// Starts member `id` of a new cluster with the members 1 to `count`. It has not run a pass
    /// yet.
    pub(super) fn new(id: u64, count: u64) -> Self {
        Self::on(MemoryDisk::new(4096), SEGMENT_BYTES, id, count)
    }

    /// Like [`Node::new`], but continues with the checkpoint on `disk`, if it has one.
    pub(super) fn on(disk: MemoryDisk, segment_bytes: u32, id: u64, count: u64) -> Self {
        let own = MemberId(id);
        let options = LogOptions { segment_bytes, salt: 1 };
        let (log, recovered) = block_on(Log::open(disk.clone(), options)).unwrap();
        let initial_member = |id| etcdserverpb::Member {
            id,
            name: format!("m{id}"),
            peer_urls: vec![format!("http://127.0.0.1:{id}")],
            ..etcdserverpb::Member::default()
        };
        let initial_members: Vec<_> = (1..=count).map(initial_member).collect();
        let mut store = Store::open(block_on(urd_engine::open(&disk)).unwrap()).unwrap();
        if store.members().is_empty() {
            store.bootstrap(&initial_members).unwrap();
        }
        let options = DriverOptions {
            member: own,
            election_ticks: 10,
            pre_vote: true,
            has_priority_zero: false,
            force_new_cluster: false,
            start_id: 1,
            request_ticks: 50,
            window_bytes: urd_base::limits::WINDOW_BYTES_MAX,
            window_entries: limits::WINDOW_ENTRIES_MAX,
            catch_up: crate::raft::CatchUpLimits::of_entries(limits::CATCH_UP_ENTRIES_MAX),
            flow: Flow::default(),
        };
        let driver = Driver::open(&options, log, &recovered, store).unwrap();
        let defragmentations = Arc::default();
        let requests = Arc::clone(&defragmentations);
        let member =
            Member::new(TestWorld::new(own), settings(own), driver, disk.clone(), requests);
        Self { member: member.unwrap(), disk, defragmentations }
    }

    pub(super) fn world(&self) -> &TestWorld {
        self.member.world()
    }

    /// Runs passes, writes and jobs until the member has nothing to do.
    pub(super) fn work(&mut self) {
        for _ in 0..1000 {
            let next = self.member.pass().unwrap();
            match self.world().next_event() {
                Some(event) => self.member.receive(event).unwrap(),
                None if next.is_now => {}
                None => return,
            }
        }
        panic!("the member does not come to rest");
    }

    pub(super) fn receive(&mut self, event: MemberEvent<MemoryDisk>) {
        self.member.receive(event).unwrap();
        self.work();
    }

    pub(super) fn propose(&mut self, command: &Command) {
        let batch = BatchBuilder::of_command(command);
        let request = ShardRequest::Propose { key: 0, since: self.world().now(), batch };
        self.receive(MemberEvent::Request { shard: 0, request });
    }

    /// Moves the member's clock without a tick, and lets it work.
    pub(super) fn advance(&mut self, time: Duration) {
        self.world().now.set(self.world().now() + time);
        self.work();
    }

    /// Like [`Node::advance`], in the steps of a heartbeat.
    pub(super) fn run_for(&mut self, time: Duration) {
        let step = ELECTION_TIMEOUT / 10;
        for _ in 0..time.as_millis() / step.as_millis() {
            self.advance(step);
        }
    }
}

/// The only member of a cluster, as its leader.
pub(super) fn sole_leader() -> Node {
    let mut node = Node::new(1, 1);
    node.work();
    assert!(node.member.leads());
    node
}

/// The members 1 to 3, of which the first one leads.
pub(super) fn led_by_1() -> [Node; 3] {
    let mut nodes = [1, 2, 3].map(|id| Node::new(id, 3));
    nodes[0].member.driver.campaign().unwrap();
    nodes[0].work();
    deliver(&mut nodes);
    assert!(nodes[0].member.leads());
    nodes
}

/// Delivers raft's messages, and those that they cause. Messages to further members are lost.
pub(super) fn deliver(nodes: &mut [Node]) {
    loop {
        let messages: Vec<_> = nodes.iter().flat_map(|node| node.world().messages.take()).collect();
        if messages.is_empty() {
            return;
        }
        for message in messages {
            if let Some(node) =
                nodes.iter_mut().find(|it| it.member.settings.member.0 == message.to)
            {
                node.receive(MemberEvent::Peer(PeerEvent::Message(message)));
            }
        }
    }
}
