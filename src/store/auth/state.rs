//! All users and roles as of one entry.
//!
//! A change replaces only the users and roles that it affects, and shares the others with the state
//! before. The ranges of several roles are merged at the first check, and kept for all users with
//! the same roles.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use prost::Message;
use urd_base::error::Rejected;
use urd_base::version::Version;
use urd_engine::EngineReader;
use urd_proto::authpb::{self, Permission, UserAddOptions, permission};

use super::ranges::{Grants, KeyAccess, OPEN_END, PermittedRanges, is_valid_range};
use crate::fault::StoreFault;
use crate::{keys, old_entries};

/// The name of the user with all permissions, and of the role that gives them.
pub const ROOT: &str = "root";
/// The auth revision of a new cluster.
const FIRST_REVISION: u64 = 1;
/// Length of the status record: whether authentication is enabled, and the auth revision.
const STATUS_BYTES: usize = 1 + 8;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    pub user: Arc<str>,
    /// The auth revision at which the user's credentials were verified.
    pub revision: u64,
}

/// Users, roles, and whether authentication is enabled. Only the store changes them.
#[derive(Clone)]
pub struct Auth {
    pub(super) is_enabled: bool,
    pub(super) revision: u64,
    users: BTreeMap<Arc<str>, Arc<User>>,
    roles: BTreeMap<Arc<str>, Arc<Role>>,
    /// The sets of roles that users have. [`User::role_set`] refers to them by index.
    role_sets: Vec<RoleSet>,
    /// False only at [old cluster versions](old_entries::honours_invalid_permissions).
    ignores_invalid_permissions: bool,
}

/// A distinct set of roles. All users with exactly these roles share its merged key ranges.
#[derive(Clone)]
struct RoleSet {
    roles: Arc<[String]>,
    /// At 0, the slot can be reused for another set.
    user_count: usize,
    /// Computed at the first permission check, and shared by views until a role changes.
    grants: Arc<OnceLock<Arc<Grants>>>,
}

impl Default for Auth {
    fn default() -> Self {
        Self {
            is_enabled: false,
            revision: FIRST_REVISION,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            role_sets: Vec::new(),
            ignores_invalid_permissions: false,
        }
    }
}

/// Ignores the fields that are derived from the users, the roles and the cluster version.
impl PartialEq for Auth {
    fn eq(&self, other: &Self) -> bool {
        (self.is_enabled, self.revision, &self.users, &self.roles)
            == (other.is_enabled, other.revision, &other.users, &other.roles)
    }
}

#[derive(Clone)]
pub struct User {
    name: Arc<str>,
    password_hash: Bytes,
    no_password: bool,
    /// The names of the user's roles, sorted.
    roles: Arc<[String]>,
    is_root: bool,
    /// Index of the user's set of roles in [`Auth::role_sets`].
    role_set: usize,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Role {
    name: Arc<str>,
    permissions: Vec<Permission>,
    grants: Arc<Grants>,
}

impl User {
    /// Decodes an `authpb.User`. `None` if it is invalid, or if its name is not `name`.
    pub(super) fn decode(name: &[u8], record: Bytes) -> Option<Self> {
        let authpb::User { name: stored_name, password, roles, options } =
            authpb::User::decode(record).ok()?;
        let is_valid = !name.is_empty() && stored_name == name && roles.is_sorted();
        if !is_valid {
            return None;
        }
        Some(Self {
            name: std::str::from_utf8(name).ok()?.into(),
            password_hash: password,
            no_password: options.is_some_and(|options| options.no_password),
            is_root: roles.iter().any(|role| role == ROOT),
            roles: roles.into(),
            // A placeholder until `Auth::set_user`.
            role_set: usize::MAX,
        })
    }

    pub(super) fn to_record(&self) -> authpb::User {
        authpb::User {
            name: Bytes::copy_from_slice(self.name.as_bytes()),
            password: self.password_hash.clone(),
            roles: self.roles.to_vec(),
            options: Some(UserAddOptions { no_password: self.no_password }),
        }
    }

    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// The password's bcrypt hash. Empty if the user has no password.
    pub fn password_hash(&self) -> &Bytes {
        &self.password_hash
    }

