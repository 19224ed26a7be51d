//! Random faults in groups: lost, repeated and reordered messages, cut links, crashes, slow disks,
//! leadership transfers and membership changes. In the end all members must be equal and have all
//! acknowledged puts. No read may miss a put that was acknowledged before the read began.

use urd_base::ids::MemberId;
use urd_base::random::SplitMix64;
use urd_proto::etcdserverpb::{MemberPromoteRequest, MemberRemoveRequest};
use urd_store::command::Command;

use super::group::Group;

const SEEDS: u64 = 20;
const STEPS: usize = 3000;
/// The member that is added.
const NEW_MEMBER: u64 = 9;

struct Run {
    group: Group,
    random: SplitMix64,
    puts: u64,
    reads: u64,
    has_new_member: bool,
}

impl Run {
    fn below(&mut self, bound: u64) -> u64 {
        self.random.draw() % bound
    }

    /// A random process that is running, or not.
    fn any(&mut self, is_running: bool) -> Option<u64> {
        let ids: Vec<u64> = self.group.ids();
        let ids: Vec<u64> =
            ids.into_iter().filter(|id| self.group.is_running(*id) == is_running).collect();
        if ids.is_empty() {
            return None;
        }
        let nth = usize::try_from(self.below(ids.len() as u64)).expect("small");
        Some(ids[nth])
    }

    fn step(&mut self) {
        let what = self.below(1000);
        if (940..952).contains(&what) {
            let down = self.any(false);
            return down.into_iter().for_each(|id| self.group.start(id));
        }
        let Some(id) = self.any(true) else { return };
        match what {
            0..250 => self.group.tick(id),
            250..700 => self.deliver(),
            700..790 => {
                self.puts += 1;
                let key = format!("k{}", self.below(8));
                let value = self.puts.to_string();
                self.group.put(id, &key, &value);
            }
            790..860 => {
                self.reads += 1;
                let reader = format!("r{}", self.reads);
                self.group.read(id, &reader);
            }
            860..880 => self.group.node(id).holds_writes = true,
            880..910 => {
                self.group.node(id).holds_writes = false;
                self.group.work(id);
            }
            910..920 => {
                let ids = self.group.ids();
                let nth = usize::try_from(self.below(ids.len() as u64)).expect("small");
                self.group.cuts.insert((id, ids[nth]));
            }
            920..936 => {
                self.group.cuts.pop_first();
            }
            936..940 => self.group.crash(id),
            952..958
                if !self
                    .group
                    .driver(id)
                    .store()
                    .engine()
                    .is_job_running(urd_engine::JobKind::Checkpoint) =>
            {
                self.group.checkpoint(id)
            }
            958..964 => self.group.shrink_window(id),
            964..968 => {
                if let Some(to) = self.any(true)
                    && self.group.driver(id).node().follower(MemberId(to)).is_some()
                {
                    self.group.driver(id).transfer_leader(MemberId(to));
                    self.group.work(id);
                }
            }
            968..974 => self.change(id),
            _ => {}
        }
    }

    /// Delivers a message, mostly the oldest one. Some are lost or repeated.
    fn deliver(&mut self) {
        let waiting = self.group.network.len() as u64;
        if waiting == 0 {
            return;
        }
        let at = if self.below(4) == 0 { self.below(waiting) } else { 0 };
        let at = usize::try_from(at).expect("small");
        let Some(message) = self.group.network.remove(at) else { return };
        // The sender of a snapshot always learns what became of it.
        let is_snapshot = message.get_msg_type() == raft::eraftpb::MessageType::MsgSnapshot;
        match self.below(40) {
            0 if !is_snapshot => {}
            1 if !is_snapshot => {
                self.group.network.push_back(message.clone());
                self.group.deliver_one(message);
            }
            _ => self.group.deliver_one(message),
        }
    }

    fn change(&mut self, id: u64) {
        if !self.group.driver(id).node().leads() {
            return;
        }
        match self.below(3) {
            0 if !self.has_new_member => {
                self.has_new_member = true;
                self.group.add_member(id, NEW_MEMBER, true);
                self.group.add(NEW_MEMBER);
            }
            1 => {
                let promote = Command::MemberPromote(MemberPromoteRequest { id: NEW_MEMBER });
                self.group.change(id, "promote", &promote);
            }
            2 => {
                let remove = Command::MemberRemove(MemberRemoveRequest { id: 2 });
                if self.below(20) == 0 {
                    self.group.change(id, "remove 2", &remove);
                }
            }
            _ => {}
        }
    }

    /// From then on, each term has a nonce.
    fn identify_log(&mut self) {
        self.group.settle();
        let leader = self.group.ids().into_iter().find(|id| self.group.driver(*id).node().leads());
        self.group.identify_log(leader.expect("a settled group has one"));
        self.group.settle();
    }

    fn run(seed: u64) {
        let members = if seed.is_multiple_of(3) { 5 } else { 3 };
        let random = SplitMix64::new(seed);
        let group = Group::new(members);
        let mut run = Self { group, random, puts: 0, reads: 0, has_new_member: false };
        if seed.is_multiple_of(2) {
            run.identify_log();
        }
        for _ in 0..STEPS {
            run.step();
        }
        let Self { mut group, .. } = run;
        group.cuts.clear();
        for id in group.ids() {
            if !group.is_running(id) {
                group.start(id);
            }
            group.node(id).holds_writes = false;
            group.work(id);
        }
        group.settle();
        group.check_equal();
        group.check_acknowledged();
    }
}

#[test]
fn groups_survive_random_faults() {
    let seeds = std::env::var("URD_SEEDS").ok().and_then(|seeds| seeds.parse().ok());
    let first = std::env::var("URD_SEED").ok().and_then(|seed| seed.parse().ok());
    let range = match first {
        Some(seed) => seed..seed + 1,
        None => 1..seeds.unwrap_or(SEEDS) + 1,
    };
    for seed in range {
        if let Err(panic) = std::panic::catch_unwind(|| Run::run(seed)) {
            eprintln!("URD_SEED={seed} repeats it");
            std::panic::resume_unwind(panic);
        }
    }
}
