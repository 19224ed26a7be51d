//! Keeps a conversion of the running etcd's data going, within the member's memory and disk space.

use std::time::{Duration, Instant};

use urd_base::identity::MemberIdentity;
use urd_base::ids::{ClusterId, MemberId, Revision};
use urd_base::takeover::{TakeoverCheck, TakeoverReport};
use urd_config::Config;
use urd_formats::etcd::wal::message::Owner;
use urd_formats::etcd::{import, restore};
use urd_proto::etcdserverpb::Member;

use super::checks;
use super::child::RunningEtcd;
use super::session::LocalReport;
use crate::data_dir::free_bytes;
use crate::takeover::ahead::{Ahead, ConversionProgress};
use crate::takeover::{self, back};

/// Interval at which the members and the size of etcd's database are read.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// A conversion that has failed is repeated after this time, or once the disk has this much more free space.
const RETRY_AFTER: Duration = Duration::from_secs(600);
const RETRY_WITH_BYTES: u64 = 200 << 20;

/// The facts that the main thread reads from the files of the running etcd.
struct Look {
    owner: Owner,
    members: Vec<Member>,
    database_bytes: u64,
    at: Instant,
}

/// A conversion that has failed, or could not begin.
struct Failure {
    check: TakeoverCheck,
    retry_at: Instant,
    free_bytes: u64,
}

pub(super) struct Converter<'a> {
    config: &'a Config,
    /// The report with the checks that do not change.
    report: TakeoverReport,
    spent: Revision,
    look: Option<Look>,
    ahead: Option<Ahead>,
    failure: Option<Failure>,
    has_made_space: bool,
}

impl<'a> Converter<'a> {
    /// Creates the converter of the running etcd's data to Urd's files. `report` has the member's checks that do not change.
    pub(super) fn new(config: &'a Config, report: TakeoverReport) -> Self {
        let spent = back::reverted_revision(&config.data_dir);
        Self {
            config,
            report,
            spent,
            look: None,
            ahead: None,
            failure: None,
            has_made_space: false,
        }
    }

    pub(super) fn take_if_caught_up(&mut self) -> Option<Ahead> {
        self.ahead.take_if(|ahead| ahead.has_caught_up())
    }

    /// Converts a further part of the data of the running etcd, `child`. `is_ordered` says whether the switch to Urd is near.
    /// After a failure it pauses until the time to retry, or until the disk has more free space.
    pub(super) fn step(&mut self, child: &RunningEtcd, is_ordered: bool) -> ConversionProgress {
        if self.look.as_ref().is_none_or(|look| look.at.elapsed() >= LOOK_INTERVAL) {
            self.look_again();
        }
        let Some(look) = &self.look else { return ConversionProgress::Idle };
        let free = free_bytes(&self.config.data_dir);
        self.failure
            .take_if(|it| Instant::now() >= it.retry_at || free > it.free_bytes + RETRY_WITH_BYTES);
        if self.failure.is_some() {
            return ConversionProgress::Idle;
        }
        if self.ahead.is_none()
            && let Err(text) =
                checks::memory(self.config, child.memory_bytes(), look.database_bytes)
        {
            self.fail("memory", text, 10 * LOOK_INTERVAL);
            return ConversionProgress::Idle;
        }
        self.convert(look.owner, is_ordered).unwrap_or_else(|error| {
            self.ahead = None;
            let name =
                if matches!(error, takeover::Error::NoSpace { .. }) { "space" } else { "data" };
            self.fail(name, error.to_string(), RETRY_AFTER);
            ConversionProgress::Idle
        })
    }

    /// Records that the check `name` has failed, for the member's report, and stops the conversion for `pause`.
    fn fail(&mut self, name: &str, text: String, pause: Duration) {
        tracing::warn!(check = name, "this member cannot switch to Urd: {text}");
        self.failure = Some(Failure {
            check: TakeoverCheck::new(name, Err(text)),
            retry_at: Instant::now() + pause,
            free_bytes: free_bytes(&self.config.data_dir),
        });
    }

    /// Reads the members and the database's size from the running etcd's files. Keeps the former values if that fails, as when
    /// etcd has not written its files yet or commits during the read.
    fn look_again(&mut self) {
        let owner = match &self.look {
            Some(look) => look.owner,
            None => match takeover::owner(self.config) {
                Some(owner) => owner,
                None => return,
            },
        };
        let look = Ahead::look(self.config, |database| {
            Ok(Look {
                owner,
                members: restore::members(database)?.iter().map(import::record).collect(),
                database_bytes: database.database_bytes(),
                at: Instant::now(),
            })
        });
        if look.is_some() {
            self.look = look;
        }
    }

    /// Converts the next piece of etcd's database, and runs one job of the engine. `owner` has the ids of the member and its
    /// cluster. Once the switch `is_ordered`, also removes the files of earlier take-overs.
    fn convert(
        &mut self,
        owner: Owner,
        is_ordered: bool,
    ) -> Result<ConversionProgress, takeover::Error> {
        let ahead = match self.ahead.take() {
            Some(ahead) => ahead,
            None => Ahead::begin(self.config, owner)?,
        };
        let had_caught_up = ahead.has_caught_up();
        let (ahead, progress) = ahead.step()?;
        let ahead = self.ahead.insert(ahead);
        if ahead.has_caught_up() && !had_caught_up {
            tracing::info!(
                revision = ahead.revision().0,
                "converted etcd's data, and following its changes"
            );
        }
        if is_ordered && !self.has_made_space {
            ahead.make_space()?;
            self.has_made_space = true;
        }
        // A merge may take seconds, and would delay the switch.
        let job = ahead.run_job(!is_ordered)?;
        Ok(if job == ConversionProgress::Busy { job } else { progress })
    }

    /// The member's state and checks, from which it decides on the switch to Urd. `None` until etcd has written its files.
    pub(super) fn local(&self, is_ordered: bool) -> Option<LocalReport> {
        let look = self.look.as_ref()?;
        let mut report = self.report.clone();
        match (&self.failure, &self.ahead) {
            (Some(failure), _) => report.checks.push(failure.check.clone()),
            (None, Some(ahead)) if ahead.has_caught_up() => report.checks.extend([
                TakeoverCheck::new("memory", Ok("enough".to_owned())),
                TakeoverCheck::new("space", Ok("enough".to_owned())),
                TakeoverCheck::new("data", Ok("converted, and kept up to date".to_owned())),
            ]),
            (None, _) => {
                report
                    .checks
                    .push(TakeoverCheck::new("data", Err("being converted: wait".to_owned())));
            }
        }
        report.is_prepared = is_ordered && self.has_made_space;
        let identity = MemberIdentity {
            cluster: ClusterId(look.owner.cluster),
            member: MemberId(look.owner.member),
        };
        Some(LocalReport { identity, members: look.members.clone(), report, spent: self.spent })
    }
}
