//! Changes users, roles and permissions while clients read, write and watch, and checks that
//! members enforce them.
//!
//! The judge does not use the store's code. It reads the entries of the log in order, keeps users
//! and roles in simple maps, and knows from them what each entry permits:
//!
//! - Every member has the same users and roles at each index.
//! - A read, or an event of a watch, is served if and only if the user may read the range at that
//!   index.
//! - The value of a put without permission is never in the history.
//! - Each deletion in the history was made by a request with permission ([`deletions`]).

mod deletions;
mod model;
pub(super) mod unusual;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use fastrand::Rng;
use urd_base::ids::Index;
use urd_proto::authpb::permission::Type;
use urd_proto::authpb::{Permission, UserAddOptions};
use urd_proto::etcdserverpb::request_op::Request as Op;
use urd_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest, AuthUserAddRequest, AuthUserDeleteRequest,
    AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest, TxnRequest,
};
use urd_proto::mvccpb::Event;
use urd_rpc::Method;
use urd_store::View;
use urd_store::auth::{Caller, ROOT};
use urd_store::command::{Batch, Command};

use self::deletions::Deletions;
use self::model::AccessModel;
use super::clients::OPERATOR;
use super::operator_calls::OperatorCall;

/// The users of the clients.
const USERS: [&str; 3] = [ROOT, "ann", "bob"];
const ROLES: [&str; 2] = ["red", "blue"];
/// The ranges of permissions: key and range end.
const RANGES: [(&str, &str); 5] =
    [("k", "\0"), ("k0", ""), ("k1", "k3"), ("k2", "l"), ("k3", "k5")];
/// Average number of ticks between two changes.
const TICKS_A_CHANGE: u32 = 2;

pub(super) fn user_of(client: u32) -> &'static str {
    match client {
        OPERATOR => ROOT,
        _ => USERS[client as usize % USERS.len()],
    }
}

/// The next change by an administrator.
pub(super) fn change(view: &View, rng: &mut Rng) -> Option<OperatorCall> {
    let auth = view.auth();
    if !auth.is_enabled() {
        return Some(match auth.user(ROOT) {
            None => add_user(ROOT),
            Some(root) if !root.has_role(ROOT) => grant_role(ROOT, ROOT),
            Some(_) => OperatorCall::new(Method::AuthEnable, &AuthEnableRequest {}),
        });
    }
    if rng.u32(0..TICKS_A_CHANGE) > 0 {
        return None;
    }
    Some(any_change(rng))
}

fn any_change(rng: &mut Rng) -> OperatorCall {
    let user = USERS[rng.usize(1..USERS.len())];
    let name = user.to_owned();
    let role = ROLES[rng.usize(..ROLES.len())].to_owned();
    let (key, range_end) = RANGES[rng.usize(..RANGES.len())];
    let key = key.into();
    let range_end = range_end.into();
    match rng.u32(0..20) {
        0..4 => add_user(user),
        4 => OperatorCall::new(Method::AuthUserDelete, &AuthUserDeleteRequest { name }),
        5..9 => grant_role(user, &role),
        9..11 => {
            OperatorCall::new(Method::AuthUserRevokeRole, &AuthUserRevokeRoleRequest { name, role })
        }
        11..13 => OperatorCall::new(Method::AuthRoleAdd, &AuthRoleAddRequest { name: role }),
        13 => OperatorCall::new(Method::AuthRoleDelete, &AuthRoleDeleteRequest { role }),
        14..18 => {
            let types = [Type::Read, Type::Write, Type::Readwrite];
            let perm_type = types[rng.usize(..types.len())].into();
            let perm = Some(Permission { perm_type, key, range_end });
            let request = AuthRoleGrantPermissionRequest { name: role, perm };
            OperatorCall::new(Method::AuthRoleGrantPermission, &request)
        }
        _ => {
            let request = AuthRoleRevokePermissionRequest { role, key, range_end };
            OperatorCall::new(Method::AuthRoleRevokePermission, &request)
        }
    }
}

/// Users have no password: for its hash the service would draw a salt that no seed decides.
fn add_user(name: &str) -> OperatorCall {
    let options = Some(UserAddOptions { no_password: true });
    let request = AuthUserAddRequest { name: name.to_owned(), options, ..Default::default() };
    OperatorCall::new(Method::AuthUserAdd, &request)
}

fn grant_role(user: &str, role: &str) -> OperatorCall {
    let user = user.to_owned();
    let role = role.to_owned();
    OperatorCall::new(Method::AuthUserGrantRole, &AuthUserGrantRoleRequest { user, role })
}

/// A read that a member has served or refused.
#[derive(Clone, Debug)]
pub(super) struct Judged {
    pub(super) user: &'static str,
    /// The applied index of the view that was read.
    pub(super) index: Index,
    pub(super) key: Bytes,
    pub(super) range_end: Bytes,
    pub(super) is_answered: bool,
}

impl Judged {
    /// The reads of a transaction without writes that has succeeded. It needs permission for both
    /// branches.
    pub(super) fn of_txn(user: &'static str, index: Index, txn: &TxnRequest) -> Vec<Self> {
        let read = |key: &Bytes, range_end: &Bytes| Self {
            user,
            index,
            key: key.clone(),
            range_end: range_end.clone(),
            is_answered: true,
        };
        let mut reads: Vec<Self> =
            txn.compare.iter().map(|it| read(&it.key, &it.range_end)).collect();
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(Op::RequestRange(it)) => reads.push(read(&it.key, &it.range_end)),
                Some(Op::RequestTxn(nested)) => reads.extend(Self::of_txn(user, index, nested)),
                _ => {}
            }
        }
        reads
    }
}

