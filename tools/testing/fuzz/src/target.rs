//! What a fuzzer needs of the code that it tests.

use fastrand::Rng;

use super::mutate;
use super::outcome::FuzzOutcome;

/// Code to test with random inputs.
pub trait FuzzTarget {
    /// The name on the command line.
    fn name(&self) -> &'static str;

    /// Describes the input in a line.
    fn about(&self) -> &'static str;

    /// Valid inputs from the real encoders, with which the corpus begins.
    fn seeds(&self) -> Vec<Vec<u8>>;

    /// Maximum size of an input.
    fn bytes_max(&self) -> usize {
        16 << 10
    }

    /// Changes an input. `other` is another input of the corpus, from which parts can be copied.
    fn mutate(&self, input: &mut Vec<u8>, other: &[u8], random: &mut Rng) {
        mutate::bytes(input, other, random);
    }

    /// Runs the code with an input. A panic is a finding.
    fn run(&self, input: &[u8]) -> FuzzOutcome;
}
