use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use super::reaper::{STALL_TICKS, Stall, choose};
use super::*;

const KIB: usize = 1024;
const MIB: usize = 1 << 20;
const TICK: Duration = Duration::from_secs(1);

fn pool() -> Arc<Pool> {
    Pool::new(MemoryPlan::of(128 << 20).pool)
}

/// Each grant has an account of its own.
fn fill(pool: &Arc<Pool>, kind: Kind, bytes: usize) -> Vec<Grant> {
    std::iter::from_fn(|| Account::new(pool, 0).try_take(kind, bytes)).collect()
}

#[derive(Default)]
struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

/// A task that is polled only after it was woken.
struct Task {
    grant: Grant,
    bytes: usize,
    is_woken: Arc<Flag>,
}

impl Task {
    fn new(account: &Account, kind: Kind, bytes: usize) -> Self {
        Self { grant: account.grant(kind), bytes, is_woken: Arc::new(Flag(true.into())) }
    }

    fn is_granted(&mut self) -> bool {
        let waker = Waker::from(Arc::clone(&self.is_woken));
        if self.is_woken.0.swap(false, Relaxed) {
            let polled = self.grant.poll_resize(&Context::from_waker(&waker), self.bytes);
            assert_ne!(polled, Poll::Ready(Err(TooLarge)));
        }
        self.grant.bytes() == self.bytes
    }
}

#[test]
fn calls_that_keep_memory_while_they_wait_do_not_wait_for_each_other() {
    let pool = pool();
    let retry =
        |mut grant: Grant| Box::pin(async move { grant.resize_for_retry(64 * KIB, 4 * MIB).await });
    let mut calls: Vec<_> = fill(&pool, Kind::Work, 64 * KIB).into_iter().map(retry).collect();
    let context = &mut Context::from_waker(Waker::noop());
    let mut outcomes = Vec::new();
    while !calls.is_empty() {
        let count = calls.len();
        calls.retain_mut(|call| {
            call.as_mut().poll(context).map(|it| outcomes.push(it)).is_pending()
        });
        assert!(calls.len() < count, "{count} calls wait for each other");
    }
    assert!(outcomes.contains(&Err(NoRetry::Crowded)));
    assert!(outcomes.iter().filter(|it| it.is_ok()).count() > outcomes.len() / 2);
}

#[test]
fn bytes_that_have_arrived_cannot_keep_their_own_requests_waiting() {
    let pool = pool();
    let cover = || Some(Account::new(&pool, 0).cover(Kind::Buffers, 4 * KIB));
    let arrived: Vec<_> = std::iter::from_fn(cover).take_while(|it| it.bytes() > 0).collect();
    let account = Account::new(&pool, 0);
    let slow_upload = account.try_take(Kind::Requests, 3 * MIB).unwrap();
    assert!(Account::new(&pool, 0).try_take(Kind::Requests, MIB).is_some());
    drop(slow_upload);

    let mut large = Task::new(&account, Kind::Requests, 20 * MIB);
    assert!(!large.is_granted() && pool.is_jammed());
    let start = Instant::now();
    (0..STALL_TICKS).for_each(|tick| pool.tick(start + tick * TICK, TICK));
    let stall =
        |holder: Grant| Stall { held: holder.account().held(), holder, idle_ticks: STALL_TICKS };
    drop(choose(&pool, arrived.into_iter().map(stall).collect()));
    assert!(large.is_granted());
}

#[test]
fn a_crowd_never_blocks_a_client_that_needs_less() {
    for kind in Kind::ALL {
        let pool = pool();
        let crowd = fill(&pool, kind, MIB);
        assert!(crowd.len() >= 10 && pool.used(kind) <= pool.room(kind), "{kind:?}");
        assert!(Account::new(&pool, 0).try_take(kind, 600 * KIB).is_some(), "{kind:?}");
    }
}

#[test]
fn one_connection_leaves_a_quarter() {
    let pool = pool();
    let greedy = Account::new(&pool, 0);
    let _grants: Vec<_> =
        std::iter::from_fn(|| greedy.for_call().try_take(Kind::Work, KIB)).collect();
    assert_eq!(pool.used(Kind::Work) / MIB, 36);
}

