//! `get`, `set`, `mk`, `update`, `rm`, `ls`, and the commands for directories.

use clap::Args;
use urd_tools::http::{HttpRequest, escape_path, form};

use super::client::Client;
use super::global::{Global, print_plain_error, usage_failure};
use super::node::{KeysResponse, Node};
use crate::failure::Failure;
use crate::go;
use crate::output::print;

const KEYS_PATH: &str = "/v2/keys";

#[derive(Debug, Args)]
#[command(override_usage = "urdctl get [options] <key>")]
pub(crate) struct GetArgs {
    #[arg(value_name = "KEY")]
    words: Vec<String>,
    /// Sort the content of a directory
    #[arg(long)]
    sort: bool,
    /// Read from a majority of members
    #[arg(short, long)]
    quorum: bool,
}

#[derive(Debug, Args)]
#[command(override_usage = "urdctl ls [options] [key]")]
pub(crate) struct LsArgs {
    #[arg(value_name = "KEY")]
    words: Vec<String>,
    /// Sort the list
    #[arg(long)]
    sort: bool,
    /// List directories recursively
    #[arg(short, long)]
    recursive: bool,
    /// Append a slash to directories
    #[arg(short = 'p')]
    slash: bool,
    /// Read from a majority of members
    #[arg(short, long)]
    quorum: bool,
}

#[derive(Debug, Args)]
#[command(override_usage = "urdctl set [options] <key> <value>")]
pub(crate) struct SetArgs {
    /// `KEY [VALUE]`; without VALUE it is read from standard input
    #[arg(value_name = "KEY")]
    words: Vec<String>,
    /// Seconds until the key expires
    #[arg(long, default_value = "0", value_parser = go::flag_number)]
    ttl: i64,
    /// Set the key only if its current value is VALUE
    #[arg(long, default_value = "", hide_default_value = true, value_name = "VALUE")]
    swap_with_value: String,
    /// Set the key only if its last change has this index
    #[arg(long, default_value = "0", value_parser = go::flag_number, value_name = "INDEX")]
    swap_with_index: i64,
}

#[derive(Debug, Args)]
#[command(override_usage = "urdctl mk [options] <key> <value>")]
pub(crate) struct MkArgs {
    /// `KEY [VALUE]`; without VALUE it is read from standard input
    #[arg(value_name = "KEY")]
    words: Vec<String>,
    /// Make a key in the directory KEY, with a name that sorts in the order of creation
    #[arg(long)]
    in_order: bool,
    /// Seconds until the key expires
    #[arg(long, default_value = "0", value_parser = go::flag_number)]
    ttl: i64,
}

#[derive(Debug, Args)]
#[command(override_usage = "urdctl update [options] <key> <value>")]
pub(crate) struct UpdateArgs {
    /// `KEY [VALUE]`; without VALUE it is read from standard input
    #[arg(value_name = "KEY")]
    words: Vec<String>,
    /// Seconds until the key expires
    #[arg(long, default_value = "0", value_parser = go::flag_number)]
    ttl: i64,
}

#[derive(Debug, Args)]
pub(crate) struct DirArgs {
    #[arg(value_name = "KEY")]
    words: Vec<String>,
    /// Seconds until the directory expires with its content
    #[arg(long, default_value = "0", value_parser = go::flag_number)]
    ttl: i64,
}

#[derive(Debug, Args)]
pub(crate) struct KeyArgs {
    #[arg(value_name = "KEY")]
    words: Vec<String>,
}

#[derive(Debug, Args)]
#[command(override_usage = "urdctl rm [options] <key>")]
pub(crate) struct RmArgs {
    #[arg(value_name = "KEY")]
    words: Vec<String>,
    /// Remove an empty directory too
    #[arg(long)]
    dir: bool,
    /// Remove a directory with its content
    #[arg(short, long)]
    recursive: bool,
    /// Remove the key only if its current value is VALUE
    #[arg(long, default_value = "", hide_default_value = true, value_name = "VALUE")]
    with_value: String,
    /// Remove the key only if its last change has this index
    #[arg(long, default_value = "0", value_parser = go::flag_number, value_name = "INDEX")]
    with_index: i64,
}

