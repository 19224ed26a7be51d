//! Runs the agent beside Urd, stops Urd after an order for etcd, and converts the data back.

use std::sync::{Arc, OnceLock};
use std::thread::sleep;

use urd_api::shard::Publication;
use urd_base::identity::MemberIdentity;
use urd_base::ids::Revision;
use urd_base::takeover::{MemberProgram, TakeoverCheck, TakeoverReport};
use urd_config::Config;
use urd_system::stop::{POLL_INTERVAL, Stop};

use super::agent::{Advice, Agent, GRACE, Switch};
use super::checks;
use super::session::LocalReport;
use super::setup::CarrierSetup;
use crate::start;
use crate::takeover::back::{self, Revert, RevertOptions, RevertedMember};

/// The text that failed probes show while the data are converted back.
const STATUS: &str = "converting the data back for etcd";

/// Waits for an order to switch back to etcd.
#[derive(Clone)]
pub(super) struct RevertWatch {
    setup: CarrierSetup,
    stop: Stop,
    switch: Arc<OnceLock<Switch>>,
}

impl RevertWatch {
    pub(super) fn new(setup: &CarrierSetup, stop: &Stop) -> Self {
        Self { setup: setup.clone(), stop: stop.clone(), switch: Arc::default() }
    }

    /// Starts the thread that waits for an order to switch back to etcd.
    pub(super) fn start(&self, identity: MemberIdentity, publication: &Arc<Publication>) {
        let watch = self.clone();
        let publication = Arc::clone(publication);
        let run = move || watch.run(identity, &publication);
        if let Err(error) = urd_base::thread::spawn("urd-takeover", run) {
            tracing::warn!(%error, "this member will not report to `urdctl takeover`");
        }
    }

    /// The decision for which Urd has stopped, if any.
    pub(super) fn switch(&self) -> Option<Switch> {
        self.switch.get().copied()
    }

    /// Publishes this member's report and reads the cluster's order in a loop. Stops Urd when it is time to switch back to etcd.
    fn run(&self, identity: MemberIdentity, publication: &Publication) {
        let config = &self.setup.config;
        let version = self.setup.etcd.version();
        let mut agent = Agent::new(config);
        let mut advice = Advice::Stay;
        while !self.stop.is_set() {
            let local = self.local(identity, publication, &version, advice == Advice::Prepare);
            if local.members.is_empty() {
                sleep(POLL_INTERVAL);
                continue;
            }
            advice = agent.round(&local);
            if let Advice::Switch(switch) = advice {
                sleep(GRACE);
                tracing::info!("stopping to switch back to etcd");
                self.switch.get_or_init(|| switch);
                // All members first end their clients' requests, and go on until each knows that its whole log is committed.
                self.stop.request_drain();
                sleep(config.election_timeout);
                return self.stop.request();
            }
            sleep(advice.pause());
        }
    }

    /// The member's state, with the checks of whether it could switch back to etcd. `version` is that of the carried etcd, or why
    /// it refuses the flags. `is_prepared` says whether the member has read the order, and waits only for the others.
    fn local(
        &self,
        identity: MemberIdentity,
        publication: &Publication,
        version: &Result<String, String>,
        is_prepared: bool,
    ) -> LocalReport {
        let published = publication.load();
        let view = &published.view;
        let accepts = version.clone().map(|it| format!("the carried etcd {it} accepts them"));
        let mut checks = vec![
            TakeoverCheck::new("flags", accepts),
            checks::space_for_etcd(&self.setup.config, published.sizes.bytes_in_use),
            checks::data_for_etcd(view, version.as_deref().unwrap_or_default()),
        ];
        checks.extend(checks::last_switch(self.setup.failure.as_deref()));
        let version = env!("CARGO_PKG_VERSION").to_owned();
        LocalReport {
            identity,
            members: view.members().iter().cloned().collect(),
            report: TakeoverReport {
                is_prepared,
                ..TakeoverReport::new(MemberProgram::Urd, version, checks)
            },
            spent: Revision(0),
        }
    }
}

/// Converts the data of the stopped member back, unless its log has entries that only Urd can commit. It then runs Urd once more.
pub(super) fn revert(config: &Config, switch: Switch) -> Result<(), back::Error> {
    tracing::info!("{STATUS}");
    let _probes = start::answer_probes(config, STATUS);
    let (_lock, member) = RevertedMember::read(config)?;
    // A leader of a later term has committed without this member, so it has all acknowledged writes.
    let options =
        RevertOptions { has_v2: true, drops_uncommitted: switch.served > member.last_term() };
    match Revert::new(&config.data_dir, config.wal_dir.as_deref()).run(member, options) {
        Ok(kept) => tracing::info!(?kept, "the data directory is etcd's again"),
        Err(back::Error::Uncommitted(index)) => {
            tracing::warn!(index, "an entry may be uncommitted: starting Urd again to settle it");
        }
        Err(error) => return Err(error),
    }
    Ok(())
}
