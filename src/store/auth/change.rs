//! Applies requests that change users and roles.
//!
//! Errors and auth revisions are those of etcd. Each change of a record raises the revision, and so
//! does disabling authentication. Enabling it does not, nor does granting a role that the user
//! already has.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use prost::Message;
use urd_base::error::Rejected;
use urd_engine::{Checked, Engine};
use urd_proto::authpb::{self, Permission, UserAddOptions};
use urd_proto::etcdserverpb::{
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest,
};

use super::ranges::is_valid_range;
use super::request::{AuthRequest, Authenticate, TokenChange};
use super::state::{Auth, ROOT, Role, User};
use crate::failure::RequestFailure;
use crate::keys;
use crate::migration::MigratedUsers;

/// Applies an auth request whose caller has already been authorized.
pub(crate) fn apply(
    engine: &mut Engine,
    auth: &mut Arc<Auth>,
    token_changes: &mut Vec<TokenChange>,
    request: &AuthRequest,
) -> Result<(), RequestFailure> {
    Editor { engine, auth, token_changes }.apply(request)
}

/// Replaces all users and roles with those of a migration's source.
pub(crate) fn replace(
    engine: &mut Engine,
    auth: &mut Arc<Auth>,
    token_changes: &mut Vec<TokenChange>,
    request: &MigratedUsers,
) -> Result<(), RequestFailure> {
    let new_auth = decode_copied(request)?;
    if new_auth == **auth {
        return Ok(());
    }
    let old_auth = std::mem::replace(auth, Arc::new(new_auth));
    for old_user in old_auth.users() {
        let new_user = auth.user(old_user.name());
        if new_user.is_none_or(|new_user| new_user.password_hash() != old_user.password_hash()) {
            token_changes.push(TokenChange::Logout { user: Arc::clone(old_user.name()) });
        }
    }
    match (old_auth.is_enabled, request.is_enabled) {
        (false, true) => token_changes.push(TokenChange::Enabled),
        (true, false) => token_changes.push(TokenChange::Disabled),
        _ => {}
    }
    write_all_records(engine, auth, &old_auth)?;
    Ok(())
}

/// Decodes and validates copied users and roles. A valid auth revision begins at 1.
fn decode_copied(request: &MigratedUsers) -> Result<Auth, Rejected> {
    let mut auth = Auth::default();
    auth.is_enabled = request.is_enabled;
    auth.revision = request.revision;
    for record in &request.roles {
        let role = Role::decode(&record.name, record.encode_to_vec().into());
        auth.set_role(role.ok_or(Rejected::MigrationMismatch)?);
    }
    for record in &request.users {
        let user = User::decode(&record.name, record.encode_to_vec().into());
        auth.set_user(user.ok_or(Rejected::MigrationMismatch)?);
    }
    if request.revision == 0 || !auth.inconsistencies().is_empty() {
        return Err(Rejected::MigrationMismatch);
    }
    Ok(auth)
}

/// Writes the records of all users and roles in `auth`, and its status. Removes the records that
/// only `old_auth` has.
fn write_all_records(engine: &mut Engine, auth: &Auth, old_auth: &Auth) -> Checked<()> {
    for user in old_auth.users().filter(|old| auth.user(old.name()).is_none()) {
        engine.remove(&keys::user(user.name().as_bytes()))?;
    }
    for role in old_auth.roles().filter(|old| auth.role(old.name()).is_none()) {
        engine.remove(&keys::role(role.name().as_bytes()))?;
    }
    for user in auth.users() {
        let key = keys::user(user.name().as_bytes());
        engine.insert(&key, &user.to_record().encode_to_vec())?;
    }
    for role in auth.roles() {
        let key = keys::role(role.name().as_bytes());
        engine.insert(&key, &role.to_record().encode_to_vec())?;
    }
    engine.insert(keys::AUTH_KEY, &auth.encode_status())
}

/// Applies auth requests both to the engine's records and to the users and roles in memory.
struct Editor<'a> {
    engine: &'a mut Engine,
    auth: &'a mut Arc<Auth>,
    token_changes: &'a mut Vec<TokenChange>,
}

