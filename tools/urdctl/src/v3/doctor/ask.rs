//! Gets a diagnosis from the member that sees the most.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures_util::future::join_all;
use serde::Deserialize;
use serde_json::Value;
use urd_client::get::send_once;
use urd_client::http1::HttpRequest;
use urd_documents::diagnosis::{self, Check, Diagnosis, Finding};
use urd_tools::login::ClientCredentials;
use urd_tools::tls::first_cause;

use super::reconcile::{Answer, correct_for_tls_errors, reconcile};
use crate::go::GoDuration;
use crate::v3::client::Client;

/// The wait for a member that a working cluster has lost. Its host is probably down.
const ABSENT_MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

enum NoAnswer {
    Unreachable(String),
    /// The connection is accepted, but closed without a response.
    Closed(String),
    /// A process responds, but the TLS handshake fails.
    Rejected(String),
    /// Something responds, such as etcd or a proxy.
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
                Err(NoAnswer::Unreachable(reason) | NoAnswer::Closed(reason)) => {
                    unreachable.push(reason)
                }
                Err(NoAnswer::Rejected(reason)) => rejections.push(reason),
                Err(NoAnswer::Unsupported(reason)) => notes.push(reason),
            }
        }
        let rank =
            |it: &Answer| (!it.diagnosis.has_leader, !it.diagnosis.is_complete, it.is_starting());
        answers.sort_by_key(rank);
        if let Some(Answer { diagnosis, .. }) = answers.iter().find(|it| it.diagnosis.is_complete) {
            for outcome in self.ask_other_members(diagnosis).await {
                match outcome {
                    Ok(answer) => answers.extend(answer),
                    Err(NoAnswer::Rejected(reason)) => rejections.push(reason),
                    Err(_) => {}
                }
            }
            answers.sort_by_key(rank);
        }
        let mut best = answers.first().cloned().unwrap_or_default();
        reconcile(&mut best, answers);
        self.dial_client_urls(&mut best).await;
        if !unreachable.is_empty() {
            best.diagnosis
                .findings
                .push(silent_endpoints(unreachable.len() == endpoints.len()).because(unreachable));
        }
        correct_for_tls_errors(&mut best.diagnosis, !rejections.is_empty());
        if !rejections.is_empty() {
            best.diagnosis.findings.push(rejecting_endpoints().because(rejections));
        }
        best.diagnosis.notes.extend(notes);
        best
    }

    /// To a member that is cut off, the quorum looks lost, and to the others it looks dead. An
    /// operator who acted on one view alone would split the cluster, or remove a running member.
    async fn ask_other_members(
        &self,
        diagnosis: &Diagnosis,
    ) -> Vec<Result<Option<Answer>, NoAnswer>> {
        let is_working = diagnosis.has_leader && !diagnosis.finds(Check::History);
        let is_absent =
            |id| diagnosis.findings.iter().any(|it| it.absent_member.as_ref() == Some(id));
        let others = diagnosis.members.iter().filter(|it| it.id != diagnosis.member);
        let others = others.filter(|it| !is_working || is_absent(&it.id));
        let endpoints = self.client.endpoints();
        let urls = others.flat_map(|it| &it.client_urls).filter(|url| !endpoints.contains(url));
        let ask = async |url: &String| {
            let timeout = if is_working { ABSENT_MEMBER_TIMEOUT } else { self.timeout };
            let brief = Self { timeout, ..*self }.get(url, "?brief", None).await?;
            // The address of a lost member may have another owner by now, who must not get the password.
            if brief.diagnosis.cluster != diagnosis.cluster {
                return Ok(brief.is_starting().then_some(brief));
            }
            Ok(Some(self.complete(brief).await))
        };
        join_all(urls.map(ask)).await
    }

    /// Tries the URLs that clients learn from the member list. If none works, this host may just be
    /// outside the cluster's network.
    async fn dial_client_urls(&self, Answer { endpoint, diagnosis, .. }: &mut Answer) {
        let is_absent =
            |id| diagnosis.findings.iter().any(|it| it.absent_member.as_ref() == Some(id));
        let running =
            diagnosis.members.iter().filter(|it| diagnosis.has_leader && !is_absent(&it.id));
        let urls =
            running.flat_map(|member| member.client_urls.iter().map(move |url| (member, url)));
        let quick = Self { timeout: self.timeout.min(ABSENT_MEMBER_TIMEOUT), ..*self };
        let outcomes = join_all(urls.map(async |(member, url)| {
            let reason = match quick.get(url, "?brief", None).await {
                _ if url == endpoint => return None,
                Ok(answer)
                    if !answer.is_starting() && answer.diagnosis.cluster != diagnosis.cluster =>
                {
                    format!("{url}: it belongs to cluster {}", answer.diagnosis.cluster)
                }
                Ok(_) | Err(NoAnswer::Unsupported(_)) => return None,
                Err(
                    NoAnswer::Unreachable(reason)
                    | NoAnswer::Closed(reason)
                    | NoAnswer::Rejected(reason),
                ) => reason,
            };
            Some(format!("{} advertises {reason}", member.name))
        }))
        .await;
        let failures: Vec<_> = outcomes.iter().flatten().collect();
        if failures.is_empty() {
            return;
        }
        if failures.len() == outcomes.len() {
            let note = "No advertised client URL works from this host, so they were not checked";
            return diagnosis.notes.push(note.to_owned());
        }
        diagnosis.findings.push(
            Check::Endpoint
                .finds("Some advertised client URLs do not work from this host")
                .because(failures)
                .advise("Resolve any other findings about these members first")
                .advise("Check their --advertise-client-urls, --listen-client-urls, certificates and firewalls"),
        );
    }

    /// The brief request shows quickly whether the endpoint responds. The full one takes as long as
    /// the slowest member.
    async fn ask(&self, endpoint: &str) -> Result<Answer, NoAnswer> {
        let brief = match self.get(endpoint, "?brief", None).await {
            Err(NoAnswer::Closed(_)) if self.lacks_tls(endpoint).await => {
                return Err(NoAnswer::Rejected(format!("{endpoint} expects TLS, so use https://")));
            }
            outcome => outcome?,
        };
        Ok(if brief.is_starting() { brief } else { self.complete(brief).await })
    }

    /// A TLS port closes a plain connection just like a load balancer that has no members left.
    async fn lacks_tls(&self, endpoint: &str) -> bool {
        let address = endpoint.strip_prefix("http://").unwrap_or(endpoint);
        !address.contains("://")
            && !address.starts_with("unix")
            && matches!(
                self.get(&format!("https://{address}"), "?brief", None).await,
                Ok(_) | Err(NoAnswer::Rejected(_))
            )
    }

    async fn complete(&self, mut brief: Answer) -> Answer {
        let query = if self.wants_bundle { "?bundle" } else { "" };
        let authorization = match self.client.credentials() {
            ClientCredentials::Password { user, password } => {
                let password = password.reveal().trim_end_matches(['\r', '\n']);
                Some(format!("Basic {}", BASE64.encode(format!("{user}:{password}"))))
            }
            ClientCredentials::Token(token) => Some(token.reveal().to_owned()),
            ClientCredentials::None | ClientCredentials::PasswordFile { .. } => None,
        };
        let patient =
            Self { timeout: self.timeout.saturating_add(diagnosis::DURATION_MAX), ..*self };
        match patient.get(&brief.endpoint, query, authorization).await {
            Ok(answer) => answer,
            Err(
                NoAnswer::Unreachable(reason)
                | NoAnswer::Closed(reason)
                | NoAnswer::Rejected(reason)
                | NoAnswer::Unsupported(reason),
            ) => {
                brief.diagnosis.notes = vec![format!("The full check failed: {reason}")];
                brief
            }
        }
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
            use std::io::ErrorKind::{
                BrokenPipe, ConnectionReset, InvalidData, InvalidInput, UnexpectedEof,
            };
            let cause = first_cause(&error);
            match error.kind() {
                BrokenPipe | ConnectionReset | UnexpectedEof => {
                    let advice = self.client.advice_on_tls(endpoint);
                    NoAnswer::Closed(format!("{endpoint}: {cause}{advice}"))
                }
                InvalidData | InvalidInput => rejected(cause),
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
                 that runs Urd",
                response.status
            ))),
        }
    }
}

fn silent_endpoints(are_all_silent: bool) -> Finding {
    let summary =
        if are_all_silent { "No endpoint responds" } else { "Some endpoints do not respond" };
    Check::Endpoint.finds(summary).down_if(are_all_silent)
        .advise("Check --endpoints and the TLS flags, and list all members there: the others may be working")
        .run("On the member's host, see whether it runs; with systemd", "systemctl status urd")
        .advise(
            "A member that is joining, or is repairing, restoring or converting its data, or has no file \
             descriptors left, responds only at its --listen-metrics-urls. Try that address, or read its log",
        )
}

fn rejecting_endpoints() -> Finding {
    Check::Endpoint
        .finds("A server is running, but the connection to it was rejected")
        .advise(
            "Check the endpoint's port and scheme (http or https), and --cacert, --cert and --key",
        )
        .advise("If these are right, check the server's certificate, and any proxy in front of it")
}
