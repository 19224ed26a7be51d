//! The releases of etcd that users migrate from, and where their behaviour differs.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

/// A release of etcd 3.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EtcdRelease {
    pub minor: u32,
    pub patch: u32,
}

/// A change of behaviour that some of the supported releases lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EtcdChange {
    /// A permission with an empty key or an empty range is rejected instead of stored.
    ValidatesPermissions,
    /// `root` may revoke a lease with keys even if its auth revision is outdated.
    RootRevokesAnyLease,
    /// The operations of nested transactions need permissions.
    ChecksNestedTxns,
    /// A put in a transaction needs the same permissions for `prev_kv` and its lease as any other.
    ChecksTxnPuts,
    /// `NOSPACE` also blocks the puts of nested transactions.
    LimitsNestedPuts,
    /// Permissions and alarms are enforced in whatever order alarms were raised and disarmed.
    KeepsChecksUnderAlarms,
    /// The database records the last entry that it reflects, even if that changed no key.
    RecordsEveryIndex,
    /// All members run a transaction's reads. Before, only the member that responded did, and the
    /// others applied the transaction even if a read failed.
    ReadsOnAllMembers,
    /// A learner can still be promoted after its peer URLs were updated.
    PromotesUpdatedLearners,
    /// Calls about members, alarms, status and leases need a login, and compactions need `root`.
    RequiresLogins,
}

const NEVER: u32 = u32::MAX;

impl EtcdChange {
    const ALL: [Self; 10] = [
        Self::ValidatesPermissions,
        Self::RootRevokesAnyLease,
        Self::ChecksNestedTxns,
        Self::ChecksTxnPuts,
        Self::LimitsNestedPuts,
        Self::KeepsChecksUnderAlarms,
        Self::RecordsEveryIndex,
        Self::ReadsOnAllMembers,
        Self::PromotesUpdatedLearners,
        Self::RequiresLogins,
    ];

    /// The first patch release of `minor` that has this change.
    fn first_patch(self, minor: u32) -> u32 {
        let [of_3_4, of_3_5, of_3_6, of_3_7] = match self {
            Self::ValidatesPermissions => [25, 8, 0, 0],
            Self::RootRevokesAnyLease => [27, 10, 0, 0],
            Self::ChecksNestedTxns | Self::RequiresLogins => [42, 28, 9, 0],
            Self::ChecksTxnPuts => [44, 30, 11, 0],
            Self::LimitsNestedPuts => [NEVER, 33, 14, 1],
            Self::KeepsChecksUnderAlarms => [NEVER, NEVER, 0, 0],
            Self::RecordsEveryIndex => [NEVER, 0, 0, 0],
            Self::ReadsOnAllMembers => [NEVER, NEVER, NEVER, 0],
            Self::PromotesUpdatedLearners => [NEVER, 31, 12, 0],
        };
        match minor {
            ..4 => NEVER,
            4 => of_3_4,
            5 => of_3_5,
            6 => of_3_6,
            7 => of_3_7,
            8.. => 0,
        }
    }
}

impl EtcdRelease {
    pub const SUPPORTED_MINORS: RangeInclusive<u32> = 4..=7;

    #[must_use]
    pub fn has(self, change: EtcdChange) -> bool {
        let first_patch = change.first_patch(self.minor);
        first_patch != NEVER && self.patch >= first_patch
    }

    /// One release for each behaviour that the releases of these minor versions have.
    #[must_use]
    pub fn representatives(minors: RangeInclusive<u32>) -> Vec<Self> {
        let mut releases = Vec::new();
        for minor in minors {
            let patches = EtcdChange::ALL.iter().map(|change| change.first_patch(minor)).chain([0]);
            releases.extend(patches.filter(|it| *it != NEVER).map(|patch| Self { minor, patch }));
        }
        releases.sort_unstable();
        releases.dedup();
        releases
    }

    /// The warning before a migration, if this release has authentication enabled and serves calls
    /// that Urd would refuse.
    #[must_use]
    pub fn login_warning(self) -> Option<String> {
        (!self.has(EtcdChange::RequiresLogins)).then(|| {
            format!(
                "WARNING: unlike etcd {self}, Urd requires a login to list members, read the status \
                 or use leases, and root to compact; see docs/migrating/README.md"
            )
        })
    }
}

/// Parses a version as etcd prints it, and ignores a suffix such as `-rc.1`.
impl FromStr for EtcdRelease {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let numbers = text.trim().trim_start_matches('v').split(['-', '+']).next()?;
            let (minor, patch) = numbers.strip_prefix("3.")?.split_once('.')?;
            Some(Self { minor: minor.parse().ok()?, patch: patch.parse().ok()? })
        };
        parse().ok_or_else(|| "expected what `etcd --version` prints, such as 3.5.16".to_owned())
    }
}

impl fmt::Display for EtcdRelease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "3.{}.{}", self.minor, self.patch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_needs_its_patch_number() {
        for text in ["3.5.16", "v3.5.16", "3.5.16-rc.1", "3.5.16+dfsg"] {
            assert_eq!(text.parse(), Ok(EtcdRelease { minor: 5, patch: 16 }));
        }
        for text in ["", "3.5", "3.5.x", "2.3.8", "3.5.16.1"] {
            text.parse::<EtcdRelease>().unwrap_err();
        }
    }

    #[test]
    fn every_release_behaves_like_a_representative() {
        let behaviour = |release: EtcdRelease| EtcdChange::ALL.map(|change| release.has(change));
        for minor in EtcdRelease::SUPPORTED_MINORS {
            let known = EtcdRelease::representatives(minor..=minor);
            for patch in 0..60 {
                let expected = behaviour(EtcdRelease { minor, patch });
                assert_eq!(known.iter().filter(|it| behaviour(**it) == expected).count(), 1);
            }
        }
    }
}
