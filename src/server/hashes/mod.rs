//! Hashes of the data, and their comparison between members.

pub(super) mod compaction_hashes;
pub(super) mod corruption;
pub(super) mod hasher;
pub(super) mod initial_check;
