//! Requests about v2's keys, which the members make themselves, and a check that no acknowledged change is lost.
//!
//! The data of v2 are compared like those of v3 ([`truth`](super::truth)). Each process has a Unix clock that starts at the same
//! time. The leader's clock decides which nodes expire. Members must have equal data although their clocks differ.

use std::time::Instant;

use fastrand::Rng;
use urd_store::View;
use urd_store::command::Command;
use urd_store::v2::{Action, V2Event, V2Request};

/// All events are kept, so that each acknowledged one can be found; unless there is a quota.
pub(super) const HISTORY: u64 = 1 << 20;

/// Upper bound of the requests in one tick.
const REQUESTS_MAX: usize = 4;
/// The Unix time at which a process begins, in nanoseconds.
const BEGIN: i64 = 1_700_000_000_000_000_000;
const SECOND: i64 = 1_000_000_000;

const PATHS: &[&str] = &["/a", "/a/b", "/a/_c", "/d", "/d/e/f", "/q"];

const ACTIONS: &[Action] = &[
    Action::Set,
    Action::Set,
    Action::Create,
    Action::CreateInOrder,
    Action::Update,
    Action::CompareAndSwap,
    Action::Delete,
    Action::CompareAndDelete,
];

/// The Unix time of a process that began at `begin`, in nanoseconds.
pub(super) fn unix(begin: Instant, now: Instant) -> i64 {
    let since = now.saturating_duration_since(begin).as_nanos();
    BEGIN.saturating_add(i64::try_from(since).unwrap_or(i64::MAX))
}

/// The requests about v2's keys, with a separate random sequence.
#[derive(Debug)]
pub(super) struct Traffic {
    rng: Rng,
    begin: Instant,
    history: u64,
}

impl Traffic {
    pub(super) fn new(member: u64, now: Instant, history: u64) -> Self {
        Self { rng: Rng::with_seed(member), begin: now, history }
    }

    /// The requests of this tick.
    pub(super) fn tick(&mut self, now: Instant) -> Vec<Command> {
        let unix = unix(self.begin, now);
        (0..self.rng.usize(..REQUESTS_MAX)).map(|_| Command::V2(self.request(unix))).collect()
    }

    fn request(&mut self, unix: i64) -> V2Request {
        let rng = &mut self.rng;
        let action = ACTIONS[rng.usize(..ACTIONS.len())];
        let expires = rng.u8(..3) == 0;
        let compares = matches!(action, Action::CompareAndSwap | Action::CompareAndDelete);
        V2Request {
            action: action.into(),
            path: PATHS[rng.usize(..PATHS.len())].to_owned(),
            value: rng.u8(..3).to_string().into(),
            dir: action != Action::Update && rng.u8(..5) == 0,
            recursive: rng.bool(),
            refresh: rng.u8(..8) == 0,
            prev_value: if compares { rng.u8(..3).to_string().into() } else { "".into() },
            prev_index: 0,
            expiration: if expires { Some(unix + rng.i64(0..2 * SECOND)) } else { None },
            now: unix,
            history: self.history,
            auth: false,
            is_guest: false,
        }
    }

    /// Requests that delete all nodes.
    pub(super) fn delete_all(&mut self, now: Instant) -> Vec<Command> {
        let delete = |path: &&str| V2Request {
            action: Action::Delete.into(),
            path: (*path).to_owned(),
            dir: true,
            recursive: true,
            now: unix(self.begin, now),
            history: self.history,
            ..V2Request::default()
        };
        PATHS
            .iter()
            .filter(|path| path.matches('/').count() == 1)
            .map(delete)
            .map(Command::V2)
            .collect()
    }
}

/// Checks that a view has all acknowledged events, of which the last `history` are kept.
pub(super) fn check(view: &View, answered: &[V2Event], history: u64) -> Result<(), String> {
    let mut events = Vec::new();
    let first = (view.v2_index() + 1).saturating_sub(history).max(1);
    view.v2_for_each_event(first, usize::MAX, |seen| {
        events.push(seen.event());
        true
    })
    .expect("the files are sound")
    .map_err(|error| format!("v2's events are not kept: {error}"))?;
    for event in answered.iter().filter(|event| event.index >= first) {
        let found = events.binary_search_by_key(&event.index, |event| event.index).ok();
        let found = found.and_then(|at| events.get(at));
        if found != Some(event) {
            return Err(format!("v2 answered {event:?}, and has {found:?} there"));
        }
    }
    Ok(())
}
