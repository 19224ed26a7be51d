//! Tries a cluster's members in order until one responds.
//!
//! If a connection cannot be made, or a read is interrupted, the next member is tried. An
//! interrupted write is not retried: its outcome is unknown, and the error says so.
//!
//! Error texts begin with a space where etcdctl prints two after `Error:`.

use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::Value;
use urd_tools::http::{self, HttpAnswer, HttpClientError, HttpRequest, Timeouts};
use urd_tools::login::{ClientCredentials, Secret};
use urd_tools::tls::ClientTls;

use super::global::Global;
use crate::failure::Failure;

#[derive(Debug)]
pub(crate) struct Client {
    endpoints: Vec<String>,
    tls: ClientTls,
    authorization: Option<Secret>,
    /// `--timeout`: for connecting to an endpoint, and for a read that the next endpoint could
    /// answer.
    endpoint_timeout: Duration,
    /// When `--total-timeout` ends.
    deadline: Instant,
    debug: bool,
}

/// How long a request waits for its response.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wait {
    UntilTotalTimeout,
    /// As a watch does. Only connecting has a timeout.
    Forever,
}

impl Client {
    /// A client for all members, or with `--no-sync` for the given endpoints.
    pub(crate) fn for_all_members(global: &Global) -> Result<Client, Failure> {
        let mut client = Client::new(global)?;
        if !global.no_sync {
            client.sync_endpoints()?;
        }
        Ok(client)
    }

    /// A client for the endpoints of the flags. `--total-timeout` counts from now, for all its
    /// requests together.
    pub(crate) fn new(global: &Global) -> Result<Client, Failure> {
        let authorization = match global.credentials()? {
            ClientCredentials::Password { user, password } => {
                let encoded_credentials = BASE64.encode(format!("{user}:{}", password.reveal()));
                Some(Secret::from(format!("Basic {encoded_credentials}")))
            }
            _ => None,
        };
        Ok(Client {
            endpoints: global.endpoints()?,
            tls: global.tls()?,
            authorization,
            endpoint_timeout: global.timeout,
            deadline: Instant::now() + global.total_timeout,
            debug: global.debug,
        })
    }

    /// Replaces the endpoints with the client URLs of all members.
    fn sync_endpoints(&mut self) -> Result<(), Failure> {
        let members = self.members().map_err(|failure| failure.set_exit_code(2))?;
        let member_urls: Vec<String> =
            members.iter().flat_map(|member| member.client_urls.clone()).collect();
        if member_urls.is_empty() {
            eprintln!(
                "etcd cluster has no published client endpoints.\nTry '--no-sync' if you want to access non-published client \
                 endpoints({}).",
                self.endpoints.join(",")
            );
            return Err(Failure::with_exit_code(4, " client: no endpoints available"));
        }
        // Of the members' URLs, those that the user gave stay first, so that they are tried first.
        self.endpoints
            .retain(|endpoint| member_urls.iter().any(|url| is_same_endpoint(url, endpoint)));
        for url in member_urls {
            if !self.endpoints.iter().any(|endpoint| is_same_endpoint(&url, endpoint)) {
                self.endpoints.push(url);
            }
        }
        Ok(())
    }

    /// `GET path` at one URL of a member. Returns the response's JSON, whatever its status is.
    pub(crate) fn get_json_at(&self, url: &str, path: &str) -> Result<Value, String> {
        let answer = http::get(url, &self.tls, path).map_err(|error| v2_error_text(&error))?;
        serde_json::from_slice(&answer.body).map_err(|_| "the response is not JSON".to_owned())
    }

    pub(crate) fn members(&self) -> Result<Vec<ListedMember>, Failure> {
        let members = parse_json(&self.call(&HttpRequest::new("GET", "/v2/members"), &[200])?)?;
        Ok(members["members"]
            .as_array()
            .into_iter()
            .flatten()
            .map(ListedMember::from_json)
            .collect())
    }

    /// Sends a request. Fails with the server's error unless the response has one of `statuses`.
    pub(crate) fn call(
        &self,
        request: &HttpRequest,
        statuses: &[u16],
    ) -> Result<HttpAnswer, Failure> {
        let answer = self.send(request)?;
        if statuses.contains(&answer.status) { Ok(answer) } else { Err(response_failure(&answer)) }
    }

    pub(crate) fn send(&self, request: &HttpRequest) -> Result<HttpAnswer, Failure> {
        self.send_with_failover(request, Wait::UntilTotalTimeout)
    }

