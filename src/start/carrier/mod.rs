//! A member that carries etcd: it runs that etcd until the cluster has an order to switch to Urd,
//! and can switch back.
//!
//! So an image or a package can be rolled out member by member, although etcd and Urd exchange no
//! raft message.
//!
//! 1. On etcd's data directory, the member runs etcd as its `child`, and converts the keys ahead
//!    (`with_etcd`).
//! 2. An `agent`, which is a client of the cluster, publishes the member's `checks`, and observes
//!    the others.
//! 3. After an [order](urd_documents::takeover), each
//!    member reports that it is prepared. Once all have that can, and they are
//!    a majority, each kills its etcd and starts Urd in the same process. The way back is alike
//!    (`with_urd`).
//!
//! # Why it is safe
//!
//! The switch of each member is a [take-over](super::in_place) or a revert, which is safe at any
//! time and in any order. The steps above only make the pause short.
//!
//! `decision` has the rules, also for members that are late.

mod agent;
mod checks;
mod child;
mod converter;
mod decision;
mod etcd_size;
mod members;
mod own_address;
mod peers;
mod session;
mod setup;
mod with_etcd;
mod with_urd;

use std::env;
use std::os::unix::process::CommandExt;
use std::process::ExitCode;

use urd_config::Config;
use urd_documents::takeover::MemberProgram;
use urd_system::stop::Stop;
use urd_system::{SystemError, process};

use self::child::EtcdBinary;
pub use self::child::become_etcd_if_child;
use self::decision::{Initiative, Reason};
pub use self::setup::CarrierError;
use self::setup::CarrierSetup;
use self::with_etcd::EtcdEnd;
use crate::data_dir::{DataDir, has_log};
use crate::error::RunError;
use crate::{apart, contents, in_place, steps};

/// The name of the carried etcd, beside this binary.
const CARRIED_ETCD_NAME: &str = "carried-etcd";
/// The variable with the error of a switch, for the process that follows the failed one. That
/// process does not try again.
const SWITCH_FAILED_VARIABLE: &str = "_URD_SWITCH_FAILED";

/// A member that carries etcd.
pub struct Carrier(CarrierSetup);

impl Carrier {
    /// `None` if no flag names an etcd and there is none next to this binary. `flags_refusal` is
    /// Urd's error about the flags, which etcd may still accept.
    pub fn of(config: &Config, flags_refusal: Option<String>) -> Option<Self> {
        let beside_this_binary = || {
            Some(env::current_exe().ok()?.with_file_name(CARRIED_ETCD_NAME))
                .filter(|it| it.exists())
        };
        let path = config.takeover.etcd.clone().or_else(beside_this_binary)?;
        let switch_failure = env::var(SWITCH_FAILED_VARIABLE).ok();
        Some(Self(CarrierSetup {
            config: contents::with_default_data_dir(config),
            etcd: EtcdBinary { path },
            flags_refusal,
            switch_failure,
        }))
    }

    /// Runs etcd or Urd, and switches between them, until a signal or until the program ends.
    pub fn run(mut self, serve: steps::Serve<'_>) -> Result<ExitCode, CarrierError> {
        let stop = Stop::on_signals().map_err(SystemError::Signals)?;
        apart::check(&self.0.config)?;
        // Data converted while etcd was running. Urd's startup completes the conversion.
        let mut converted_data = None;
        let mut initiative = None;
        if let Some(data_dir_lock) = self.lock_for_etcd(&stop)? {
            // An etcd that cannot run fails at its start.
            let version = self.0.etcd.version().unwrap_or_default();
            let release = &mut self.0.config.takeover.etcd_release;
            *release = version.parse().ok().or(*release);
            match with_etcd::run(&self.0, version, &stop)? {
                EtcdEnd::Ended(code) => return Ok(code),
                EtcdEnd::Killed(converted, reason) => {
                    converted_data = Some(*converted);
                    initiative = (reason == Reason::NoMajority).then_some(Initiative::ResumeRevert);
                }
            }
            // Urd's startup locks the data directory again.
            drop(data_dir_lock);
        }
        // Urd has to run now, which it cannot with flags that only etcd accepts.
        if let Some(refusal) = self.0.flags_refusal.take() {
            return Err(CarrierError::Flags(refusal));
        }
        let takes_over = converted_data.is_some();
        let revert_watch = with_urd::RevertWatch::new(&self.0, &stop, initiative);
        match steps::run_with(&self.0.config, &stop, converted_data, &|member, manager| {
            revert_watch.start(member.claim.identity.ids(), &member.publication);
            serve(member, manager)
        }) {
            // The take-over has failed and left etcd's data, so a new process runs etcd again.
            Err(error) if takes_over && self.has_data_of_etcd() => restart(&stop, Some(&error)),
            Err(error) => Err(error.into()),
            Ok(()) => match revert_watch.decided_switch() {
                // Urd has stopped for an order to switch back: convert the data, and restart the
                // process to run etcd.
                Some(committed_term) if !stop.is_signalled() => {
                    let revert_result = with_urd::revert(&self.0.config, committed_term);
                    restart(&stop, revert_result.as_ref().err().map(|error| error as _))
                }
                _ => Ok(apart::check(&self.0.config).map(|()| ExitCode::SUCCESS)?),
            },
        }
    }

    /// Locks the data directory if the member has to run etcd. `None` if it has to run Urd. The
    /// files decide, or else the peers.
    fn lock_for_etcd(&mut self, stop: &Stop) -> Result<Option<DataDir>, RunError> {
        let config = &mut self.0.config;
        // Use etcd's default directory, unless Urd's exists.
        if !config.is_data_dir_given && !config.data_dir.exists() {
            config.data_dir = format!("{}.etcd", config.name).into();
        }
        let data_dir = steps::lock_data_dir(config, stop)?;
        in_place::finish_interrupted(config)?;
        // A new etcd would delete a log of Urd that it finds in its way.
        let has_files_of_urd = data_dir.old_layout().is_some()
            || config.state_dir().exists()
            || has_log(&config.log_dir());
        let program = if contents::is_of_etcd(config, &data_dir) {
            MemberProgram::Etcd
        } else if has_files_of_urd {
            MemberProgram::Urd
        } else {
            peers::program_of_newcomer(config)
        };
        match program {
            MemberProgram::Etcd => Ok(Some(data_dir)),
            MemberProgram::Urd => Ok(None),
        }
    }

    fn has_data_of_etcd(&self) -> bool {
        DataDir::open(&self.0.config.data_dir)
            .is_ok_and(|it| contents::is_of_etcd(&self.0.config, &it))
    }
}

/// Replaces this process by a new one, which runs etcd or Urd, as the data directory decides.
/// `failure` is the error of a switch, which the new process then does not try again. After a stop
/// signal, returns instead.
fn restart(stop: &Stop, failure: Option<&dyn std::error::Error>) -> Result<ExitCode, CarrierError> {
    let mut command = process::again();
    if let Some(error) = failure {
        tracing::error!("the switch has failed, and the member continues as before: {error}");
        command.env(SWITCH_FAILED_VARIABLE, error.to_string());
    }
    if stop.is_signalled() {
        return Ok(ExitCode::SUCCESS);
    }
    process::wait_for_last_lines();
    Err(CarrierError::Restart(command.exec()))
}