#[test]
fn no_kind_takes_what_the_others_need() {
    let pool = pool();
    let others = [Kind::Lasting, Kind::Connections, Kind::Buffers, Kind::Requests];
    let _held = others.map(|kind| fill(&pool, kind, 8 * KIB));
    assert!(pool.used(Kind::Connections) > 3 * MIB);
    assert!(Account::new(&pool, 0).try_take(Kind::Work, MIB).is_some());
}

#[test]
fn lasting_state_that_comes_after_work_leaves_memory_for_small_responses() {
    let pool = pool();
    let _held = [Kind::Work, Kind::Lasting, Kind::Connections].map(|it| fill(&pool, it, 2 * KIB));
    let account = Account::new(&pool, 0);
    let _response = account.cover(Kind::Work, 200 * KIB);
    assert!(!account.is_overdrawn() && pool.admits_connection(10 * KIB, true));
    assert!(reaper::shortage(&pool)[Kind::Work] > 0);
}

#[test]
fn the_floor_is_always_granted_and_touches_nothing() {
    let pool = Pool::new(64 * KIB as u64);
    let account = Account::new(&pool, 4 * KIB);
    let _crowd = fill(&pool, Kind::Buffers, 1);
    let total = pool.total();
    let _grant = account.try_take(Kind::Buffers, 4 * KIB).unwrap();
    assert!(pool.total() == total && !account.holds_memory_for_calls());
    assert!(account.try_take(Kind::Buffers, 1).is_none());
}

#[test]
fn existing_bytes_that_exceed_the_pool_overdraw_the_larger_holder() {
    let pool = pool();
    let [greedy, modest] = [(); 2].map(|()| Account::new(&pool, 0));
    let _held = greedy.cover(Kind::Buffers, 43 * MIB);
    assert!(!greedy.is_overdrawn());
    let _more = (greedy.cover(Kind::Buffers, 5 * MIB), modest.cover(Kind::Buffers, MIB));
    assert!(greedy.is_overdrawn() && !modest.is_overdrawn());
}

#[test]
fn the_largest_grant_passes_and_a_larger_one_fails_at_once() {
    let pool = pool();
    let context = &Context::from_waker(Waker::noop());
    for kind in [Kind::Requests, Kind::Work] {
        let mut grant = Account::new(&pool, 0).grant(kind);
        let bytes = pool.grant_bytes_max(kind);
        assert_eq!(grant.poll_resize(context, bytes + 1), Poll::Ready(Err(TooLarge)));
        assert_eq!(grant.poll_resize(context, bytes), Poll::Ready(Ok(())));
    }
}

#[test]
fn smaller_grants_do_not_starve_a_large_one() {
    let pool = pool();
    let mut busy = fill(&pool, Kind::Work, MIB);
    let mut large = Task::new(&Account::new(&pool, 0), Kind::Work, 20 * MIB);
    let began_at = Instant::now();
    let ticks = (1..10).find(|tick| {
        pool.tick(began_at + *tick * TICK, TICK);
        (0..100).any(|_| {
            busy.pop();
            busy.extend(fill(&pool, Kind::Work, MIB));
            large.is_granted()
        })
    });
    assert_eq!(ticks, Some(3));
}

#[test]
fn a_new_client_passes_a_stalled_crowd_at_whichever_tick_memory_becomes_free() {
    for phase in 0..6 {
        let pool = pool();
        let mut stalled = fill(&pool, Kind::Requests, 2 * MIB);
        let task = |_| Task::new(&Account::new(&pool, 0), Kind::Requests, 2 * MIB);
        let mut waiting: Vec<_> = (0..100).map(task).collect();
        assert!(waiting.iter_mut().all(|task| !task.is_granted()));
        let mut new = task(0);
        assert!(!new.is_granted());
        let began_at = Instant::now();
        let is_served = (1..=18).any(|tick| {
            pool.tick(began_at + tick * TICK, TICK);
            if tick % 6 == phase {
                stalled.pop();
            }
            waiting.iter_mut().for_each(|task| _ = task.is_granted());
            new.is_granted()
        });
        assert!(is_served, "phase {phase}");
    }
}

/// Clients that ask again as soon as they have held their memory for some steps of a tenth of a tick.
struct Crowd {
    pool: Arc<Pool>,
    hold_steps: u32,
    /// Each with the steps for which it has had its grant.
    clients: Vec<(Task, u32)>,
    began_at: Instant,
    steps: u32,
}

