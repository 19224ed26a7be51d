//! The simple workloads, as descriptions of loads: `put`, `range`, `txn-put`, `txn-mixed` and
//! `documents`.

use std::sync::atomic::AtomicI64;

use bytes::Bytes;
use clap::Args;
use urd_proto::etcdserverpb::RangeRequest;
use urd_proto::keys::prefix_end;

use super::description::{Action, Description, Keys, Mix, Spelling, Values};
use super::distribution::KeyChoice;
use super::documents::{self, Texts};
use crate::args::{Amount, CommonArgs, Consistency};
use crate::generate::{check_key_size, random_letters};
use crate::scenarios::compaction::CompactionArgs;

/// As the first key of a range, the lowest key. As its end, no upper bound.
const OPEN_BOUND: Bytes = Bytes::from_static(b"\0");
/// The size of the pages in etcd's tool.
const PAGE_KEYS_DEFAULT: i64 = 10_000;

// Flags for the keys and values of puts. No doc comment: clap would make it the help text of every
// command.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Pairs {
    /// Key size in bytes, without the prefix
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..))]
    key_size: u32,
    /// Value size in bytes
    #[arg(long, default_value_t = 8)]
    val_size: u32,
    /// Number of different keys
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=i64::MAX as u64))]
    key_space_size: u64,
}

impl Pairs {
    fn describe(
        self,
        prefix: &'static str,
        seed: u64,
        choice: KeyChoice,
        mix: Mix,
    ) -> Result<Description, String> {
        check_key_size(self.key_size, self.key_space_size)?;
        let (size, count) = (self.key_size as usize, self.key_space_size);
        Ok(Description {
            seed,
            mix,
            keys: Keys { prefix, spelling: Spelling::Varint, size, count, choice },
            values: Values::Same(random_letters(seed, self.val_size)),
            loading: None,
            watchers: None,
            compaction: CompactionArgs::default(),
        })
    }
}

#[derive(Clone, Debug, Args)]
pub(crate) struct PutArgs {
    #[command(flatten)]
    pub(crate) amount: Amount,
    #[command(flatten)]
    pub(crate) pairs: Pairs,
    /// Use the keys in order instead of random ones
    #[arg(long)]
    sequential_keys: bool,
    /// Attach the keys to this lease, in hexadecimal as etcdctl prints it
    #[arg(long, value_name = "ID", value_parser = |text: &str| i64::from_str_radix(text, 16))]
    lease: Option<i64>,
    #[command(flatten)]
    pub(crate) compaction: CompactionArgs,
    /// After the run, print the server's hash over all keys, and how long hashing took
    #[arg(long)]
    pub(crate) check_hashkv: bool,
}

impl PutArgs {
    pub(crate) fn describe(&self, prefix: &'static str, seed: u64) -> Result<Description, String> {
        let choice = if self.sequential_keys { KeyChoice::Sequential } else { KeyChoice::Uniform };
        let mix = Mix::only("put", Action::Put { lease: self.lease.unwrap_or(0) });
        Ok(Description {
            compaction: self.compaction,
            ..self.pairs.describe(prefix, seed, choice, mix)?
        })
    }
}

#[derive(Clone, Debug, Args)]
pub(crate) struct RangeArgs {
    /// The key, or the first key of a range
    #[arg(id = "range-key", value_name = "KEY")]
    key: Option<String>,
    /// End of the range, exclusive
    #[arg(value_name = "END")]
    end: Option<String>,
    /// Get random keys from those that `put` and `txn-put` create with the same --key-space-size,
    /// --key-size and --prefix
    #[arg(long, conflicts_with_all = ["range-key", "paginate", "stream"], value_parser = clap::value_parser!(u64).range(1..=i64::MAX as u64))]
    key_space_size: Option<u64>,
    /// Size of random keys in bytes, with --key-space-size
    #[arg(long, default_value_t = 8, conflicts_with = "range-key", value_parser = clap::value_parser!(u32).range(1..))]
    key_size: u32,
    #[command(flatten)]
    pub(crate) amount: Amount,
    /// Maximum number of keys in a response; 0 is no limit
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(i64).range(0..))]
    limit: i64,
    /// Read all pages of --limit or 10000 keys at the first page's revision. They count as one request
    #[arg(long, conflicts_with = "stream")]
    pub(crate) paginate: bool,
    /// Use RangeStream, which requires etcd 3.7 or later
    #[arg(long)]
    pub(crate) stream: bool,
    /// Linearizable (l) or serializable (s)
    #[arg(long, default_value = "l")]
    pub(crate) consistency: Consistency,
    /// Request only the number of keys
    #[arg(long)]
    count_only: bool,
    /// Request keys without values
    #[arg(long)]
    keys_only: bool,
}

