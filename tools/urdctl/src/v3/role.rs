//! `role add`, `delete`, `get`, `list`, `grant-permission` and `revoke-permission`.

use std::ffi::OsString;

use bytes::Bytes;
use clap::Subcommand;
use urd_proto::authpb::{Permission, permission};
use urd_proto::etcdserverpb as pb;
use urd_proto::keys::prefix_end;

use super::auth::{change, name_of};
use super::client::Client;
use super::global::Global;
use super::methods::{
    ROLE_ADD, ROLE_DELETE, ROLE_GET, ROLE_GRANT_PERMISSION, ROLE_LIST, ROLE_REVOKE_PERMISSION,
};
use super::words::bytes_of;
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
    /// All keys from KEY on, in byte order
    #[arg(long)]
    from_key: bool,
}

pub(crate) async fn run(global: &Global, command: RoleCommand) -> Result<(), Failure> {
    match command {
        RoleCommand::Add(role) => {
            let name = name_of(&role.words, "role", "add")?;
            let done = format!("Role {name} created\n");
            change(global, &ROLE_ADD, &pb::AuthRoleAddRequest { name }, done).await
        }
        RoleCommand::Delete(role) => {
            let role = name_of(&role.words, "role", "delete")?;
            let done = format!("Role {role} deleted\n");
            change(global, &ROLE_DELETE, &pb::AuthRoleDeleteRequest { role }, done).await
        }
        RoleCommand::Get(role) => {
            let role = name_of(&role.words, "role", "get")?;
            let printer = global.printer()?;
            let request = pb::AuthRoleGetRequest { role: role.clone() };
            printer.role(&role, &Client::new(global)?.call(&ROLE_GET, &request).await?)
        }
        RoleCommand::List(none) => {
            none.check(|| Failure::bad_arguments("role list command requires no arguments"))?;
            let printer = global.printer()?;
            let request = pb::AuthRoleListRequest {};
            printer.roles(&Client::new(global)?.call(&ROLE_LIST, &request).await?)
        }
        RoleCommand::GrantPermission { words, range } => grant(global, words, &range).await,
        RoleCommand::RevokePermission { words, range } => revoke(global, words, &range).await,
    }
}

async fn grant(global: &Global, words: Vec<OsString>, range: &RangeFlags) -> Result<(), Failure> {
    if words.len() < 3 {
        return Err(Failure::bad_arguments(
            "role grant command requires role name, permission type, and key [endkey] as its argument",
        ));
    }
    let role = name_at(&words, 0);
    let kind = name_at(&words, 1);
    let perm_type = match &kind.to_lowercase()[..] {
        "read" => permission::Type::Read,
        "write" => permission::Type::Write,
        "readwrite" => permission::Type::Readwrite,
        _ => {
            return Err(Failure::bad_arguments(format!(
                "invalid permission type: {kind}; there are read, write and readwrite"
            )));
        }
    };
    let (key, range_end) = span(words.into_iter().skip(2), range)?;
    let perm = Some(Permission { perm_type: perm_type.into(), key, range_end });
    let done = format!("Role {role} updated\n");
    let request = pb::AuthRoleGrantPermissionRequest { name: role, perm };
    change(global, &ROLE_GRANT_PERMISSION, &request, done).await
}

async fn revoke(global: &Global, words: Vec<OsString>, range: &RangeFlags) -> Result<(), Failure> {
    if words.len() < 2 {
        return Err(Failure::bad_arguments(
            "role revoke-permission command requires role name and key [endkey] as its argument",
        ));
    }
    let role = name_at(&words, 0);
    let given = name_at(&words, 1);
    let (key, range_end) = span(words.into_iter().skip(1), range)?;
    let done = match &range_end[..] {
        b"" => format!("Permission of key {given} is revoked from role {role}\n"),
        b"\0" => {
            format!("Permission of range [{given}, <open ended> is revoked from role {role}\n")
        }
        end => {
            let end = String::from_utf8_lossy(end);
            format!("Permission of range [{given}, {end}) is revoked from role {role}\n")
        }
    };
    let request = pb::AuthRoleRevokePermissionRequest { role, key, range_end };
    change(global, &ROLE_REVOKE_PERMISSION, &request, done).await
}

fn name_at(words: &[OsString], at: usize) -> String {
    words.get(at).map(|word| word.to_string_lossy().into_owned()).unwrap_or_default()
}

fn span(
    words: impl Iterator<Item = OsString>,
    range: &RangeFlags,
) -> Result<(Bytes, Bytes), Failure> {
    let mut words = words.map(bytes_of);
    let key = words.next().unwrap_or_default();
    let end = words.next();
    if range.prefix && range.from_key {
        return Err(Failure::bad_arguments("--from-key and --prefix flags are mutually exclusive"));
    }
    let open = Bytes::from_static(b"\0");
    if key.is_empty() {
        // An empty key means `\0`, the first possible key. With `--prefix` or `--from-key` the range has all keys.
        let end = if range.prefix || range.from_key { open.clone() } else { Bytes::new() };
        return Ok((open, end));
    }
    match end {
        Some(_) if range.prefix => {
            Err(Failure::bad_arguments("unexpected endkey argument with --prefix flag"))
        }
        Some(_) if range.from_key => {
            Err(Failure::bad_arguments("unexpected endkey argument with --from-key flag"))
        }
        Some(end) => Ok((key, end)),
        None if range.prefix => Ok((key.clone(), prefix_end(&key))),
        None if range.from_key => Ok((key, open)),
        None => Ok((key, Bytes::new())),
    }
}
