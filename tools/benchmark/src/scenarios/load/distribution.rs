//! The distributions that users write: of numbers such as sizes, and of keys.

use std::str::FromStr;

use rand::distr::weighted::WeightedIndex;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use rand_distr::Zipf;

use crate::generate::{scale_below, seeded_random};

/// The independent random choices of one request.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    Operation = 1,
    Key,
    Size,
    Value,
}

/// The random numbers of request `number`. They depend neither on timing nor on threads.
pub(super) fn random_for(purpose: Purpose, seed: u64, number: u64) -> Xoshiro256PlusPlus {
    Xoshiro256PlusPlus::seed_from_u64(seeded_random(seeded_random(seed, purpose as u64), number))
}

/// Parses `NAME[=WEIGHT],...`. Leaves out those with the weight 0.
pub(super) fn weighted(text: &str) -> Result<Vec<(&str, f64)>, String> {
    let mut parts = Vec::new();
    for part in text.split(',') {
        let (name, weight) = part.split_once('=').unwrap_or((part, "1"));
        let weight = weight.trim().trim_end_matches('%').parse::<f64>().ok();
        let weight = weight.filter(|weight| (0.0..1e18).contains(weight));
        let weight = weight.ok_or_else(|| format!("`{part}` needs a weight such as 10 or 0.5"))?;
        parts.extend((weight > 0.0).then_some((name.trim(), weight)));
    }
    if parts.is_empty() { Err("one of the weights must be above 0".into()) } else { Ok(parts) }
}

/// A weighted choice of ranges of whole numbers.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Numbers {
    ranges: Vec<NumberRange>,
    choice: WeightedIndex<f64>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct NumberRange {
    min: u32,
    max: u32,
    /// Each factor of ten is equally likely, rather than each number.
    is_logarithmic: bool,
}

impl FromStr for Numbers {
    type Err = String;

    fn from_str(text: &str) -> Result<Numbers, String> {
        const FORM: &str = "write a number, a range such as 100..1000 or log:100..100000, or several \
                            with weights, such as 100=9,5000..9000=1";
        let range = |text: &str| {
            let logarithmic = text.strip_prefix("log:");
            let text = logarithmic.unwrap_or(text);
            let (min, max) = text.split_once("..").unwrap_or((text, text));
            let (min, max) = (min.parse().ok()?, max.parse().ok()?);
            let is_logarithmic = logarithmic.is_some();
            (u32::from(is_logarithmic) <= min && min <= max).then_some(NumberRange {
                min,
                max,
                is_logarithmic,
            })
        };
        let parts = weighted(text)?;
        let ranges = parts.iter().map(|(text, _)| range(text)).collect::<Option<_>>();
        let choice = WeightedIndex::new(parts.iter().map(|(_, weight)| weight)).ok();
        Ok(Numbers { ranges: ranges.ok_or(FORM)?, choice: choice.ok_or(FORM)? })
    }
}

impl From<u32> for Numbers {
    fn from(number: u32) -> Numbers {
        number.to_string().parse().expect("invariant: a number is a distribution")
    }
}

impl Numbers {
    pub(super) fn min(&self) -> u32 {
        self.ranges.iter().map(|range| range.min).min().unwrap_or(0)
    }

    pub(super) fn max(&self) -> u32 {
        self.ranges.iter().map(|range| range.max).max().unwrap_or(0)
    }

    pub(super) fn draw(&self, random: &mut Xoshiro256PlusPlus) -> u32 {
        let NumberRange { min, max, is_logarithmic } = self.ranges[random.sample(&self.choice)];
        if !is_logarithmic {
            return random.random_range(min..=max);
        }
        let factor = (f64::from(max) + 1.0) / f64::from(min);
        ((f64::from(min) * factor.powf(random.random())) as u32).min(max)
    }
}

/// How requests choose among the keys.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum KeyChoice {
    Uniform,
    Sequential,
    /// The key of rank n gets requests in proportion to 1 / n to the power of this.
    Zipf(f64),
    /// Like `Zipf`, with the newest key at rank 1.
    Latest(f64),
    /// A share of the keys gets a share of the requests.
    Hot {
        keys: f64,
        requests: f64,
    },
}

impl FromStr for KeyChoice {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<KeyChoice, &'static str> {
        /// The exponent in YCSB.
        const EXPONENT: f64 = 0.99;
        let exponent = |text: &str| text.parse().ok().filter(|it| (0.0..=100.0).contains(it));
        let share = |text: &str| {
            let percent = text.strip_suffix('%')?.parse::<f64>().ok()?;
            (0.0..=100.0).contains(&percent).then_some(percent / 100.0)
        };
        let choice = match Vec::from_iter(text.split(':'))[..] {
            ["uniform"] => Some(KeyChoice::Uniform),
            ["sequential"] => Some(KeyChoice::Sequential),
            ["zipf"] => Some(KeyChoice::Zipf(EXPONENT)),
            ["zipf", text] => exponent(text).map(KeyChoice::Zipf),
            ["latest"] => Some(KeyChoice::Latest(EXPONENT)),
            ["latest", text] => exponent(text).map(KeyChoice::Latest),
            ["hot", keys, requests] => (share(keys).zip(share(requests)))
                .map(|(keys, requests)| KeyChoice::Hot { keys, requests }),
            _ => None,
        };
        choice.ok_or("write uniform, sequential, zipf, zipf:1.2, latest or hot:10%:90%")
    }
}

