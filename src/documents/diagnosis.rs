//! The document at [`PATH`], in which a member says what is wrong with its cluster.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use urd_base::link::LinkCause;

pub const PATH: &str = "/diagnosis";
/// A client offers this ALPN protocol besides HTTP/1.1 if it will request [`PATH`]. It is never
/// chosen, but lets a starting member recognize the connection before the TLS handshake. The
/// slash keeps it from matching a host name.
pub const ALPN_HINT: &[u8] = b"urd/diagnosis";
/// The longest time that a member waits for the others before it gives a full diagnosis.
pub const DURATION_MAX: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Diagnosis {
    /// The ids are empty until the member has opened its data.
    pub cluster: String,
    pub member: String,
    pub has_leader: bool,
    /// False if only this member's public state was checked.
    pub is_complete: bool,
    /// Of this member's own data, and 0 for a guest.
    pub keys: u64,
    pub revision: i64,
    /// Empty for a guest.
    pub members: Vec<DiagnosedMember>,
    /// The most severe first.
    pub findings: Vec<Finding>,
    /// What could not be checked.
    pub notes: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DiagnosedMember {
    pub id: String,
    pub name: String,
    pub client_urls: Vec<String>,
    pub is_leader: bool,
    pub is_learner: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Writes fail.
    Down,
    Degraded,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Finding {
    /// The name of a [`Check`]. Later releases may add some.
    pub check: String,
    pub severity: Severity,
    pub summary: String,
    /// The id of the member that seems to be down, for [`Check::Member`].
    pub absent_member: Option<String>,
    /// Why its peers cannot reach that member.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub link_causes: Vec<LinkCause>,
    pub evidence: Vec<String>,
    pub steps: Vec<Step>,
    pub page: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Step {
    pub text: String,
    /// Operators paste this into a shell, so it never has a name that a user has chosen.
    pub command: Option<String>,
    /// The step gives up on missing members, and so is harmful if they turn out to be running.
    pub is_last_resort: bool,
}

macro_rules! checks {
    ($($check:ident $name:literal $page:literal)+) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Check {
            $($check,)+
        }

        impl Check {
            pub const ALL: &[Self] = &[$(Self::$check,)+];

            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$check => $name,)+
                }
            }

            /// The runbook in the manual.
            #[must_use]
            pub fn page(self) -> &'static str {
                match self {
                    $(Self::$check => concat!("docs/operating/", $page),)+
                }
            }
        }
    };
}

checks! {
    Endpoint "endpoint" "runbooks.md#no-endpoint-responds"
    Quorum "quorum" "recovery.md#recover-from-quorum-loss"
    Leader "leader" "runbooks.md#no-leader"
    Elections "elections" "runbooks.md#the-leader-changes-often"
    History "history" "recovery.md#resolve-conflicting-histories"
    Member "member" "runbooks.md#a-member-is-down"
    Startup "startup" "runbooks.md#a-member-does-not-finish-starting"
    Refusal "refusal" "runbooks.md#a-member-refuses-requests"
    Source "source" "runbooks.md#a-standby-has-a-problem-with-its-source"
    Network "network" "runbooks.md#members-cannot-reach-each-other"
    Lag "lag" "runbooks.md#a-member-lags"
    SlowDisk "slow-disk" "runbooks.md#a-slow-disk"
    SlowWrites "slow-writes" "runbooks.md#writes-are-slow"
    SlowNetwork "slow-network" "runbooks.md#the-network-is-slow"
    Requests "requests" "runbooks.md#requests-fail"
    Connections "connections" "runbooks.md#file-descriptors-are-running-out"
    FullDisk "full-disk" "runbooks.md#a-full-disk"
    Damage "damage" "runbooks.md#damaged-files"
    Repaired "repaired" "runbooks.md#damaged-files"
    Corruption "corruption" "runbooks.md#the-corrupt-alarm"
    Quota "quota" "runbooks.md#the-quota-is-full"
    Compaction "compaction" "runbooks.md#history-is-never-compacted"
    Version "version" "runbooks.md#members-run-different-versions"
    Settings "settings" "runbooks.md#members-have-different-settings"
    Certificate "certificate" "runbooks.md#a-certificate-expires"
    Clock "clock" "runbooks.md#clocks-differ"
    Backup "backup" "runbooks.md#backups-are-missing-or-old"
    Audit "audit" "runbooks.md#the-audit-log-loses-lines"
}

impl Check {
    /// A finding with the severity [`Severity::Degraded`].
    pub fn finds(self, summary: impl Into<String>) -> Finding {
        Finding {
            check: self.name().to_owned(),
            severity: Severity::Degraded,
            summary: summary.into(),
            absent_member: None,
            link_causes: Vec::new(),
            evidence: Vec::new(),
            steps: Vec::new(),
            page: self.page().to_owned(),
        }
    }
}

impl Diagnosis {
    #[must_use]
    pub fn finds(&self, check: Check) -> bool {
        self.findings.iter().any(|it| it.check == check.name())
    }
}

impl Finding {
    #[must_use]
    pub fn down(self) -> Self {
        Self { severity: Severity::Down, ..self }
    }

    #[must_use]
    pub fn down_if(self, do_writes_fail: bool) -> Self {
        if do_writes_fail { self.down() } else { self }
    }

    #[must_use]
    pub fn because(mut self, evidence: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.evidence.extend(evidence.into_iter().map(Into::into));
        self
    }

    #[must_use]
    pub fn advise(mut self, text: impl Into<String>) -> Self {
        self.steps.push(Step { text: text.into(), command: None, is_last_resort: false });
        self
    }

    #[must_use]
    pub fn run(mut self, text: impl Into<String>, command: impl Into<String>) -> Self {
        self.steps.push(Step {
            text: text.into(),
            command: Some(command.into()),
            is_last_resort: false,
        });
        self
    }

    #[must_use]
    pub fn last_resort(mut self, text: &str, command: Option<String>) -> Self {
        self.steps.push(Step { text: text.to_owned(), command, is_last_resort: true });
        self
    }
}
