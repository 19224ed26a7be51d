//! Gets a diagnosis from the member that sees the most.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures_util::future::join_all;
use serde::Deserialize;
use serde_json::Value;
use urd_base::diagnosis::{self, Check, DiagnosedMember, Diagnosis, Finding};
use urd_client::get::send_once;
use urd_client::http1::HttpRequest;
use urd_tools::login::ClientCredentials;
use urd_tools::tls::first_cause;

use crate::go::GoDuration;
use crate::v3::client::Client;

#[derive(Clone, Default)]
pub(super) struct Answer {
    /// Empty if no member has given a diagnosis.
    pub(super) endpoint: String,
    pub(super) diagnosis: Diagnosis,
    /// The whole response, for a bundle.
    pub(super) document: Value,
}

enum NoAnswer {
    Unreachable(String),
    /// Something responds, such as etcd, a proxy or an earlier release.
    Unsupported(String),
}

pub(super) struct Inquiry<'a> {
    pub(super) client: &'a Client,
    pub(super) timeout: Duration,
    pub(super) wants_bundle: bool,
}

impl Inquiry<'_> {
    pub(super) async fn run(&self) -> Answer {
        let endpoints = self.client.endpoints();
        let (mut answers, mut unreachable, mut notes) = (Vec::new(), Vec::new(), Vec::new());
        for outcome in join_all(endpoints.iter().map(|it| self.ask(it))).await {
            match outcome {
                Ok(answer) => answers.push(answer),
                Err(NoAnswer::Unreachable(reason)) => unreachable.push(reason),
                Err(NoAnswer::Unsupported(reason)) => notes.push(reason),
            }
        }
        // To a member that is cut off, the quorum looks lost. An operator who acted on that alone
        // would split the cluster.
        let is_conclusive = |it: &Diagnosis| it.has_leader && !it.finds(Check::History);
        if !answers.iter().any(|it| is_conclusive(&it.diagnosis))
            && let Some(Answer { diagnosis, .. }) =
                answers.iter().find(|it| it.diagnosis.is_complete)
        {
            let others = diagnosis.members.iter().filter(|it| it.id != diagnosis.member);
            let urls = others.flat_map(|it| &it.client_urls).filter(|url| !endpoints.contains(url));
            let more = join_all(urls.map(|url| self.ask_if_in(&diagnosis.cluster, url))).await;
            answers.extend(more.into_iter().flatten());
        }
        answers.sort_by_key(|it| (!it.diagnosis.has_leader, !it.diagnosis.is_complete));
        let mut best = answers.first().cloned().unwrap_or_default();
        best.diagnosis.findings.extend(other_clusters(&answers));
        answers.retain(|it| it.diagnosis.cluster == best.diagnosis.cluster);
        correct_for_partition(&mut best.diagnosis, &answers);
        describe_sides(&mut best.diagnosis, &answers);
        if !unreachable.is_empty() {
            best.diagnosis
                .findings
                .push(silent_endpoints(unreachable.len() == endpoints.len()).because(unreachable));
        }
        best.diagnosis.notes.extend(notes);
        best
    }

    async fn ask(&self, endpoint: &str) -> Result<Answer, NoAnswer> {
        let query = if self.wants_bundle { "?bundle" } else { "" };
        let authorization = match self.client.credentials() {
            ClientCredentials::Password { user, password } => {
                let password = password.reveal().trim_end_matches(['\r', '\n']);
                Some(format!("Basic {}", BASE64.encode(format!("{user}:{password}"))))
            }
            ClientCredentials::Token(token) => Some(token.reveal().to_owned()),
            ClientCredentials::None | ClientCredentials::PasswordFile { .. } => None,
        };
        self.get(endpoint, query, authorization).await
    }

    /// The address of a lost member may have another owner by now, who must not get the password.
    async fn ask_if_in(&self, cluster: &str, url: &str) -> Option<Answer> {
        self.get(url, "?brief", None).await.ok().filter(|it| it.diagnosis.cluster == cluster)?;
        self.ask(url).await.ok()
    }

    async fn get(
        &self,
        endpoint: &str,
        query: &str,
        authorization: Option<String>,
    ) -> Result<Answer, NoAnswer> {
        let mut request = HttpRequest::new("GET", &format!("{}{query}", diagnosis::PATH));
        request.headers.extend(authorization.map(|value| ("Authorization", value)));
        let unreachable = |reason: String| NoAnswer::Unreachable(format!("{endpoint}: {reason}"));
        let connector = self.client.connector(endpoint).map_err(unreachable)?;
        let response = tokio::time::timeout(self.timeout, send_once(connector, &request)).await;
        let response = response
            .map_err(|_| unreachable(format!("no response within {}", GoDuration(self.timeout))))?;
        let response = response.map_err(|error| {
            use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
            let is_hangup = matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof);
            unreachable(
                first_cause(&error)
                    + if is_hangup { self.client.advice_on_tls(endpoint) } else { "" },
            )
        })?;
        let document: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        match Diagnosis::deserialize(&document) {
            Ok(diagnosis) if response.status == 200 => {
                Ok(Answer { endpoint: endpoint.to_owned(), diagnosis, document })
            }
            _ => Err(NoAnswer::Unsupported(format!(
                "{endpoint} gave no diagnosis (HTTP status {}). Use the client URL of a member \
                 that runs Urd 0.4 or later",
                response.status
            ))),
        }
    }
}

