//! `role add`, `delete`, `get`, `list`, `grant-permission` and `revoke-permission`.

use std::ffi::OsString;

use bytes::Bytes;
use clap::Subcommand;
use urd_proto::authpb::{Permission, permission};
use urd_proto::etcdserverpb as pb;

use super::arguments::{bytes_of, refuse_arguments};
use super::auth::{change_and_print, name_argument};
use super::client::Client;
use super::global::Global;
use super::kv::Span;
use super::methods::{
    ROLE_ADD, ROLE_DELETE, ROLE_GET, ROLE_GRANT_PERMISSION, ROLE_LIST, ROLE_REVOKE_PERMISSION,
};
use crate::failure::Failure;
use crate::options::{NoArguments, RoleName};

#[derive(Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// Add a role
    #[command(override_usage = "urdctl role add <role name>")]
    Add(RoleName),
    /// Delete a role
    #[command(override_usage = "urdctl role delete <role name>")]
    Delete(RoleName),
    /// Print a role's permissions
    #[command(override_usage = "urdctl role get <role name>")]
    Get(RoleName),
    /// List all roles
    List(NoArguments),
    /// Grant a role the permission to read, write or readwrite a key or a range
    #[command(
        override_usage = "urdctl role grant-permission [options] <role name> <permission type> <key> [endkey]"
    )]
    GrantPermission {
        #[arg(value_name = "ROLE TYPE KEY [END]")]
        words: Vec<OsString>,
        #[command(flatten)]
        range: RangeFlags,
    },
    /// Revoke a permission
    #[command(override_usage = "urdctl role revoke-permission <role name> <key> [endkey]")]
    RevokePermission {
        #[arg(value_name = "ROLE KEY [END]")]
        words: Vec<OsString>,
        #[command(flatten)]
        range: RangeFlags,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct RangeFlags {
    /// All keys that begin with KEY
    #[arg(long)]
    prefix: bool,
    /// All keys greater than or equal to KEY, in byte order
    #[arg(long)]
    from_key: bool,
}

pub(crate) async fn run(global: &Global, command: RoleCommand) -> Result<(), Failure> {
    match command {
        RoleCommand::Add(role) => {
            let name = name_argument(&role.words, "role", "add")?;
            let confirmation = format!("Role {name} created\n");
            change_and_print(global, &ROLE_ADD, &pb::AuthRoleAddRequest { name }, confirmation)
                .await
        }
        RoleCommand::Delete(role) => {
            let role = name_argument(&role.words, "role", "delete")?;
            let confirmation = format!("Role {role} deleted\n");
            change_and_print(
                global,
                &ROLE_DELETE,
                &pb::AuthRoleDeleteRequest { role },
                confirmation,
            )
            .await
        }
        RoleCommand::Get(role) => {
            let role = name_argument(&role.words, "role", "get")?;
            let printer = global.printer()?;
            let request = pb::AuthRoleGetRequest { role: role.clone() };
            printer.print_role(&role, &Client::new(global)?.call(&ROLE_GET, &request).await?)
        }
        RoleCommand::List(no_arguments) => {
            refuse_arguments(&no_arguments, "role list command requires no arguments")?;
            let printer = global.printer()?;
            let request = pb::AuthRoleListRequest {};
            printer.print_roles(&Client::new(global)?.call(&ROLE_LIST, &request).await?)
        }
        RoleCommand::GrantPermission { words, range } => grant(global, words, &range).await,
        RoleCommand::RevokePermission { words, range } => revoke(global, words, &range).await,
    }
}

/// `role grant-permission ROLE TYPE KEY [END]`.
async fn grant(
    global: &Global,
    arguments: Vec<OsString>,
    range_flags: &RangeFlags,
) -> Result<(), Failure> {
    if arguments.len() < 3 {
        return Err(Failure::bad_arguments(
            "role grant command requires role name, permission type, and key [endkey] as its argument",
        ));
    }
    let role = argument_text(&arguments, 0);
    let type_name = argument_text(&arguments, 1);
    let perm_type = match &type_name.to_lowercase()[..] {
        "read" => permission::Type::Read,
        "write" => permission::Type::Write,
        "readwrite" => permission::Type::Readwrite,
        _ => {
            return Err(Failure::bad_arguments(format!(
                "invalid permission type: {type_name}; use one of read, write and readwrite"
            )));
        }
    };
    let Span { key, end: range_end } = parse_key_range(arguments.into_iter().skip(2), range_flags)?;
    let perm = Some(Permission { perm_type: perm_type.into(), key, range_end });
    let confirmation = format!("Role {role} updated\n");
    let request = pb::AuthRoleGrantPermissionRequest { name: role, perm };
    change_and_print(global, &ROLE_GRANT_PERMISSION, &request, confirmation).await
}

/// `role revoke-permission ROLE KEY [END]`.
async fn revoke(
    global: &Global,
    arguments: Vec<OsString>,
    range_flags: &RangeFlags,
) -> Result<(), Failure> {
    if arguments.len() < 2 {
        return Err(Failure::bad_arguments(
            "role revoke-permission command requires role name and key [endkey] as its argument",
        ));
    }
    let role = argument_text(&arguments, 0);
    let key_text = argument_text(&arguments, 1);
    let Span { key, end: range_end } = parse_key_range(arguments.into_iter().skip(1), range_flags)?;
    let confirmation = match &range_end[..] {
        b"" => format!("Permission of key {key_text} is revoked from role {role}\n"),
        b"\0" => {
            format!("Permission of range [{key_text}, <open ended> is revoked from role {role}\n")
        }
        end => {
            let end = String::from_utf8_lossy(end);
            format!("Permission of range [{key_text}, {end}) is revoked from role {role}\n")
        }
    };
    let request = pb::AuthRoleRevokePermissionRequest { role, key, range_end };
    change_and_print(global, &ROLE_REVOKE_PERMISSION, &request, confirmation).await
}

fn argument_text(words: &[OsString], at: usize) -> String {
    words.get(at).map(|word| word.to_string_lossy().into_owned()).unwrap_or_default()
}

/// Parses the arguments `KEY [END]`.
fn parse_key_range(
    arguments: impl Iterator<Item = OsString>,
    range_flags: &RangeFlags,
) -> Result<Span, Failure> {
    const ZERO_BYTE: Bytes = Bytes::from_static(b"\0");
    let mut arguments = arguments.map(bytes_of);
    let key = arguments.next().unwrap_or_default();
    let end = arguments.next();
    if range_flags.prefix && range_flags.from_key {
        return Err(Failure::bad_arguments("--from-key and --prefix flags are mutually exclusive"));
    }
    match end {
        // An empty key means `\0`, the first possible key. With `--prefix` or `--from-key` the
        // range has all keys.
        _ if key.is_empty() && (range_flags.prefix || range_flags.from_key) => {
            Ok(Span::of_prefix(key))
        }
        _ if key.is_empty() => Ok(Span { key: ZERO_BYTE, end: Bytes::new() }),
        Some(_) if range_flags.prefix => {
            Err(Failure::bad_arguments("unexpected endkey argument with --prefix flag"))
        }
        Some(_) if range_flags.from_key => {
            Err(Failure::bad_arguments("unexpected endkey argument with --from-key flag"))
        }
        Some(end) => Ok(Span { key, end }),
        None if range_flags.prefix => Ok(Span::of_prefix(key)),
        None if range_flags.from_key => Ok(Span { key, end: ZERO_BYTE }),
        None => Ok(Span { key, end: Bytes::new() }),
    }
}
