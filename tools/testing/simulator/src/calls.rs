//! Requests of clients to members, and their responses.

use bytes::Bytes;
use prost::{DecodeError, Message};
use urd_api::node::DAMAGED;
use urd_base::error::Unavailable;
use urd_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, RangeRequest, RangeResponse,
};
use urd_rpc::status::CANCELLED;
use urd_rpc::{Method, Status};
use urd_store::CommandResponse;
use urd_store::command::{Command, CommandKind};

pub(super) type CallId = u64;

#[derive(Clone, Debug)]
pub(super) enum ClientCall {
    Read(RangeRequest),
    Write(Command),
    /// Renews a lease.
    KeepAlive(i64),
}

#[derive(Clone, Debug)]
pub(super) enum ClientReply {
    Read(RangeResponse),
    Written(CommandResponse),
    /// The lease's TTL; `None` if there is no such lease.
    KeptAlive(Option<i64>),
    /// The request was not applied, and never will be.
    Refused(String),
    /// The outcome is unknown.
    Unknown,
}

impl ClientCall {
    pub(super) fn encode(&self) -> (Method, Bytes) {
        match self {
            Self::Read(request) => (Method::Range, request.encode_to_vec().into()),
            Self::KeepAlive(id) => {
                (Method::LeaseKeepAlive, LeaseKeepAliveRequest { id: *id }.encode_to_vec().into())
            }
            Self::Write(command) => {
                let method = match command {
                    Command::Put(_) => Method::Put,
                    Command::DeleteRange(_) => Method::DeleteRange,
                    Command::Txn(_) => Method::Txn,
                    Command::Compaction(_) => Method::Compact,
                    Command::LeaseGrant(_) => Method::LeaseGrant,
                    Command::LeaseRevoke(_) => Method::LeaseRevoke,
                    other => unreachable!("no client sends {other:?}"),
                };
                (method, encode(command).1)
            }
        }
    }

    /// What the client concludes from the call's status and response. It trusts an error: unless
    /// that leaves the outcome open, the checkers accept no trace of the request.
    pub(super) fn reply(&self, status: &Status, message: Option<Bytes>) -> ClientReply {
        if *status == Status::OK {
            let message = message.expect("a call that succeeds has a response");
            return self.decode(message).expect("a response can be decoded");
        }
        // A service cancels a call after its deadline, when no client waits any more.
        if *status == CANCELLED {
            return ClientReply::Unknown;
        }
        let open =
            [Unavailable::TimedOut, Unavailable::LeaderFailed, Unavailable::TransferTimedOut];
        // The response to an applied write may be read from the files.
        let is_open = open.map(Status::from).contains(status)
            || *status == DAMAGED
            || status.message.starts_with("urd: the request was applied");
        if matches!(self, Self::Write(_)) && is_open {
            return ClientReply::Unknown;
        }
        ClientReply::Refused(status.message.to_string())
    }

    fn decode(&self, message: Bytes) -> Result<ClientReply, DecodeError> {
        let command = match self {
            Self::Read(_) => return Ok(ClientReply::Read(Message::decode(message)?)),
            Self::KeepAlive(_) => {
                let ttl = LeaseKeepAliveResponse::decode(message)?.ttl;
                return Ok(ClientReply::KeptAlive((ttl > 0).then_some(ttl)));
            }
            Self::Write(command) => command,
        };
        Ok(ClientReply::Written(match command {
            Command::Put(_) => CommandResponse::Put(Message::decode(message)?),
            Command::DeleteRange(_) => CommandResponse::DeleteRange(Message::decode(message)?),
            Command::Txn(_) => CommandResponse::Txn(Message::decode(message)?),
            Command::Compaction(_) => CommandResponse::Compaction(Message::decode(message)?),
            Command::LeaseGrant(_) => CommandResponse::LeaseGrant(Message::decode(message)?),
            Command::LeaseRevoke(_) => CommandResponse::LeaseRevoke(Message::decode(message)?),
            other => unreachable!("no client sends {other:?}"),
        }))
    }
}

/// The kind and the bytes of a request that a client or a member makes.
pub(super) fn encode(command: &Command) -> (CommandKind, Bytes) {
    let (kind, message) = match command {
        Command::Put(it) => (CommandKind::Put, it.encode_to_vec()),
        Command::DeleteRange(it) => (CommandKind::DeleteRange, it.encode_to_vec()),
        Command::Txn(it) => (CommandKind::Txn, it.encode_to_vec()),
        Command::Compaction(it) => (CommandKind::Compaction, it.encode_to_vec()),
        Command::LeaseGrant(it) => (CommandKind::LeaseGrant, it.encode_to_vec()),
        Command::LeaseRevoke(it) => (CommandKind::LeaseRevoke, it.encode_to_vec()),
        Command::LeaseExpiry(it) => (CommandKind::LeaseExpiry, it.encode_to_vec()),
        Command::MemberPublish(it) => (CommandKind::MemberPublish, it.encode_to_vec()),
        Command::Identify(it) => (CommandKind::Identify, it.encode_to_vec()),
        other => unreachable!("nobody proposes {other:?}"),
    };
    (kind, message.into())
}