impl RangeArgs {
    /// With `--key-space-size`, each request replaces the key.
    pub(crate) fn request(&self, common: &CommonArgs) -> Result<RangeRequest, String> {
        let prefix = common.prefix().unwrap_or_default();
        let key = Bytes::from(format!("{prefix}{}", self.key.as_deref().unwrap_or_default()));
        let end = self.end.as_ref().filter(|end| !end.is_empty());
        let range_end = match (end, common.has_prefix_switch()) {
            (Some(_), true) => return Err("range: give either END or --prefix".into()),
            (Some(end), false) => format!("{prefix}{end}").into(),
            (None, true) if self.key_space_size.is_some() => {
                return Err("--prefix needs a value with --key-space-size".into());
            }
            (None, true) => prefix_end(&key),
            (None, false) if self.key.is_some() || self.key_space_size.is_some() => Bytes::new(),
            (None, false) if !prefix.is_empty() => prefix_end(&key),
            (None, false) => return Err("range needs a KEY, --prefix or --key-space-size".into()),
        };
        Ok(RangeRequest {
            key: if key.is_empty() && !range_end.is_empty() { OPEN_BOUND } else { key },
            range_end,
            limit: if self.paginate && self.limit == 0 { PAGE_KEYS_DEFAULT } else { self.limit },
            serializable: self.consistency == Consistency::Serializable,
            count_only: self.count_only,
            keys_only: self.keys_only,
            ..RangeRequest::default()
        })
    }

    pub(crate) fn describe(
        &self,
        prefix: &'static str,
        common: &CommonArgs,
    ) -> Result<Description, String> {
        let action = if self.key_space_size.is_some() { Action::Get } else { Action::Range };
        let mix = Mix::only("range", action(self.request(common)?));
        let key_space_size = self.key_space_size.unwrap_or(1);
        let pairs = Pairs { key_size: self.key_size, val_size: 0, key_space_size };
        pairs.describe(prefix, common.seed, KeyChoice::Uniform, mix)
    }
}

#[derive(Clone, Debug, Args)]
pub(crate) struct TxnPutArgs {
    #[command(flatten)]
    pub(crate) amount: Amount,
    /// Number of puts in a transaction
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    txn_ops: u64,
    #[command(flatten)]
    pub(crate) pairs: Pairs,
}

impl TxnPutArgs {
    pub(crate) fn describe(&self, prefix: &'static str, seed: u64) -> Result<Description, String> {
        if self.txn_ops > self.pairs.key_space_size {
            return Err(format!(
                "--txn-ops={} needs as many different keys: --key-space-size={} is too small",
                self.txn_ops, self.pairs.key_space_size
            ));
        }
        let mix = Mix::only("txn", Action::TxnPut(self.txn_ops));
        self.pairs.describe(prefix, seed, KeyChoice::Sequential, mix)
    }
}

#[derive(Clone, Debug, Args)]
pub(crate) struct TxnMixedArgs {
    /// Has no effect, as in etcd's tool: each range request reads all keys, or those of --prefix
    #[arg(id = "mixed-keys", value_name = "KEY", num_args = 0..=2)]
    bounds: Vec<String>,
    #[command(flatten)]
    pub(crate) amount: Amount,
    /// Has no effect, as in etcd's tool
    #[arg(long, default_value = "", hide_default_value = true)]
    end_key: String,
    /// Maximum number of keys in the response to a range; 0 is no limit
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(i64).range(0..))]
    limit: i64,
    /// Linearizable (l) or serializable (s) ranges
    #[arg(long, alias = "range-consistency", default_value = "l")]
    pub(crate) consistency: Consistency,
    /// Ranges per put
    #[arg(long, default_value_t = 1.0)]
    rw_ratio: f64,
    #[command(flatten)]
    pub(crate) pairs: Pairs,
}

impl TxnMixedArgs {
    pub(crate) fn has_bounds(&self) -> bool {
        self.bounds.iter().chain([&self.end_key]).any(|it| !it.is_empty())
    }

