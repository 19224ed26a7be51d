//! The objects of one thread. An operation takes an object out and returns it with its new
//! revision.

use super::plan::Operation;

/// `revision` is the key's mod revision, or 0 if the key does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Object {
    pub(super) number: u64,
    pub(super) revision: i64,
}

/// A thread owns every `number_step`th object number, so threads share no objects.
pub(super) struct Objects {
    existing: Vec<Object>,
    /// Later creations reuse these.
    deleted_numbers: Vec<u64>,
    /// The lowest object number of this thread that was never used.
    next_number: u64,
    number_step: u64,
}

impl Objects {
    pub(super) fn new(first: u64, number_step: u64) -> Objects {
        Objects {
            existing: Vec::new(),
            deleted_numbers: Vec::new(),
            next_number: first,
            number_step,
        }
    }

    /// Falls back to `Create` if `wanted` needs an existing object and none is idle.
    pub(super) fn feasible_operation(&self, wanted: Operation) -> Operation {
        let needs_existing_object =
            matches!(wanted, Operation::Update | Operation::Delete | Operation::Get);
        if needs_existing_object && self.existing.is_empty() { Operation::Create } else { wanted }
    }

    /// Takes an object for a client to create: a deleted one, or else one with a new number.
    pub(super) fn take_for_creation(&mut self) -> Object {
        let number = self.deleted_numbers.pop().unwrap_or_else(|| {
            self.next_number += self.number_step;
            self.next_number - self.number_step
        });
        Object { number, revision: 0 }
    }

    /// Takes the next object of the initial data. `None` once the numbers reach `end`.
    pub(super) fn take_initial_below(&mut self, end: u64) -> Option<Object> {
        if self.next_number >= end {
            return None;
        }
        Some(self.take_for_creation())
    }

    /// Takes a random object for exclusive use. Panics if there is none.
    pub(super) fn take_existing(&mut self, random: u64) -> Object {
        let nth = random % self.existing.len() as u64;
        self.existing.swap_remove(nth as usize)
    }

    /// Picks a random object without reserving it. Panics if there is none.
    pub(super) fn pick_existing_number(&self, random: u64) -> u64 {
        self.existing[(random % self.existing.len() as u64) as usize].number
    }

    /// Checks that each object's last acknowledged revision is the one that `mod_revision_of`
    /// returns for its number (0 if deleted).
    pub(super) fn check(&self, mod_revision_of: impl Fn(u64) -> i64) -> Result<(), String> {
        let deleted = self.deleted_numbers.iter().map(|&number| Object { number, revision: 0 });
        for Object { number, revision } in self.existing.iter().copied().chain(deleted) {
            let listed_revision = mod_revision_of(number);
            if listed_revision != revision {
                return Err(format!(
                    "object {number} was written at {revision}, and is of {listed_revision}"
                ));
            }
        }
        Ok(())
    }

    pub(super) fn return_existing(&mut self, object: Object) {
        self.existing.push(object);
    }

    pub(super) fn return_deleted(&mut self, object: Object) {
        self.deleted_numbers.push(object.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_share_no_object() {
        let mut threads = [Objects::new(0, 2), Objects::new(1, 2)];
        let mut numbers: Vec<u64> = Vec::new();
        for objects in &mut threads {
            while let Some(object) = objects.take_initial_below(7) {
                numbers.push(object.number);
                objects.return_existing(object);
            }
        }
        numbers.sort_unstable();
        assert_eq!(numbers, [0, 1, 2, 3, 4, 5, 6]);
    }

    #[test]
    fn objects_are_deleted_and_created_again() {
        let mut objects = Objects::new(0, 1);
        assert_eq!(objects.feasible_operation(Operation::Delete), Operation::Create);
        assert_eq!(objects.feasible_operation(Operation::List), Operation::List);
        let object = objects.take_for_creation();
        objects.return_existing(Object { revision: 5, ..object });
        assert_eq!(
            (objects.feasible_operation(Operation::Delete), objects.pick_existing_number(9)),
            (Operation::Delete, 0)
        );
        let taken = objects.take_existing(9);
        assert_eq!(taken, Object { number: 0, revision: 5 });
        assert_eq!(objects.feasible_operation(Operation::Update), Operation::Create, "it is taken");
        objects.return_deleted(taken);
        objects.check(|_| 0).unwrap();
        let error = objects.check(|_| 5).unwrap_err();
        assert_eq!(error, "object 0 was written at 0, and is of 5");
        assert_eq!(objects.take_for_creation(), Object { number: 0, revision: 0 });
        assert_eq!(objects.take_for_creation().number, 1);
    }
}