impl Crowd {
    fn request(pool: &Arc<Pool>, bytes: usize) -> Task {
        Task::new(&Account::new(pool, 0), Kind::Requests, bytes)
    }

    /// Calls `meanwhile` whenever memory has become free.
    fn step(&mut self, mut meanwhile: impl FnMut()) {
        self.steps += 1;
        self.pool.tick(self.began_at + self.steps * TICK / 10, TICK);
        for nth in 0..self.clients.len() {
            let (task, held_steps) = &mut self.clients[nth];
            *held_steps += u32::from(task.is_granted());
            if *held_steps > self.hold_steps {
                self.clients[nth] = (Self::request(&self.pool, task.bytes), 0);
                meanwhile();
                self.clients.iter_mut().for_each(|(task, _)| _ = task.is_granted());
            }
        }
        meanwhile();
    }
}

#[test]
fn a_request_of_any_size_passes_a_crowd_of_any_size_and_speed() {
    for seed in 0..150 {
        let mut random = fastrand::Rng::with_seed(seed);
        let pool = pool();
        let room = pool.room(Kind::Requests);
        let crowd_bytes = (3 * MIB) >> random.u32(..5);
        let own_bytes = (32 * MIB) >> random.u32(..9);
        let hold_steps = [1, 5, 30, 60, 100, 300][random.usize(..6)];
        let demand = random.usize(..2 * room);
        let client = |_| (Crowd::request(&pool, crowd_bytes), random.u32(..hold_steps));
        let clients = (0..demand / crowd_bytes).map(client).collect();
        let mut crowd = Crowd {
            pool: Arc::clone(&pool),
            hold_steps,
            clients,
            began_at: Instant::now(),
            steps: 0,
        };
        (0..random.u32(..100)).for_each(|_| crowd.step(|| ()));
        let mut own = Crowd::request(&pool, own_bytes);
        let mut is_served = own.is_granted();
        let steps = (0..100 + 8 * hold_steps).take_while(|_| {
            crowd.step(|| is_served |= own.is_granted());
            let small = Account::new(&pool, 0).try_take(Kind::Requests, crowd_bytes / 16);
            assert!(is_served || small.is_some(), "seed {seed}: a smaller request waits");
            !is_served
        });
        let steps = steps.count();
        assert!(is_served, "seed {seed}: {own_bytes} beside {crowd_bytes}, {steps} steps");
    }
}

#[test]
fn a_request_that_waits_for_a_very_slow_one_leaves_room_for_small_ones() {
    let pool = pool();
    let _slow = Account::new(&pool, 0).try_take(Kind::Requests, 10 * MIB).unwrap();
    let mut large = Crowd::request(&pool, 30 * MIB);
    let clients = (0..20).map(|nth| (Crowd::request(&pool, 200 * KIB), nth)).collect();
    let began_at = Instant::now();
    let mut crowd = Crowd { pool: Arc::clone(&pool), hold_steps: 25, clients, began_at, steps: 0 };
    for _ in 0..1000 {
        crowd.step(|| assert!(!large.is_granted()));
        assert!(Crowd::request(&pool, 200 * KIB).is_granted());
    }
    large.bytes = 5 * MIB;
    (0..10).for_each(|_| crowd.step(|| ()));
    assert!(large.is_granted(), "it is asked again for its size");
}

#[test]
fn a_favored_request_that_waits_for_something_else_lets_others_go() {
    for is_polled in [false, true] {
        let pool = pool();
        let earlier = fill(&pool, Kind::Requests, 3 * MIB);
        let mut favored = Crowd::request(&pool, 38 * MIB);
        let mut other = Crowd::request(&pool, 8 * MIB);
        assert!(!favored.is_granted() && !other.is_granted());
        let began_at = Instant::now();
        (0..3).for_each(|tick| pool.tick(began_at + tick * TICK, TICK));
        let _buffers =
            Account::new(&pool, 0).cover(Kind::Buffers, 20 * MIB * usize::from(is_polled));
        drop(earlier);
        assert!(!other.is_granted());
        assert!(!(is_polled && favored.is_granted()));
        pool.tick(began_at + 3 * TICK, TICK);
        assert!(other.is_granted(), "{is_polled}");
    }
}