    pub(crate) fn describe(
        &self,
        prefix: &'static str,
        common: &CommonArgs,
    ) -> Result<Description, String> {
        let within = common.prefix().unwrap_or_default();
        let range = RangeRequest {
            key: if within.is_empty() { OPEN_BOUND } else { within.to_owned().into() },
            range_end: prefix_end(within.as_bytes()),
            limit: self.limit,
            serializable: self.consistency == Consistency::Serializable,
            ..RangeRequest::default()
        };
        let parts = [
            ("txn-range", self.rw_ratio, Action::TxnRange(range)),
            ("txn-put", 1.0, Action::TxnPut(1)),
        ];
        let mix = (0.0..f64::INFINITY).contains(&self.rw_ratio).then(|| Mix::new(parts)).flatten();
        let mix = mix
            .ok_or_else(|| format!("--rw-ratio={} must be a non-negative number", self.rw_ratio))?;
        self.pairs.describe(prefix, common.seed, KeyChoice::Sequential, mix)
    }
}

#[derive(Clone, Debug, Args)]
pub(crate) struct DocumentsArgs {
    #[command(flatten)]
    pub(crate) amount: Amount,
    /// Number of documents. They are written first, unless an earlier run has left the same ones
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    documents: u64,
    /// Size of the smallest document in bytes
    #[arg(long, default_value_t = 4000, value_parser = clap::value_parser!(u32).range(i64::from(documents::BYTES_MIN)..))]
    min_size: u32,
    /// Size of the largest document in bytes
    #[arg(long, default_value_t = 400_000)]
    max_size: u32,
    /// Relative frequency of puts
    #[arg(long, default_value_t = 10)]
    put_weight: u32,
    /// Relative frequency of gets
    #[arg(long, default_value_t = 89)]
    get_weight: u32,
    /// Relative frequency of lists
    #[arg(long, default_value_t = 1)]
    list_weight: u32,
    /// Documents in each list
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..))]
    page: u32,
}

impl DocumentsArgs {
    pub(crate) fn describe(&self, prefix: &'static str, seed: u64) -> Result<Description, String> {
        let DocumentsArgs { documents: count, min_size, max_size, .. } = *self;
        if min_size > max_size {
            return Err(format!("--min-size={min_size} exceeds --max-size={max_size}"));
        }
        let list = Action::List { sizes: self.page.into(), serializable: false };
        let mix = Mix::new([
            ("put", self.put_weight.into(), Action::Put { lease: 0 }),
            ("get", self.get_weight.into(), Action::Get(RangeRequest::default())),
            ("list", self.list_weight.into(), list),
        ]);
        Ok(Description {
            seed,
            mix: mix
                .ok_or("one of --put-weight, --get-weight and --list-weight must be above 0")?,
            keys: Keys {
                prefix,
                spelling: Spelling::Digits,
                size: 12,
                count,
                choice: KeyChoice::Uniform,
            },
            values: Values::Documents {
                texts: Texts::new(seed, [min_size as usize, max_size as usize]),
                acknowledged: (0..count).map(|_| AtomicI64::new(0)).collect(),
            },
            loading: Some(format!("{count} of {min_size} to {max_size} bytes, seed {seed}")),
            watchers: None,
            compaction: CompactionArgs::default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{WorkloadArgs, parsed};

    fn bounds(line: &str) -> Result<(Bytes, Bytes, i64), String> {
        let cli = parsed(line);
        let range = match &cli.workload {
            WorkloadArgs::Range(args) => args.request(&cli.common)?,
            WorkloadArgs::TxnMixed(args) => {
                match &args.describe("", &cli.common)?.mix.operations[0].action {
                    Action::TxnRange(range) => range.clone(),
                    other => panic!("{other:?}"),
                }
            }
            other => panic!("{other:?}"),
        };
        Ok((range.key, range.range_end, range.limit))
    }

    #[test]
    fn ranges_follow_the_flags_of_etcds_tool_and_stay_within_a_prefix() {
        for (line, key, end, limit) in [
            ("range a", "a", "", 0),
            ("range a z --limit=3", "a", "z", 3),
            ("range a/ --prefix --paginate", "a/", "a0", 10_000),
            ("range --prefix a/", "a/", "a0", 0),
            ("range --prefix --stream", "\0", "\0", 0),
            ("range a --prefix=false", "a", "", 0),
            ("range a z --prefix=p/", "p/a", "p/z", 0),
            ("range a --prefix=p/ --prefix", "p/a", "p/b", 0),
            ("txn-mixed", "\0", "\0", 1000),
            ("txn-mixed a b --end-key=b --limit=3", "\0", "\0", 3),
            ("txn-mixed --prefix=p/ --end-key=", "p/", "p0", 1000),
        ] {
            assert_eq!(bounds(line), Ok((key.into(), end.into(), limit)), "{line}");
        }
        for line in
            ["range", "range a b --prefix", "txn-mixed --rw-ratio=-1", "txn-mixed --rw-ratio=NaN"]
        {
            assert!(bounds(line).is_err(), "{line}");
        }
    }
}
