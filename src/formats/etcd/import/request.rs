//! Decodes requests of etcd's v3 API in the log into commands of Urd's store.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::{GeneralPurpose, PAD, STANDARD as BASE64};
use bytes::Bytes;
use prost::Message;
use sha1::{Digest, Sha1};
use urd_proto::etcdserverpb::{
    AlarmRequest, AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGrantRoleRequest,
    AuthUserRevokeRoleRequest, CompactionRequest, DeleteRangeRequest, LeaseCheckpointRequest,
    LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
};
use urd_store::auth::{AuthRequest, Caller};
use urd_store::command::{Command, LeaseCheckpoints};

use crate::etcd::v2::request::EtcdV2Request;

/// The cost of a bcrypt hash that etcd makes by default.
const BCRYPT_COST: u32 = 10;
/// A base64 decoder that, like Go's, ignores the unused bits of the last character.
const GO_BASE64: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));

/// etcd's `RequestHeader`.
#[derive(Clone, PartialEq, Message)]
struct Header {
    #[prost(string, tag = "2")]
    user: String,
    #[prost(uint64, tag = "3")]
    auth_revision: u64,
}

/// etcd's `InternalRaftRequest`, of which one field is set. Fields that change nothing are omitted.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
struct Internal {
    #[prost(message, optional, tag = "100")]
    header: Option<Header>,
    #[prost(message, optional, tag = "2")]
    v2: Option<EtcdV2Request>,
    #[prost(message, optional, tag = "4")]
    put: Option<PutRequest>,
    #[prost(message, optional, tag = "5")]
    delete_range: Option<DeleteRangeRequest>,
    /// A `TxnRequest`, kept as bytes because it may nest more deeply than prost decodes.
    #[prost(bytes = "bytes", optional, tag = "6")]
    txn: Option<Bytes>,
    #[prost(message, optional, tag = "7")]
    compaction: Option<CompactionRequest>,
    #[prost(message, optional, tag = "8")]
    lease_grant: Option<LeaseGrantRequest>,
    #[prost(message, optional, tag = "9")]
    lease_revoke: Option<LeaseRevokeRequest>,
    #[prost(message, optional, tag = "10")]
    alarm: Option<AlarmRequest>,
    #[prost(message, optional, tag = "11")]
    lease_checkpoint: Option<LeaseCheckpointRequest>,
    #[prost(message, optional, tag = "1000")]
    auth_enable: Option<AuthEnableRequest>,
    #[prost(message, optional, tag = "1011")]
    auth_disable: Option<AuthDisableRequest>,
    #[prost(message, optional, tag = "1100")]
    user_add: Option<AuthUserAddRequest>,
    #[prost(message, optional, tag = "1101")]
    user_delete: Option<AuthUserDeleteRequest>,
    #[prost(message, optional, tag = "1103")]
    user_change_password: Option<AuthUserChangePasswordRequest>,
    #[prost(message, optional, tag = "1104")]
    user_grant_role: Option<AuthUserGrantRoleRequest>,
    #[prost(message, optional, tag = "1105")]
    user_revoke_role: Option<AuthUserRevokeRoleRequest>,
    #[prost(message, optional, tag = "1200")]
    role_add: Option<AuthRoleAddRequest>,
    #[prost(message, optional, tag = "1201")]
    role_delete: Option<AuthRoleDeleteRequest>,
    #[prost(message, optional, tag = "1203")]
    role_grant_permission: Option<AuthRoleGrantPermissionRequest>,
    #[prost(message, optional, tag = "1204")]
    role_revoke_permission: Option<AuthRoleRevokePermissionRequest>,
    #[prost(message, optional, tag = "1300")]
    cluster_version_set: Option<ClusterVersionSet>,
    #[prost(message, optional, tag = "1301")]
    member_attributes_set: Option<MemberAttributesSet>,
}

/// etcd's request to set its cluster version. It has no fields here, since the import ignores the
/// version.
#[derive(Clone, Copy, PartialEq, Message)]
struct ClusterVersionSet {}

