//! Responses about keys, and their output.

use serde::Deserialize;
use urd_tools::http::HttpAnswer;

use super::client;
use crate::failure::Failure;
use crate::go::json_string;
use crate::output::print;

#[derive(Debug, Deserialize)]
pub(crate) struct KeysResponse {
    pub action: String,
    pub node: Node,
    #[serde(rename = "prevNode")]
    pub previous: Option<Node>,
    /// The v2 store's index, from the header `X-Etcd-Index`. 0 if the header is missing.
    #[serde(skip)]
    pub index: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Node {
    pub key: String,
    pub dir: bool,
    pub value: String,
    pub nodes: Option<Vec<Node>>,
    pub created_index: u64,
    pub modified_index: u64,
    pub expiration: Option<String>,
    pub ttl: i64,
}

#[derive(Debug, Deserialize)]
struct KeysErrorBody {
    #[serde(rename = "errorCode")]
    code: i64,
    message: String,
    #[serde(default)]
    cause: String,
    #[serde(default)]
    index: u64,
}

impl KeysResponse {
    pub(crate) fn parse(answer: &HttpAnswer) -> Result<KeysResponse, Failure> {
        if !matches!(answer.status, 200 | 201) {
            let Ok(error_body) = serde_json::from_slice::<KeysErrorBody>(&answer.body) else {
                return Err(client::response_failure(answer));
            };
            let KeysErrorBody { code, message, cause, index } = error_body;
            // The text begins with a space, since etcdctl prints two after `Error:`.
            let text = format!(" {code}: {message} ({cause}) [{index}]");
            return Err(Failure::with_exit_code(4, text));
        }
        let document = client::parse_json(answer)?;
        let response = serde_json::from_value::<KeysResponse>(document);
        let mut response = response.map_err(|_| {
            Failure::with_exit_code(
                4,
                " client: the response is not about keys; is this etcd's v2 API?",
            )
        })?;
        let index = answer.header("X-Etcd-Index");
        response.index = index.and_then(|index| index.parse().ok()).unwrap_or(0);
        Ok(response)
    }

    /// Prints the response in a format of `--output`. An unknown format prints only a warning, and
    /// is no failure.
    pub(crate) fn print(&self, format: &str) -> Result<(), Failure> {
        let previous_value = self.previous.as_ref().map(|node| &node.value[..]);
        let text = match format {
            "simple" if self.action == "delete" => {
                format!("PrevNode.Value: {}\n", previous_value.unwrap_or_default())
            }
            "simple" => format!("{}\n", self.node.value),
            "extended" => self.extended_text(previous_value),
            "json" => {
                let previous = self.previous.as_ref().map_or("null".to_owned(), Node::json);
                let action = json_string(&self.action);
                format!(
                    "{{\"action\":{action},\"node\":{},\"prevNode\":{previous}}}\n",
                    self.node.json()
                )
            }
            _ => {
                eprintln!("Unsupported output format: {format}");
                return Ok(());
            }
        };
        print(&text)
    }

    fn extended_text(&self, previous_value: Option<&str>) -> String {
        let node = &self.node;
        let mut text = format!(
            "Key: {}\nCreated-Index: {}\nModified-Index: {}\n",
            node.key, node.created_index, node.modified_index
        );
        if let Some(previous_value) = previous_value {
            text += &format!("PrevNode.Value: {previous_value}\n");
        }
        text += &format!("TTL: {}\nIndex: {}\n", node.ttl, self.index);
        if self.action != "delete" {
            text += &format!("\n{}\n", node.value);
        }
        text
    }
}

impl Node {
    fn json(&self) -> String {
        let dir = if self.dir { ",\"dir\":true" } else { "" };
        let nodes = match &self.nodes {
            None => "null".to_owned(),
            Some(nodes) => {
                format!("[{}]", nodes.iter().map(Node::json).collect::<Vec<_>>().join(","))
            }
        };
        let expiration = self
            .expiration
            .as_ref()
            .map_or(String::new(), |time| format!(",\"expiration\":{}", json_string(time)));
        let ttl = if self.ttl == 0 { String::new() } else { format!(",\"ttl\":{}", self.ttl) };
        format!(
            "{{\"key\":{}{dir},\"value\":{},\"nodes\":{nodes},\"createdIndex\":{},\"modifiedIndex\":{}{expiration}{ttl}}}",
            json_string(&self.key),
            json_string(&self.value),
            self.created_index,
            self.modified_index
        )
    }
}
