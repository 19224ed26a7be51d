//! `txn-put`: transactions with several puts and no conditions.
//!
//! Newer versions of etcd's benchmark tool compare and retry here, as [`stm`](super::stm) does.

use super::RequestScenario;
use super::messages::{put, put_op};
use super::thread::{LoadClient, Method, ScenarioThread};
use crate::args::{Amount, Pairs};
use bytes::Bytes;
use clap::Args;
use std::time::Instant;
use urd_proto::etcdserverpb::{TxnRequest, TxnResponse};

#[derive(Clone, Debug, Args)]
pub(crate) struct TxnPutArgs {
    #[command(flatten)]
    pub(crate) amount: Amount,
    /// Number of puts in a transaction
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    txn_ops: u64,
    #[command(flatten)]
    pairs: Pairs,
}

pub(crate) struct TxnPut {
    args: TxnPutArgs,
    value: Bytes,
}

impl TxnPut {
    pub(crate) fn new(args: &TxnPutArgs, seed: u64) -> Result<TxnPut, String> {
        args.pairs.check_key_size()?;
        if args.txn_ops > args.pairs.key_space_size {
            return Err(format!(
                "--txn-ops={} needs as many different keys: --key-space-size={} is too small",
                args.txn_ops, args.pairs.key_space_size
            ));
        }
        Ok(TxnPut { args: args.clone(), value: args.pairs.value(seed) })
    }

    /// Transaction `number`: `--txn-ops` puts of consecutive keys, which continue where the
    /// previous transaction's keys end.
    fn transaction(&self, number: u64) -> TxnRequest {
        let TxnPutArgs { txn_ops, pairs, .. } = &self.args;
        let key = |nth| pairs.key(number.wrapping_mul(*txn_ops).wrapping_add(nth));
        let success = (0..*txn_ops).map(|nth| put_op(put(key(nth), self.value.clone())));
        TxnRequest { success: success.collect(), ..TxnRequest::default() }
    }
}

impl RequestScenario for TxnPut {
    fn kind(&self, _: u64) -> &'static str {
        "txn"
    }

    async fn send(
        &self,
        thread: &ScenarioThread,
        client: &LoadClient,
        number: u64,
    ) -> Result<Instant, String> {
        let transaction = self.transaction(number);
        let (response, at): (TxnResponse, _) =
            thread.call(&client.channel, Method::Txn, &transaction).await?;
        thread.add_to_counter("puts", response.responses.len() as u64);
        Ok(at)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::parsed;
    use super::*;
    use crate::cli::WorkloadArgs;
    use std::collections::BTreeSet;
    use urd_proto::etcdserverpb::request_op;

    fn txn_put(line: &str) -> Result<TxnPut, String> {
        let WorkloadArgs::TxnPut(args) = parsed(line).workload else { panic!("{line}") };
        TxnPut::new(&args, 1)
    }

    #[test]
    fn keys_of_a_transaction_differ_and_take_turns() {
        let txn = txn_put("txn-put --txn-ops=3 --key-space-size=7 --val-size=5").unwrap();
        let mut keys = BTreeSet::new();
        for number in [0, 1, 2, u64::MAX / 4] {
            let of_one: BTreeSet<Bytes> = txn
                .transaction(number)
                .success
                .into_iter()
                .map(|op| match op.request {
                    Some(request_op::Request::RequestPut(put)) => {
                        assert_eq!(put.value.len(), 5);
                        put.key
                    }
                    other => panic!("{other:?}"),
                })
                .collect();
            assert_eq!(of_one.len(), 3);
            keys.extend(of_one);
        }
        assert_eq!(keys.len(), 7);
    }

    #[test]
    fn invalid_flags_are_refused() {
        assert!(txn_put("txn-put --txn-ops=2").err().unwrap().contains("--key-space-size=1"));
        let line = "txn-put --key-size=1 --key-space-size=65";
        assert!(txn_put(line).err().unwrap().contains("--key-size=1"));
    }
}
