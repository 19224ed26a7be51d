//! Runs the agent beside Urd, stops Urd after an order for etcd, and converts the data back.

use std::sync::{Arc, OnceLock};
use std::thread::sleep;
use std::time::Instant;

use urd_api::shard::Publication;
use urd_base::identity::MemberIdentity;
use urd_base::ids::Term;
use urd_config::Config;
use urd_documents::takeover::{MemberProgram, SwitchOrder, TakeoverCheck, TakeoverReport};
use urd_store::View;
use urd_system::stop::{POLL_INTERVAL, Stop};

use super::agent::{Agent, SWITCH_DELAY, pause_after};
use super::checks;
use super::decision::{Advice, Initiative};
use super::etcd_size::{EtcdSize, Measurement};
use super::session::LocalReport;
use super::setup::CarrierSetup;
use crate::in_place::revert::{self, Revert, RevertOptions, RevertedMember};
use crate::{apart, steps};

/// The text that failed probes show while the data are converted back.
const STATUS: &str = "converting the data back for etcd";

/// Waits for an order to switch back to etcd.
#[derive(Clone)]
pub(super) struct RevertWatch {
    setup: CarrierSetup,
    stop: Stop,
    initiative: Option<Initiative>,
    /// The agent's `committed_term` at the switch. Set before Urd is stopped, and read by the
    /// main thread afterwards.
    decided_switch: Arc<OnceLock<Term>>,
}

impl RevertWatch {
    pub(super) fn new(setup: &CarrierSetup, stop: &Stop, initiative: Option<Initiative>) -> Self {
        Self {
            setup: setup.clone(),
            stop: stop.clone(),
            initiative,
            decided_switch: Arc::default(),
        }
    }

    pub(super) fn start(&self, identity: MemberIdentity, publication: &Arc<Publication>) {
        let watch = self.clone();
        let publication = Arc::clone(publication);
        let run = move || watch.run(identity, &publication);
        if let Err(error) = urd_base::thread::spawn("urd-takeover", run) {
            tracing::warn!(%error, "this member will not report to `urdctl takeover`");
        }
    }

    pub(super) fn decided_switch(&self) -> Option<Term> {
        self.decided_switch.get().copied()
    }

    /// The agent's loop. Stops Urd when it is time to switch.
    fn run(&self, identity: MemberIdentity, publication: &Publication) {
        let etcd_version = self.setup.etcd.version();
        let mut agent = Agent::new(&self.setup.config, self.initiative);
        let mut etcd_size = EtcdSize::default();
        let mut ordered_at = None;
        while !self.stop.must_stop() {
            let view = publication.load().view.clone();
            // The store is not open yet, or still waits for its first snapshot.
            if view.members().is_empty() {
                sleep(POLL_INTERVAL);
                continue;
            }
            // The only preparation is to measure the data again, since they may have grown.
            let Some(size) = etcd_size.poll(&view, ordered_at) else {
                sleep(POLL_INTERVAL);
                continue;
            };
            let is_prepared = ordered_at.is_some_and(|at| size.began_at >= at);
            let advice = agent.poll_cluster(self.local_report(
                identity,
                view,
                &etcd_version,
                size,
                is_prepared,
            ));
            ordered_at =
                (advice == Advice::Prepare).then(|| ordered_at.unwrap_or_else(Instant::now));
            if advice == Advice::Stop {
                apart::record(&self.setup.config);
                return self.stop.request();
            }
            if let Advice::Switch(reason) = advice {
                // Let Urd run until the other members have reached the same decision.
                sleep(SWITCH_DELAY);
                tracing::info!(?reason, "stopping to switch back to etcd");
                self.decided_switch.get_or_init(|| agent.committed_term);
                // All members first end their clients' requests, and go on until each knows that
                // its whole log is committed.
                self.stop.request_drain();
                sleep(self.setup.config.election_timeout);
                return self.stop.request();
            }
            sleep(pause_after(advice));
        }
    }

    /// `etcd_version` is the carried etcd's version, or its reason for rejecting the flags.
    fn local_report(
        &self,
        identity: MemberIdentity,
        view: View,
        etcd_version: &Result<String, String>,
        size: Measurement,
        is_prepared: bool,
    ) -> LocalReport {
        // etcd would get the arguments of this process, and remove all other members.
        let flags_outcome = if self.setup.config.force_new_cluster {
            Err("restart this member without --force-new-cluster".to_owned())
        } else {
            etcd_version.clone().map(|it| format!("the carried etcd {it} accepts them"))
        };
        let mut checks = vec![
            TakeoverCheck::new("flags", flags_outcome),
            checks::space_for_etcd(&self.setup.config, size.bytes),
            checks::data_for_etcd(&view, etcd_version.as_deref().unwrap_or_default()),
        ];
        checks.extend(checks::last_switch(self.setup.switch_failure.as_deref()));
        let urd_version = env!("CARGO_PKG_VERSION").to_owned();
        LocalReport {
            identity,
            members: view.members().to_vec(),
            report: TakeoverReport {
                is_prepared,
                ..TakeoverReport::new(MemberProgram::Urd, urd_version, checks)
            },
            applied_term: view.term().0,
            orders: view.auth().roles().filter_map(|it| SwitchOrder::of_role(it.name())).collect(),
        }
    }
}

/// Converts the data of the stopped member back to etcd's files, including any v2 keys (`has_v2`).
/// If its log has entries that only Urd can commit, changes nothing and returns `Ok`, so that the
/// next process runs Urd once more.
pub(super) fn revert(config: &Config, committed_term: Term) -> Result<(), revert::RevertError> {
    tracing::info!("{STATUS}");
    let _probes = steps::answer_probes(config, STATUS);
    let (_lock, member) = RevertedMember::read(config)?;
    // A leader of `committed_term` or later has committed an entry. If this log ends in an earlier
    // term, that happened without this member. The others then have all acknowledged writes, so
    // uncommitted entries can be dropped.
    let options =
        RevertOptions { has_v2: true, drops_uncommitted: committed_term > member.last_term() };
    match Revert::new(&config.data_dir, config.wal_dir.as_deref()).run(member, options) {
        Ok(kept_urd_dir) => {
            tracing::info!(kept = %kept_urd_dir.display(), "the data directory was converted back to etcd's format")
        }
        Err(revert::RevertError::Uncommitted(index)) => {
            tracing::warn!(index, "an entry may be uncommitted: starting Urd again to settle it");
        }
        Err(error) => return Err(error),
    }
    Ok(())
}
