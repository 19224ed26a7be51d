//! Keeps a conversion of the running etcd's data going, within the member's memory and disk space.

use std::time::{Duration, Instant};

use urd_base::etcd_release::EtcdRelease;
use urd_base::identity::MemberIdentity;
use urd_base::ids::{ClusterId, MemberId};
use urd_config::Config;
use urd_documents::takeover::{SwitchOrder, TakeoverCheck, TakeoverReport};
use urd_formats::etcd::restore;
use urd_formats::etcd::wal::message::Owner;

use super::checks;
use super::child::RunningEtcd;
use super::session::LocalReport;
use crate::data_dir::free_bytes;
use crate::in_place::ahead::{ConversionProgress, LiveConversion};
use crate::in_place::last_switch::LastSwitch;
use crate::in_place::{self, InPlaceError};

/// Interval at which the facts are read.
const FACTS_INTERVAL: Duration = Duration::from_secs(1);
/// A conversion that has failed is repeated after this time, or once the disk has this much more
/// free space.
const RETRY_AFTER: Duration = Duration::from_secs(600);
const RETRY_AFTER_FREED_BYTES: u64 = 200 << 20;
/// Interval at which a member that lacks the memory for a conversion checks again.
const MEMORY_RETRY_AFTER: Duration = Duration::from_secs(10);

/// The facts that the main thread reads from the files of the running etcd.
struct EtcdFacts {
    owner: Owner,
    is_auth_enabled: bool,
    orders: Vec<SwitchOrder>,
    database_bytes: u64,
    read_at: Instant,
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
    last_switch: LastSwitch,
    etcd_facts: Option<EtcdFacts>,
    conversion: Option<LiveConversion>,
    failure: Option<Failure>,
    has_removed_files_of_earlier_switch: bool,
}

impl<'a> Converter<'a> {
    /// `report` contains the checks that run only once.
    pub(super) fn new(config: &'a Config, report: TakeoverReport) -> Self {
        Self {
            config,
            last_switch: LastSwitch::read(&config.data_dir, report.runs),
            report,
            etcd_facts: None,
            conversion: None,
            failure: None,
            has_removed_files_of_earlier_switch: false,
        }
    }

    pub(super) fn take_if_caught_up(&mut self) -> Option<LiveConversion> {
        self.conversion.take_if(|it| it.has_caught_up())
    }

    /// Converts the next piece, unless the conversion is paused after a failure.
    pub(super) fn step(
        &mut self,
        child: &RunningEtcd,
        is_switch_ordered: bool,
    ) -> ConversionProgress {
        if self.etcd_facts.as_ref().is_none_or(|facts| facts.read_at.elapsed() >= FACTS_INTERVAL) {
            self.update_etcd_facts();
        }
        let Some(facts) = &self.etcd_facts else { return ConversionProgress::Idle };
        let current_free_bytes = free_bytes(&self.config.data_dir);
        self.failure.take_if(|it| {
            Instant::now() >= it.retry_at
                || current_free_bytes > it.free_bytes + RETRY_AFTER_FREED_BYTES
        });
        if self.failure.is_some() {
            return ConversionProgress::Idle;
        }
        if self.conversion.is_none()
            && let Err(text) =
                checks::memory(self.config, child.memory_bytes(), facts.database_bytes)
        {
            self.record_failure("memory", text, MEMORY_RETRY_AFTER);
            return ConversionProgress::Idle;
        }
        self.convert_piece(facts.owner, is_switch_ordered).unwrap_or_else(|error| {
            self.conversion = None;
            let check_name =
                if matches!(error, InPlaceError::NoSpace { .. }) { "space" } else { "data" };
            self.record_failure(check_name, error.to_string(), RETRY_AFTER);
            ConversionProgress::Idle
        })
    }

    /// Reports a failed check, and stops the conversion for `pause` or until disk space has been
    /// freed.
    fn record_failure(&mut self, check_name: &str, text: String, pause: Duration) {
        tracing::warn!(check = check_name, "this member cannot switch to Urd: {text}");
        self.failure = Some(Failure {
            check: TakeoverCheck::new(check_name, Err(text)),
            retry_at: Instant::now() + pause,
            free_bytes: free_bytes(&self.config.data_dir),
        });
    }

    /// Reads the running etcd's files. Keeps the former
    /// values if that fails, as when etcd has not written its files yet or commits during the read.
    fn update_etcd_facts(&mut self) {
        // The ids of the member and its cluster never change, so they are read from etcd's log only
        // once.
        let owner = match &self.etcd_facts {
            Some(facts) => facts.owner,
            None => match in_place::etcd_ids(self.config) {
                Some(owner) => owner,
                None => return,
            },
        };
        let facts = LiveConversion::read_live_database(self.config, |database| {
            Ok(EtcdFacts {
                owner,
                is_auth_enabled: restore::auth(database)?.0,
                orders: restore::role_names(database)?
                    .iter()
                    .filter_map(|it| SwitchOrder::of_role(it))
                    .collect(),
                database_bytes: database.database_bytes(),
                read_at: Instant::now(),
            })
        });
        if facts.is_some() {
            self.etcd_facts = facts;
        }
    }

    /// Also runs one engine job and, once the switch is ordered, removes the backup that an earlier
    /// switch kept.
    fn convert_piece(
        &mut self,
        owner: Owner,
        is_switch_ordered: bool,
    ) -> Result<ConversionProgress, InPlaceError> {
        let conversion = match self.conversion.take() {
            Some(conversion) => conversion,
            None => LiveConversion::begin(self.config, owner)?,
        };
        let had_caught_up = conversion.has_caught_up();
        let (conversion, piece_progress) = conversion.step()?;
        let conversion = self.conversion.insert(conversion);
        if conversion.has_caught_up() && !had_caught_up {
            tracing::info!(
                revision = conversion.revision().0,
                "converted etcd's data, and following its changes"
            );
        }
        if is_switch_ordered && !self.has_removed_files_of_earlier_switch {
            conversion.remove_files_of_earlier_switch()?;
            self.has_removed_files_of_earlier_switch = true;
        }
        // A merge may take seconds, and would delay the switch.
        let may_merge = !is_switch_ordered;
        let job_progress = conversion.run_job(may_merge)?;
        Ok(if job_progress == ConversionProgress::Busy { job_progress } else { piece_progress })
    }

    /// `None` until etcd has written its files. The caller adds the members.
    pub(super) fn local_report(&self, is_switch_ordered: bool) -> Option<LocalReport> {
        let facts = self.etcd_facts.as_ref()?;
        let mut report = self.report.clone();
        match (&self.failure, &self.conversion) {
            (Some(failure), _) => report.checks.push(failure.check.clone()),
            (None, Some(conversion)) if conversion.has_caught_up() => report.checks.extend([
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
        let release = self.config.takeover.etcd_release.filter(|_| facts.is_auth_enabled);
        let warning = release.and_then(EtcdRelease::login_warning);
        report.checks.extend(warning.map(|text| TakeoverCheck::new("logins", Ok(text))));
        // The only preparation is to remove the files that an earlier switch has kept, which would
        // prolong this one.
        report.is_prepared = is_switch_ordered && self.has_removed_files_of_earlier_switch;
        let identity = MemberIdentity {
            cluster: ClusterId(facts.owner.cluster),
            member: MemberId(facts.owner.member),
        };
        Some(LocalReport {
            identity,
            members: Vec::new(),
            report,
            orders: facts.orders.clone(),
            applied_term: self
                .conversion
                .as_ref()
                .map_or(0, |it| self.last_switch.term_at(it.revision())),
        })
    }
}
