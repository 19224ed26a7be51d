//! Applies requests that change users and roles.
//!
//! Errors and auth revisions are those of etcd. Each change of a record raises the revision, and so does disabling
//! authentication. Enabling it does not, nor does granting a role that the user already has.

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

use super::ranges::is_valid;
use super::request::{AuthRequest, Authenticate, TokenChange};
use super::state::{Auth, ROOT, Role, User};
use crate::failure::RequestFailure;
use crate::keys;
use crate::mirror::Users;

/// Applies a request of the Auth API, such as adding a user. The caller's permission must already be checked. Adds logins and
/// token invalidations to `changes`.
pub(crate) fn apply(
    engine: &mut Engine,
    auth: &mut Arc<Auth>,
    changes: &mut Vec<TokenChange>,
    request: &AuthRequest,
) -> Result<(), RequestFailure> {
    Editor { engine, auth, changes }.apply(request)
}

/// Replaces all users and roles by those of another cluster. Adds token invalidations to `changes`.
pub(crate) fn replace(
    engine: &mut Engine,
    auth: &mut Arc<Auth>,
    changes: &mut Vec<TokenChange>,
    request: &Users,
) -> Result<(), RequestFailure> {
    let new = decode_copied(request)?;
    if new == **auth {
        return Ok(());
    }
    let before = std::mem::replace(auth, Arc::new(new));
    for old in before.users() {
        let new = auth.user(old.name());
        if new.is_none_or(|new| new.password_hash() != old.password_hash()) {
            changes.push(TokenChange::Logout { user: Arc::clone(old.name()) });
        }
    }
    match (before.is_enabled, request.is_enabled) {
        (false, true) => changes.push(TokenChange::Enabled),
        (true, false) => changes.push(TokenChange::Disabled),
        _ => {}
    }
    write_all(engine, auth, &before)?;
    Ok(())
}

/// Decodes the users and roles of another cluster. Fails if they are invalid.
fn decode_copied(request: &Users) -> Result<Auth, Rejected> {
    let mut new = Auth::default();
    new.is_enabled = request.is_enabled;
    new.revision = request.revision;
    for record in &request.roles {
        let role = Role::decode(&record.name, record.encode_to_vec().into());
        new.set_role(role.ok_or(Rejected::MirrorMismatch)?);
    }
    for record in &request.users {
        let user = User::decode(&record.name, record.encode_to_vec().into());
        new.set_user(user.ok_or(Rejected::MirrorMismatch)?);
    }
    if request.revision == 0 || !new.faults().is_empty() {
        return Err(Rejected::MirrorMismatch);
    }
    Ok(new)
}

/// Writes the records of all users and roles, and removes those that only `before` has.
fn write_all(engine: &mut Engine, auth: &Auth, before: &Auth) -> Checked<()> {
    for user in before.users().filter(|old| auth.user(old.name()).is_none()) {
        engine.remove(&keys::user(user.name().as_bytes()))?;
    }
    for role in before.roles().filter(|old| auth.role(old.name()).is_none()) {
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
    engine.insert(keys::AUTH_KEY, &auth.numbers())
}

/// Applies auth requests both to the engine's records and to the users and roles in memory.
struct Editor<'a> {
    engine: &'a mut Engine,
    auth: &'a mut Arc<Auth>,
    changes: &'a mut Vec<TokenChange>,
}

