//! Runs the carried etcd until it ends, or until the switch to Urd. The main thread converts, and
//! another runs the agent.

use std::process::ExitCode;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use urd_base::mutex::Mutex;
use urd_config::Config;
use urd_documents::takeover::{MemberProgram, TakeoverCheck, TakeoverReport};
use urd_system::stop::{POLL_INTERVAL, Stop};

use super::agent::{Agent, SWITCH_DELAY, delayed_warnings, pause_after};
use super::checks;
use super::converter::Converter;
use super::decision::{Advice, Initiative, Reason};
use super::members::MemberList;
use super::session::LocalReport;
use super::setup::{CarrierError, CarrierSetup};
use crate::in_place::ahead::{ConversionProgress, LiveConversion};
use crate::{apart, in_place};

/// Interval at which certificates are checked again after they have passed.
const CERTIFICATES_INTERVAL: Duration = Duration::from_secs(600);

pub(super) enum EtcdEnd {
    Ended(ExitCode),
    /// etcd was killed for the switch to Urd.
    Killed(Box<LiveConversion>, Reason),
}

/// The state that the two threads share.
struct Shared {
    /// `None` until etcd has written its files.
    local_report: Option<LocalReport>,
    advice: Advice,
}

pub(super) fn run(
    setup: &CarrierSetup,
    etcd_version: String,
    stop: &Stop,
) -> Result<EtcdEnd, CarrierError> {
    let config = &setup.config;
    let etcd_error = |source| CarrierError::Etcd { path: setup.etcd.path.clone(), source };
    let (members, log_check) = match in_place::members_of_etcd(config, stop) {
        Ok(members) => (members, Ok("Urd can replay it".to_owned())),
        Err(error) => (Vec::new(), Err(error.to_string())),
    };
    if stop.must_stop() {
        return Ok(EtcdEnd::Ended(ExitCode::SUCCESS));
    }
    tracing::info!(
        path = %setup.etcd.path.display(),
        version = etcd_version,
        "running the carried etcd until `urdctl takeover`"
    );
    let child = setup.etcd.start().map_err(etcd_error)?;
    let mut checks = vec![
        checks::flags(config, setup.flags_refusal.as_deref()),
        TakeoverCheck::new("log", log_check),
    ];
    checks.extend(checks::last_switch(setup.switch_failure.as_deref()));
    for check in checks.iter().filter(|check| !check.has_passed) {
        tracing::warn!(check = check.name, "this member cannot switch to Urd: {}", check.text);
    }
    let report = TakeoverReport::new(MemberProgram::Etcd, etcd_version, checks);

    // This thread sets `local_report`, and the agent's thread sets `advice`.
    let shared = Arc::new(Mutex::new(Shared { local_report: None, advice: Advice::Stay }));
    let run_agent = {
        let config = config.clone();
        let shared = Arc::clone(&shared);
        let delay = config.takeover.after.filter(|_| !in_place::has_run_urd(&config));
        let agent = Agent::new(&config, delay.map(Initiative::TakeOverAfter));
        move || advise(&config, agent, MemberList::new(members), &shared)
    };
    urd_base::thread::spawn("urd-takeover", run_agent).map_err(etcd_error)?;
    let mut converter = Converter::new(config, report);
    loop {
        if let Some(code) = child.try_exit_code() {
            return Ok(EtcdEnd::Ended(code));
        }
        let advice = shared.lock().advice;
        if advice == Advice::Stop {
            apart::record(config);
            child.kill().map_err(etcd_error)?;
            return Err(apart::refusal(config).into());
        }
        if let Advice::Switch(reason) = advice
            && !stop.must_stop()
            && let Some(converted_data) = converter.take_if_caught_up()
        {
            tracing::info!(?reason, "killing etcd to switch to Urd");
            child.kill().map_err(etcd_error)?;
            return Ok(EtcdEnd::Killed(Box::new(converted_data), reason));
        }
        let is_switch_ordered = matches!(advice, Advice::Prepare | Advice::Switch(_));
        let progress = converter.step(&child, is_switch_ordered);
        shared.lock().local_report = converter.local_report(is_switch_ordered);
        if progress == ConversionProgress::Idle {
            sleep(if is_switch_ordered { POLL_INTERVAL / 10 } else { POLL_INTERVAL });
        }
    }
}

/// The agent's loop. Returns once the advice is to switch.
fn advise(config: &Config, mut agent: Agent, mut members: MemberList, shared: &Mutex<Shared>) {
    let mut certificate_check: Option<(TakeoverCheck, Instant)> = None;
    let mut member_warnings = delayed_warnings();
    loop {
        let Some(mut local) = shared.lock().local_report.clone() else {
            sleep(POLL_INTERVAL);
            continue;
        };
        // A prepared member must not wait for anything but the others.
        if !local.report.is_prepared
            && let Err(reason) = members.refresh(config, local.identity.member)
            && members.members.is_empty()
        {
            if member_warnings.admit() {
                tracing::warn!("cannot list the members at this member's peer URL: {reason}");
            }
            sleep(POLL_INTERVAL);
            continue;
        }
        local.members.clone_from(&members.members);
        // Repeat a failed check at once. Repeat a passed one at intervals, unless the member is
        // about to switch (`is_prepared`).
        certificate_check.take_if(|(check, checked_at)| {
            !check.has_passed
                || checked_at.elapsed() >= CERTIFICATES_INTERVAL && !local.report.is_prepared
        });
        let (check, _) = certificate_check.get_or_insert_with(|| {
            (checks::certificates(config, local.identity, &local.members), Instant::now())
        });
        local.report.checks.push(check.clone());
        let advice = agent.poll_cluster(local);
        if let Advice::Switch(_) = advice {
            // Let etcd run until the other members have reached the same decision.
            sleep(SWITCH_DELAY);
            shared.lock().advice = advice;
            return;
        }
        shared.lock().advice = advice;
        sleep(pause_after(advice));
    }
}