    /// Whether the user was created without a password, and can only log in with a certificate.
    pub fn has_no_password(&self) -> bool {
        self.no_password
    }

    /// The names of the user's roles, sorted.
    pub fn roles(&self) -> &[String] {
        &self.roles
    }

    pub fn has_role(&self, role: &str) -> bool {
        self.roles.binary_search_by(|granted| granted.as_str().cmp(role)).is_ok()
    }
}

impl PartialEq for User {
    fn eq(&self, other: &Self) -> bool {
        self.to_record() == other.to_record()
    }
}

/// Omits the password hash.
impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User").field("name", &self.name).field("roles", &self.roles).finish()
    }
}

impl Role {
    /// Decodes an `authpb.Role`. `None` if it is invalid, or if its name is not `name`.
    pub(super) fn decode(name: &[u8], record: Bytes) -> Option<Self> {
        let authpb::Role { name: stored_name, key_permission: permissions } =
            authpb::Role::decode(record).ok()?;
        let is_valid = !name.is_empty()
            && stored_name == name
            && permissions.is_sorted_by(|a, b| a.key <= b.key);
        if !is_valid {
            return None;
        }
        Some(Self {
            name: std::str::from_utf8(name).ok()?.into(),
            grants: Arc::new(Grants::of(permissions.iter())),
            permissions,
        })
    }

    pub(super) fn to_record(&self) -> authpb::Role {
        authpb::Role {
            name: Bytes::copy_from_slice(self.name.as_bytes()),
            key_permission: self.permissions.clone(),
        }
    }

    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// The role's permissions, sorted by key. `root` has all permissions, whatever was granted to
    /// it.
    pub fn permissions(&self) -> Vec<Permission> {
        if &*self.name == ROOT {
            let range_end = Bytes::from_static(OPEN_END);
            let perm_type = permission::Type::Readwrite as i32;
            return vec![Permission { perm_type, key: Bytes::new(), range_end }];
        }
        self.permissions.clone()
    }
}

/// The keys that a caller may use: all of them, or those that its roles permit.
#[derive(Clone, Copy)]
pub(super) enum Access<'a> {
    Root,
    Granted(&'a Grants),
}

impl<'a> Access<'a> {
    /// The key ranges to which the caller has `access`. `None`: all keys.
    pub(super) fn permitted_ranges(self, access: KeyAccess) -> Option<&'a PermittedRanges> {
        match self {
            Self::Root => None,
            Self::Granted(grants) => Some(grants.permitted_ranges(access)),
        }
    }

    pub(super) fn check_range(
        self,
        access: KeyAccess,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), Rejected> {
        let is_covered = match self {
            Self::Root => true,
            Self::Granted(grants) => grants.permitted_ranges(access).contains(key, range_end),
        };
        if is_covered { Ok(()) } else { Err(Rejected::PermissionDenied) }
    }
}