/// Publishes a member's name and client URLs.
#[derive(Clone, PartialEq, Message)]
pub struct MemberAttributesSet {
    #[prost(uint64, tag = "1")]
    pub member: u64,
    #[prost(message, optional, tag = "2")]
    pub attributes: Option<Attributes>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Attributes {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, repeated, tag = "2")]
    pub client_urls: Vec<String>,
}

/// The decoded request in an entry of etcd's log.
pub enum EntryContent {
    /// A request of the v3 API, with its caller if it has one.
    V3(Command, Option<Caller>),
    V2(EtcdV2Request),
    Attributes(MemberAttributesSet),
    ClusterVersion,
    /// The entry changes nothing.
    None,
}

impl EntryContent {
    /// Decodes an entry of etcd's raft log. `hashing` is for the passwords in v3 requests; without
    /// it, v3 requests other than alarms are skipped.
    pub fn decode(data: Bytes, hashing: Option<&Hashing<'_>>) -> Result<Self, String> {
        if let Some(request) = EtcdV2Request::decode_entry(data.clone()) {
            return Ok(Self::V2(request));
        }
        let request = Internal::decode(data).map_err(|error| error.to_string())?;
        if let Some(request) = request.v2 {
            return Ok(Self::V2(request));
        }
        if let Some(request) = request.member_attributes_set {
            return Ok(Self::Attributes(request));
        }
        if request.cluster_version_set.is_some() {
            return Ok(Self::ClusterVersion);
        }
        // etcd checks the caller of an alarm before it proposes the request, and not at apply time.
        if let Some(request) = request.alarm {
            return Ok(Self::V3(Command::Alarm(request), None));
        }
        let Some(hashing) = hashing else { return Ok(Self::None) };
        let header = request.header.clone().unwrap_or_default();
        Ok(match request.into_command(hashing)? {
            None => Self::None,
            Some(command) => {
                let Header { user, auth_revision: revision } = header;
                let caller = Caller { user: Arc::from(user), revision };
                Self::V3(command, Some(caller).filter(|caller| !caller.user.is_empty()))
            }
        })
    }
}

/// Encodes a request about keys, leases or alarms as the data of an entry of etcd. `None` for other
/// requests, and for compressed ones, which the caller must decompress first.
pub fn encode(command: &Command, caller: Option<&Caller>) -> Option<Vec<u8>> {
    let header_of = |it: &Caller| Header { user: it.user.to_string(), auth_revision: it.revision };
    // Write a header even without a caller: etcd 3.4 needs one in every request.
    let header = Some(caller.map(header_of).unwrap_or_default());
    let mut request = Internal { header, ..Internal::default() };
    match command.clone() {
        Command::Put(put) => request.put = Some(put),
        Command::DeleteRange(delete) => request.delete_range = Some(delete),
        Command::Txn(txn) => request.txn = Some(txn.encode_to_vec().into()),
        Command::Compaction(compaction) => request.compaction = Some(compaction),
        Command::LeaseGrant(grant) => request.lease_grant = Some(grant),
        Command::LeaseRevoke(revoke) => request.lease_revoke = Some(revoke),
        Command::Alarm(alarm) => request.alarm = Some(alarm),
        Command::LeaseCheckpoints(_)
        | Command::LeaseExpiry(_)
        | Command::MemberAdd(_)
        | Command::MemberRemove(_)
        | Command::MemberPromote(_)
        | Command::MemberUpdate(_)
        | Command::MemberPublish(_)
        | Command::V2(_)
        | Command::V2Expiry(_)
        | Command::ClusterVersion(_)
        | Command::Auth(_)
        | Command::Migration(_)
        | Command::Downgrade(_)
        | Command::CompressedPut(_)
        | Command::CompressedTxn(_)
        | Command::Identify(_) => return None,
    }
    Some(request.encode_to_vec())
}

