//! Tries a cluster's members in order until one responds.
//!
//! If a connection cannot be made, or a read is interrupted, the next member is tried. An interrupted change is not
//! repeated: its outcome is unknown, and the error says so.

use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::Value;
use urd_tools::http::{self, Error, HttpAnswer, HttpRequest, Timeouts};
use urd_tools::login::{ClientCredentials, Secret};
use urd_tools::tls::ClientTls;

use super::global::Global;
use crate::failure::Failure;

#[derive(Debug)]
pub(crate) struct Client {
    endpoints: Vec<String>,
    tls: ClientTls,
    authorization: Option<Secret>,
    timeout: Duration,
    deadline: Instant,
    debug: bool,
}

impl Client {
    /// A client for all members, or with `--no-sync` for the given endpoints.
    pub(crate) fn synced(global: &Global) -> Result<Client, Failure> {
        let mut client = Client::new(global)?;
        if !global.no_sync {
            client.sync()?;
        }
        Ok(client)
    }

    pub(crate) fn new(global: &Global) -> Result<Client, Failure> {
        let authorization = match global.credentials()? {
            ClientCredentials::Password { user, password } => {
                let pair = BASE64.encode(format!("{user}:{}", password.reveal()));
                Some(Secret::from(format!("Basic {pair}")))
            }
            _ => None,
        };
        Ok(Client {
            endpoints: global.endpoints()?,
            tls: global.tls()?,
            authorization,
            timeout: global.timeout,
            deadline: Instant::now() + global.total_timeout,
            debug: global.debug,
        })
    }

    /// Replaces the endpoints by the client URLs of all members, as the first responding endpoint lists them.
    fn sync(&mut self) -> Result<(), Failure> {
        let members = self.members().map_err(|failure| failure.code(2))?;
        let urls: Vec<String> =
            members.iter().flat_map(|member| member.client_urls.clone()).collect();
        if urls.is_empty() {
            eprintln!(
                "etcd cluster has no published client endpoints.\nTry '--no-sync' if you want to access non-published client \
                 endpoints({}).",
                self.endpoints.join(",")
            );
            return Err(Failure::with_code(4, " client: no endpoints available"));
        }
        // Of the members' URLs, those that the user gave stay first, so that they are tried first.
        self.endpoints.retain(|endpoint| urls.iter().any(|url| same(url, endpoint)));
        for url in urls {
            if !self.endpoints.iter().any(|endpoint| same(&url, endpoint)) {
                self.endpoints.push(url);
            }
        }
        Ok(())
    }

    /// `GET path` at one URL of a member.
    pub(crate) fn get_at(&self, url: &str, path: &str) -> Result<HttpAnswer, String> {
        http::get(url, &self.tls, path).map_err(|error| explained(&error))
    }

    pub(crate) fn members(&self) -> Result<Vec<ListedMember>, Failure> {
        let members = json(&self.call(&HttpRequest::new("GET", "/v2/members"), &[200])?)?;
        Ok(members["members"].as_array().into_iter().flatten().map(ListedMember::read).collect())
    }

    /// Sends a request. Fails with the server's error unless the response has one of `statuses`.
    pub(crate) fn call(
        &self,
        request: &HttpRequest,
        statuses: &[u16],
    ) -> Result<HttpAnswer, Failure> {
        let answer = self.send(request)?;
        if statuses.contains(&answer.status) { Ok(answer) } else { Err(refusal(&answer)) }
    }

    /// Sends a request to the endpoints in order until one responds, within `--total-timeout`.
    pub(crate) fn send(&self, request: &HttpRequest) -> Result<HttpAnswer, Failure> {
        self.send_for(request, false)
    }