    /// A read also fails over after a 5xx status. A write does not, because it may have been
    /// applied.
    pub(crate) fn send_with_failover(
        &self,
        request: &HttpRequest,
        wait: Wait,
    ) -> Result<HttpAnswer, Failure> {
        let mut request = request.clone();
        if let Some(authorization) = &self.authorization {
            request.headers.push(("Authorization", authorization.reveal().to_owned()));
        }
        let mut endpoint_errors = Vec::new();
        for (position, endpoint) in self.endpoints.iter().enumerate() {
            let time_left = self.deadline.saturating_duration_since(Instant::now());
            if time_left.is_zero() && wait == Wait::UntilTotalTimeout {
                endpoint_errors.push("the time is over (--total-timeout)".to_owned());
                break;
            }
            if self.debug {
                eprintln!("debug: {} {endpoint}{}", request.method, request.path);
            }
            let can_retry_at_next = request.method == "GET" && position + 1 < self.endpoints.len();
            let timeouts = self.attempt_timeouts(time_left, wait, can_retry_at_next);
            match http::send(endpoint, &self.tls, request.clone(), timeouts) {
                Ok(answer) if answer.status / 100 != 5 || request.method != "GET" => {
                    return Ok(answer);
                }
                Ok(HttpAnswer { status: 500 | 503, .. }) => {
                    endpoint_errors.push(format!("client: etcd member {endpoint} has no leader"));
                }
                Ok(HttpAnswer { status, .. }) => endpoint_errors
                    .push(format!("client: etcd member {endpoint} returned status {status}")),
                Err(error @ HttpClientError::Broken(_)) if request.method != "GET" => {
                    return Err(Failure::with_exit_code(
                        4,
                        format!(
                            " {endpoint}: the connection broke ({}); it is not known whether the change was made, look \
                             before you repeat it",
                            v2_error_text(&error)
                        ),
                    ));
                }
                Err(error) => {
                    endpoint_errors.push(format!("dial tcp {endpoint}: {}", v2_error_text(&error)))
                }
            }
        }
        Err(unavailable_failure(&endpoint_errors))
    }

    /// The timeouts of a request to one endpoint. `time_left` is the rest of `--total-timeout`,
    /// which does not limit a watch.
    fn attempt_timeouts(
        &self,
        time_left: Duration,
        wait: Wait,
        can_retry_at_next: bool,
    ) -> Timeouts {
        if wait == Wait::Forever {
            return Timeouts { connect: self.endpoint_timeout, response: Duration::MAX };
        }
        let connect = self.endpoint_timeout.min(time_left);
        // A member that hangs must leave time to repeat a read at the next endpoint.
        Timeouts { connect, response: if can_retry_at_next { connect } else { time_left } }
    }
}

/// The text of an error, with the TLS flags renamed to those of the v2 commands, such as
/// `--ca-file`.
fn v2_error_text(error: &HttpClientError) -> String {
    let text = error.to_string().replace("--cacert", "--ca-file");
    text.replace("--cert", "--cert-file").replace("--key", "--key-file")
}

/// Whether two endpoints are the same, with or without a scheme.
fn is_same_endpoint(url: &str, endpoint: &str) -> bool {
    let bare = |url: &str| {
        let after_scheme = url.split_once("://").map_or(url, |(_, rest)| rest);
        after_scheme.trim_end_matches('/').to_owned()
    };
    bare(url) == bare(endpoint)
}

fn unavailable_failure(endpoint_errors: &[String]) -> Failure {
    let numbered = endpoint_errors.iter().enumerate();
    let numbered =
        numbered.map(|(index, reason)| format!("; error #{index}: {reason}\n")).collect::<String>();
    let text = format!(" client: etcd cluster is unavailable or misconfigured{numbered}");
    Failure::with_exit_code(4, text.trim_end())
}

pub(crate) fn json_request(method: &'static str, path: &str, document: &Value) -> HttpRequest {
    HttpRequest {
        method,
        path: path.to_owned(),
        headers: vec![("Content-Type", "application/json".to_owned())],
        body: document.to_string().into(),
    }
}

pub(crate) fn parse_json(answer: &HttpAnswer) -> Result<Value, Failure> {
    serde_json::from_slice(&answer.body).map_err(|_| {
        Failure::with_exit_code(
            4,
            " client: response is invalid json. The endpoint is probably not valid etcd cluster endpoint",
        )
    })
}

/// The failure, with exit code 4, for an error response that is not in the error format of the keys
/// API.
pub(crate) fn response_failure(answer: &HttpAnswer) -> Failure {
    let message = serde_json::from_slice::<Value>(&answer.body)
        .ok()
        .and_then(|document| document["message"].as_str().map(str::to_owned));
    let text = message.unwrap_or_else(|| format!("unexpected status code {}", answer.status));
    Failure::with_exit_code(4, text)
}

/// A member in `/v2/members`.
#[derive(Debug, Clone)]
pub(crate) struct ListedMember {
    pub id: String,
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
}

impl ListedMember {
    pub(crate) fn from_json(document: &Value) -> ListedMember {
        let string_field = |name: &str| document[name].as_str().unwrap_or_default().to_owned();
        ListedMember {
            id: string_field("id"),
            name: string_field("name"),
            peer_urls: array_strings(&document["peerURLs"]),
            client_urls: array_strings(&document["clientURLs"]),
        }
    }
}

/// The strings of a JSON array. Empty for any other JSON value.
pub(crate) fn array_strings(document: &Value) -> Vec<String> {
    let elements = document.as_array().into_iter().flatten();
    elements.filter_map(|element| element.as_str().map(str::to_owned)).collect()
}