impl KeyChoice {
    /// The key of request `number`, among `count` initial ones. Only `Latest` also chooses among the
    /// `inserted` ones that follow them.
    #[inline]
    pub(super) fn choose(self, seed: u64, number: u64, count: u64, inserted: u64) -> u64 {
        let rank = |count: u64, exponent| {
            let zipf = Zipf::new(count as f64, exponent).expect("invariant: the flags are checked");
            (random_for(Purpose::Key, seed, number).sample(zipf) as u64).clamp(1, count) - 1
        };
        match self {
            KeyChoice::Uniform => scale_below(seeded_random(seed, number), count),
            KeyChoice::Sequential => number % count,
            KeyChoice::Zipf(exponent) => scatter(rank(count, exponent), count),
            KeyChoice::Latest(exponent) => count + inserted - 1 - rank(count + inserted, exponent),
            KeyChoice::Hot { keys, requests } => {
                let hot = ((count as f64 * keys).round() as u64).clamp(1, count);
                let mut random = random_for(Purpose::Key, seed, number);
                let is_hot = hot == count || random.random_bool(requests);
                scatter(random.random_range(if is_hot { 0..hot } else { hot..count }), count)
            }
        }
    }
}

/// A permutation of the numbers below `count`, so that popular keys are no neighbors. The factor is a
/// prime above any count.
fn scatter(rank: u64, count: u64) -> u64 {
    (u128::from(rank) * 0x9e37_79b9_7f4a_7c55 % u128::from(count)) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const DRAWS: u64 = 40_000;

    /// Pearson's test of `counts` against probabilities in proportion to `weights`. A right sample fails
    /// it less than once in 10,000.
    fn fits(counts: &[u64], weights: &[f64]) -> bool {
        let scale = DRAWS as f64 / weights.iter().sum::<f64>();
        let deviation = |(count, weight): (&u64, &f64)| {
            (*count as f64 - weight * scale).powi(2) / (weight * scale)
        };
        let degrees = counts.len() as f64 - 1.0;
        counts.iter().zip(weights).map(deviation).sum::<f64>()
            < degrees + 5.0 * (2.0 * degrees).sqrt() + 10.0
    }

    fn counts<const N: usize>(class_of: impl Fn(u64) -> u64) -> [u64; N] {
        let mut counts = [0; N];
        (0..DRAWS).for_each(|number| counts[class_of(number) as usize] += 1);
        counts
    }

    #[test]
    fn keys_have_the_frequencies_of_their_theory() {
        let by_rank = |text: &str| {
            let choice: KeyChoice = text.parse().unwrap();
            let counts = counts::<100>(|number| choice.choose(1, number, 100, 0));
            Vec::from_iter((0..100).map(|rank| counts[scatter(rank, 100) as usize]))
        };
        let zipf = |exponent: f64| Vec::from_iter((1..=100).map(|n| f64::from(n).powf(-exponent)));
        assert!(fits(&by_rank("uniform"), &[1.0; 100]));
        assert_eq!(by_rank("sequential"), [DRAWS / 100; 100]);
        assert!(fits(&by_rank("zipf"), &zipf(0.99)) && fits(&by_rank("zipf:1.3"), &zipf(1.3)));
        assert!(!fits(&by_rank("zipf"), &zipf(0.9)), "the test tells exponents apart");
        let hot = Vec::from_iter((0..100).map(|rank| if rank < 10 { 8.0 } else { 20.0 / 90.0 }));
        assert!(fits(&by_rank("hot:10%:80%"), &hot));
        let latest = counts::<100>(|number| 99 - KeyChoice::Latest(0.99).choose(1, number, 70, 30));
        assert!(fits(&latest, &zipf(0.99)));
    }

    #[test]
    fn numbers_have_the_frequencies_of_their_theory() {
        let draw = |text: &str| {
            let numbers: Numbers = text.parse().unwrap();
            move |number| u64::from(numbers.draw(&mut random_for(Purpose::Size, 1, number)))
        };
        assert!(fits(&counts::<5>(draw("0=6, 1..4=4, 9=0")), &[6.0, 1.0, 1.0, 1.0, 1.0]));
        let logarithmic = draw("log:1..9999");
        assert!(fits(&counts::<4>(|number| logarithmic(number).ilog10().into()), &[1.0; 4]));
    }

    #[test]
    fn any_text_is_refused_or_can_be_drawn_from() {
        let parts = [
            "",
            "0",
            "1",
            "4294967295",
            "..",
            ",",
            "=",
            "log:",
            "NaN",
            "-",
            "zipf:",
            "hot:",
            "%:",
            "%",
        ];
        for seed in 0..20_000 {
            let part =
                |nth| parts[scale_below(seeded_random(seed, nth), parts.len() as u64) as usize];
            let text: String = (0..5).map(part).collect();
            if let Ok(numbers) = text.parse::<Numbers>() {
                let drawn = numbers.draw(&mut random_for(Purpose::Size, seed, 0));
                assert!((numbers.min()..=numbers.max()).contains(&drawn), "{text}");
            }
            if let Ok(choice) = text.parse::<KeyChoice>() {
                assert!(
                    choice.choose(seed, 0, 1, 0) == 0 && choice.choose(seed, 0, 7, 0) < 7,
                    "{text}"
                );
            }
        }
    }
}
