//! A diagnosis as text, with commands that are ready to paste.

use std::path::{Path, PathBuf};

use serde::Serialize;
use urd_documents::diagnosis::{Diagnosis, Severity};

use crate::options;
use crate::v3::global::Global;

/// The numbers are the exit codes, as for Nagios plugins.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Health {
    Healthy = 0,
    Degraded = 1,
    Down = 2,
    Unknown = 3,
}

impl Health {
    pub(super) fn of(diagnosis: &Diagnosis) -> Self {
        match diagnosis.findings.iter().map(|it| it.severity).min() {
            Some(Severity::Down) => Self::Down,
            _ if !diagnosis.has_leader => Self::Unknown,
            Some(Severity::Degraded) => Self::Degraded,
            None if diagnosis.is_complete => Self::Healthy,
            None => Self::Unknown,
        }
    }
}

/// The directory in which a package or an unpacked release has the manual, if this program is part of
/// one.
pub(super) fn installed_manual() -> Option<PathBuf> {
    let program = std::env::current_exe().ok()?;
    let directory = program.parent()?;
    let places = [directory.parent()?.join("share/doc/urd-tools"), directory.to_owned()];
    places.into_iter().find(|it| it.join("docs/operating").is_dir())
}

pub(super) fn text(diagnosis: &Diagnosis, manual: &Path) -> String {
    let mut lines = vec![match Health::of(diagnosis) {
        Health::Healthy => "The cluster is healthy.".to_owned(),
        Health::Degraded => "The cluster is degraded.".to_owned(),
        Health::Down => "The cluster is down, as far as these endpoints show.".to_owned(),
        Health::Unknown => "The health of the cluster is unknown.".to_owned(),
    }];
    let mut members: Vec<_> = diagnosis
        .members
        .iter()
        .map(|it| match (it.is_leader, it.is_learner) {
            (true, _) => format!("{} (leader)", it.name),
            (_, true) => format!("{} (learner)", it.name),
            _ => it.name.clone(),
        })
        .collect();
    members.sort();
    lines.extend((!members.is_empty()).then(|| format!("Members: {}", members.join(", "))));
    for finding in &diagnosis.findings {
        let severity = if finding.severity == Severity::Down { "DOWN" } else { "DEGRADED" };
        lines.extend([
            String::new(),
            format!("{severity} [{}] {}.", finding.check, finding.summary),
        ]);
        lines.extend(finding.evidence.iter().map(|it| format!("  - {it}")));
        for (number, step) in (1..).zip(&finding.steps) {
            lines.push(format!(
                "  {number}. {}{}",
                step.text,
                if step.command.is_some() { ':' } else { '.' }
            ));
            lines.extend(step.command.iter().map(|it| format!("       {it}")));
        }
        lines.push(format!("  Runbook: {}", manual.join(&finding.page).display()));
    }
    lines.extend(diagnosis.notes.iter().flat_map(|it| [String::new(), format!("Note: {it}.")]));
    // Names and errors come from other machines.
    lines.iter().map(|line| line.replace(char::is_control, "\u{fffd}") + "\n").collect()
}

/// Gives the suggested `urdctl` commands the connection flags of this one, without any password.
pub(super) fn add_connection_flags(diagnosis: &mut Diagnosis, global: &Global, endpoint: &str) {
    // A learner refuses most commands.
    let is_learner = diagnosis.members.iter().any(|it| it.is_learner && it.id == diagnosis.member);
    let leader = diagnosis.members.iter().find(|it| it.is_leader && is_learner);
    let endpoint = leader.and_then(|it| it.client_urls.first()).map_or(endpoint, String::as_str);
    let variables = options::environment();
    let variable = |flag: &str| {
        variables
            .get(&format!("ETCDCTL_{}", flag.to_uppercase().replace('-', "_")))
            .filter(|it| !it.is_empty())
    };
    let user = global.user.as_ref().and_then(|it| it.reveal().split(':').next());
    let mut flags = String::new();
    for (flag, value) in [
        ("endpoints", Some(endpoint).filter(|it| *it != "127.0.0.1:2379")),
        ("cacert", global.cacert.as_deref()),
        ("cert", global.cert.as_deref()),
        ("key", global.key.as_deref()),
        ("user", user),
        ("insecure-skip-tls-verify", global.insecure_skip_tls_verify.then_some("true")),
        ("insecure-transport", (!global.insecure_transport).then_some("false")),
    ] {
        // A flag conflicts with its variable.
        if let (Some(value), None) = (value, variable(flag)) {
            flags += &format!(" --{flag}={}", shell_word(value));
        }
    }
    let assignment = match variable("endpoints") {
        Some(list) if list.split(',').next() != Some(endpoint) => {
            format!("ETCDCTL_ENDPOINTS={} ", shell_word(endpoint))
        }
        _ => String::new(),
    };
    let steps = diagnosis.findings.iter_mut().flat_map(|it| &mut it.steps);
    for command in steps.filter_map(|it| it.command.as_mut()).filter(|it| it.starts_with("urdctl "))
    {
        *command = format!("{assignment}{command}{flags}");
    }
}

fn shell_word(text: &str) -> String {
    if text.chars().all(|it| it.is_ascii_alphanumeric() || "-_./:@".contains(it)) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
