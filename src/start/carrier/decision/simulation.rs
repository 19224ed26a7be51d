//! Runs the deciders of a cluster against a model of its store, with kills, partitions, late members,
//! restores, and applications that delete or roll back keys.

use urd_documents::takeover::TakeoverCheck;

use super::*;

const TICK: Duration = Duration::from_millis(500);
const REPORT_TTL: Duration = Duration::from_secs(10);
const SEEDS: u64 = 300;

/// The replicated data.
#[derive(Clone, Default)]
struct Data {
    /// Each member's report, and when its lease ends.
    reports: Vec<Option<(TakeoverReport, Duration)>>,
    orders: Vec<SwitchOrder>,
}

struct Carrier {
    runs: MemberProgram,
    decider: Decider,
    advice: Advice,
    local_orders: Vec<SwitchOrder>,
    down_until: Duration,
    isolated_until: Duration,
}

struct Cluster {
    random: fastrand::Rng,
    now: Duration,
    carriers: Vec<Carrier>,
    data: Data,
    backups: Vec<Data>,
    switches: usize,
    /// A planted bug: an order is a key without tickets.
    are_orders_keys: bool,
}

impl Cluster {
    fn new(seed: u64, size: usize) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        let carrier = |_| Carrier {
            runs: Etcd,
            decider: Decider::new(random.u64(..), None),
            advice: Advice::Stay,
            local_orders: Vec::new(),
            down_until: Duration::ZERO,
            isolated_until: Duration::ZERO,
        };
        let carriers = (0..size).map(carrier).collect();
        let data = Data { reports: vec![None; size], orders: Vec::new() };
        Self {
            random,
            now: Duration::ZERO,
            carriers,
            backups: vec![data.clone()],
            data,
            switches: 0,
            are_orders_keys: false,
        }
    }

    fn responds_as(&self, id: usize) -> Option<MemberProgram> {
        let carrier = &self.carriers[id];
        (self.now >= carrier.down_until.max(carrier.isolated_until)).then_some(carrier.runs)
    }

    /// The program that has a quorum.
    fn serving(&self) -> Option<MemberProgram> {
        let size = self.carriers.len();
        let count = |program| (0..size).filter(|id| self.responds_as(*id) == Some(program)).count();
        [Etcd, Urd].into_iter().find(|program| 2 * count(*program) > size)
    }

    fn all_run(&self, program: MemberProgram) -> bool {
        self.carriers.iter().all(|it| it.runs == program)
    }

    fn restart(&mut self, id: usize, seconds: u64, initiative: Option<Initiative>) {
        let carrier = &mut self.carriers[id];
        carrier.decider = Decider::new(self.random.u64(..), initiative);
        carrier.advice = Advice::Stay;
        carrier.down_until = self.now + Duration::from_secs(seconds);
    }

    fn poll(&mut self, id: usize) {
        let is_connected = self.responds_as(id).is_some();
        let serving = self.serving().filter(|_| is_connected);
        let observe =
            |(other, report): (usize, &Option<(TakeoverReport, Duration)>)| ObservedMember {
                is_voter: true,
                report: report
                    .clone()
                    .filter(|it| serving.is_some() && it.1 > self.now)
                    .map(|it| it.0),
                responds_as: self.responds_as(other).filter(|_| is_connected),
            };
        let mut members: Vec<_> = self.data.reports.iter().enumerate().map(observe).collect();
        let carrier = &mut self.carriers[id];
        if !needs_survey(carrier.runs, &members) {
            members.iter_mut().for_each(|it| it.responds_as = None);
        }
        let own = TakeoverReport {
            is_prepared: carrier.advice == Advice::Prepare,
            ticket: carrier.decider.ticket(),
            ..TakeoverReport::new(carrier.runs, String::new(), Vec::new())
        };
        if serving.is_some() {
            self.data.reports[id] = Some((own.clone(), self.now + REPORT_TTL));
        }
        if serving == Some(own.runs) {
            carrier.local_orders.clone_from(&self.data.orders);
        }
        if self.are_orders_keys {
            carrier.local_orders.iter_mut().for_each(|it| it.tickets.extend([own.ticket]));
        }
        let seen = Observation {
            own: &own,
            orders: &carrier.local_orders,
            members: &members,
            is_cluster_up: serving.is_some(),
            is_unused_restore: false,
            applied_term: 0,
            has_later_order: false,
        };
        carrier.advice = carrier.decider.decide(&seen, self.now);
        if let Some(order) = carrier.decider.take_order_to_give() {
            self.data.orders.push(order);
        }
    }

    /// A member keeps running for a moment after its decision, so that the others can reach theirs.
    fn carry_out_switch(&mut self, id: usize) {
        let carrier = &mut self.carriers[id];
        if let Advice::Switch(reason) = carrier.advice {
            carrier.runs = carrier.runs.other();
            self.switches += 1;
            let conversion = self.random.u64(0..8);
            self.restart(
                id,
                conversion,
                (reason == Reason::NoMajority).then_some(Initiative::ResumeRevert),
            );
        }
    }

    /// Calls `between` before each tick.
    fn run(&mut self, seconds: u64, mut between: impl FnMut(&mut Self)) {
        let end = self.now + Duration::from_secs(seconds);
        while self.now < end {
            self.now += TICK;
            between(self);
            for id in 0..self.carriers.len() {
                let carrier = &self.carriers[id];
                if self.now >= carrier.down_until
                    && (carrier.advice == Advice::Prepare || self.random.bool())
                {
                    self.poll(id);
                }
            }
            // Prepared members poll several times before another one has switched, unless they are slow.
            for id in 0..self.carriers.len() {
                if self.carriers[id].advice == Advice::Prepare && self.random.u8(..10) > 0 {
                    self.poll(id);
                }
            }
            (0..self.carriers.len()).for_each(|id| self.carry_out_switch(id));
        }
    }

    /// What `urdctl takeover --force` does while it waits.
    fn order(&mut self, program: MemberProgram) {
        let reports = self.data.reports.iter().flatten().filter(|it| it.1 > self.now);
        let order = SwitchOrder::to(program, reports.map(|it| &it.0));
        if self.serving().is_some() && !order.tickets.is_empty() {
            self.data.orders = Vec::from_iter(SwitchOrder::of_role(&order.role()));
        }
    }

    fn disturb(&mut self) {
        let id = self.random.usize(..self.carriers.len());
        let seconds = self.random.u64(..30);
        let backup = self.random.usize(..self.backups.len());
        match self.random.u8(..60) {
            0 => self.restart(id, seconds, None),
            1 => self.carriers[id].isolated_until = self.now + Duration::from_secs(seconds),
            2 => self.data.reports.fill(None),
            3 if self.are_orders_keys => self.data = self.backups[backup].clone(),
            3 => {
                // Keys that are rolled back lose their leases.
                self.data.reports.clone_from(&self.backups[backup].reports);
                self.data.reports.iter_mut().flatten().for_each(|it| it.1 = Duration::MAX);
            }
            4..10 => self.backups.push(self.data.clone()),
            _ => {}
        }
    }

    fn restore(&mut self) {
        self.data = self.backups[self.random.usize(..self.backups.len())].clone();
        for id in 0..self.carriers.len() {
            self.carriers[id].local_orders.clone_from(&self.data.orders);
            self.restart(id, 0, None);
        }
    }
}

