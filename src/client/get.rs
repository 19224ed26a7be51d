//! Fetches HTTP pages, such as `/metrics`, from the member that the client is connected to, or from all.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use http::{Request, header};
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http1;
use tonic::Status;

use super::connect::Connector;
use super::link::{Endpoints, Target, within};
use super::{CALL_TIMEOUT, Client};

impl Client {
    /// Fetches the page at `path`.
    ///
    /// # Errors
    /// `Unavailable` if no endpoint can be used, or if the page does not arrive in time.
    pub async fn get(&self, path: &'static str) -> Result<Bytes, Status> {
        self.run_while_wanted(async move |endpoints| endpoints.get(path).await).await
    }

    /// Fetches the page at `path` from each endpoint, within the dial timeout. Returns each URL with its page, or with the
    /// reason why there is none.
    pub async fn get_each(&self, path: &'static str) -> Vec<(String, Result<Bytes, String>)> {
        let get = async move |_: Rc<Endpoints>, target: Arc<Target>| {
            fetch(target.http1_connector(), path).await.map_err(|error| error.to_string())
        };
        let fetched = self.run(move |endpoints| async move { Ok(endpoints.ask_each(get).await) });
        fetched.await.unwrap_or_default()
    }
}

impl Endpoints {
    async fn get(&self, path: &str) -> Result<Bytes, Status> {
        let deadline = Instant::now() + CALL_TIMEOUT;
        let link = self.link(deadline).await?;
        let connector = link.target.http1_connector();
        let fetched = within(deadline, fetch(connector, path)).await;
        let fetched = fetched.unwrap_or_else(|| Err("no response in time".into()));
        fetched.map_err(|error| {
            Status::unavailable(format!("fetch {path} from {}: {error}", self.name(&link)))
        })
    }
}

async fn fetch(
    connector: Connector,
    path: &str,
) -> Result<Bytes, Box<dyn std::error::Error + Send + Sync>> {
    let host = connector.authority().to_owned();
    let (mut sender, connection) = http1::handshake(connector.connect().await?).await?;
    let requesting = async {
        let request = Request::get(path).header(header::HOST, host).body(Empty::<Bytes>::new())?;
        let response = sender.send_request(request).await?;
        if !response.status().is_success() {
            return Err(response.status().to_string().into());
        }
        Ok(response.into_body().collect().await?.to_bytes())
    };
    tokio::pin!(requesting);
    tokio::select! {
        fetched = &mut requesting => fetched,
        // The connection may end before the response has been read.
        _ = connection => requesting.await,
    }
}
