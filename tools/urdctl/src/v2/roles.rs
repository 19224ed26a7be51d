//! `role add`, `get`, `list`, `remove`, `grant` and `revoke`.

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use urd_tools::http::{HttpRequest, escape_path};

use super::client::{Client, array_strings};
use super::global::{Global, print_plain_error};
use super::keys::canonical_path;
use super::users::{call_auth_api, list_names};
use crate::failure::Failure;
use crate::options::{NoArguments, RoleName, single_argument};
use crate::output::print;

#[derive(Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// Add a role
    Add(RoleName),
    /// Print a role's permissions
    Get(RoleName),
    /// List all roles
    List(NoArguments),
    /// Remove a role
    Remove(RoleName),
    /// Grant a permission to a role
    Grant(PermissionArgs),
    /// Revoke a permission from a role
    Revoke(PermissionArgs),
}

#[derive(Debug, Args)]
pub(crate) struct PermissionArgs {
    #[command(flatten)]
    role: RoleName,
    /// The key. A trailing asterisk matches all keys with that prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    path: String,
    /// Allow reading
    #[arg(long)]
    read: bool,
    /// Allow writing
    #[arg(long)]
    write: bool,
    /// Allow reading and writing
    #[arg(long, alias = "rw")]
    readwrite: bool,
}

pub(crate) fn run(global: &Global, command: &RoleCommand) -> Result<(), Failure> {
    match command {
        RoleCommand::Add(role) => add(global, role_name_argument(role)?),
        RoleCommand::Get(role) => {
            let document = call_auth_api(
                &Client::for_all_members(global)?,
                "GET",
                &role_url_path(role_name_argument(role)?),
                None,
            )?;
            let permission_lines = |access: &str| -> String {
                let paths = array_strings(&document["permissions"]["kv"][access]);
                paths.iter().map(|path| format!("\t{path}\n")).collect()
            };
            print(format!(
                "Role: {}\nKV Read:\n{}KV Write:\n{}",
                document["role"].as_str().unwrap_or_default(),
                permission_lines("read"),
                permission_lines("write")
            ))
        }
        RoleCommand::List(no_arguments) => list_names(global, no_arguments, "role"),
        RoleCommand::Remove(role) => {
            let name = role_name_argument(role)?;
            call_auth_api(&Client::for_all_members(global)?, "DELETE", &role_url_path(name), None)?;
            print(format!("Role {name} removed\n"))
        }
        RoleCommand::Grant(args) => change_permission(global, args, "grant"),
        RoleCommand::Revoke(args) => change_permission(global, args, "revoke"),
    }
}

fn role_url_path(name: &str) -> String {
    format!("/v2/auth/roles/{}", escape_path(name))
}

fn role_name_argument(role: &RoleName) -> Result<&str, Failure> {
    single_argument(&role.words, || print_plain_error("Please provide a role name"))
}

fn add(global: &Global, name: &str) -> Result<(), Failure> {
    let client = Client::for_all_members(global)?;
    let path = role_url_path(name);
    let lookup = client.send(&HttpRequest::new("GET", &path))?;
    if lookup.status == 200 {
        return Err(print_plain_error(format!("Role {name} already exists")));
    }
    call_auth_api(&client, "PUT", &path, Some(&empty_role_json(name)))?;
    print(format!("Role {name} created\n"))
}

fn empty_role_json(name: &str) -> Value {
    json!({ "role": name, "permissions": { "kv": { "read": null, "write": null } } })
}

/// `grant_or_revoke` names the JSON field that carries the permission.
fn change_permission(
    global: &Global,
    args: &PermissionArgs,
    grant_or_revoke: &str,
) -> Result<(), Failure> {
    let path = &args.path;
    if path.is_empty() {
        return Err(print_plain_error("No path specified; please use `--path`"));
    }
    let canonical = canonical_path(path);
    if canonical != *path {
        return Err(print_plain_error(format!(
            "Not canonical path; please use `--path={canonical}`"
        )));
    }
    if [args.read, args.write, args.readwrite].iter().filter(|is_set| **is_set).count() != 1 {
        return Err(print_plain_error(
            "Please specify exactly one of --read, --write or --readwrite",
        ));
    }
    let name = role_name_argument(&args.role)?;
    let client = Client::for_all_members(global)?;
    // Fail if the role cannot be read, as when it does not exist.
    call_auth_api(&client, "GET", &role_url_path(name), None)?;
    let path_list = |is_selected: bool| if is_selected { vec![path.clone()] } else { Vec::new() };
    let mut role = empty_role_json(name);
    role[grant_or_revoke] = json!({ "kv": {
        "read": path_list(args.read || args.readwrite),
        "write": path_list(args.write || args.readwrite),
    }});
    call_auth_api(&client, "PUT", &role_url_path(name), Some(&role))?;
    print(format!("Role {name} updated\n"))
}