impl Internal {
    /// Replaces plain passwords with hashes. `None` for a request that changes nothing.
    fn into_command(self, hashing: &Hashing<'_>) -> Result<Option<Command>, String> {
        let txn = self.txn.as_ref().map(urd_proto::txn::decode).transpose();
        let key_command = self
            .put
            .map(Command::Put)
            .or(self.delete_range.map(Command::DeleteRange))
            .or(txn.map_err(|error| error.to_string())?.map(Command::Txn))
            .or(self.compaction.map(Command::Compaction));
        let lease_command = self.lease_grant.map(Command::LeaseGrant);
        let lease_command = lease_command.or(self.lease_revoke.map(Command::LeaseRevoke));
        let lease_command = lease_command.or(self.lease_checkpoint.map(|request| {
            // `EntryEffect::into_batch_after_index` sets `as_of`.
            let checkpoints = request.checkpoints;
            Command::LeaseCheckpoints(LeaseCheckpoints { as_of: 0, checkpoints })
        }));
        let auth_request = self
            .user_add
            .map(AuthRequest::UserAdd)
            .or(self.user_change_password.map(AuthRequest::UserChangePassword))
            .or(self.auth_enable.map(AuthRequest::Enable))
            .or(self.auth_disable.map(AuthRequest::Disable))
            .or(self.user_delete.map(AuthRequest::UserDelete))
            .or(self.user_grant_role.map(AuthRequest::UserGrantRole))
            .or(self.user_revoke_role.map(AuthRequest::UserRevokeRole))
            .or(self.role_add.map(AuthRequest::RoleAdd))
            .or(self.role_delete.map(AuthRequest::RoleDelete))
            .or(self.role_grant_permission.map(AuthRequest::RoleGrantPermission))
            .or(self.role_revoke_permission.map(AuthRequest::RoleRevokePermission));
        let auth_request =
            auth_request.map(|request| hashing.hash_password_of(request)).transpose()?;
        Ok(key_command.or(lease_command).or(auth_request.map(Command::Auth)))
    }
}

/// The inputs for hashing the plain passwords in an entry of etcd's log.
pub struct Hashing<'a> {
    /// A salt that depends only on the cluster and the entry, so that all members compute the same
    /// password hashes.
    pub salt: &'a [u8],
    /// Whether the member ran etcd 3.4 or earlier.
    pub is_before_3_5: bool,
}

impl Hashing<'_> {
    /// The request with a hash in place of its plain password, if it sets one.
    fn hash_password_of(&self, mut request: AuthRequest) -> Result<AuthRequest, String> {
        match &mut request {
            AuthRequest::UserAdd(add) if add.options.is_some_and(|it| it.no_password) => {}
            AuthRequest::UserAdd(AuthUserAddRequest {
                name, password, hashed_password, ..
            })
            | AuthRequest::UserChangePassword(AuthUserChangePasswordRequest {
                name,
                password,
                hashed_password,
            }) => self.replace_password_by_hash(hashed_password, password, name)?,
            _ => {}
        }
        Ok(request)
    }

    /// Clears the plain `password` of a request in etcd's log, and leaves the user's bcrypt hash in
    /// `hashed`. etcd up to 3.4 logs plain passwords, and hashes even an empty one. Later releases
    /// log hashes, and an empty hash locks the user out.
    fn replace_password_by_hash(
        &self,
        hashed: &mut String,
        password: &mut String,
        user: &str,
    ) -> Result<(), String> {
        let password = std::mem::take(password);
        let must_hash = match (password.is_empty(), hashed.is_empty()) {
            (false, true) => true,
            (true, false) => false,
            // etcd up to 3.4 knows only the field with the password. Later releases prefer the
            // hash.
            (true, true) | (false, false) => self.is_before_3_5,
        };
        if !must_hash {
            // Re-encode the password hash as canonical base64. etcd accepts laxer base64, such as
            // with line breaks, for which Urd's store would reject the request and keep the user's
            // former password.
            if let Ok(hash) = GO_BASE64.decode(hashed.replace(['\r', '\n'], "")) {
                *hashed = BASE64.encode(hash);
            }
            return Ok(());
        }
        // Derive bcrypt's salt from the entry and the user alone, so that it reveals nothing about
        // the password.
        let digest = Sha1::new().chain_update(self.salt).chain_update(user).finalize();
        let salt = *digest.first_chunk().expect("invariant: a SHA-1 is longer than a salt");
        let hash = bcrypt::hash_with_salt(password, BCRYPT_COST, salt);
        let hash = hash.map_err(|error| format!("the password of user {user:?}: {error}"))?;
        *hashed = BASE64.encode(hash.to_string());
        Ok(())
    }
}
