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

/// The wait for a member that a working cluster has lost. Its host is probably down.
const ABSENT_MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Default)]
pub(super) struct Answer {
    /// Empty if no member has given a diagnosis.
    pub(super) endpoint: String,
    pub(super) diagnosis: Diagnosis,
    /// The whole response, for a bundle.
    pub(super) document: Value,
}

impl Answer {
    /// The member has not opened its data, and so does not know its cluster.
    fn is_starting(&self) -> bool {
        self.diagnosis.cluster.is_empty()
    }
}

enum NoAnswer {
    Unreachable(String),
    /// A process responds, but the TLS handshake fails or it hangs up.
    Rejected(String),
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
        let mut rejections = Vec::new();
        for outcome in join_all(endpoints.iter().map(|it| self.ask(it))).await {
            match outcome {
                Ok(answer) => answers.push(answer),
                Err(NoAnswer::Unreachable(reason)) => unreachable.push(reason),
                Err(NoAnswer::Rejected(reason)) => rejections.push(reason),
                Err(NoAnswer::Unsupported(reason)) => notes.push(reason),
            }
        }
        let rank =
            |it: &Answer| (!it.diagnosis.has_leader, !it.diagnosis.is_complete, it.is_starting());
        answers.sort_by_key(rank);
        if let Some(Answer { diagnosis, .. }) = answers.iter().find(|it| it.diagnosis.is_complete) {
            let more = self.ask_other_members(diagnosis).await;
            answers.extend(more);
            answers.sort_by_key(rank);
        }
        let mut best = answers.first().cloned().unwrap_or_default();
        best.diagnosis.findings.extend(other_clusters(&answers));
        add_starting_members(&mut best, &answers);
        answers.retain(|it| it.diagnosis.cluster == best.diagnosis.cluster);
        correct_for_partition(&mut best.diagnosis, &answers);
        describe_sides(&mut best.diagnosis, &answers);
        if !unreachable.is_empty() {
            best.diagnosis
                .findings
                .push(silent_endpoints(unreachable.len() == endpoints.len()).because(unreachable));
        }
        if !rejections.is_empty() {
            best.diagnosis.findings.push(rejecting_endpoints().because(rejections));
        }
        best.diagnosis.notes.extend(notes);
        best
    }

    /// To a member that is cut off, the quorum looks lost, and to the others it looks dead. An
    /// operator who acted on one view alone would split the cluster, or remove a running member.
    async fn ask_other_members(&self, diagnosis: &Diagnosis) -> Vec<Answer> {
        let is_working = diagnosis.has_leader && !diagnosis.finds(Check::History);
        let is_absent =
            |id| diagnosis.findings.iter().any(|it| it.absent_member.as_ref() == Some(id));
        let others = diagnosis.members.iter().filter(|it| it.id != diagnosis.member);
        let others = others.filter(|it| !is_working || is_absent(&it.id));
        let endpoints = self.client.endpoints();
        let urls = others.flat_map(|it| &it.client_urls).filter(|url| !endpoints.contains(url));
        let ask = async |url: &String| {
            let timeout = if is_working { ABSENT_MEMBER_TIMEOUT } else { self.timeout };
            let brief = Self { timeout, ..*self }.get(url, "?brief", None).await.ok()?;
            // The address of a lost member may have another owner by now, who must not get the password.
            if brief.diagnosis.cluster != diagnosis.cluster {
                return brief.is_starting().then_some(brief);
            }
            if is_working { Some(brief) } else { self.ask(url).await.ok() }
        };
        join_all(urls.map(ask)).await.into_iter().flatten().collect()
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

    async fn get(
        &self,
        endpoint: &str,
        query: &str,
        authorization: Option<String>,
    ) -> Result<Answer, NoAnswer> {
        let mut request = HttpRequest::new("GET", &format!("{}{query}", diagnosis::PATH));
        request.headers.extend(authorization.map(|value| ("Authorization", value)));
        let unreachable = |reason: String| NoAnswer::Unreachable(format!("{endpoint}: {reason}"));
        let rejected = |reason: String| NoAnswer::Rejected(format!("{endpoint}: {reason}"));
        let connector = self.client.connector(endpoint).map_err(rejected)?;
        let response = tokio::time::timeout(self.timeout, send_once(connector, &request)).await;
        let response = response
            .map_err(|_| unreachable(format!("no response within {}", GoDuration(self.timeout))))?;
        let response = response.map_err(|error| {
            use std::io::ErrorKind::{BrokenPipe, ConnectionReset, InvalidData, UnexpectedEof};
            let cause = first_cause(&error);
            match error.kind() {
                BrokenPipe | ConnectionReset | UnexpectedEof => {
                    rejected(cause + self.client.advice_on_tls(endpoint))
                }
                InvalidData => rejected(cause),
                _ => unreachable(cause),
            }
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
    let known = || answers.iter().filter(|it| !it.is_starting());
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

/// To its peers, a member that is opening its data looks dead.
fn add_starting_members(best: &mut Answer, answers: &[Answer]) {
    if best.is_starting() {
        best.diagnosis.findings.clear();
    }
    let Diagnosis { members, findings, .. } = &mut best.diagnosis;
    for Answer { endpoint, diagnosis, .. } in answers.iter().filter(|it| it.is_starting()) {
        let member = members.iter().find(|it| it.client_urls.contains(endpoint));
        if let Some(member) = member {
            findings.retain(|it| it.absent_member.as_ref() != Some(&member.id));
        }
        let evidence = format!("{} responds at {endpoint}", member.map_or("it", |it| &it.name));
        for finding in &diagnosis.findings {
            findings.push(finding.clone().because([&evidence]));
        }
    }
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
        .advise("Check --endpoints, and list all members there: the others may be working")
        .run("On the member's host, see whether it runs; with systemd", "systemctl status urd")
        .advise(
            "A member that is joining, or is repairing, restoring or converting its data, responds only \
             at its --listen-metrics-urls. Try that address, or read its log",
        )
}

fn rejecting_endpoints() -> Finding {
    Check::Endpoint
        .finds("The connection to an endpoint was rejected")
        .advise("Check the endpoint's scheme (http or https), and --cacert, --cert and --key")
        .advise("If these are right, check the server's certificate, and any proxy in front of it")
}
