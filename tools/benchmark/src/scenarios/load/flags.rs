//! The flags of `load`, with which users describe their own load.

use std::str::FromStr;

use clap::{Args, ValueEnum};
use urd_proto::etcdserverpb::RangeRequest;

use super::description::{Action, Description, Keys, Mix, Spelling, Values};
use super::distribution::{KeyChoice, Numbers, weighted};
use crate::args::{Amount, Consistency};
use crate::scenarios::compaction::CompactionArgs;
use crate::scenarios::watching::WatchingArgs;

const KINDS: [&str; 7] = ["get", "put", "insert", "delete", "list", "cas", "leased-put"];
/// No run inserts more keys than these digits can number.
const DIGITS_DEFAULT: u32 = 12;
const VALUE_BYTES_MAX: u32 = 256 << 20;

#[derive(Clone, Debug, Args)]
pub(crate) struct LoadArgs {
    /// A workload of YCSB, whose settings the flags below override
    #[arg(long, value_name = "WORKLOAD", ignore_case = true)]
    ycsb: Option<Ycsb>,
    /// Operations with their weights: get, put, insert, delete, list, cas and leased-put
    /// [default: get=1,put=1]
    #[arg(long, value_name = "WEIGHTS")]
    mix: Option<Weights>,
    #[command(flatten)]
    pub(crate) amount: Amount,
    /// Number of keys. They are written first, unless an earlier run has left the same ones
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000_000))]
    key_space_size: u64,
    /// uniform, sequential, zipf, zipf:1.2, latest, latest:1.2, or hot:10%:90%, in which 10% of the
    /// keys get 90% of the requests [default: uniform]
    #[arg(long, value_name = "DISTRIBUTION")]
    key_distribution: Option<KeyChoice>,
    /// Key size in bytes, without the prefix
    #[arg(long, default_value_t = DIGITS_DEFAULT, value_parser = clap::value_parser!(u32).range(1..=1 << 20))]
    key_size: u32,
    /// Value size in bytes: a number, a range such as 100..1000 or log:100..100000, or several with
    /// weights, such as 100=9,5000..9000=1 [default: 256]
    #[arg(long, value_name = "SIZES")]
    val_size: Option<Numbers>,
    /// Share of each value that compression removes, in the forms of --val-size, such as 20%..80%
    #[arg(long, value_name = "PERCENT", default_value = "0%", value_parser = percentages)]
    compressible: Numbers,
    /// Keys in each list, in the forms of --val-size
    #[arg(long, value_name = "SIZES", default_value = "1..100")]
    list_size: Numbers,
    /// Linearizable (l) or serializable (s) gets and lists
    #[arg(long, default_value = "l")]
    consistency: Consistency,
    /// Time to live in seconds of the leases of leased-put. Each is shared by up to 1000 keys
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(2..))]
    ttl: u32,
    /// Watchers of all keys but the leased ones, each on its own stream
    #[arg(long, default_value_t = 0)]
    pub(crate) watchers: u64,
    #[command(flatten)]
    watching: WatchingArgs,
    /// Begin with the keys that are there, and count the reads that miss
    #[arg(long)]
    skip_loading: bool,
    #[command(flatten)]
    pub(crate) compaction: CompactionArgs,
}

/// The core workloads of the Yahoo! Cloud Serving Benchmark (Cooper et al., 2010). A record is one
/// value of 1,000 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Ycsb {
    /// 50% gets and 50% puts
    A,
    /// 95% gets and 5% puts
    B,
    /// Only gets
    C,
    /// 95% gets of the latest keys, and 5% inserts
    D,
    /// 95% lists and 5% inserts
    E,
    /// 50% gets and 50% compare-and-swaps
    F,
}

