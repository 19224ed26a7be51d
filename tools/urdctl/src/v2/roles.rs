//! `role add`, `get`, `list`, `remove`, `grant` and `revoke`.

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use urd_tools::http::{HttpRequest, escape_path};

use super::client::{Client, strings};
use super::global::{Global, plain_error};
use super::keys::canonical;
use super::users::{ask, list};
use crate::failure::Failure;
use crate::options::{NoArguments, RoleName, one};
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
    /// The key. With a star at its end, all keys with that prefix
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
        RoleCommand::Add(role) => add(global, name_of(role)?),
        RoleCommand::Get(role) => {
            let role = ask(&Client::synced(global)?, "GET", &path_of(name_of(role)?), None)?;
            let permitted = |kind: &str| -> String {
                let paths = strings(&role["permissions"]["kv"][kind]);
                paths.iter().map(|path| format!("\t{path}\n")).collect()
            };
            print(format!(
                "Role: {}\nKV Read:\n{}KV Write:\n{}",
                role["role"].as_str().unwrap_or_default(),
                permitted("read"),
                permitted("write")
            ))
        }
        RoleCommand::List(none) => list(global, none, "role"),
        RoleCommand::Remove(role) => {
            let name = name_of(role)?;
            ask(&Client::synced(global)?, "DELETE", &path_of(name), None)?;
            print(format!("Role {name} removed\n"))
        }
        RoleCommand::Grant(args) => change(global, args, "grant"),
        RoleCommand::Revoke(args) => change(global, args, "revoke"),
    }
}

fn path_of(name: &str) -> String {
    format!("/v2/auth/roles/{}", escape_path(name))
}

fn name_of(role: &RoleName) -> Result<&str, Failure> {
    one(&role.words, || plain_error("Please provide a role name"))
}

fn add(global: &Global, name: &str) -> Result<(), Failure> {
    let client = Client::synced(global)?;
    let path = path_of(name);
    let known = client.send(&HttpRequest::new("GET", &path))?;
    if known.status == 200 {
        return Err(plain_error(format!("Role {name} already exists")));
    }
    ask(&client, "PUT", &path, Some(&document(name)))?;
    print(format!("Role {name} created\n"))
}

fn document(name: &str) -> Value {
    json!({ "role": name, "permissions": { "kv": { "read": null, "write": null } } })
}

fn change(global: &Global, args: &PermissionArgs, verb: &str) -> Result<(), Failure> {
    let path = &args.path;
    if path.is_empty() {
        return Err(plain_error("No path specified; please use `--path`"));
    }
    let right = canonical(path);
    if right != *path {
        return Err(plain_error(format!("Not canonical path; please use `--path={right}`")));
    }
    if [args.read, args.write, args.readwrite].iter().filter(|kind| **kind).count() != 1 {
        return Err(plain_error("Please specify exactly one of --read, --write or --readwrite"));
    }
    let name = name_of(&args.role)?;
    let client = Client::synced(global)?;
    ask(&client, "GET", &path_of(name), None)?;
    let paths = |is_meant: bool| if is_meant { vec![path.clone()] } else { Vec::new() };
    let mut role = document(name);
    role[verb] = json!({ "kv": {
        "read": paths(args.read || args.readwrite),
        "write": paths(args.write || args.readwrite),
    }});
    ask(&client, "PUT", &path_of(name), Some(&role))?;
    print(format!("Role {name} updated\n"))
}
