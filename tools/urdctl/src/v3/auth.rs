//! `auth enable`, `disable` and `status`.

use clap::Subcommand;
use prost::Message;
use urd_base::error::Rejected;
use urd_proto::etcdserverpb as pb;
use urd_tools::login::ClientCredentials;

use super::arguments::{one_argument, refuse_arguments};
use super::client::Client;
use super::global::Global;
use super::methods::{
    AUTH_DISABLE, AUTH_ENABLE, AUTH_STATUS, Method, ROLE_ADD, USER_ADD, USER_DELETE,
    USER_GRANT_ROLE,
};
use super::print::NamedResponse;
use crate::failure::Failure;
use crate::options::NoArguments;
use crate::output::print;

#[derive(Debug, Subcommand)]
pub(crate) enum AuthCommand {
    /// Enable authentication. The root user must exist
    Enable {
        /// First create or replace the user root, with the password of --user=root. If
        /// authentication is enabled already, only check the password
        #[arg(long)]
        create_root: bool,
        #[command(flatten)]
        none: NoArguments,
    },
    /// Disable authentication
    Disable(NoArguments),
    /// Print whether authentication is enabled
    Status(NoArguments),
}

pub(crate) async fn run(global: &Global, command: AuthCommand) -> Result<(), Failure> {
    let (verb, no_arguments) = match &command {
        AuthCommand::Enable { none: no_arguments, .. } => ("enable", no_arguments),
        AuthCommand::Disable(no_arguments) => ("disable", no_arguments),
        AuthCommand::Status(no_arguments) => ("status", no_arguments),
    };
    refuse_arguments(no_arguments, &format!("auth {verb} command does not accept any arguments"))?;
    let printer = global.printer()?;
    let client = Client::new(global)?;
    match command {
        AuthCommand::Enable { create_root, .. } => {
            if create_root {
                create_root_user(&client).await?;
            }
            enable(&client).await?;
            print("Authentication Enabled\n")
        }
        AuthCommand::Disable(_) => {
            client.call(&AUTH_DISABLE, &pb::AuthDisableRequest {}).await?;
            print("Authentication Disabled\n")
        }
        AuthCommand::Status(_) => {
            let status = client.call(&AUTH_STATUS, &pb::AuthStatusRequest {}).await?;
            let text = format!(
                "Authentication Status: {}\nAuthRevision: {}\n",
                status.enabled, status.auth_revision
            );
            printer.print_response(&status, text, None)
        }
    }
}

/// The only argument of the command `KIND VERB`, where `kind` is `user` or `role`.
pub(crate) fn name_argument(words: &[String], kind: &str, verb: &str) -> Result<String, Failure> {
    let refusal = format!("{kind} {verb} command requires {kind} name as its argument");
    one_argument(words, &refusal).map(str::to_owned)
}

/// Calls a method that changes users or roles, and prints the response. `confirmation` is the text
/// for simple output.
pub(crate) async fn change_and_print<Q, A>(
    global: &Global,
    method: &Method<Q, A>,
    request: &Q,
    confirmation: String,
) -> Result<(), Failure>
where
    Q: Message + Clone + Default + 'static,
    A: NamedResponse + Default + 'static,
{
    let printer = global.printer()?;
    printer.print_confirmation(confirmation, &Client::new(global)?.call(method, request).await?)
}

/// Creates the user root with the client's password, unless authentication is enabled. Safe to
/// repeat after any failure.
async fn create_root_user(client: &Client) -> Result<(), Failure> {
    let (name, password) = match client.credentials() {
        ClientCredentials::Password { user, password } if user == "root" => {
            (user.clone(), password.reveal().to_owned())
        }
        _ => return Err(Failure::bad_arguments("--create-root needs --user=root and a password")),
    };
    if client.call(&AUTH_STATUS, &pb::AuthStatusRequest {}).await?.enabled {
        return Ok(());
    }
    let add_request = pb::AuthUserAddRequest { name, password, ..Default::default() };
    match client.call(&USER_ADD, &add_request).await {
        // Delete an existing root and add it again: a new password would have no effect on a user
        // added with --no-password.
        Err(failure) if failure.is(Rejected::UserExists) => {
            let delete_request = pb::AuthUserDeleteRequest { name: add_request.name.clone() };
            client.call(&USER_DELETE, &delete_request).await?;
            client.call(&USER_ADD, &add_request).await.map(drop)
        }
        added => added.map(drop),
    }
}

/// Enables authentication. Like etcdctl, gives the user root the role root if the user lacks it.
async fn enable(client: &Client) -> Result<(), Failure> {
    let request = pb::AuthEnableRequest {};
    let Err(failure) = client.call(&AUTH_ENABLE, &request).await else { return Ok(()) };
    if !failure.is(Rejected::RootRoleNotFound) {
        return Err(failure);
    }
    let role = pb::AuthRoleAddRequest { name: "root".to_owned() };
    match client.call(&ROLE_ADD, &role).await {
        Err(failure) if !failure.is(Rejected::RoleExists) => {
            return Err(failure);
        }
        _ => {}
    }
    let grant = pb::AuthUserGrantRoleRequest { user: "root".to_owned(), role: "root".to_owned() };
    client.call(&USER_GRANT_ROLE, &grant).await?;
    client.call(&AUTH_ENABLE, &request).await?;
    Ok(())
}
