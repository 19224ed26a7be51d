//! How alarms, the quota, migrations, raft and the archive treat each [`Command`].
//!
//! There are deliberately no defaults, so a new command does not compile until its rules are
//! decided. Members evaluate these rules when they apply an entry, so changing one for an existing
//! command needs a new cluster version.

use urd_proto::etcdserverpb::{PutRequest, TxnRequest};

use super::auth::request::AuthRequest;
use super::command::Command;
use super::compressed::any_put;
use super::v2::request::V2Request;

#[derive(Clone, Copy)]
pub struct CommandRules<'a> {
    /// Decides the quota cost, and whether the `NOSPACE` alarm rejects the command.
    pub growth: Growth<'a>,
    /// Whether the `CORRUPT` alarm rejects the command.
    pub is_blocked_by_corruption: bool,
    /// During a migration, keys, leases and users change only through the migration's own steps.
    pub is_allowed_in_migration: bool,
    /// See [`Command::is_conf_change`].
    pub is_conf_change: bool,
    /// Whether the archive takes the command as evidence that clients use this cluster. Migration
    /// steps count, because they copy the writes of another cluster's clients.
    pub is_client_write: bool,
}

/// The data that a command may add. It borrows the request, so that a transaction is walked only
/// when the result is needed.
#[derive(Clone, Copy)]
pub enum Growth<'a> {
    None,
    Put(&'a PutRequest),
    Txn(&'a TxnRequest),
    Lease,
    V2(&'a V2Request),
}

impl Growth<'_> {
    /// True for any transaction with a put, even if it also deletes.
    pub fn is_possible(self) -> bool {
        match self {
            Self::None => false,
            Self::Put(_) | Self::Lease | Self::V2(_) => true,
            Self::Txn(request) => any_put(request, &|_| true),
        }
    }
}

impl Command {
    // Inlining lets the compiler drop the rules that a caller does not read.
    #[inline(always)]
    pub fn rules(&self) -> CommandRules<'_> {
        match self {
            Self::Put(put) | Self::CompressedPut(put) => CommandRules {
                growth: Growth::Put(put),
                is_blocked_by_corruption: true,
                is_allowed_in_migration: false,
                is_conf_change: false,
                is_client_write: true,
            },
            Self::Txn(txn) | Self::CompressedTxn(txn) => CommandRules {
                growth: Growth::Txn(txn),
                is_blocked_by_corruption: true,
                is_allowed_in_migration: false,
                is_conf_change: false,
                is_client_write: true,
            },
            Self::DeleteRange(_) | Self::LeaseRevoke(_) => CommandRules {
                growth: Growth::None,
                is_blocked_by_corruption: true,
                is_allowed_in_migration: false,
                is_conf_change: false,
                is_client_write: true,
            },
            Self::Compaction(_) => CommandRules {
                growth: Growth::None,
                is_blocked_by_corruption: true,
                is_allowed_in_migration: false,
                is_conf_change: false,
                is_client_write: false,
            },
            Self::LeaseGrant(_) => CommandRules {
                growth: Growth::Lease,
                is_blocked_by_corruption: true,
                is_allowed_in_migration: false,
                is_conf_change: false,
                is_client_write: true,
            },
            Self::LeaseCheckpoints(_) | Self::LeaseExpiry(_) => CommandRules {
                growth: Growth::None,
                is_blocked_by_corruption: false,
                is_allowed_in_migration: false,
                is_conf_change: false,
                is_client_write: false,
            },
            Self::V2(request) => CommandRules {
                growth: if request.may_grow() { Growth::V2(request) } else { Growth::None },
                is_blocked_by_corruption: true,
                is_allowed_in_migration: false,
                is_conf_change: false,
                is_client_write: true,
            },
            Self::MemberAdd(_) | Self::MemberRemove(_) | Self::MemberPromote(_) => CommandRules {
                growth: Growth::None,
                is_blocked_by_corruption: false,
                is_allowed_in_migration: true,
                is_conf_change: true,
                is_client_write: false,
            },
            Self::Alarm(_)
            | Self::MemberUpdate(_)
            | Self::MemberPublish(_)
            | Self::V2Expiry(_)
            | Self::ClusterVersion(_)
            | Self::Downgrade(_)
            | Self::Identify(_)
            | Self::Auth(AuthRequest::Authenticate(_)) => CommandRules {
                growth: Growth::None,
                is_blocked_by_corruption: false,
                is_allowed_in_migration: true,
                is_conf_change: false,
                is_client_write: false,
            },
            Self::Auth(_) => CommandRules {
                growth: Growth::None,
                is_blocked_by_corruption: false,
                is_allowed_in_migration: false,
                is_conf_change: false,
                is_client_write: true,
            },
            Self::Migration(_) => CommandRules {
                growth: Growth::None,
                is_blocked_by_corruption: false,
                is_allowed_in_migration: true,
                is_conf_change: false,
                is_client_write: true,
            },
        }
    }
}
