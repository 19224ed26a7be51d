//! Checks the promises of startup for every inventory, including those that no directory has.

use std::collections::HashSet;
use std::mem::discriminant;

use super::*;
use crate::data_dir::StoredIdentity;
use crate::data_dir::found_log::FoundLog;
use crate::data_dir::leftovers::Leftovers;

/// A number whose digits choose the fields of an inventory.
struct Choices(usize);

impl Choices {
    fn of<T: Clone>(&mut self, options: &[T]) -> T {
        let chosen = options[self.0 % options.len()].clone();
        self.0 /= options.len();
        chosen
    }

    fn flag(&mut self) -> bool {
        self.of(&[false, true])
    }
}

/// `None` after the last inventory. The flag is `gets_data`.
fn nth_input(number: usize) -> Option<(Inventory, bool)> {
    let choose = &mut Choices(number);
    let path = PathBuf::new;
    let leftovers = |earlier, has_damage, later| {
        let [earlier_segments, later_segments] =
            [earlier, later].map(|count| vec![String::new(); count]);
        Some(Leftovers { earlier_segments, has_damage, later_segments })
    };
    let log = FoundLog {
        state_dir: path(),
        directory: path(),
        has_segments: choose.flag(),
        is_unreadable: false,
        default_log: None,
        pairing: choose.of(&[
            Pairing::NoTokens,
            Pairing::OnlyMember,
            Pairing::Matching,
            Pairing::Foreign(path()),
            Pairing::WholeCopies(vec![path()]),
            Pairing::PartialCopy(path()),
        ]),
        leftovers: choose.of(&[
            None,
            leftovers(0, false, 0),
            leftovers(1, false, 0),
            leftovers(1, true, 0),
            leftovers(1, false, 1),
        ]),
    };
    let (identity, remnant) = choose.of(&[
        (IdentityFile::Missing, None),
        (IdentityFile::Missing, Some(Remnant::Data(path()))),
        (IdentityFile::Missing, Some(Remnant::Link(path()))),
        (IdentityFile::Missing, Some(Remnant::Unknown { directory: path(), names: Vec::new() })),
        (IdentityFile::Sound, None),
        (
            IdentityFile::Restorable(KnownMembers::new(
                &StoredIdentity::new(1, 2, Vec::new()),
                [].iter(),
            )),
            None,
        ),
        (IdentityFile::Damaged(String::new()), None),
    ]);
    let found = Inventory {
        identity,
        other_data: choose.flag().then(path),
        remnant,
        log,
        was_log_used_here: choose.flag(),
        log_place: choose.of(&[LogPlace::Final, LogPlace::InStateDir, LogPlace::AsRestored]),
        has_served: choose.flag(),
        has_peers: choose.flag(),
        repair: choose.of(&[None, Some(Marker::Check), Some(Marker::Replace)]),
    };
    let gets_data = choose.flag();
    (choose.0 == 0).then_some((found, gets_data))
}

fn keeps_the_promises(found: &Inventory, gets_data: bool, step: Option<&Step>) -> bool {
    let log = &found.log;
    match step {
        // No data are ignored, and no log becomes an empty cluster.
        None if found.identity == IdentityFile::Missing => {
            found.remnant.is_none() && (!log.has_segments || gets_data && found.was_log_used_here)
        }
        // Nothing runs or changes while it is unclear whose data count.
        _ if found.other_data.is_some() => false,
        None if found.identity != IdentityFile::Sound => false,
        // No other member's log is displaced.
        None if found.log_place == LogPlace::AsRestored => {
            !log.has_segments || found.was_log_used_here || log.pairing == Pairing::Matching
        }
        // A member runs on no mixture, and never forgets its votes.
        None => {
            matches!(log.pairing, Pairing::NoTokens | Pairing::OnlyMember | Pairing::Matching)
                && (log.has_segments || !found.has_served || found.repair.is_some())
        }
        // Later writes are not dropped without the operator.
        Some(Step::SetAside(_)) => log
            .leftovers
            .as_ref()
            .is_some_and(|it| it.later_segments.is_empty() || log.pairing == Pairing::Matching),
        // A disk that is not mounted is no reason for a repair.
        Some(Step::RequestRepair) => found.has_peers && log.pairing == Pairing::Matching,
        Some(Step::RestoreIdentity(_) | Step::MoveLogOutOfStateDir) => true,
    }
}

#[test]
fn every_inventory_is_refused_or_safe() {
    let mut outcomes = HashSet::new();
    for (found, gets_data) in (0..).map_while(nth_input) {
        let decided = next_step(&found, gets_data);
        if let Ok(step) = &decided {
            assert!(
                keeps_the_promises(&found, gets_data, step.as_ref()),
                "{step:?} for {found:#?}"
            );
        }
        outcomes.insert(
            decided.map(|it| it.as_ref().map(discriminant)).map_err(|it| discriminant(&it)),
        );
    }
    assert_eq!(
        outcomes.iter().flatten().count(),
        5,
        "each step is taken, and some directory is ready"
    );
    assert_eq!(outcomes.len() - 5, 10, "each refusal occurs");
}
