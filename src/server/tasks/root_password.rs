//! `--initial-root-password-file`: creates the user `root` and enables authentication, whenever it
//! is disabled.
//!
//! The member proposes etcd's usual requests in one batch. They have no caller, and the store
//! rejects such requests once authentication is enabled. So only the first of several members has
//! an effect, and a member that lags cannot reset a password.
//!
//! An existing `root` is replaced: while authentication was disabled, any client could set its
//! password.
//!
//! During a migration the source decides about users. The member proposes nothing, and
//! `api::required_auth` keeps it closed.

use std::rc::Rc;
use std::time::Duration;

use urd_api::auth::read_root_password;
use urd_api::fair_queue::Requester;
use urd_api::node::{LogAccess, StateAccess};
use urd_api::v3::auth::{encode, hash};
use urd_config::Config;
use urd_proto::etcdserverpb as pb;
use urd_rpc::Redacted;
use urd_rpc::reply::{callback, response_to};
use urd_rpc::status::Status;
use urd_runtime as runtime;
use urd_shard::{MemberShared, ServerShard};
use urd_start::RunError;
use urd_store::View;
use urd_store::auth::{AuthRequest, ROOT};
use urd_store::command::CommandKind;

/// Interval at which a starting member checks whether it can enable authentication.
const START_INTERVAL: Duration = Duration::from_millis(20);
/// Interval of that check after the start, and the pause after a failure.
const INTERVAL: Duration = Duration::from_secs(1);

/// Reads the password, and starts the task that enables authentication. `view` has the data that
/// the start has found.
///
/// # Errors
/// The file has no usable password. This is only a warning if `view` has authentication enabled.
pub fn begin(shard: &Rc<ServerShard>, view: &View, config: &Config) -> Result<(), RunError> {
    let Some(path) = &config.auth.root_password_file else { return Ok(()) };
    match read_root_password(path) {
        Ok(password) => runtime::spawn_local(run(Rc::clone(shard), password)).detach(),
        Err(error) if view.auth().is_enabled() => {
            tracing::warn!("{error}. This member needs it only if it loses its data");
        }
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// The member accepts no clients while this holds.
pub fn must_enable_auth(shared: &MemberShared, view: &View) -> bool {
    shared.limits.requires_auth && !view.auth().is_enabled() && !shared.migration.is_on()
}

async fn run(shard: Rc<ServerShard>, password: Redacted<String>) {
    loop {
        // A failure does not count if another member has enabled authentication meanwhile.
        if must_enable_auth(&shard.host().shared, &shard.published().view)
            && !shard.is_leaderless()
            && let Err(status) = enable_auth(&shard, &password).await
            && !shard.is_auth_enabled()
        {
            tracing::warn!("cannot enable authentication yet: {}", status.message);
            runtime::sleep(INTERVAL).await;
        }
        runtime::sleep(if shard.is_starting() { START_INTERVAL } else { INTERVAL }).await;
    }
}

/// Creates or replaces the user `root`, and enables authentication, in one raft entry.
async fn enable_auth(
    shard: &Rc<ServerShard>,
    Redacted(password): &Redacted<String>,
) -> Result<(), Status> {
    let hashed_password = hash(shard, &Requester::default(), password.clone()).await?;
    let mut root_user_messages = Vec::new();
    for request in root_user_requests(hashed_password) {
        root_user_messages.push(encode(shard, &request)?);
    }
    let enable_message = encode(shard, &AuthRequest::Enable(pb::AuthEnableRequest {}))?;
    // Nothing is awaited between these proposals, so they are in one entry. Only the outcome of
    // `Enable` counts: the first request deletes any former `root`, and `Enable` fails unless the
    // others have created the new one with its role.
    for message in &root_user_messages {
        shard.propose(CommandKind::Auth, message, callback(drop));
    }
    response_to(|reply| shard.propose(CommandKind::Auth, &enable_message, reply)).await?;
    tracing::info!("enabled authentication: root has the password of --initial-root-password-file");
    Ok(())
}

fn root_user_requests(hashed_password: String) -> [AuthRequest; 4] {
    let root = || ROOT.to_owned();
    [
        AuthRequest::UserDelete(pb::AuthUserDeleteRequest { name: root() }),
        AuthRequest::UserAdd(pb::AuthUserAddRequest {
            name: root(),
            hashed_password,
            ..pb::AuthUserAddRequest::default()
        }),
        AuthRequest::RoleAdd(pb::AuthRoleAddRequest { name: root() }),
        AuthRequest::UserGrantRole(pb::AuthUserGrantRoleRequest { user: root(), role: root() }),
    ]
}