impl Editor<'_> {
    /// Mutable access to the users and roles. It copies them all if a published view shares them,
    /// so use it only for changes.
    fn auth_mut(&mut self) -> &mut Auth {
        Arc::make_mut(self.auth)
    }

    fn apply(&mut self, request: &AuthRequest) -> Result<(), RequestFailure> {
        match request {
            AuthRequest::Enable(_) => self.enable(),
            AuthRequest::Disable(_) => Ok(self.disable()?),
            AuthRequest::Authenticate(request) => Ok(self.authenticate(request)?),
            AuthRequest::UserAdd(request) => self.add_user(request),
            AuthRequest::UserDelete(request) => self.delete_user(&request.name),
            AuthRequest::UserChangePassword(request) => self.change_password(request),
            AuthRequest::UserGrantRole(request) => self.grant_role(request),
            AuthRequest::UserRevokeRole(request) => self.revoke_role(request),
            AuthRequest::RoleAdd(request) => self.add_role(&request.name),
            AuthRequest::RoleDelete(request) => self.delete_role(&request.role),
            AuthRequest::RoleGrantPermission(request) => self.grant_permission(request),
            AuthRequest::RoleRevokePermission(request) => self.revoke_permission(request),
        }
    }

    fn enable(&mut self) -> Result<(), RequestFailure> {
        if self.auth.is_enabled {
            return Ok(());
        }
        let root = self.auth.user(ROOT).ok_or(Rejected::RootUserNotFound)?;
        if !root.has_role(ROOT) {
            return Err(Rejected::RootRoleNotFound.into());
        }
        self.auth_mut().is_enabled = true;
        self.write_status()?;
        self.token_changes.push(TokenChange::Enabled);
        Ok(())
    }

    fn disable(&mut self) -> Checked<()> {
        if self.auth.is_enabled {
            self.auth_mut().is_enabled = false;
            self.raise_auth_revision()?;
            self.token_changes.push(TokenChange::Disabled);
        }
        Ok(())
    }

    /// Applies a login whose password the proposer has verified. Fails if users or roles have
    /// changed since then.
    fn authenticate(&mut self, request: &Authenticate) -> Result<(), Rejected> {
        if !self.auth.is_enabled {
            return Err(Rejected::AuthNotEnabled);
        }
        let user = self.auth.user(&request.user).filter(|user| !user.has_no_password());
        let user = Arc::clone(user.ok_or(Rejected::AuthFailed)?.name());
        if request.revision != self.auth.revision {
            return Err(Rejected::AuthOldRevision);
        }
        if !request.token.is_empty() {
            self.token_changes.push(TokenChange::Login { user, token: request.token.clone() });
        }
        Ok(())
    }

    fn add_user(&mut self, request: &AuthUserAddRequest) -> Result<(), RequestFailure> {
        if request.name.is_empty() {
            return Err(Rejected::UserNameEmpty.into());
        }
        if self.auth.user(&request.name).is_some() {
            return Err(Rejected::UserExists.into());
        }
        let no_password = request.options.is_some_and(|options| options.no_password);
        let password = if no_password {
            Bytes::new()
        } else {
            decode_password_hash(&request.hashed_password)?
        };
        self.commit_user(&authpb::User {
            name: request.name.clone().into(),
            password,
            roles: Vec::new(),
            options: Some(UserAddOptions { no_password }),
        })
    }

    fn delete_user(&mut self, name: &str) -> Result<(), RequestFailure> {
        if self.auth.is_enabled && name == ROOT {
            return Err(Rejected::InvalidAuthManagement.into());
        }
        let user = Arc::clone(self.existing_user(name)?.name());
        self.auth_mut().remove_user(name);
        self.engine.remove(&keys::user(name.as_bytes()))?;
        self.raise_auth_revision()?;
        self.token_changes.push(TokenChange::Logout { user });
        Ok(())
    }

    /// A user that was created without a password does not get one.
    fn change_password(
        &mut self,
        request: &AuthUserChangePasswordRequest,
    ) -> Result<(), RequestFailure> {
        let user = self.existing_user(&request.name)?;
        let name = Arc::clone(user.name());
        let mut record = user.to_record();
        if !user.has_no_password() {
            record.password = decode_password_hash(&request.hashed_password)?;
        }
        self.commit_user(&record)?;
        self.token_changes.push(TokenChange::Logout { user: name });
        Ok(())
    }

    fn grant_role(&mut self, request: &AuthUserGrantRoleRequest) -> Result<(), RequestFailure> {
        let user = self.existing_user(&request.user)?;
        // The role `root` can be granted even if it was never created.
        if request.role != ROOT {
            self.existing_role(&request.role)?;
        }
        if user.has_role(&request.role) {
            return Ok(());
        }
        let mut record = user.to_record();
        record.roles.push(request.role.clone());
        record.roles.sort();
        self.commit_user(&record)
    }

    fn revoke_role(&mut self, request: &AuthUserRevokeRoleRequest) -> Result<(), RequestFailure> {
        if self.auth.is_enabled && request.name == ROOT && request.role == ROOT {
            return Err(Rejected::InvalidAuthManagement.into());
        }
        let user = self.existing_user(&request.name)?;
        if !user.has_role(&request.role) {
            return Err(Rejected::RoleNotGranted.into());
        }
        let record = user_record_without_role(user, &request.role);
        self.commit_user(&record)
    }

    fn add_role(&mut self, name: &str) -> Result<(), RequestFailure> {
        if name.is_empty() {
            return Err(Rejected::RoleNameEmpty.into());
        }
        if self.auth.role(name).is_some() {
            return Err(Rejected::RoleExists.into());
        }
        self.commit_role(&authpb::Role { name: name.to_owned().into(), key_permission: Vec::new() })
    }

    fn delete_role(&mut self, name: &str) -> Result<(), RequestFailure> {
        if self.auth.is_enabled && name == ROOT {
            return Err(Rejected::InvalidAuthManagement.into());
        }
        self.existing_role(name)?;
        let users = self.auth.users().filter(|user| user.has_role(name));
        let records: Vec<authpb::User> =
            users.map(|user| user_record_without_role(user, name)).collect();
        for record in &records {
            self.write_user(record)?;
        }
        self.auth_mut().remove_role(name);
        self.engine.remove(&keys::role(name.as_bytes()))?;
        self.raise_auth_revision()?;
        Ok(())
    }

    fn grant_permission(
        &mut self,
        request: &AuthRoleGrantPermissionRequest,
    ) -> Result<(), RequestFailure> {
        let granted = request.perm.as_ref().ok_or(Rejected::PermissionNotGiven)?;
        if !is_valid_range(&granted.key, &granted.range_end) {
            return Err(Rejected::InvalidAuthManagement.into());
        }
        let mut record = self.existing_role(&request.name)?.to_record();
        let permissions = &mut record.key_permission;
        // As in etcd, a grant replaces only the role's first permission with the same key, and only
        // if its range end matches too. Otherwise the grant adds a permission.
        let first_at_or_after_key = permissions.iter_mut().find(|it| it.key >= granted.key);
        match first_at_or_after_key.filter(|it| has_key_range(it, &granted.key, &granted.range_end))
        {
            Some(permission) => permission.perm_type = granted.perm_type,
            None => {
                let insert_index = permissions.partition_point(|it| it.key <= granted.key);
                permissions.insert(insert_index, granted.clone());
            }
        }
        self.commit_role(&record)
    }

    fn revoke_permission(
        &mut self,
        request: &AuthRoleRevokePermissionRequest,
    ) -> Result<(), RequestFailure> {
        let mut record = self.existing_role(&request.role)?.to_record();
        let count_before = record.key_permission.len();
        record.key_permission.retain(|it| !has_key_range(it, &request.key, &request.range_end));
        if record.key_permission.len() == count_before {
            return Err(Rejected::PermissionNotGranted.into());
        }
        self.commit_role(&record)
    }

    fn existing_user(&self, name: &str) -> Result<&User, Rejected> {
        self.auth.user(name).ok_or(Rejected::UserNotFound)
    }

    fn existing_role(&self, name: &str) -> Result<&Role, Rejected> {
        self.auth.role(name).ok_or(Rejected::RoleNotFound)
    }

    /// Stores a new or changed user, and raises the auth revision.
    fn commit_user(&mut self, record: &authpb::User) -> Result<(), RequestFailure> {
        self.write_user(record)?;
        Ok(self.raise_auth_revision()?)
    }

    /// Stores a user's record, and updates the user in memory. Does not raise the auth revision.
    fn write_user(&mut self, record: &authpb::User) -> Checked<()> {
        let bytes = Bytes::from(record.encode_to_vec());
        self.engine.insert(&keys::user(&record.name), &bytes)?;
        // Build the cached user from a fresh copy: `record` may point into the raft entry's buffer,
        // and keep all of it in memory.
        let user = User::decode(&record.name, bytes);
        self.auth_mut().set_user(user.expect("invariant: a request's names are UTF-8"));
        Ok(())
    }

    /// Stores a new or changed role, and raises the auth revision.
    fn commit_role(&mut self, record: &authpb::Role) -> Result<(), RequestFailure> {
        let bytes = Bytes::from(record.encode_to_vec());
        self.engine.insert(&keys::role(&record.name), &bytes)?;
        let role = Role::decode(&record.name, bytes);
        self.auth_mut().set_role(role.expect("invariant: a request's names are UTF-8"));
        Ok(self.raise_auth_revision()?)
    }

    fn raise_auth_revision(&mut self) -> Checked<()> {
        self.auth_mut().revision += 1;
        self.write_status()
    }

    fn write_status(&mut self) -> Checked<()> {
        self.engine.insert(keys::AUTH_KEY, &self.auth.encode_status())
    }
}

/// Invalid base64 gives `NoPasswordUser`, as in etcd.
fn decode_password_hash(hashed_password: &str) -> Result<Bytes, Rejected> {
    BASE64.decode(hashed_password).map(Bytes::from).map_err(|_| Rejected::NoPasswordUser)
}

fn has_key_range(permission: &Permission, key: &[u8], range_end: &[u8]) -> bool {
    permission.key == key && permission.range_end == range_end
}

fn user_record_without_role(user: &User, role: &str) -> authpb::User {
    let mut record = user.to_record();
    record.roles.retain(|granted| granted != role);
    record
}