fn simulate(seed: u64, are_orders_keys: bool) -> Result<(), &'static str> {
    let size = 1 + seed as usize % 5;
    let mut cluster = Cluster { are_orders_keys, ..Cluster::new(seed, size) };
    for program in [Urd, Etcd, Urd] {
        // The operator gives up at any moment.
        let patience = cluster.random.u64(..20);
        cluster.run(patience, |it| {
            it.disturb();
            it.order(program);
        });
        cluster.run(120, |_| ());
        if !cluster.all_run(Etcd) && !cluster.all_run(Urd) {
            return Err("the members do not settle on one program");
        }
        cluster.run(60, |it| it.order(program));
        if !cluster.all_run(program) {
            return Err("an order is not carried out");
        }
        let switches = cluster.switches;
        cluster.run(60, Cluster::disturb);
        cluster.restore();
        cluster.run(30, Cluster::disturb);
        if cluster.switches != switches {
            return Err("a member switches without an order");
        }
    }
    Ok(())
}

#[test]
fn members_switch_exactly_when_the_operator_orders_it() {
    for seed in 0..SEEDS {
        assert_eq!(simulate(seed, false), Ok(()), "seed {seed}");
    }
}

#[test]
fn an_order_that_is_a_key_is_found() {
    assert!(
        (0..SEEDS).any(|seed| simulate(seed, true) == Err("a member switches without an order"))
    );
}

