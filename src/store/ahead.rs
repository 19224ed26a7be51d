//! Looks ahead: finds the keys that the next requests write, so that their pages can be read together. It never affects an
//! outcome.

use urd_proto::etcdserverpb::request_op::Request;

use super::command::Command;
use super::keys;

/// Requests that are looked at together.
pub(super) const REQUESTS: usize = 16;

/// Reused buffers.
#[derive(Debug, Default)]
pub(super) struct WrittenKeys {
    /// Prefixes of keys in the tree.
    keys: Vec<Vec<u8>>,
    used: usize,
}

impl WrittenKeys {
    /// The places in the tree that applying `commands` will probably change.
    pub(super) fn of(&mut self, commands: &[Command]) -> &[Vec<u8>] {
        self.used = 0;
        for command in commands {
            match command {
                Command::Put(put) | Command::CompressedPut(put) => self.add(&put.key),
                Command::Txn(txn) | Command::CompressedTxn(txn) => {
                    for op in &txn.success {
                        if let Some(Request::RequestPut(put)) = &op.request {
                            self.add(&put.key);
                        }
                    }
                }
                _ => {}
            }
        }
        &self.keys[..self.used]
    }

    fn add(&mut self, user_key: &[u8]) {
        if self.keys.len() == self.used {
            self.keys.push(Vec::new());
        }
        keys::kv_prefix(&mut self.keys[self.used], user_key);
        self.used += 1;
    }
}