fn other_clusters(answers: &[Answer]) -> Option<Finding> {
    let known = || answers.iter().filter(|it| !it.diagnosis.cluster.is_empty());
    let first = &known().next()?.diagnosis.cluster;
    known().any(|it| it.diagnosis.cluster != *first).then(|| {
        Check::Endpoint
            .finds("The endpoints belong to different clusters")
            .because(
                known().map(|it| format!("{} is in cluster {}", it.endpoint, it.diagnosis.cluster)),
            )
            .advise("Correct --endpoints. If they should be one cluster, stop all writes first")
    })
}

/// Members cannot tell a partition from a crash, but this client may reach both sides.
fn correct_for_partition(best: &mut Diagnosis, answers: &[Answer]) {
    let voters = || best.members.iter().filter(|it| !it.is_learner);
    let running = voters().filter(|voter| answers.iter().any(|it| it.diagnosis.member == voter.id));
    if !best.has_leader && running.count() <= voters().count() / 2 || best.finds(Check::History) {
        return;
    }
    for Answer { endpoint, diagnosis, .. } in
        answers.iter().filter(|it| it.diagnosis.finds(Check::Quorum))
    {
        let name = member_name(&best.members, &diagnosis.member);
        let is_refuted = |it: &mut Finding| it.absent_member.as_ref() == Some(&diagnosis.member);
        let finding = Check::Network
            .finds(format!("{name} is running, but is cut off from a quorum"))
            .because([format!("it responds at {endpoint}, and has no leader")])
            .because(best.findings.extract_if(.., is_refuted).flat_map(|it| it.evidence))
            .advise("Check the firewalls, DNS and peer certificates between the members");
        best.findings.iter_mut().for_each(|it| it.steps.retain(|step| !step.is_last_resort));
        best.findings.insert(0, finding);
    }
}

/// Members with different histories exchange no reports, so only a client can compare their data.
fn describe_sides(best: &mut Diagnosis, answers: &[Answer]) {
    let sides = answers.iter().map(|it| &it.diagnosis).filter(|it| it.is_complete);
    let unseen = best.members.iter().filter(|it| sides.clone().all(|side| side.member != it.id));
    let unseen =
        unseen.map(|it| format!("{} was not compared: add its client URL to --endpoints", it.name));
    let lines = sides.clone().map(|Diagnosis { member, keys, revision, has_leader, .. }| {
        let name = member_name(&best.members, member);
        let state = if *has_leader { "serving" } else { "not serving" };
        format!("{name} is {state}; keys: {keys}; revision: {revision}")
    });
    if let Some(finding) = best.findings.iter_mut().find(|it| it.check == Check::History.name()) {
        finding.evidence.splice(..0, lines.chain(unseen));
    }
}

fn member_name<'a>(members: &'a [DiagnosedMember], id: &'a str) -> &'a str {
    members.iter().find(|it| it.id == id).map_or(id, |it| &it.name)
}

fn silent_endpoints(are_all_silent: bool) -> Finding {
    let summary =
        if are_all_silent { "No endpoint responds" } else { "Some endpoints do not respond" };
    Check::Endpoint.finds(summary).down_if(are_all_silent)
        .advise("Check --endpoints and the TLS flags, and list all members there: the others may be working")
        .run("On the member's host, see whether it runs; with systemd", "systemctl status urd")
        .advise(
            "A new member that waits for its peers responds only at its --listen-metrics-urls, \
             and so does one that is opening its data. Try that address, or read its log",
        )
}