    /// Sends a request. `waits`: the request is a watch, so only connecting has a timeout.
    pub(crate) fn send_for(
        &self,
        request: &HttpRequest,
        waits: bool,
    ) -> Result<HttpAnswer, Failure> {
        let mut request = request.clone();
        if let Some(authorization) = &self.authorization {
            request.headers.push(("Authorization", authorization.reveal().to_owned()));
        }
        let mut reasons = Vec::new();
        for (position, endpoint) in self.endpoints.iter().enumerate() {
            let left = self.deadline.saturating_duration_since(Instant::now());
            if left.is_zero() && !waits {
                reasons.push("the time is over (--total-timeout)".to_owned());
                break;
            }
            if self.debug {
                eprintln!("debug: {} {endpoint}{}", request.method, request.path);
            }
            // A member that hangs must leave time to repeat a read at the next endpoint.
            let is_repeatable = request.method == "GET" && position + 1 < self.endpoints.len();
            let left = if is_repeatable { self.timeout.min(left) } else { left };
            let timeouts = Timeouts {
                connect: if waits { self.timeout } else { self.timeout.min(left) },
                response: if waits { Duration::MAX } else { left },
            };
            match http::send(endpoint, &self.tls, request.clone(), timeouts) {
                Ok(answer) if answer.status / 100 != 5 || request.method != "GET" => {
                    return Ok(answer);
                }
                Ok(HttpAnswer { status: 500 | 503, .. }) => {
                    reasons.push(format!("client: etcd member {endpoint} has no leader"));
                }
                Ok(HttpAnswer { status, .. }) => {
                    reasons.push(format!("client: etcd member {endpoint} returned status {status}"))
                }
                Err(error @ Error::Broken(_)) if request.method != "GET" => {
                    return Err(Failure::with_code(
                        4,
                        format!(
                            " {endpoint}: the connection broke ({}); it is not known whether the change was made, look \
                             before you repeat it",
                            explained(&error)
                        ),
                    ));
                }
                Err(error) => reasons.push(format!("dial tcp {endpoint}: {}", explained(&error))),
            }
        }
        Err(unavailable(&reasons))
    }
}

/// The text of an error, with the TLS flags renamed to those of the v2 commands, such as `--ca-file`.
fn explained(error: &Error) -> String {
    let text = error.to_string().replace("--cacert", "--ca-file");
    text.replace("--cert", "--cert-file").replace("--key", "--key-file")
}

/// Whether two endpoints are the same, with or without a scheme.
fn same(url: &str, endpoint: &str) -> bool {
    let bare = |url: &str| {
        let after_scheme = url.split_once("://").map_or(url, |(_, rest)| rest);
        after_scheme.trim_end_matches('/').to_owned()
    };
    bare(url) == bare(endpoint)
}

fn unavailable(reasons: &[String]) -> Failure {
    let numbered = reasons.iter().enumerate();
    let numbered =
        numbered.map(|(at, reason)| format!("; error #{at}: {reason}\n")).collect::<String>();
    let text = format!(" client: etcd cluster is unavailable or misconfigured{numbered}");
    Failure::with_code(4, text.trim_end())
}

pub(crate) fn json_request(method: &'static str, path: &str, document: &Value) -> HttpRequest {
    HttpRequest {
        method,
        path: path.to_owned(),
        headers: vec![("Content-Type", "application/json".to_owned())],
        body: document.to_string().into(),
    }
}

pub(crate) fn json(answer: &HttpAnswer) -> Result<Value, Failure> {
    serde_json::from_slice(&answer.body).map_err(|_| {
        Failure::with_code(
            4,
            " client: response is invalid json. The endpoint is probably not valid etcd cluster endpoint",
        )
    })
}

/// The failure for an error response that is not in the error format of the keys API.
pub(crate) fn refusal(answer: &HttpAnswer) -> Failure {
    let message = serde_json::from_slice::<Value>(&answer.body)
        .ok()
        .and_then(|document| document["message"].as_str().map(str::to_owned));
    let text = message.unwrap_or_else(|| format!("unexpected status code {}", answer.status));
    Failure::with_code(4, text)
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
    pub(crate) fn read(document: &Value) -> ListedMember {
        let text = |name: &str| document[name].as_str().unwrap_or_default().to_owned();
        ListedMember {
            id: text("id"),
            name: text("name"),
            peer_urls: strings(&document["peerURLs"]),
            client_urls: strings(&document["clientURLs"]),
        }
    }
}

/// The strings of a JSON array. Empty for any other JSON value.
pub(crate) fn strings(document: &Value) -> Vec<String> {
    let all = document.as_array().into_iter().flatten();
    all.filter_map(|text| text.as_str().map(str::to_owned)).collect()
}
