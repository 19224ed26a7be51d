//! Tests of v2's keyspace: against a simple model, by scripts, and with invalid data.

mod auth;
mod damage;
mod history;
mod listing;
mod model;
mod oracle;
mod paths;
mod scripts;
mod values;

use urd_base::error::Rejected;
use urd_base::ids::{Index, Term};
use urd_base::version::Feature;

use super::{EventSearch, Expiry, Interest, Outcome, V2Event, V2Path, V2Request, WriteAction};
use crate::command::{Batch, BatchBuilder, ClusterVersion, Command};
use crate::{CommandResponse, Store, View};

/// The time at which a test begins, in nanoseconds of Unix time.
const START: i64 = 1_700_000_000 * SECOND;
const SECOND: i64 = 1_000_000_000;

/// A store to which requests are applied, each in its own entry.
struct Feed {
    store: Store,
    now: i64,
    history: u64,
}

impl Feed {
    fn new() -> Self {
        Self { store: Store::new(), now: START, history: 1000 }
    }

    fn command(&mut self, command: &Command) -> Result<CommandResponse, Rejected> {
        let mut batch = BatchBuilder::default();
        batch.append_command(command);
        let batch = Batch::decode(batch.finish()).expect("own bytes");
        let mut outcomes = self.store.apply(self.store.applied().next(), Term(1), &batch).unwrap();
        outcomes.pop().expect("one outcome")
    }

    fn store_values_apart(&mut self) {
        let version = ClusterVersion::new(Feature::V2ValuesApart.needs());
        self.command(&Command::ClusterVersion(version)).expect("a supported version");
    }

    fn apply(&mut self, request: V2Request) -> Outcome {
        let request = V2Request { now: self.now, history: self.history, ..request };
        match self.command(&Command::V2(request)).expect("no alarm is raised") {
            CommandResponse::V2(outcome) => *outcome,
            other => panic!("{other:?}"),
        }
    }

    /// Removes expired nodes. Returns the number of events.
    fn expire(&mut self, nodes_max: u64) -> u64 {
        let expiry = Expiry { cutoff: self.now, nodes_max, history: self.history };
        match self.command(&Command::V2Expiry(expiry)) {
            Ok(CommandResponse::V2Expiry(events)) => events,
            other => panic!("{other:?}"),
        }
    }

    fn view(&mut self) -> View {
        self.store.publish()
    }

    /// Ends a test: checks the newest view.
    fn finish(mut self) {
        self.store.publish();
        assert_eq!(self.store.check(), []);
        assert!(self.store.applied() > Index(0));
    }
}

fn request(action: WriteAction, path: &str) -> V2Request {
    V2Request { action: action.into(), path: path.to_owned(), ..V2Request::default() }
}

fn set(path: &str, value: &str) -> V2Request {
    V2Request { value: value.to_owned().into(), ..request(WriteAction::Set, path) }
}

fn delete(path: &str) -> V2Request {
    V2Request { dir: true, recursive: true, ..request(WriteAction::Delete, path) }
}

fn all_below(path: &str) -> Interest {
    Interest { path: V2Path::new(path), recursive: true, hidden: false }
}

/// The first matching event, searched a few events at a time.
fn first_event(
    view: &View,
    interest: &Interest,
    since: u64,
) -> Result<Option<V2Event>, super::V2Error> {
    let mut next = since;
    loop {
        match view.v2_event_since(interest, next, 2).unwrap()? {
            EventSearch::Found(event) => return Ok(Some(*event)),
            EventSearch::NotYet => return Ok(None),
            EventSearch::More(from) => {
                assert!(from > next, "a search continues");
                next = from;
            }
        }
    }
}