#[derive(Clone, Debug)]
struct Weights(Vec<(&'static str, f64)>);

impl FromStr for Weights {
    type Err = String;

    fn from_str(text: &str) -> Result<Weights, String> {
        let known = |(name, weight)| {
            let kind = KINDS.into_iter().find(|kind| *kind == name);
            let unknown = || format!("`{name}` is none of {}", KINDS.join(", "));
            Ok((kind.ok_or_else(unknown)?, weight))
        };
        weighted(text)?.into_iter().map(known).collect::<Result<_, String>>().map(Weights)
    }
}

fn percentages(text: &str) -> Result<Numbers, String> {
    let numbers: Option<Numbers> = text.replace('%', "").parse().ok();
    let numbers = numbers.filter(|numbers| numbers.max() <= 100);
    numbers.ok_or_else(|| "write whole percentages up to 100%, such as 50% or 20%..80%".into())
}

impl LoadArgs {
    /// The mix, the key distribution and the value size, where no flag sets them.
    fn defaults(&self) -> (Vec<(&'static str, f64)>, KeyChoice, u32) {
        let Some(ycsb) = self.ycsb else {
            return (vec![("get", 1.0), ("put", 1.0)], KeyChoice::Uniform, 256);
        };
        let mix = match ycsb {
            Ycsb::A => vec![("get", 50.0), ("put", 50.0)],
            Ycsb::B => vec![("get", 95.0), ("put", 5.0)],
            Ycsb::C => vec![("get", 100.0)],
            Ycsb::D => vec![("get", 95.0), ("insert", 5.0)],
            Ycsb::E => vec![("list", 95.0), ("insert", 5.0)],
            Ycsb::F => vec![("get", 50.0), ("cas", 50.0)],
        };
        (mix, if ycsb == Ycsb::D { KeyChoice::Latest(0.99) } else { KeyChoice::Zipf(0.99) }, 1000)
    }

    fn action(&self, kind: &str) -> Action {
        let serializable = self.consistency == Consistency::Serializable;
        match kind {
            "get" => Action::Get(RangeRequest { serializable, ..RangeRequest::default() }),
            "put" => Action::Put { lease: 0 },
            "insert" => Action::Insert,
            "delete" => Action::Delete,
            "list" => Action::List { sizes: self.list_size.clone(), serializable },
            "cas" => Action::CompareAndSwap,
            "leased-put" => Action::LeasedPut(self.ttl),
            _ => unreachable!("invariant: each of the kinds has an action"),
        }
    }

    pub(crate) fn describe(&self, prefix: &'static str, seed: u64) -> Result<Description, String> {
        let (weights, choice, value_bytes) = self.defaults();
        let weights = self.mix.clone().map_or(weights, |weights| weights.0);
        let mix = Mix::new(weights.into_iter().map(|(kind, it)| (kind, it, self.action(kind))));
        let mix = mix.ok_or("--mix: the weights are too large")?;
        let sizes = self.val_size.clone().unwrap_or(value_bytes.into());
        if sizes.max() > VALUE_BYTES_MAX {
            return Err(format!("--val-size must be at most {VALUE_BYTES_MAX}"));
        }
        if self.skip_loading && mix.has(&Action::Insert) {
            return Err(
                "inserts would overwrite those of earlier runs: leave out --skip-loading".into()
            );
        }
        if self.list_size.min() == 0 {
            return Err("--list-size must be at least 1".into());
        }
        let LoadArgs { key_space_size: count, key_size, compressible, .. } = self;
        let digits =
            if mix.has(&Action::Insert) { DIGITS_DEFAULT } else { (count - 1).max(1).ilog10() + 1 };
        if *key_size < digits {
            return Err(format!(
                "--key-size={key_size} cannot hold the keys, which need {digits} bytes"
            ));
        }
        let choice = self.key_distribution.unwrap_or(choice);
        let settings = format!("{count} {key_size} {sizes:?} {compressible:?} {seed}");
        Ok(Description {
            seed,
            mix,
            keys: Keys {
                prefix,
                spelling: Spelling::Digits,
                size: *key_size as usize,
                count: *count,
                choice,
            },
            values: Values::drawn(seed, sizes, compressible.clone()),
            loading: (!self.skip_loading).then(|| crc32fast::hash(settings.as_bytes()).to_string()),
            watchers: (self.watchers > 0).then_some((self.watchers, self.watching)),
            compaction: self.compaction,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::cli::{WorkloadArgs, parsed};

    fn load(flags: &str) -> Result<Description, String> {
        let WorkloadArgs::Load(args) = parsed(&format!("load {flags}")).workload else { panic!() };
        args.describe("a/", 1)
    }

    #[test]
    fn the_mix_follows_its_weights_and_flags_override_a_preset() {
        let percentages = |flags| {
            let (mix, mut counts) = (load(flags).unwrap().mix, BTreeMap::<_, u32>::new());
            (0..40_000).for_each(|it| {
                *counts.entry(mix.operations[mix.choose(1, it)].kind).or_default() += 1
            });
            Vec::from_iter(counts.into_iter().map(|(kind, count)| (kind, (count + 200) / 400)))
        };
        assert_eq!(percentages("--ycsb=E"), [("insert", 5), ("list", 95)]);
        assert_eq!(
            percentages("--ycsb=a --mix=cas=0.5,delete=2,get=0"),
            [("cas", 20), ("delete", 80)]
        );
        let preset = load("--ycsb=d").unwrap();
        assert_eq!(
            (preset.keys.choice, preset.values.bytes_max()),
            (KeyChoice::Latest(0.99), 1000)
        );
        assert_eq!(
            load(&format!("--mix={}", KINDS.join(","))).unwrap().mix.operations.len(),
            KINDS.len()
        );
    }

    #[test]
    fn keys_must_hold_their_numbers() {
        assert!(load("--key-size=4").is_ok());
        for flags in ["--key-size=3", "--key-size=4 --ycsb=d"] {
            assert!(load(flags).err().unwrap().contains("--key-size"));
        }
    }
}
