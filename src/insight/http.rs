//! Serves `/diagnosis` and the console, and passes all other requests on to the API.

use std::rc::Rc;

use bytes::Bytes;
use http::{Method, Request, Response};
use urd_api::http::closing;
use urd_api::node::ApiNode;
use urd_rpc::body::Body;
use urd_rpc::call::ClientInfo;
use urd_rpc::scope::Scope;

use crate::data::ConsoleData;
use crate::{console, diagnosis_page};

pub async fn serve<N: ApiNode>(
    node: &Rc<N>,
    data: &ConsoleData,
    scope: Scope,
    client: &Rc<ClientInfo>,
    request: Request<Bytes>,
) -> Response<Body> {
    let path = request.uri().path();
    let is_console = node.state().limits.console && console::is_console_path(path);
    let response = match scope {
        _ if path == urd_documents::diagnosis::PATH && scope != Scope::Peers => {
            closing(&request, diagnosis_page::serve(node, data, scope, client, &request).await)
        }
        // The API responds to CORS preflights.
        Scope::Clients | Scope::Http if is_console && request.method() != Method::OPTIONS => {
            console::serve(node, data, &request).await
        }
        Scope::NotReady if is_console => {
            closing(&request, console::serve_without_data(node, data, &request).await)
        }
        _ => return urd_api::http::serve(node, scope, client, request).await,
    };
    response.map(Body::Whole)
}
