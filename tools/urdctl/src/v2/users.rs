//! `user add`, `get`, `list`, `remove`, `grant`, `revoke` and `passwd`, and `auth enable` and `disable`.

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use urd_tools::http::{HttpRequest, escape_path};

use super::client::{Client, json as json_of, json_request};
use super::global::{Global, plain_error, plainly};
use crate::failure::Failure;
use crate::options::{NoArguments, one};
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
    /// Enable authentication. There must be a user root
    Enable(NoArguments),
    /// Disable authentication
    Disable(NoArguments),
}

pub(crate) fn auth(global: &Global, command: &AuthCommand) -> Result<(), Failure> {
    let (method, arguments, text) = match command {
        AuthCommand::Enable(none) => ("PUT", none, "Authentication Enabled\n"),
        AuthCommand::Disable(none) => ("DELETE", none, "Authentication Disabled\n"),
    };
    arguments.check(|| plain_error("No arguments accepted"))?;
    ask(&Client::synced(global)?, method, "/v2/auth/enable", None)?;
    print(text)
}

/// Sends a request about users or roles. Returns the response's JSON, `Null` if empty. Prints an error without `Error:`.
pub(crate) fn ask(
    client: &Client,
    method: &'static str,
    path: &str,
    document: Option<&Value>,
) -> Result<Value, Failure> {
    let request = match document {
        Some(document) => json_request(method, path, document),
        None => HttpRequest::new(method, path),
    };
    let asked = client.call(&request, &[200, 201]).and_then(|response| {
        if response.body.is_empty() { Ok(Value::Null) } else { json_of(&response) }
    });
    asked.map_err(plainly(""))
}

/// Prints the names of all users or all roles. `kind` is `user` or `role`.
pub(crate) fn list(global: &Global, none: &NoArguments, kind: &str) -> Result<(), Failure> {
    none.check(|| plain_error("No arguments accepted"))?;
    let document = ask(&Client::synced(global)?, "GET", &format!("/v2/auth/{kind}s"), None)?;
    let all = document[format!("{kind}s")].as_array().into_iter().flatten();
    let names = all.filter_map(|one| one[kind].as_str());
    print(names.map(|name| format!("{name}\n")).collect::<String>())
}

fn path_of(name: &str) -> String {
    format!("/v2/auth/users/{}", escape_path(name))
}

fn name_of(words: &[String]) -> Result<&str, Failure> {
    one(words, || plain_error("Please provide a username"))
}

pub(crate) fn run(global: &Global, command: &UserCommand) -> Result<(), Failure> {
    match command {
        UserCommand::Add { words } => {
            let word = name_of(words)?;
            let client = Client::synced(global)?;
            let (name, password) = match word.split_once(':') {
                Some((name, password)) => (name, password.to_owned()),
                None => (word, new_password()?),
            };
            let user = json!({ "user": name, "password": password, "roles": null });
            ask(&client, "PUT", &path_of(name), Some(&user))?;
            print(format!("User {name} created\n"))
        }
        UserCommand::Get(UserName { words }) => get(global, name_of(words)?),
        UserCommand::List(none) => list(global, none, "user"),
        UserCommand::Remove(UserName { words }) => {
            let name = name_of(words)?;
            ask(&Client::synced(global)?, "DELETE", &path_of(name), None)?;
            print(format!("User {name} removed\n"))
        }
        UserCommand::Grant(args) => change_roles(global, args, "grant"),
        UserCommand::Revoke(args) => change_roles(global, args, "revoke"),
        UserCommand::Passwd(UserName { words }) => {
            let name = name_of(words)?;
            let client = Client::synced(global)?;
            let user = json!({ "user": name, "password": new_password()?, "roles": null });
            ask(&client, "PUT", &path_of(name), Some(&user))?;
            print("Password updated\n")
        }
    }
}

fn new_password() -> Result<String, Failure> {
    let new = prompt::password("New password: ").map_err(plainly("Error reading password: "))?;
    Ok(new.reveal().to_owned())
}

fn get(global: &Global, name: &str) -> Result<(), Failure> {
    let user = ask(&Client::synced(global)?, "GET", &path_of(name), None)?;
    let roles = user["roles"].as_array().into_iter().flatten();
    // Like etcdctl, print an extra space for each role that the server sends as an object. Scripts may rely on that.
    let spaces = " ".repeat(roles.clone().filter(|role| role.is_object()).count());
    let roles = roles.filter_map(|role| role["role"].as_str().or(role.as_str()));
    let roles = format!("{spaces}{}", roles.collect::<Vec<_>>().join(" "));
    print(format!("User: {}\nRoles: {roles}\n", user["user"].as_str().unwrap_or_default()))
}

fn change_roles(global: &Global, args: &UserRoles, verb: &str) -> Result<(), Failure> {
    let UserRoles { words, roles } = args;
    if roles.is_empty() {
        return Err(plain_error("No roles specified; please use `--roles`"));
    }
    let name = name_of(words)?;
    let user = json!({ "user": name, "roles": null, (verb): roles });
    ask(&Client::synced(global)?, "PUT", &path_of(name), Some(&user))?;
    print(format!("User {name} updated\n"))
}
