//! Counts of operations, for the metrics.

use urd_proto::etcdserverpb::{TxnResponse, response_op};
use urd_store::CommandResponse;

/// The counts include the operations nested in transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Operations {
    pub puts: u64,
    pub deletes: u64,
    pub txns: u64,
    /// Ranges inside transactions. Standalone `Range` calls are not included.
    pub ranges: u64,
}

impl Operations {
    pub fn add(&mut self, response: &CommandResponse) {
        match response {
            CommandResponse::Put(_) => self.puts += 1,
            CommandResponse::DeleteRange(_) => self.deletes += 1,
            CommandResponse::Txn(txn) => self.add_txn(txn),
            CommandResponse::Draft(draft) => self.add_operation(draft.response()),
            CommandResponse::Compaction(_)
            | CommandResponse::LeaseGrant(_)
            | CommandResponse::LeaseRevoke(_)
            | CommandResponse::LeaseCheckpoints
            | CommandResponse::LeaseExpiry
            | CommandResponse::Alarm(_)
            | CommandResponse::MemberAdd(_)
            | CommandResponse::MemberRemove(_)
            | CommandResponse::MemberPromote(_)
            | CommandResponse::MemberUpdate(_)
            | CommandResponse::MemberPublish
            | CommandResponse::ClusterVersion
            | CommandResponse::Auth(_)
            | CommandResponse::V2(_)
            | CommandResponse::V2Expiry(_)
            | CommandResponse::Migration
            | CommandResponse::Downgrade(_) => {}
        }
    }

    fn add_txn(&mut self, txn: &TxnResponse) {
        self.txns += 1;
        for response in txn.responses.iter().filter_map(|op| op.response.as_ref()) {
            self.add_operation(response);
        }
    }

    pub fn add_operation(&mut self, response: &response_op::Response) {
        match response {
            response_op::Response::ResponsePut(_) => self.puts += 1,
            response_op::Response::ResponseDeleteRange(_) => self.deletes += 1,
            response_op::Response::ResponseTxn(nested) => self.add_txn(nested),
            response_op::Response::ResponseRange(_) => self.ranges += 1,
        }
    }
}
