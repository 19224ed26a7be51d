//! Hashes of the data, and their comparison between members.
//!
//! Three checks use one [`Comparer`](comparer::Comparer), and each decides for itself: the leader's periodic one
//! ([`corruption`]), the one at a start ([`initial_check`]), and the one after a scrub (`tasks::scrubber`).

pub(super) mod compaction_hashes;
pub(super) mod comparer;
pub(super) mod corruption;
pub(super) mod hasher;
pub(super) mod initial_check;