#[test]
fn a_revert_outlasts_a_late_member_that_is_needed_for_the_quorum() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(seed, 3);
        cluster.run(60, |it| it.order(Urd));
        cluster.restart(2, 100, None);
        cluster.run(60, |it| it.order(Etcd));
        cluster.restart(1, 1000, None);
        cluster.run(150, |_| ());
        assert_eq!(cluster.serving(), Some(Etcd), "seed {seed}");
    }
}

#[test]
fn the_flag_of_one_member_switches_all_although_reports_are_deleted() {
    let mut cluster = Cluster::new(1, 3);
    cluster.restart(0, 0, Some(Initiative::TakeOverAfter(Duration::from_secs(100))));
    for _ in 0..9 {
        cluster.data.reports.fill(None);
        cluster.run(10, |_| ());
    }
    assert_eq!(cluster.switches, 0);
    cluster.run(60, |_| ());
    assert!(cluster.all_run(Urd));
}

#[test]
fn a_restored_member_does_not_follow_its_former_cluster() {
    let own = &TakeoverReport::new(Etcd, String::new(), Vec::new());
    let members = &[Etcd, Urd, Urd].map(|it| ObservedMember {
        is_voter: true,
        report: None,
        responds_as: Some(it),
    });
    for (is_unused_restore, expected) in
        [(false, Advice::Switch(Reason::Late)), (true, Advice::Stay)]
    {
        let seen = Observation {
            own,
            orders: &[],
            members,
            is_cluster_up: true,
            is_unused_restore,
            applied_term: 0,
            has_later_order: false,
        };
        let mut decider = Decider::new(1, None);
        decider.decide(&seen, Duration::ZERO);
        assert_eq!(decider.decide(&seen, SETTLING_TIME), expected);
    }
}

#[test]
fn a_member_does_not_follow_a_majority_on_older_copies() {
    let report = |runs, term| TakeoverReport {
        switch_term: term,
        ..TakeoverReport::new(runs, String::new(), Vec::new())
    };
    for (applied_term, others_switch_term, expected) in [
        (6, 0, Advice::Stop),
        (6, 4, Advice::Stop),
        (6, 6, Advice::Switch(Reason::Late)),
        (5, 0, Advice::Switch(Reason::Late)),
    ] {
        // A member stops even if it could not switch.
        let checks = (others_switch_term == 4).then(|| TakeoverCheck::new("", Err(String::new())));
        let own = &TakeoverReport { checks: Vec::from_iter(checks), ..report(Urd, 5) };
        let other = report(Etcd, others_switch_term);
        let members = &[own, &other, &other].map(|it| ObservedMember {
            is_voter: true,
            report: Some(it.clone()),
            responds_as: Some(it.runs),
        });
        let seen = Observation {
            own,
            orders: &[],
            members,
            is_cluster_up: true,
            is_unused_restore: false,
            applied_term,
            has_later_order: false,
        };
        let mut decider = Decider::new(1, None);
        decider.decide(&seen, Duration::ZERO);
        assert_eq!(decider.decide(&seen, SETTLING_TIME), expected);
    }
}
