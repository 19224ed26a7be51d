//! Fetches HTTP pages, such as `/metrics`, from the member that the client is connected to, or from
//! all.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::StatusCode;
use tonic::Status;
use urd_documents::diagnosis;

use super::connect::Connector;
use super::endpoints::{Endpoints, RESPONSE_BYTES_MAX, Target};
use super::failover::{Policy, Timeout, run_until};
use super::http1::{HttpAnswer, HttpCause, HttpRequest, HttpSession};
use super::{CALL_TIMEOUT, Client, ClientCall};

/// A response of which only the head was read. Dropping it closes the connection.
pub struct OpenPage {
    pub status: u16,
    _connection: Box<dyn Send>,
}

impl Client {
    /// Sends an HTTP GET for `path` to the cluster's current endpoint, and returns the response's
    /// body.
    ///
    /// # Errors
    /// `Unavailable` if no endpoint can be used, or if no successful response arrives in time.
    pub fn get(&self, path: &'static str) -> ClientCall<'_, Result<Bytes, Status>> {
        Box::pin(self.run_cancellable(async move |endpoints| endpoints.get(path).await))
    }

    /// Sends an HTTP GET to the endpoint with the URL `endpoint`, or else to the current one. A
    /// response with any status is `Ok`.
    ///
    /// # Errors
    /// `DeadlineExceeded` if the response is incomplete after `timeout`, and otherwise
    /// `Unavailable`.
    pub fn page(
        &self,
        endpoint: Option<String>,
        path: String,
        timeout: Duration,
    ) -> ClientCall<'_, Result<HttpAnswer, Status>> {
        Box::pin(self.run_cancellable(async move |endpoints: Rc<Endpoints>| {
            endpoints.page(endpoint.as_deref(), &path, timeout).await
        }))
    }

    /// Sends an HTTP GET to the endpoint with the URL `endpoint`, and returns once the head of the
    /// response has arrived. The body is not read.
    ///
    /// # Errors
    /// As for [`Client::page`].
    pub fn begin_page(
        &self,
        endpoint: String,
        path: String,
        timeout: Duration,
    ) -> ClientCall<'_, Result<OpenPage, Status>> {
        Box::pin(self.run_cancellable(async move |endpoints: Rc<Endpoints>| {
            let target = endpoints.target_with_url(&endpoint)?;
            let begin = async {
                let connector = target.http1_connector().for_http1();
                let request = HttpRequest::new("GET", &path).encode(connector.authority())?;
                let mut session = HttpSession::new(connector.connect().await?);
                let status = session.send_for_status(&request).await?;
                Ok(OpenPage { status, _connection: Box::new(session) })
            };
            fetch_until(Instant::now() + timeout, &target, &path, begin).await
        }))
    }

    /// Fetches the page at `path` from each endpoint, within the dial timeout. Returns each URL
    /// with its page, or with the reason why there is none.
    pub fn get_each(
        &self,
        path: &'static str,
    ) -> ClientCall<'_, Vec<(String, Result<Bytes, String>)>> {
        Box::pin(async move {
            let get = async move |_: Rc<Endpoints>, target: Arc<Target>| {
                fetch(target.http1_connector(), path).await.map_err(|error| error.to_string())
            };
            let fetched = self.run_on_thread(move |endpoints| async move {
                Ok(endpoints.run_on_each(Duration::ZERO, get).await)
            });
            // The list is empty only if the client's thread has ended.
            fetched.await.unwrap_or_default()
        })
    }
}

impl Endpoints {
    /// Uses a separate HTTP/1.1 connection.
    async fn get(&self, path: &str) -> Result<Bytes, Status> {
        let deadline = Instant::now() + CALL_TIMEOUT;
        let link = self.connection(Timeout::Deadline(deadline)).await?;
        let connector = link.target.http1_connector();
        let fetched = run_until(deadline, fetch(connector, path)).await;
        let fetched = fetched.unwrap_or_else(|| Err("no response in time".into()));
        fetched.map_err(|error| {
            Status::unavailable(format!("fetch {path} from {}: {error}", link.target.url))
        })
    }

    async fn page(
        &self,
        endpoint: Option<&str>,
        path: &str,
        timeout: Duration,
    ) -> Result<HttpAnswer, Status> {
        let deadline = Instant::now() + timeout;
        let target = match endpoint {
            None => Arc::clone(&self.connection(Timeout::Deadline(deadline)).await?.target),
            Some(url) => self.target_with_url(url)?,
        };
        let request = HttpRequest::new("GET", path);
        fetch_until(deadline, &target, path, send_once(target.http1_connector(), &request)).await
    }

    fn target_with_url(&self, url: &str) -> Result<Arc<Target>, Status> {
        let found = self.policy.targets().into_iter().find(|it| it.url.as_str() == url);
        found.ok_or_else(|| Status::unavailable(format!("{url} is not an endpoint")))
    }
}

/// `target` and `path` are only used in errors.
async fn fetch_until<T>(
    deadline: Instant,
    target: &Target,
    path: &str,
    request: impl Future<Output = std::io::Result<T>>,
) -> Result<T, Status> {
    let action = format!("fetch {path} from {}", target.url);
    run_until(deadline, request)
        .await
        .ok_or_else(|| Status::deadline_exceeded(format!("{action}: no response in time")))?
        .map_err(|error| Status::unavailable(format!("{action}: {error}")))
}

/// Sends one HTTP/1.1 request on a new connection. The caller must apply a timeout.
pub async fn send_once(connector: Connector, request: &HttpRequest) -> std::io::Result<HttpAnswer> {
    let mut connector = connector.for_http1();
    if request.path.starts_with(diagnosis::PATH) {
        connector.offer(diagnosis::ALPN_HINT);
    }
    let request = request.encode(connector.authority())?;
    HttpSession::new(connector.connect().await?).send(&request, RESPONSE_BYTES_MAX).await
}

async fn fetch(connector: Connector, path: &str) -> Result<Bytes, HttpCause> {
    let answer = send_once(connector, &HttpRequest::new("GET", path)).await?;
    match StatusCode::from_u16(answer.status)? {
        status if status.is_success() => Ok(answer.body.into()),
        status => Err(status.to_string().into()),
    }
}
