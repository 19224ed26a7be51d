//! The judge's users and roles, and what they permit.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use urd_proto::authpb::permission::Type;
use urd_proto::etcdserverpb::request_op::Request as Op;
use urd_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};
use urd_store::auth::{Auth, AuthRequest, Caller, ROOT};
use urd_store::command::Command;

/// Users and roles after an entry.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct AccessModel {
    pub(super) is_enabled: bool,
    pub(super) revision: u64,
    /// Users with their roles.
    pub(super) users: BTreeMap<String, BTreeSet<String>>,
    /// Roles with their permissions: the type by key and range end.
    pub(super) roles: BTreeMap<String, BTreeMap<(Bytes, Bytes), i32>>,
    /// The hashes of passwords in base64, by user.
    passwords: BTreeMap<String, String>,
}

impl AccessModel {
    pub(super) fn new() -> Self {
        let users = BTreeMap::new();
        let roles = BTreeMap::new();
        Self { is_enabled: false, revision: 1, users, roles, passwords: BTreeMap::new() }
    }

    /// The users and roles of a member.
    pub(super) fn of(auth: &Auth) -> Self {
        let users = auth.users().map(|user| {
            let roles = user.roles().iter().cloned().collect();
            (user.name().to_string(), roles)
        });
        let roles = auth.roles().map(|role| {
            let permissions = role.permissions().into_iter();
            let permissions = permissions.map(|it| ((it.key, it.range_end), it.perm_type));
            (role.name().to_string(), permissions.collect())
        });
        let passwords = auth.users().filter(|user| !user.has_no_password());
        let passwords =
            passwords.map(|user| (user.name().to_string(), BASE64.encode(user.password_hash())));
        Self {
            passwords: passwords.collect(),
            is_enabled: auth.is_enabled(),
            revision: auth.revision(),
            users: users.collect(),
            roles: roles.collect(),
        }
    }

    fn is_root(&self, user: &str) -> bool {
        self.users.get(user).is_some_and(|roles| roles.contains(ROOT))
    }

    /// Applies a change of `caller`, if it is allowed.
    pub(super) fn apply(&mut self, caller: Option<&Caller>, request: &AuthRequest) {
        if self.is_enabled && !caller.is_some_and(|caller| self.is_root(&caller.user)) {
            return;
        }
        if let AuthRequest::Enable(_) = request {
            self.is_enabled |= self.is_root(ROOT);
            return;
        }
        if self.change(request) {
            self.revision += 1;
        }
    }

    /// Returns whether the request counts as a change.
    fn change(&mut self, request: &AuthRequest) -> bool {
        match request {
            AuthRequest::Disable(_) => std::mem::take(&mut self.is_enabled),
            AuthRequest::UserAdd(it) if it.name.is_empty() => false,
            AuthRequest::RoleAdd(it) if it.name.is_empty() => false,
            AuthRequest::UserDelete(it) if self.is_enabled && it.name == ROOT => false,
            AuthRequest::UserRevokeRole(it)
                if self.is_enabled && it.name == ROOT && it.role == ROOT =>
            {
                false
            }
            AuthRequest::UserChangePassword(it) => {
                if let Some(password) = self.passwords.get_mut(&it.name) {
                    password.clone_from(&it.hashed_password);
                }
                self.users.contains_key(&it.name)
            }
            AuthRequest::UserAdd(it) if !self.users.contains_key(&it.name) => {
                if !it.options.is_some_and(|options| options.no_password) {
                    self.passwords.insert(it.name.clone(), it.hashed_password.clone());
                }
                self.users.insert(it.name.clone(), BTreeSet::new());
                true
            }
            AuthRequest::UserDelete(it) => {
                self.passwords.remove(&it.name);
                self.users.remove(&it.name).is_some()
            }
            AuthRequest::UserGrantRole(it) => {
                let Some(roles) = self.users.get_mut(&it.user) else { return false };
                let exists = it.role == ROOT || self.roles.contains_key(&it.role);
                exists && roles.insert(it.role.clone())
            }
            AuthRequest::UserRevokeRole(it) => {
                let Some(roles) = self.users.get_mut(&it.name) else { return false };
                roles.remove(&it.role)
            }
            AuthRequest::RoleAdd(it) if !self.roles.contains_key(&it.name) => {
                self.roles.insert(it.name.clone(), BTreeMap::new());
                true
            }
            AuthRequest::RoleDelete(it) if self.roles.contains_key(&it.role) => {
                self.roles.remove(&it.role);
                for roles in self.users.values_mut() {
                    roles.remove(&it.role);
                }
                true
            }
            AuthRequest::RoleGrantPermission(it) => {
                let Some(permissions) = self.roles.get_mut(&it.name) else { return false };
                let Some(granted) = &it.perm else { return false };
                // A range must contain its first key.
                if !is_in(&granted.key, &granted.key, &granted.range_end) {
                    return false;
                }
                let range = (granted.key.clone(), granted.range_end.clone());
                permissions.insert(range, granted.perm_type);
                true
            }
            AuthRequest::RoleRevokePermission(it) => {
                let Some(permissions) = self.roles.get_mut(&it.role) else { return false };
                permissions.remove(&(it.key.clone(), it.range_end.clone())).is_some()
            }
            _ => false,
        }
    }