impl Auth {
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// The auth revision. It counts the changes of users and roles, from 1.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// A caller that may do everything in this state. `None` while authentication is disabled.
    pub fn root_caller(&self) -> Option<Caller> {
        self.is_enabled.then(|| Caller { user: ROOT.into(), revision: self.revision })
    }

    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name).map(|user| &**user)
    }

    pub fn role(&self, name: &str) -> Option<&Role> {
        self.roles.get(name).map(|role| &**role)
    }

    /// All users, sorted by name.
    pub fn users(&self) -> impl ExactSizeIterator<Item = &User> {
        self.users.values().map(|user| &**user)
    }

    /// All roles, sorted by name.
    pub fn roles(&self) -> impl ExactSizeIterator<Item = &Role> {
        self.roles.values().map(|role| &**role)
    }

    /// Adds or replaces a user.
    pub(super) fn set_user(&mut self, mut user: User) {
        user.role_set = self.join_role_set(&user.roles);
        if let Some(replaced_user) = self.users.insert(Arc::clone(&user.name), Arc::new(user)) {
            self.leave_role_set(replaced_user.role_set);
        }
    }

    pub(super) fn remove_user(&mut self, name: &str) {
        if let Some(user) = self.users.remove(name) {
            self.leave_role_set(user.role_set);
        }
    }

    fn leave_role_set(&mut self, index: usize) {
        let role_set = &mut self.role_sets[index];
        role_set.user_count -= 1;
        if role_set.user_count == 0 {
            role_set.grants = Arc::default();
        }
    }

    /// Counts one more user with exactly these `roles`, and returns the index of that set in
    /// `role_sets`.
    fn join_role_set(&mut self, roles: &Arc<[String]>) -> usize {
        if let Some(index) =
            self.role_sets.iter().position(|it| it.user_count > 0 && it.roles == *roles)
        {
            self.role_sets[index].user_count += 1;
            return index;
        }
        let new_set = RoleSet { roles: Arc::clone(roles), user_count: 1, grants: Arc::default() };
        if let Some(unused_index) = self.role_sets.iter().position(|it| it.user_count == 0) {
            self.role_sets[unused_index] = new_set;
            return unused_index;
        }
        self.role_sets.push(new_set);
        self.role_sets.len() - 1
    }

    pub(super) fn set_role(&mut self, role: Role) {
        self.drop_cached_grants(&role.name);
        self.roles.insert(Arc::clone(&role.name), Arc::new(role));
    }

    pub(super) fn remove_role(&mut self, name: &str) {
        self.drop_cached_grants(name);
        self.roles.remove(name);
    }

    /// Older views keep their cached grants.
    fn drop_cached_grants(&mut self, role: &str) {
        for role_set in &mut self.role_sets {
            if role_set.roles.iter().any(|name| name == role) {
                role_set.grants = Arc::default();
            }
        }
    }

    pub(crate) fn has_permission_without_key(&self) -> bool {
        self.roles().flat_map(|role| &role.permissions).any(|it| it.key.is_empty())
    }

    /// Call it whenever the users or the cluster version were replaced.
    pub(crate) fn follow_version(self: &mut Arc<Self>, version: Version) {
        let ignores = !old_entries::honours_invalid_permissions(version);
        if self.ignores_invalid_permissions != ignores {
            let auth = Arc::make_mut(self);
            auth.ignores_invalid_permissions = ignores;
            auth.role_sets.iter_mut().for_each(|role_set| role_set.grants = Arc::default());
        }
    }

    fn grants(&self, user: &User) -> &Grants {
        self.role_sets[user.role_set].grants.get_or_init(|| {
            let roles: Vec<&Role> = user.roles.iter().filter_map(|name| self.role(name)).collect();
            let permissions = roles.iter().flat_map(|role| &role.permissions);
            let counts = |it: &&Permission| {
                !self.ignores_invalid_permissions || is_valid_range(&it.key, &it.range_end)
            };
            match roles[..] {
                [only] if permissions.clone().all(|it| counts(&it)) => Arc::clone(&only.grants),
                _ => Arc::new(Grants::of(permissions.filter(counts))),
            }
        })
    }

    /// The keys that a caller may use, while authentication is enabled.
    pub(super) fn access(&self, caller: Option<&Caller>) -> Result<Access<'_>, Rejected> {
        // Auth revisions begin at 1, so a caller with 0 was never authenticated.
        let caller = caller.filter(|it| it.revision != 0).ok_or(Rejected::UserNameEmpty)?;
        if caller.revision < self.revision {
            return Err(Rejected::AuthOldRevision);
        }
        let user = self.user(&caller.user).ok_or(Rejected::PermissionDenied)?;
        Ok(if user.is_root { Access::Root } else { Access::Granted(self.grants(user)) })
    }

    /// Checks that the caller may read a range of keys. `Ok` while authentication is disabled.
    /// Fails with [`Rejected::PermissionDenied`], with [`Rejected::UserNameEmpty`] without a
    /// caller, or with [`Rejected::AuthOldRevision`] if the caller was authenticated at another
    /// auth revision than the current one.
    pub fn check_range(
        &self,
        caller: Option<&Caller>,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), Rejected> {
        if !self.is_enabled {
            return Ok(());
        }
        self.access(caller)?.check_range(KeyAccess::Read, key, range_end)?;
        self.check_revision(caller)
    }

    /// Checks that the caller has the role `root`. `Ok` while authentication is disabled. As in
    /// etcd, the auth revision of the caller's credentials is not checked.
    pub fn check_root(&self, caller: Option<&Caller>) -> Result<(), Rejected> {
        if !self.is_enabled {
            return Ok(());
        }
        let caller = caller.filter(|it| !it.user.is_empty()).ok_or(Rejected::UserNameEmpty)?;
        let user = self.user(&caller.user).ok_or(Rejected::UserNotFound)?;
        if user.is_root { Ok(()) } else { Err(Rejected::PermissionDenied) }
    }

    /// Rejects a read if the auth revision at which the caller was authenticated is not this
    /// state's. If the caller's is newer, this member lags.
    pub(super) fn check_revision(&self, caller: Option<&Caller>) -> Result<(), Rejected> {
        match caller {
            Some(caller) if caller.revision != self.revision => Err(Rejected::AuthOldRevision),
            _ => Ok(()),
        }
    }

    /// Whether users or roles have changed since the cluster was new.
    pub(crate) fn has_changed(&self) -> bool {
        self.revision != FIRST_REVISION
    }

    /// Inconsistencies of users and roles, for [`check`](fn@crate::check).
    pub(crate) fn inconsistencies(&self) -> Vec<String> {
        let mut faults = Vec::new();
        for user in self.users() {
            let roles = user.roles.iter();
            for role in roles.filter(|role| *role != ROOT && self.role(role).is_none()) {
                faults
                    .push(format!("user {} has the role {role}, which does not exist", user.name));
            }
        }
        if self.is_enabled && !self.user(ROOT).is_some_and(|root| root.has_role(ROOT)) {
            faults.push(
                "authentication is enabled, and the user root does not have the role root".into(),
            );
        }
        faults
    }

    /// Encodes the auth status: whether authentication is enabled (1 byte), and the auth revision
    /// (8).
    pub(super) fn encode_status(&self) -> Vec<u8> {
        [&[u8::from(self.is_enabled)][..], &self.revision.to_be_bytes()].concat()
    }

    pub(crate) fn read(reader: &EngineReader) -> Result<Self, StoreFault> {
        let invalid = || StoreFault::new("the record of a user or a role is not readable");
        let mut auth = Self::default();
        if let Some(status) = reader.get(keys::AUTH_KEY)? {
            let [is_enabled, revision @ ..] =
                <[u8; STATUS_BYTES]>::try_from(status).map_err(|_| invalid())?;
            auth.is_enabled = is_enabled != 0;
            auth.revision = u64::from_be_bytes(revision);
        }
        // The table of roles directly follows that of users, so one cursor reads both.
        let mut records = reader.cursor_at(keys::USERS_BEGIN)?;
        while let Some((key, value)) = records.try_next()? {
            let record = || Bytes::copy_from_slice(value);
            if let Some(name) = keys::parse_user_key(key) {
                auth.set_user(User::decode(name, record()).ok_or_else(invalid)?);
            } else if let Some(name) = keys::parse_role_key(key) {
                auth.set_role(Role::decode(name, record()).ok_or_else(invalid)?);
            } else {
                break;
            }
        }
        Ok(auth)
    }
}

/// Prints counts instead of the users and roles, since there may be many.
impl fmt::Debug for Auth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Auth")
            .field("is_enabled", &self.is_enabled)
            .field("revision", &self.revision)
            .field("users", &self.users.len())
            .field("roles", &self.roles.len())
            .finish()
    }
}

/// Encodes the record of whether auth is enabled, and its revision. `None` for a new cluster's
/// defaults, which need no record.
pub(crate) fn status_record(is_enabled: bool, revision: u64) -> Option<Vec<u8>> {
    let auth = Auth { is_enabled, revision: revision.max(FIRST_REVISION), ..Auth::default() };
    (auth != Auth::default()).then(|| auth.encode_status())
}

/// Whether a record of the tables `auth`, `user` and `role` is valid.
pub(crate) fn is_valid_record(key: &[u8], value: &[u8]) -> bool {
    if key == keys::AUTH_KEY {
        return value.len() == STATUS_BYTES;
    }
    let record = Bytes::copy_from_slice(value);
    match (keys::parse_user_key(key), keys::parse_role_key(key)) {
        (Some(name), _) => User::decode(name, record).is_some(),
        (_, Some(name)) => Role::decode(name, record).is_some(),
        _ => false,
    }
}
