//! `user add`, `delete`, `get`, `list`, `passwd`, `grant-role` and `revoke-role`.

use clap::{ArgAction, Subcommand};
use urd_proto::authpb::UserAddOptions;
use urd_proto::etcdserverpb as pb;

use super::arguments::refuse_arguments;
use super::auth::{change_and_print, name_argument};
use super::client::Client;
use super::global::Global;
use super::methods::{
    ROLE_GET, USER_ADD, USER_CHANGE_PASSWORD, USER_DELETE, USER_GET, USER_GRANT_ROLE, USER_LIST,
    USER_REVOKE_ROLE,
};
use crate::failure::Failure;
use crate::options::NoArguments;
use crate::output::print;
use crate::{go, prompt};

#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Add a user
    #[command(override_usage = "urdctl user add <user name or user:password> [options]")]
    Add {
        #[arg(value_name = "NAME[:PASSWORD]")]
        words: Vec<String>,
        /// Ask for the password on the terminal; false reads it from standard input
        #[arg(long, action = ArgAction::Set, default_value = "true", value_parser = go::flag_bool, num_args = 0..=1,
            require_equals = true, default_missing_value = "true", value_name = "BOOL")]
        interactive: bool,
        /// The new user's password
        #[arg(long, value_name = "PASSWORD")]
        new_user_password: Option<String>,
        /// Create a user without a password, for authentication by the common name of a certificate
        #[arg(long)]
        no_password: bool,
    },
    /// Delete a user
    #[command(override_usage = "urdctl user delete <user name>")]
    Delete {
        #[arg(value_name = "NAME")]
        words: Vec<String>,
    },
    /// Print a user's roles
    #[command(override_usage = "urdctl user get <user name> [options]")]
    Get {
        #[arg(value_name = "NAME")]
        words: Vec<String>,
        /// Print the roles' permissions too
        #[arg(long)]
        detail: bool,
    },
    /// List all users
    List(NoArguments),
    /// Change a user's password
    #[command(override_usage = "urdctl user passwd <user name> [options]")]
    Passwd {
        #[arg(value_name = "NAME")]
        words: Vec<String>,
        /// Ask for the password on the terminal; false reads it from standard input
        #[arg(long, action = ArgAction::Set, default_value = "true", value_parser = go::flag_bool, num_args = 0..=1,
            require_equals = true, default_missing_value = "true", value_name = "BOOL")]
        interactive: bool,
    },
    /// Grant a role to a user
    #[command(override_usage = "urdctl user grant-role <user name> <role name>")]
    GrantRole {
        #[arg(value_name = "NAME ROLE")]
        words: Vec<String>,
    },
    /// Revoke a role from a user
    #[command(override_usage = "urdctl user revoke-role <user name> <role name>")]
    RevokeRole {
        #[arg(value_name = "NAME ROLE")]
        words: Vec<String>,
    },
}

pub(crate) async fn run(global: &Global, command: UserCommand) -> Result<(), Failure> {
    match command {
        UserCommand::Add { words, interactive, new_user_password, no_password } => {
            let request = add_request(&words, interactive, new_user_password, no_password)?;
            change_and_print(
                global,
                &USER_ADD,
                &request,
                format!("User {} created\n", request.name),
            )
            .await
        }
        UserCommand::Delete { words } => {
            let name = name_argument(&words, "user", "delete")?;
            let confirmation = format!("User {name} deleted\n");
            change_and_print(
                global,
                &USER_DELETE,
                &pb::AuthUserDeleteRequest { name },
                confirmation,
            )
            .await
        }
        UserCommand::Get { words, detail } => {
            get(global, name_argument(&words, "user", "get")?, detail).await
        }
        UserCommand::List(no_arguments) => {
            refuse_arguments(&no_arguments, "user list command requires no arguments")?;
            let printer = global.printer()?;
            let response =
                Client::new(global)?.call(&USER_LIST, &pb::AuthUserListRequest {}).await?;
            let names: String = response.users.iter().map(|user| format!("{user}\n")).collect();
            printer.print_response(&response, names, None)
        }
        UserCommand::Passwd { words, interactive } => {
            let name = name_argument(&words, "user", "passwd")?;
            // Fail for an unknown output format before asking for the password.
            global.printer()?;
            let password = if interactive {
                prompt::new_password(&name)?
            } else {
                prompt::password_from_stdin()?
            };
            let request =
                pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
            let confirmation = "Password updated\n".to_owned();
            change_and_print(global, &USER_CHANGE_PASSWORD, &request, confirmation).await
        }
        UserCommand::GrantRole { words } => grant_role(global, &words).await,
        UserCommand::RevokeRole { words } => revoke_role(global, &words).await,
    }
}

fn add_request(
    arguments: &[String],
    interactive: bool,
    password: Option<String>,
    no_password: bool,
) -> Result<pb::AuthUserAddRequest, Failure> {
    let argument = name_argument(arguments, "user", "add")?;
    let password = password.filter(|password| !password.is_empty());
    let (name, password) = match (no_password, password, argument.split_once(':')) {
        (true, _, _) => (argument, String::new()),
        (false, Some(password), _) => (argument, password),
        (false, None, Some(("", _))) => {
            return Err(Failure::bad_arguments("empty user name is not allowed"));
        }
        (false, None, Some((name, password))) => (name.to_owned(), password.to_owned()),
        (false, None, None) if interactive => {
            let password = prompt::new_password(&argument)?;
            (argument, password)
        }
        (false, None, None) => (argument, prompt::password_from_stdin()?),
    };
    let options = Some(UserAddOptions { no_password });
    Ok(pb::AuthUserAddRequest { name, password, options, ..Default::default() })
}

async fn get(global: &Global, name: String, detail: bool) -> Result<(), Failure> {
    let printer = global.printer()?;
    let client = Client::new(global)?;
    let response = client.call(&USER_GET, &pb::AuthUserGetRequest { name: name.clone() }).await?;
    if detail {
        print(format!("User: {name}\n"))?;
        for role in &response.roles {
            let request = pb::AuthRoleGetRequest { role: role.clone() };
            let permissions = client.call(&ROLE_GET, &request).await?;
            print("\n")?;
            printer.print_role(role, &permissions)?;
        }
        return Ok(());
    }
    let roles: String = response.roles.iter().map(|role| format!(" {role}")).collect();
    printer.print_response(&response, format!("User: {name}\nRoles:{roles}\n"), None)
}

async fn grant_role(global: &Global, arguments: &[String]) -> Result<(), Failure> {
    let [user, role] = arguments else {
        return Err(Failure::bad_arguments(
            "user grant command requires user name and role name as its argument",
        ));
    };
    let request = pb::AuthUserGrantRoleRequest { user: user.clone(), role: role.clone() };
    let confirmation = format!("Role {role} is granted to user {user}\n");
    change_and_print(global, &USER_GRANT_ROLE, &request, confirmation).await
}

async fn revoke_role(global: &Global, arguments: &[String]) -> Result<(), Failure> {
    let [name, role] = arguments else {
        return Err(Failure::bad_arguments(
            "user revoke-role requires user name and role name as its argument",
        ));
    };
    let request = pb::AuthUserRevokeRoleRequest { name: name.clone(), role: role.clone() };
    let confirmation = format!("Role {role} is revoked from user {name}\n");
    change_and_print(global, &USER_REVOKE_ROLE, &request, confirmation).await
}