pub(crate) fn get(global: &Global, args: &GetArgs) -> Result<(), Failure> {
    let key = key_argument(&args.words)?;
    let response = read_node(
        global,
        key,
        ReadOptions { sorted: args.sort, recursive: false, quorum: args.quorum },
    )?;
    if response.node.dir {
        return Err(print_plain_error(format!("{}: is a directory", response.node.key)));
    }
    response.print(&global.output)
}

pub(crate) fn list(global: &Global, args: &LsArgs) -> Result<(), Failure> {
    let key = args.words.first().map_or("/", |key| &key[..]);
    let response = read_node(
        global,
        key,
        ReadOptions { sorted: args.sort, recursive: args.recursive, quorum: args.quorum },
    )?;
    if global.output != "simple" {
        return response.print(&global.output);
    }
    let mut text = String::new();
    if !response.node.dir {
        text += &format!("{}\n", response.node.key);
    }
    for node in response.node.nodes.iter().flatten() {
        append_subtree(node, args.slash, &mut text);
    }
    print(&text)
}

fn append_subtree(node: &Node, marks_directories: bool, text: &mut String) {
    let suffix = if node.dir && marks_directories { "/" } else { "" };
    *text += &format!("{}{suffix}\n", node.key);
    for node in node.nodes.iter().flatten() {
        append_subtree(node, marks_directories, text);
    }
}

/// The query parameters of a read.
struct ReadOptions {
    sorted: bool,
    recursive: bool,
    quorum: bool,
}

fn read_node(global: &Global, key: &str, options: ReadOptions) -> Result<KeysResponse, Failure> {
    let query = form(&[
        ("quorum", options.quorum.to_string()),
        ("recursive", options.recursive.to_string()),
        ("sorted", options.sorted.to_string()),
    ]);
    let request = HttpRequest::new("GET", &format!("{}?{query}", key_url_path(key)));
    KeysResponse::parse(&Client::for_all_members(global)?.send(&request)?)
}

pub(crate) fn set(global: &Global, args: &SetArgs) -> Result<(), Failure> {
    let (key, value) = key_and_value(&args.words)?;
    let query = preconditions(args.swap_with_index, &args.swap_with_value);
    write_node(global, "PUT", key, &query, &form_fields(Some(value), args.ttl))?
        .print(&global.output)
}

pub(crate) fn make(global: &Global, args: &MkArgs) -> Result<(), Failure> {
    let (key, value) = key_and_value(&args.words)?;
    let fields = form_fields(Some(value), args.ttl);
    let response = if args.in_order {
        write_node(global, "POST", key, &[], &fields)
    } else {
        write_node(global, "PUT", key, &[("prevExist", "false".to_owned())], &fields)
    };
    response?.print(&global.output)
}

pub(crate) fn update(global: &Global, args: &UpdateArgs) -> Result<(), Failure> {
    let (key, value) = key_and_value(&args.words)?;
    let query = [("prevExist", "true".to_owned())];
    write_node(global, "PUT", key, &query, &form_fields(Some(value), args.ttl))?
        .print(&global.output)
}

/// Whether a directory must exist before it is written: the v2 API's `prevExist`.
pub(crate) enum Existence {
    Required,
    Forbidden,
    Ignored,
}

/// Creates a directory or sets its TTL. Simple output is empty.
pub(crate) fn put_directory(
    global: &Global,
    args: &DirArgs,
    existence: Existence,
) -> Result<(), Failure> {
    let key = key_argument(&args.words)?;
    let mut query = vec![("dir", "true".to_owned())];
    match existence {
        Existence::Required => query.push(("prevExist", "true".to_owned())),
        Existence::Forbidden => query.push(("prevExist", "false".to_owned())),
        Existence::Ignored => {}
    }
    let response = write_node(global, "PUT", key, &query, &form_fields(None, args.ttl))?;
    if global.output == "simple" { Ok(()) } else { response.print(&global.output) }
}