impl Editor<'_> {
    /// Mutable access to the users and roles. It copies them all if a published view shares them, so use it only for changes.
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
        self.write_numbers()?;
        self.changes.push(TokenChange::Enabled);
        Ok(())
    }

    fn disable(&mut self) -> Checked<()> {
        if self.auth.is_enabled {
            self.auth_mut().is_enabled = false;
            self.count_change()?;
            self.changes.push(TokenChange::Disabled);
        }
        Ok(())
    }

    /// Applies a login whose password the proposer has verified. Fails if users or roles have changed since then.
    fn authenticate(&mut self, request: &Authenticate) -> Result<(), Rejected> {
        if !self.auth.is_enabled {
            return Err(Rejected::AuthNotEnabled);
        }
        let user = self.auth.user(&request.user).filter(|user| !user.has_no_password());
        let user = Arc::clone(user.ok_or(Rejected::AuthFailed)?.name());
        if request.revision != self.auth.revision {
            return Err(Rejected::AuthOldRevision);
        }
        // A signed token is not in the request, because members do not store it.
        if !request.token.is_empty() {
            self.changes.push(TokenChange::Login { user, token: request.token.clone() });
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
        let password =
            if no_password { Bytes::new() } else { decode_hash(&request.hashed_password)? };
        self.change_user(&authpb::User {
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
        let user = Arc::clone(self.user(name)?.name());
        self.auth_mut().remove_user(name);
        self.engine.remove(&keys::user(name.as_bytes()))?;
        self.count_change()?;
        self.changes.push(TokenChange::Logout { user });
        Ok(())
    }

    /// Sets a user's password, and invalidates the user's tokens. A user that was created without a password gets none.
    fn change_password(
        &mut self,
        request: &AuthUserChangePasswordRequest,
    ) -> Result<(), RequestFailure> {
        let user = self.user(&request.name)?;
        let name = Arc::clone(user.name());
        let mut record = user.to_record();
        if !user.has_no_password() {
            record.password = decode_hash(&request.hashed_password)?;
        }
        self.change_user(&record)?;
        self.changes.push(TokenChange::Logout { user: name });
        Ok(())
    }

    fn grant_role(&mut self, request: &AuthUserGrantRoleRequest) -> Result<(), RequestFailure> {
        let user = self.user(&request.user)?;
        // The role `root` can be granted even if it was never created.
        if request.role != ROOT && self.auth.role(&request.role).is_none() {
            return Err(Rejected::RoleNotFound.into());
        }
        if user.has_role(&request.role) {
            return Ok(());
        }
        let mut record = user.to_record();
        record.roles.push(request.role.clone());
        record.roles.sort();
        self.change_user(&record)
    }

    fn revoke_role(&mut self, request: &AuthUserRevokeRoleRequest) -> Result<(), RequestFailure> {
        if self.auth.is_enabled && request.name == ROOT && request.role == ROOT {
            return Err(Rejected::InvalidAuthManagement.into());
        }
        let user = self.user(&request.name)?;
        if !user.has_role(&request.role) {
            return Err(Rejected::RoleNotGranted.into());
        }
        let record = without_role(user, &request.role);
        self.change_user(&record)
    }

    fn add_role(&mut self, name: &str) -> Result<(), RequestFailure> {
        if name.is_empty() {
            return Err(Rejected::RoleNameEmpty.into());
        }
        if self.auth.role(name).is_some() {
            return Err(Rejected::RoleExists.into());
        }
        self.change_role(&authpb::Role { name: name.to_owned().into(), key_permission: Vec::new() })
    }

    fn delete_role(&mut self, name: &str) -> Result<(), RequestFailure> {
        if self.auth.is_enabled && name == ROOT {
            return Err(Rejected::InvalidAuthManagement.into());
        }
        self.role(name)?;
        let users = self.auth.users().filter(|user| user.has_role(name));
        let records: Vec<authpb::User> = users.map(|user| without_role(user, name)).collect();
        for record in &records {
            self.write_user(record)?;
        }
        self.auth_mut().remove_role(name);
        self.engine.remove(&keys::role(name.as_bytes()))?;
        self.count_change()?;
        Ok(())
    }

    fn grant_permission(
        &mut self,
        request: &AuthRoleGrantPermissionRequest,
    ) -> Result<(), RequestFailure> {
        let granted = request.perm.as_ref().ok_or(Rejected::PermissionNotGiven)?;
        if !is_valid(&granted.key, &granted.range_end) {
            return Err(Rejected::InvalidAuthManagement.into());
        }
        let mut record = self.role(&request.name)?.to_record();
        let permissions = &mut record.key_permission;
        // As in etcd, a grant replaces only the role's first permission with the same key, and only if its range end matches too.
        // Otherwise the grant adds a permission.
        let first = permissions.iter_mut().find(|it| it.key >= granted.key);
        match first.filter(|it| is_for(it, &granted.key, &granted.range_end)) {
            Some(permission) => permission.perm_type = granted.perm_type,
            None => {
                let after = permissions.partition_point(|it| it.key <= granted.key);
                permissions.insert(after, granted.clone());
            }
        }
        self.change_role(&record)
    }

    fn revoke_permission(
        &mut self,
        request: &AuthRoleRevokePermissionRequest,
    ) -> Result<(), RequestFailure> {
        let mut record = self.role(&request.role)?.to_record();
        let before = record.key_permission.len();
        record.key_permission.retain(|it| !is_for(it, &request.key, &request.range_end));
        if record.key_permission.len() == before {
            return Err(Rejected::PermissionNotGranted.into());
        }
        self.change_role(&record)
    }

    fn user(&self, name: &str) -> Result<&User, Rejected> {
        self.auth.user(name).ok_or(Rejected::UserNotFound)
    }

    fn role(&self, name: &str) -> Result<&Role, Rejected> {
        self.auth.role(name).ok_or(Rejected::RoleNotFound)
    }

    /// Stores a new or changed user, and raises the auth revision.
    fn change_user(&mut self, record: &authpb::User) -> Result<(), RequestFailure> {
        self.write_user(record)?;
        Ok(self.count_change()?)
    }

    fn write_user(&mut self, record: &authpb::User) -> Checked<()> {
        let bytes = Bytes::from(record.encode_to_vec());
        self.engine.insert(&keys::user(&record.name), &bytes)?;
        // Build the cached user from a fresh copy: `record` may point into the raft entry's buffer, and keep all of it in memory.
        let user = User::decode(&record.name, bytes);
        self.auth_mut().set_user(user.expect("invariant: a request's names are UTF-8"));
        Ok(())
    }

    /// Stores a new or changed role, and raises the auth revision.
    fn change_role(&mut self, record: &authpb::Role) -> Result<(), RequestFailure> {
        let bytes = Bytes::from(record.encode_to_vec());
        self.engine.insert(&keys::role(&record.name), &bytes)?;
        let role = Role::decode(&record.name, bytes);
        self.auth_mut().set_role(role.expect("invariant: a request's names are UTF-8"));
        Ok(self.count_change()?)
    }

    fn count_change(&mut self) -> Checked<()> {
        self.auth_mut().revision += 1;
        self.write_numbers()
    }

    fn write_numbers(&mut self) -> Checked<()> {
        self.engine.insert(keys::AUTH_KEY, &self.auth.numbers())
    }
}

/// Decodes the password hash of a request from base64.
fn decode_hash(hashed_password: &str) -> Result<Bytes, Rejected> {
    BASE64.decode(hashed_password).map(Bytes::from).map_err(|_| Rejected::NoPasswordUser)
}

fn is_for(permission: &Permission, key: &[u8], range_end: &[u8]) -> bool {
    permission.key == key && permission.range_end == range_end
}

fn without_role(user: &User, role: &str) -> authpb::User {
    let mut record = user.to_record();
    record.roles.retain(|own| own != role);
    record
}
