//! Gets a diagnosis from the member that sees the most.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures_util::future::join_all;
use serde::Deserialize;
use serde_json::Value;
use urd_base::diagnosis::{self, Check, Diagnosis, Finding};
use urd_client::get::send_once;
use urd_client::http1::HttpRequest;
use urd_tools::login::ClientCredentials;
use urd_tools::tls::first_cause;

use crate::go::GoDuration;
use crate::v3::client::Client;

#[derive(Default)]
pub(super) struct Answer {
    /// `None` if no member has given a diagnosis.
    pub(super) endpoint: Option<String>,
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
        if !answers.iter().any(|it| it.diagnosis.has_leader)
            && let Some(Answer { diagnosis, .. }) =
                answers.iter().find(|it| it.diagnosis.is_complete)
        {
            let others = diagnosis.members.iter().filter(|it| it.id != diagnosis.member);
            let urls = others.flat_map(|it| &it.client_urls).filter(|url| !endpoints.contains(url));
            let mut more: Vec<_> =
                join_all(urls.map(|url| self.ask(url))).await.into_iter().flatten().collect();
            more.retain(|it| it.diagnosis.cluster == diagnosis.cluster);
            answers.extend(more);
        }
        answers.sort_by_key(|it| (!it.diagnosis.has_leader, !it.diagnosis.is_complete));
        let mut answers = answers.into_iter();
        let mut best = answers.next().unwrap_or_default();
        for other in answers {
            add_other_view(&mut best.diagnosis, other);
        }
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
        let mut request = HttpRequest::new("GET", &format!("{}{query}", diagnosis::PATH));
        let authorization = match self.client.credentials() {
            ClientCredentials::Password { user, password } => {
                let password = password.reveal().trim_end_matches(['\r', '\n']);
                Some(format!("Basic {}", BASE64.encode(format!("{user}:{password}"))))
            }
            ClientCredentials::Token(token) => Some(token.reveal().to_owned()),
            ClientCredentials::None | ClientCredentials::PasswordFile { .. } => None,
        };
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
                Ok(Answer { endpoint: Some(endpoint.to_owned()), diagnosis, document })
            }
            _ => Err(NoAnswer::Unsupported(format!(
                "{endpoint} gave no diagnosis (HTTP status {}). Use the client URL of a member that runs Urd 0.4 or later",
                response.status
            ))),
        }
    }
}

/// Adds what `best` cannot know about a member that only this client reaches.
fn add_other_view(best: &mut Diagnosis, other: Answer) {
    let endpoint = other.endpoint.unwrap_or_default();
    let Diagnosis { cluster, member, has_leader, findings, .. } = other.diagnosis;
    if !cluster.is_empty() && cluster != best.cluster {
        best.findings.push(Check::Endpoint.finds("The endpoints belong to different clusters")
            .because([format!("{endpoint} is in cluster {cluster}, not in {}", best.cluster)])
            .advise("Correct --endpoints. If they should be one cluster, stop the clients' writes, and decide which data to keep"));
    } else if findings.iter().any(|it| it.check == Check::Quorum.name())
        && !has_leader
        && !best.findings.iter().any(|it| it.check == Check::History.name())
    {
        let name = best.members.iter().find(|it| it.id == member).map_or(&member, |it| &it.name);
        best.findings.insert(0, Check::Network.finds(format!("{name} is running, but is cut off from a quorum"))
            .because([format!("it responds at {endpoint}, and has no leader")])
            .advise("Check the firewalls, DNS and peer certificates between the members. Do not remove it, and do not force a new cluster"));
    }
}

fn silent_endpoints(are_all_silent: bool) -> Finding {
    let summary =
        if are_all_silent { "No endpoint responds" } else { "Some endpoints do not respond" };
    Check::Endpoint.finds(summary).down_if(are_all_silent)
        .advise("Check --endpoints and the TLS flags, and list all members there: the others may be working")
        .run("On the member's host, see whether it runs; with systemd", "systemctl status urd")
        .advise("A member that has not opened its data yet responds only at its --listen-metrics-urls, so try that address")
}
