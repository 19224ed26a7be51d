//! Finds stalls that hit only some rounds, and so change no median.
//!
//! The slowest requests of all rounds are ranked together, with those of the base multiplied by a
//! margin. If both sides stall alike, the base has at least its share of the top ranks. That is
//! Fisher's exact test, which assumes nothing about how long stalls are.

use urd_tools::ratio::Verdict;
use urd_tools::report::Stalls;

use crate::report::unit::Unit;

/// With equally many rounds, it takes seven stalls against none.
const PROOF: f64 = 0.01;
/// Fewer may be accidents of the machine, however long a baseline is.
const STALLS_MIN: u64 = 3;
/// Two stalls against none, or four against one.
const SUSPICION: f64 = 0.25;

/// The chance that a random choice of `top` rounds has at least `count` of the `own` ones.
fn chance(count: u64, top: u64, own: u64, base: u64) -> f64 {
    let ln_choices = |of: u64, chosen: u64| -> f64 {
        (0..chosen).map(|nth| (of.saturating_sub(nth) as f64 / (nth + 1) as f64).ln()).sum()
    };
    let all = ln_choices(own + base, top);
    (count..=top).map(|it| (ln_choices(own, it) + ln_choices(base, top - it) - all).exp()).sum()
}

/// `base` and `own` have the slowest latency of each round. `None` if `own` has no more stalls than
/// chance easily explains.
pub(crate) fn judge(name: &str, base: &[f64], own: &[f64], tolerance: f64) -> Option<Stalls> {
    let margin = 2.0 * (1.0 + 2.0 * tolerance);
    let from = |bound: f64| {
        let rounds = own.iter().filter(|it| **it >= bound).count() as u64;
        let base_rounds = base.iter().filter(|it| **it * margin >= bound).count() as u64;
        // Otherwise the base has its share.
        (rounds * base.len() as u64 > base_rounds * own.len() as u64).then_some(())?;
        let chance = chance(rounds, rounds + base_rounds, own.len() as u64, base.len() as u64);
        let verdict = if chance <= PROOF && rounds >= STALLS_MIN {
            Verdict::Worse
        } else {
            Verdict::TooNoisy
        };
        Some((
            chance,
            Stalls { name: name.into(), from_ns: bound as u64, rounds, base_rounds, verdict },
        ))
    };
    let clearest = own
        .iter()
        .filter_map(|bound| from(*bound))
        .min_by(|one, other| other.1.verdict.cmp(&one.1.verdict).then(one.0.total_cmp(&other.0)));
    clearest.filter(|(chance, _)| *chance <= SUSPICION).map(|(_, stalls)| stalls)
}

pub(crate) fn describe(Stalls { name, from_ns, rounds, base_rounds, .. }: &Stalls) -> String {
    let time = Unit::Nanoseconds.format_value(*from_ns as f64);
    format!(
        "it stalls ({name} is {time} or more in {rounds} rounds, and near that in {base_rounds} of the base)"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generate::seeded_random;

    /// The verdict after up to 60 rounds, on sides that stall in these shares of their rounds. The other
    /// rounds have a heavy tail. The base has at most `base_rounds`.
    fn verdict(seed: u64, shares: [f64; 2], base_rounds: usize) -> Option<Verdict> {
        let [base, own] = [0, 1].map(|side: u64| {
            let random =
                |nth| seeded_random(seeded_random(seed, side), nth) as f64 / u64::MAX as f64;
            let slowest = |nth: u64| {
                if random(2 * nth) < shares[side as usize] {
                    500.0
                } else {
                    2.0 / random(2 * nth + 1).powf(0.7)
                }
            };
            Vec::from_iter((0..60).map(slowest))
        });
        let after = |rounds: usize| {
            judge("", &base[..rounds.min(base_rounds)], &own[..rounds], 0.1).map(|it| it.verdict)
        };
        [20, 40]
            .map(after)
            .into_iter()
            .find(|it| *it != Some(Verdict::TooNoisy))
            .unwrap_or(after(60))
    }

    #[test]
    fn one_stall_proves_nothing_however_long_the_base_is() {
        assert!((chance(7, 7, 20, 20) - 77_520.0 / 18_643_560.0).abs() < 1e-9);
        let mut own = [1.0; 9];
        own[0] = 500.0;
        assert_eq!(
            judge("", &[1.0; 2000], &own, 0.1).map(|it| it.verdict),
            Some(Verdict::TooNoisy)
        );
    }

    #[test]
    fn longer_stalls_do_not_soften_the_verdict() {
        let base = [vec![1.0; 395], vec![100.0; 5]].concat();
        for stalls in [[200.0; 3], [200.0, 5000.0, 5000.0]] {
            let own = [&[1.0; 17][..], &stalls].concat();
            assert_eq!(judge("", &base, &own, 0.1).map(|it| it.verdict), Some(Verdict::Worse));
        }
    }

    #[test]
    fn stalls_in_a_minority_of_the_rounds_are_found_unless_both_sides_have_them() {
        let worse = |shares, base_rounds| {
            (0..500)
                .filter(|seed| verdict(*seed, shares, base_rounds) == Some(Verdict::Worse))
                .count()
        };
        assert!(worse([0.0, 0.25], 60) >= 450, "{}", worse([0.0, 0.25], 60));
        for share in [0.0, 0.03, 0.1, 0.3] {
            for base_rounds in [9, 20, 60] {
                assert!(worse([share; 2], base_rounds) <= 15, "{share}, {base_rounds}");
            }
        }
    }
}