pub(super) struct Judge {
    model: AccessModel,
    /// Index of the next entry to follow.
    next: u64,
    /// Later entries.
    entries: BTreeMap<u64, Bytes>,
    /// Users and roles from an index on; `None` if they are unknown, because a member has applied
    /// the entries during its start.
    models: Vec<(u64, Option<Rc<AccessModel>>)>,
    /// Values of puts without permission.
    forbidden: BTreeSet<Bytes>,
    deletions: Deletions,
    /// Reads that were refused.
    refused: u64,
}

impl Judge {
    pub(super) fn new() -> Self {
        let model = AccessModel::new();
        let models = vec![(0, Some(Rc::new(model.clone())))];
        Self {
            model,
            next: urd_store::members::FIRST_INDEX.0 + 1,
            entries: BTreeMap::new(),
            models,
            forbidden: BTreeSet::new(),
            deletions: Deletions::default(),
            refused: 0,
        }
    }

    /// Changes of users and roles; puts, deletions and reads that were refused.
    pub(super) fn counts(&self) -> [u64; 4] {
        let puts = self.forbidden.len() as u64;
        let deletions = self.deletions.refused;
        [self.model.revision - 1, puts, deletions, self.refused]
    }

    /// A member has applied an entry.
    pub(super) fn applied(&mut self, Index(index): Index, entry: Bytes) {
        if index >= self.next {
            self.entries.insert(index, entry);
        }
        while let Some(entry) = self.entries.remove(&self.next) {
            // Changes of voters and learners are raft's own entries.
            let batch = Batch::decode(entry).unwrap_or_default();
            batch.requests().for_each(|(command, caller)| self.apply_request(command, caller));
            self.remember(self.next);
            self.next += 1;
        }
    }

    fn apply_request(&mut self, command: &Command, caller: Option<&Caller>) {
        if let Command::Auth(request) = command {
            return self.model.apply(caller, request);
        }
        let plain = command.decompressed();
        let command = plain.as_ref().unwrap_or(command);
        let is_allowed = self.model.allows(caller, command);
        self.deletions.record_request(self.next, command, caller, &self.model, is_allowed);
        if !is_allowed {
            self.forbidden.extend(values(command));
        }
    }

    fn remember(&mut self, index: u64) {
        let newest = self.models.last().and_then(|(_, model)| model.as_deref());
        if newest != Some(&self.model) {
            self.models.push((index, Some(Rc::new(self.model.clone()))));
        }
    }

    fn at(&self, Index(index): Index) -> Option<&AccessModel> {
        let after = self.models.partition_point(|(from, _)| *from <= index);
        self.models.get(after.checked_sub(1)?)?.1.as_deref()
    }

    /// A member has published a view.
    pub(super) fn published(&mut self, member: u64, view: &View) -> Result<(), String> {
        let index = view.applied();
        let found = AccessModel::of(view.auth());
        self.deletions.published(index.0, view.revision().0);
        if index.0 >= self.next {
            // Entries were applied that the judge has not seen.
            (self.next..=index.0).for_each(|missed| self.deletions.miss(missed));
            self.models.push((self.next, None));
            self.model = found;
            self.next = index.0 + 1;
            self.entries = self.entries.split_off(&self.next);
            self.remember(index.0);
            return Ok(());
        }
        match self.at(index) {
            Some(expected) if *expected != found => Err(format!(
                "after entry {index} member {member} has {found:?}, the log says {expected:?}"
            )),
            _ => Ok(()),
        }
    }

    /// A member has served or refused a read.
    pub(super) fn read(&mut self, member: u64, read: &Judged) -> Result<(), String> {
        if !read.is_answered {
            self.refused += 1;
        }
        let Some(model) = self.at(read.index) else { return Ok(()) };
        if model.may_read(read.user, &read.key, &read.range_end) == read.is_answered {
            return Ok(());
        }
        Err(format!("member {member} should not have done so: {read:?}, with {model:?}"))
    }

    /// Looks for writes without permission.
    pub(super) fn judge(&self, events: &[(i64, Vec<Event>)]) -> Result<(), String> {
        let all = events.iter().flat_map(|(_, events)| events);
        let mut written = all.filter_map(|event| event.kv.as_ref()).map(|kv| &kv.value);
        match written.find(|value| self.forbidden.contains(*value)) {
            Some(value) => Err(format!("{value:?} was written without permission")),
            None => self.deletions.judge(events),
        }
    }
}

/// The values that a request may write. Each value is written by one request only.
fn values(command: &Command) -> Vec<Bytes> {
    match command {
        Command::Put(request) if !request.value.is_empty() => vec![request.value.clone()],
        Command::Txn(request) => {
            let operations = request.success.iter().chain(&request.failure);
            let requests = operations.filter_map(|op| op.request.clone());
            let commands = requests.filter_map(|request| match request {
                Op::RequestPut(put) => Some(Command::Put(put)),
                Op::RequestTxn(nested) => Some(Command::Txn(nested)),
                _ => None,
            });
            commands.flat_map(|command| values(&command)).collect()
        }
        _ => Vec::new(),
    }
}
