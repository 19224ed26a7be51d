//! Decides whether a seed finds a planted bug. All kinds of simulations follow this one rule.
//!
//! A planted bug shows that a checker works. So only a violation that the bug's own checker reports
//! counts, and only if the same seed passes without the bug. A panic does not count.

use std::fmt;
use std::panic::{self, UnwindSafe};

/// A bug that a simulation can plant.
pub trait PlantedBug: Copy + fmt::Debug + UnwindSafe {
    type Violation: fmt::Display;

    /// Runs `seed` with the settings and faults that suit this bug. Without `is_planted`, only the
    /// bug itself is left out.
    ///
    /// # Errors
    /// The first violation.
    fn run(self, seed: u64, is_planted: bool) -> Result<(), Self::Violation>;

    /// Whether a checker that must find this bug has reported `violation`.
    fn is_found_by(self, violation: &Self::Violation) -> bool;

    /// Runs `seed` with the bug, and again without it if that finds the bug.
    fn try_seed(self, seed: u64) -> SeedVerdict<Self::Violation> {
        let violation = match panic::catch_unwind(move || self.run(seed, true)) {
            Ok(Ok(())) => return SeedVerdict::Missed,
            Ok(Err(violation)) => violation,
            Err(_) => return SeedVerdict::Panicked,
        };
        if !self.is_found_by(&violation) {
            return SeedVerdict::OtherChecker(violation);
        }
        match self.run(seed, false) {
            Ok(()) => SeedVerdict::Found(violation),
            Err(violation) => SeedVerdict::FailsWithoutBug(violation),
        }
    }
}

/// The result of one seed with a planted bug.
#[derive(Debug)]
pub enum SeedVerdict<V> {
    Found(V),
    /// Nothing was violated.
    Missed,
    /// The run has panicked before the bug's checker could report it.
    Panicked,
    /// Another checker has ended the run.
    OtherChecker(V),
    /// The seed has this violation without the planted bug: a bug of the product, or of the
    /// simulator.
    FailsWithoutBug(V),
}

/// Panics unless one of `seeds` finds `bug`.
#[cfg(test)]
pub(super) fn assert_found(bug: impl PlantedBug, seeds: impl Iterator<Item = u64>) {
    for seed in seeds {
        match bug.try_seed(seed) {
            SeedVerdict::Found(_) => return println!("seed {seed} finds {bug:?}"),
            SeedVerdict::Missed | SeedVerdict::Panicked => {}
            SeedVerdict::OtherChecker(violation) => println!("seed {seed}: {violation}"),
            SeedVerdict::FailsWithoutBug(violation) => {
                panic!("seed {seed} of {bug:?}, without the planted bug: {violation}")
            }
        }
    }
    panic!("{bug:?} is not found by its checker");
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A bug whose seeds give each verdict once.
    #[derive(Clone, Copy, Debug)]
    struct Scripted;

    impl PlantedBug for Scripted {
        type Violation = &'static str;

        fn run(self, seed: u64, is_planted: bool) -> Result<(), &'static str> {
            match (seed, is_planted) {
                (0, true) | (1, _) => Err("own"),
                (2, true) => Err("other"),
                (3, true) => panic!("an assertion of the product"),
                _ => Ok(()),
            }
        }

        fn is_found_by(self, violation: &&'static str) -> bool {
            *violation == "own"
        }
    }

    #[test]
    fn only_the_own_checker_counts() {
        assert!(matches!(Scripted.try_seed(0), SeedVerdict::Found(_)));
        assert!(matches!(Scripted.try_seed(1), SeedVerdict::FailsWithoutBug(_)));
        assert!(matches!(Scripted.try_seed(2), SeedVerdict::OtherChecker(_)));
        assert!(matches!(Scripted.try_seed(3), SeedVerdict::Panicked));
        assert!(matches!(Scripted.try_seed(4), SeedVerdict::Missed));
    }
}