#[test]
fn quick_requests_do_not_each_wait_for_an_older_one_that_stalls() {
    let pool = pool();
    let mut held = fill(&pool, Kind::Requests, 2 * MIB);
    let mut stalled: Vec<_> = (0..100).map(|_| Crowd::request(&pool, 2 * MIB)).collect();
    let mut quick: Vec<_> = (0..80).map(|_| Crowd::request(&pool, 2 * MIB - KIB)).collect();
    assert!(stalled.iter_mut().chain(&mut quick).all(|task| !task.is_granted()));
    let began_at = Instant::now();
    for tick in 1..=18 {
        pool.tick(began_at + tick * TICK, TICK);
        if tick == 3 {
            held.pop();
        }
        for _ in 0..quick.len() {
            stalled.retain_mut(|task| !(task.is_granted() && tick % 6 == 0));
            quick.retain_mut(|task| !task.is_granted());
        }
    }
    assert_eq!(quick.len(), 0);
}

#[test]
fn the_reaper_ends_the_longest_stall_of_the_kind_that_somebody_has_waited_for() {
    let pool = pool();
    let _crowd = fill(&pool, Kind::Requests, MIB);
    assert_eq!(reaper::shortage(&pool).total(), 0);
    let stalls = || {
        let stall = |holder, idle_ticks, kind| {
            let held = Amounts::from_fn(|it| if it == kind { MIB } else { 0 });
            Stall { holder, idle_ticks, held }
        };
        vec![
            stall("brief", STALL_TICKS - 1, Kind::Requests),
            stall("long", 10, Kind::Requests),
            stall("longest", 20, Kind::Requests),
            stall("other kind", 30, Kind::Work),
        ]
    };
    let mut waiter = Task::new(&Account::new(&pool, 0), Kind::Requests, MIB);
    assert!(!waiter.is_granted() && choose(&pool, stalls()).is_empty());
    let began_at = Instant::now();
    (0..2).for_each(|tick| pool.tick(began_at + tick * TICK, TICK));
    assert_eq!(choose(&pool, stalls()), ["longest"]);
}

#[test]
fn work_on_offer_is_no_reason_to_end_its_call_or_its_connection() {
    let connection = Account::new(&pool(), 0);
    let call = connection.for_call();
    let _grants = [Kind::Work, Kind::Buffers].map(|kind| call.cover(kind, KIB));
    let held = || [&call, &connection].map(|it| (it.held()[Kind::Work], it.held()[Kind::Buffers]));
    let offer = call.offer_work(KIB);
    assert_eq!(held(), [(0, KIB); 2]);
    let other_call = connection.for_call().cover(Kind::Work, MIB);
    assert_eq!(held(), [(0, KIB), (MIB, KIB)], "an offer hides nothing else");
    drop(other_call);
    drop(offer);
    assert_eq!(held(), [(KIB, KIB); 2]);
}

/// No wake-up is lost, the grants stay within the pool, and all bytes come back.
#[test]
fn all_waiters_are_served_in_any_order_of_events() {
    for seed in 0..200 {
        let mut random = fastrand::Rng::with_seed(seed);
        let pool = Pool::new(MIB as u64);
        let accounts: Vec<_> = (0..4).map(|_| Account::new(&pool, 4 * KIB)).collect();
        let mut tasks = Vec::new();
        for step in 0.. {
            if step < 300 && random.bool() {
                let kind = [Kind::Requests, Kind::Buffers, Kind::Work][random.usize(..3)];
                let bytes = 1 + random.usize(..400 * KIB) / (1 << random.u32(..8));
                tasks.push(Task::new(&accounts[random.usize(..4)].for_call(), kind, bytes));
                continue;
            }
            while tasks.iter().any(|task| task.is_woken.0.load(Relaxed)) {
                random.shuffle(&mut tasks);
                tasks.iter_mut().for_each(|task| _ = task.is_granted());
            }
            let granted: usize = tasks.iter().map(|task| task.grant.bytes()).sum();
            assert!(granted <= pool.total() + 4 * 4 * KIB && pool.total() <= MIB, "seed {seed}");
            match tasks.iter_mut().position(Task::is_granted) {
                Some(done) => drop(tasks.swap_remove(done)),
                None if step < 300 && tasks.is_empty() => {}
                None => break,
            }
        }
        assert!(tasks.is_empty() && pool.total() == 0, "seed {seed}");
    }
}
