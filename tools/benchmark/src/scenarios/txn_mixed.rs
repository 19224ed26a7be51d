//! `txn-mixed`: transactions with one range or one put each, in a ratio.

use super::RequestScenario;
use super::messages::{put, put_op, range_op};
use super::thread::{LoadClient, Method, ScenarioThread};
use crate::args::{Amount, Consistency, Pairs};
use crate::generate::{scale_below, seeded_random};
use bytes::Bytes;
use clap::Args;
use std::time::Instant;
use urd_proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest, TxnResponse};

/// As etcd's `range_end`, no upper bound. As a range's first key, the lowest key.
const OPEN_BOUND: &str = "\0";

#[derive(Clone, Debug, Args)]
pub(crate) struct TxnMixedArgs {
    /// First key that each range request reads; the lowest key by default
    #[arg(id = "mixed-key", value_name = "KEY", default_value = OPEN_BOUND, hide_default_value = true)]
    begin: String,
    #[command(flatten)]
    pub(crate) amount: Amount,
    /// End key of each range request, exclusive; an alternative to --end-key
    #[arg(id = "mixed-end", value_name = "END", conflicts_with = "end_key")]
    end: Option<String>,
    /// End key of each range request, exclusive; no upper bound by default
    #[arg(long)]
    end_key: Option<String>,
    /// Maximum number of keys in the response to a range; 0 is no limit
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(i64).range(0..))]
    limit: i64,
    /// Linearizable (l) or serializable (s) ranges
    #[arg(long, alias = "range-consistency", default_value = "l")]
    consistency: Consistency,
    /// Ranges per put
    #[arg(long, default_value_t = 1.0)]
    rw_ratio: f64,
    #[command(flatten)]
    pairs: Pairs,
}

pub(crate) struct TxnMixed {
    args: TxnMixedArgs,
    seed: u64,
    value: Bytes,
}

impl TxnMixed {
    pub(crate) fn new(args: &TxnMixedArgs, seed: u64) -> Result<TxnMixed, String> {
        args.pairs.check_key_size()?;
        if !args.rw_ratio.is_finite() || args.rw_ratio < 0.0 {
            return Err(format!("--rw-ratio={} must be a non-negative number", args.rw_ratio));
        }
        Ok(TxnMixed { args: args.clone(), seed, value: args.pairs.value(seed) })
    }

    /// Whether request `number` is a range. The result depends only on the seed, the number and
    /// `--rw-ratio`.
    fn is_range(&self, number: u64) -> bool {
        // Draw one of `DRAWS` numbers. The lowest `range_draws` of them mean a range.
        const DRAWS: u64 = 1 << 32;
        let range_draws = self.args.rw_ratio / (1.0 + self.args.rw_ratio) * DRAWS as f64;
        (scale_below(seeded_random(self.seed, number), DRAWS) as f64) < range_draws
    }

    fn operation(&self, number: u64) -> RequestOp {
        let args = &self.args;
        if self.is_range(number) {
            let end = args.end.as_ref().or(args.end_key.as_ref());
            range_op(RangeRequest {
                key: args.begin.clone().into(),
                range_end: end.map_or(OPEN_BOUND.into(), |end| end.clone().into()),
                limit: args.limit,
                serializable: args.consistency == Consistency::Serializable,
                ..RangeRequest::default()
            })
        } else {
            put_op(put(args.pairs.key(number), self.value.clone()))
        }
    }
}

impl RequestScenario for TxnMixed {
    fn kind(&self, number: u64) -> &'static str {
        if self.is_range(number) { "txn-range" } else { "txn-put" }
    }

    async fn send(
        &self,
        thread: &ScenarioThread,
        client: &LoadClient,
        number: u64,
    ) -> Result<Instant, String> {
        let success = vec![self.operation(number)];
        let transaction = TxnRequest { success, ..TxnRequest::default() };
        let (_, at): (TxnResponse, _) =
            thread.call(&client.channel, Method::Txn, &transaction).await?;
        Ok(at)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::parsed;
    use super::*;
    use crate::cli::WorkloadArgs;
    use urd_proto::etcdserverpb::request_op;

    fn txn_mixed(line: &str) -> Result<TxnMixed, String> {
        let WorkloadArgs::TxnMixed(args) = parsed(line).workload else { panic!("{line}") };
        TxnMixed::new(&args, 1)
    }

    #[test]
    fn ratio_is_ranges_per_put() {
        for (ratio, ranges) in [("0", 0..=0), ("3", 7300..=7700), ("1", 4800..=5200)] {
            let txn = txn_mixed(&format!("txn-mixed --rw-ratio={ratio}")).unwrap();
            let count = (0..10_000).filter(|&number| txn.is_range(number)).count();
            assert!(ranges.contains(&count), "{ratio}: {count}");
        }
    }

    #[test]
    fn ranges_follow_the_flags() {
        let range = |line: &str| match txn_mixed(line).unwrap().operation(0).request {
            Some(request_op::Request::RequestRange(range)) => range,
            other => panic!("{other:?}"),
        };
        let all = range("txn-mixed --rw-ratio=1000000000");
        assert_eq!((&*all.key, &*all.range_end, all.limit), (&[0][..], &[0][..], 1000));
        let part = "txn-mixed a --rw-ratio=1000000000 --end-key=b --range-consistency=s --limit=3";
        let part = range(part);
        assert_eq!((&*part.key, &*part.range_end, part.limit), (&b"a"[..], &b"b"[..], 3));
        assert!(part.serializable && !all.serializable);
        assert_eq!(&*range("txn-mixed a c --rw-ratio=1000000000").range_end, b"c");
    }

    #[test]
    fn invalid_flags_are_refused() {
        for ratio in ["-1", "NaN", "inf"] {
            let error = txn_mixed(&format!("txn-mixed --rw-ratio={ratio}")).err().unwrap();
            assert!(error.contains("--rw-ratio"), "{error}");
        }
    }
}
