//! `user add`, `get`, `list`, `remove`, `grant`, `revoke` and `passwd`, and `auth enable` and
//! `disable`.

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use urd_tools::http::{HttpRequest, escape_path};

use super::client::{Client, json_request, parse_json};
use super::global::{Global, print_error_after, print_plain_error};
use crate::failure::Failure;
use crate::options::{NoArguments, single_argument};
use crate::output::print;
use crate::prompt;

#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Add a user
    #[command(override_usage = "urdctl user add <user>[:<password>]")]
    Add {
        #[arg(value_name = "NAME[:PASSWORD]")]
        words: Vec<String>,
    },
    /// Print a user's roles
    Get(UserName),
    /// List all users
    List(NoArguments),
    /// Remove a user
    Remove(UserName),
    /// Grant roles to a user
    Grant(UserRoles),
    /// Revoke roles from a user
    Revoke(UserRoles),
    /// Change a user's password
    Passwd(UserName),
}

#[derive(Debug, Args)]
pub(crate) struct UserName {
    #[arg(value_name = "NAME")]
    words: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct UserRoles {
    #[arg(value_name = "NAME")]
    words: Vec<String>,
    /// The roles, separated by commas or each with its own flag
    #[arg(long, value_delimiter = ',')]
    roles: Vec<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum AuthCommand {
    /// Enable authentication. The root user must exist
    Enable(NoArguments),
    /// Disable authentication
    Disable(NoArguments),
}

pub(crate) fn auth(global: &Global, command: &AuthCommand) -> Result<(), Failure> {
    let (method, no_arguments, confirmation) = match command {
        AuthCommand::Enable(no_arguments) => ("PUT", no_arguments, "Authentication Enabled\n"),
        AuthCommand::Disable(no_arguments) => ("DELETE", no_arguments, "Authentication Disabled\n"),
    };
    no_arguments.ensure_empty(|| print_plain_error("No arguments accepted"))?;
    call_auth_api(&Client::for_all_members(global)?, method, "/v2/auth/enable", None)?;
    print(confirmation)
}

/// Sends a request about users or roles. Returns the response's JSON, `Null` if empty. Prints an
/// error without `Error:`.
pub(crate) fn call_auth_api(
    client: &Client,
    method: &'static str,
    path: &str,
    document: Option<&Value>,
) -> Result<Value, Failure> {
    let request = match document {
        Some(document) => json_request(method, path, document),
        None => HttpRequest::new(method, path),
    };
    let result = client.call(&request, &[200, 201]).and_then(|response| {
        if response.body.is_empty() { Ok(Value::Null) } else { parse_json(&response) }
    });
    result.map_err(print_error_after(""))
}

/// Prints the names of all users or all roles. `kind` is `user` or `role`.
pub(crate) fn list_names(
    global: &Global,
    no_arguments: &NoArguments,
    kind: &str,
) -> Result<(), Failure> {
    no_arguments.ensure_empty(|| print_plain_error("No arguments accepted"))?;
    let document = call_auth_api(
        &Client::for_all_members(global)?,
        "GET",
        &format!("/v2/auth/{kind}s"),
        None,
    )?;
    let entries = document[format!("{kind}s")].as_array().into_iter().flatten();
    let names = entries.filter_map(|entry| entry[kind].as_str());
    print(names.map(|name| format!("{name}\n")).collect::<String>())
}

fn user_url_path(name: &str) -> String {
    format!("/v2/auth/users/{}", escape_path(name))
}

fn user_name_argument(words: &[String]) -> Result<&str, Failure> {
    single_argument(words, || print_plain_error("Please provide a username"))
}

pub(crate) fn run(global: &Global, command: &UserCommand) -> Result<(), Failure> {
    match command {
        UserCommand::Add { words } => {
            let argument = user_name_argument(words)?;
            let (name, password) = match argument.split_once(':') {
                Some((name, password)) => (name, password.to_owned()),
                None => (argument, ask_new_password()?),
            };
            let user = json!({ "user": name, "password": password, "roles": null });
            put_user(global, name, &user)?;
            print(format!("User {name} created\n"))
        }
        UserCommand::Get(UserName { words }) => get(global, user_name_argument(words)?),
        UserCommand::List(no_arguments) => list_names(global, no_arguments, "user"),
        UserCommand::Remove(UserName { words }) => {
            let name = user_name_argument(words)?;
            call_auth_api(&Client::for_all_members(global)?, "DELETE", &user_url_path(name), None)?;
            print(format!("User {name} removed\n"))
        }
        UserCommand::Grant(args) => change_roles(global, args, "grant"),
        UserCommand::Revoke(args) => change_roles(global, args, "revoke"),
        UserCommand::Passwd(UserName { words }) => {
            let name = user_name_argument(words)?;
            let user = json!({ "user": name, "password": ask_new_password()?, "roles": null });
            put_user(global, name, &user)?;
            print("Password updated\n")
        }
    }
}

/// Creates or changes a user. `--total-timeout` begins here, so a prompt for the password does not
/// count.
fn put_user(global: &Global, name: &str, user: &Value) -> Result<Value, Failure> {
    call_auth_api(&Client::for_all_members(global)?, "PUT", &user_url_path(name), Some(user))
}

fn ask_new_password() -> Result<String, Failure> {
    let new = prompt::password("New password: ")
        .map_err(print_error_after("Error reading password: "))?;
    Ok(new.reveal().to_owned())
}

/// The server sends each role either as an object or as its name.
fn get(global: &Global, name: &str) -> Result<(), Failure> {
    let user = call_auth_api(&Client::for_all_members(global)?, "GET", &user_url_path(name), None)?;
    let roles = user["roles"].as_array().into_iter().flatten();
    // Like etcdctl, print an extra space for each role that the server sends as an object. Scripts
    // may rely on that.
    let spaces = " ".repeat(roles.clone().filter(|role| role.is_object()).count());
    let roles = roles.filter_map(|role| role["role"].as_str().or(role.as_str()));
    let roles = format!("{spaces}{}", roles.collect::<Vec<_>>().join(" "));
    print(format!("User: {}\nRoles: {roles}\n", user["user"].as_str().unwrap_or_default()))
}

/// `grant_or_revoke` names the JSON field that carries the roles.
fn change_roles(global: &Global, args: &UserRoles, grant_or_revoke: &str) -> Result<(), Failure> {
    let UserRoles { words, roles } = args;
    if roles.is_empty() {
        return Err(print_plain_error("No roles specified; please use `--roles`"));
    }
    let name = user_name_argument(words)?;
    let user = json!({ "user": name, "roles": null, (grant_or_revoke): roles });
    put_user(global, name, &user)?;
    print(format!("User {name} updated\n"))
}