pub(crate) fn remove(global: &Global, args: &RmArgs) -> Result<(), Failure> {
    let key = key_argument(&args.words)?;
    let mut query = Vec::new();
    if args.dir {
        query.push(("dir", "true".to_owned()));
    }
    query.extend(preconditions(args.with_index, &args.with_value));
    if args.recursive {
        query.push(("recursive", "true".to_owned()));
    }
    print_removed(global, &write_node(global, "DELETE", key, &query, &[])?)
}

pub(crate) fn remove_directory(global: &Global, args: &KeyArgs) -> Result<(), Failure> {
    let key = key_argument(&args.words)?;
    print_removed(global, &write_node(global, "DELETE", key, &[("dir", "true".to_owned())], &[])?)
}

/// Prints the response to a deletion. Simple output is empty for a directory, which has no previous
/// value to print.
fn print_removed(global: &Global, response: &KeysResponse) -> Result<(), Failure> {
    if response.node.dir && global.output == "simple" {
        return Ok(());
    }
    response.print(&global.output)
}

/// The query that requires a key's last change to have `index` and `value`. 0 and the empty value
/// require nothing.
fn preconditions(index: i64, value: &str) -> Vec<(&'static str, String)> {
    let mut query = Vec::new();
    if index != 0 {
        query.push(("prevIndex", index.to_string()));
    }
    if !value.is_empty() {
        query.push(("prevValue", value.to_owned()));
    }
    query
}

fn form_fields(value: Option<String>, ttl: i64) -> Vec<(&'static str, String)> {
    let mut fields = Vec::new();
    if ttl > 0 {
        fields.push(("ttl", ttl.to_string()));
    }
    if let Some(value) = value {
        fields.push(("value", value));
    }
    fields
}

fn write_node(
    global: &Global,
    method: &'static str,
    key: &str,
    query: &[(&str, String)],
    body: &[(&str, String)],
) -> Result<KeysResponse, Failure> {
    let mut path = key_url_path(key);
    if !query.is_empty() {
        path += &format!("?{}", form(query));
    }
    let request = HttpRequest {
        method,
        path,
        headers: vec![("Content-Type", "application/x-www-form-urlencoded".to_owned())],
        body: form(body).into(),
    };
    KeysResponse::parse(&Client::for_all_members(global)?.send(&request)?)
}

pub(crate) fn key_argument(arguments: &[String]) -> Result<&str, Failure> {
    arguments.first().map(|key| &key[..]).ok_or_else(|| usage_failure("key required"))
}

/// The key and the value from the arguments `KEY [VALUE]`. Without VALUE, all of standard input is
/// the value.
fn key_and_value(arguments: &[String]) -> Result<(&str, String), Failure> {
    let key = key_argument(arguments)?;
    if let Some(value) = arguments.get(1) {
        return Ok((key, value.clone()));
    }
    match std::io::read_to_string(std::io::stdin()) {
        Ok(value) if !value.is_empty() => Ok((key, value)),
        _ => Err(usage_failure("value required")),
    }
}

/// The URL path of `key`. Unlike in etcdctl, `..` cannot lead out of the keys API, for example to
/// the members.
pub(crate) fn key_url_path(key: &str) -> String {
    escape_path(&format!("{KEYS_PATH}{}", canonical_path(key)))
}

/// A path without empty parts, `.` and `..`. A slash at its end stays.
pub(crate) fn canonical_path(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop();
            }
            part => parts.push(part),
        }
    }
    let slash = if path.ends_with('/') && !parts.is_empty() { "/" } else { "" };
    format!("/{}{slash}", parts.join("/"))
}

#[test]
fn equal_keys_have_one_path() {
    assert_eq!(key_url_path("message"), "/v2/keys/message");
    assert_eq!(key_url_path("//a/./b/../c/"), "/v2/keys/a/c/");
    assert_eq!(key_url_path("/"), "/v2/keys/");
    assert_eq!(canonical_path("a*"), "/a*");
}

#[test]
fn no_key_leaves_the_keys_api() {
    assert_eq!(key_url_path("../members/1"), "/v2/keys/members/1");
    assert_eq!(key_url_path("/a/../../.."), "/v2/keys/");
}