    /// Whether permissions of `types` cover the whole range for a user. Coverage changes only where
    /// a permission begins or ends, so it is enough to look there.
    fn may(&self, user: &str, types: [Type; 2], key: &[u8], range_end: &[u8]) -> bool {
        let Some(roles) = self.users.get(user) else { return false };
        let types = types.map(i32::from);
        let permissions: Vec<&(Bytes, Bytes)> = roles
            .iter()
            .filter_map(|role| self.roles.get(role))
            .flat_map(|permissions| permissions.iter())
            .filter(|(_, perm_type)| types.contains(perm_type))
            .map(|(range, _)| range)
            .collect();
        let after = |key: &[u8]| [key, &[0]].concat();
        let places =
            permissions.iter().flat_map(|(key, end)| [key.to_vec(), end.to_vec(), after(key)]);
        let mut asked = places.filter(|place| is_in(place, key, range_end)).chain([key.to_vec()]);
        let is_covered =
            |place: &Vec<u8>| permissions.iter().any(|(key, end)| is_in(place, key, end));
        self.is_root(user) || asked.all(|place| is_covered(&place))
    }

    pub(super) fn may_read(&self, user: &str, key: &[u8], range_end: &[u8]) -> bool {
        !self.is_enabled || self.may(user, [Type::Read, Type::Readwrite], key, range_end)
    }

    /// Whether the caller's permissions allow a request. Keys of leases are not considered.
    pub(super) fn allows(&self, caller: Option<&Caller>, command: &Command) -> bool {
        let Some(Caller { user, revision }) = caller else { return !self.is_enabled };
        let allowed = match command {
            Command::Put(request) => self.allows_put(user, request),
            Command::DeleteRange(request) => self.allows_deletion(user, request),
            Command::Txn(request) => self.allows_txn(user, request),
            _ => return true,
        };
        !self.is_enabled || (*revision >= self.revision && allowed)
    }

    /// Whether the caller may revoke a lease that has this key.
    pub(super) fn allows_revocation(&self, caller: Option<&Caller>, key: &[u8]) -> bool {
        let is_allowed = |Caller { user, revision }: &Caller| {
            self.is_root(user) || (*revision >= self.revision && self.may_write(user, key, b""))
        };
        !self.is_enabled || caller.is_some_and(is_allowed)
    }

    fn may_write(&self, user: &str, key: &[u8], range_end: &[u8]) -> bool {
        self.may(user, [Type::Write, Type::Readwrite], key, range_end)
    }

    fn allows_put(&self, user: &str, it: &PutRequest) -> bool {
        self.may_write(user, &it.key, b"") && (!it.prev_kv || self.may_read(user, &it.key, b""))
    }

    fn allows_deletion(&self, user: &str, it: &DeleteRangeRequest) -> bool {
        self.may_write(user, &it.key, &it.range_end)
            && (!it.prev_kv || self.may_read(user, &it.key, &it.range_end))
    }

    fn allows_txn(&self, user: &str, it: &TxnRequest) -> bool {
        let mut compares = it.compare.iter();
        let mut operations = it.success.iter().chain(&it.failure);
        compares.all(|it| self.may_read(user, &it.key, &it.range_end))
            && operations.all(|op| match &op.request {
                Some(Op::RequestRange(it)) => self.may_read(user, &it.key, &it.range_end),
                Some(Op::RequestPut(it)) => self.allows_put(user, it),
                Some(Op::RequestDeleteRange(it)) => self.allows_deletion(user, it),
                Some(Op::RequestTxn(it)) => self.allows_txn(user, it),
                None => true,
            })
    }
}

pub(super) fn is_in(place: &[u8], key: &[u8], range_end: &[u8]) -> bool {
    match range_end {
        [] => place == key,
        [0] => place >= key,
        _ => place >= key && place < range_end,
    }
}
