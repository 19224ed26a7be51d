//! The program version that a member runs. Operators upgrade members, and downgrade them as long as
//! that is possible.
//!
//! An older release would exit on an entry that it does not know. The simulator runs the same code
//! for all versions, so it reports a violation if a member is sent such an entry.
//!
//! Clusters begin with the lowest cluster version, like those that start on old data.

use fastrand::Rng;
use urd_base::version::{SUPPORTED_VERSIONS, Version};

/// The version of the older program, and the floor of both. It lies below the highest version even
/// in a release that adds none, so that the path of the next upgrade stays tested.
pub(super) const OLDER: Version = Version(SUPPORTED_VERSIONS.highest.0 - 1);

/// The versions that a member reports when it connects.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ProgramVersions {
    /// The highest version that it understands.
    pub(super) understands: Version,
    /// The lowest version that it accepts in a peer.
    pub(super) requires: Version,
}

impl ProgramVersions {
    /// Whether two members accept each other, by the transport's rule.
    pub(super) fn talks_to(self, other: Self) -> bool {
        self.understands >= other.requires && other.understands >= self.requires
    }
}

/// Chooses the version with which a member starts. `is_raised`: its log or its store needs the
/// newer one.
pub(super) fn choose(id: u64, incarnation: u64, is_raised: bool, seed: u64) -> Version {
    let mut rng = Rng::with_seed(seed ^ (id << 32) ^ incarnation);
    if is_raised || rng.u32(0..3) == 0 { SUPPORTED_VERSIONS.highest } else { OLDER }
}
