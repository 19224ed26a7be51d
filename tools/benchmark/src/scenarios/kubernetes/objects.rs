//! The objects of one thread. An operation takes an object out and returns it with its new revision.

use super::plan::Operation;

/// A simulated Kubernetes object: its number, and its key's mod revision (0 if the key does not exist).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Object {
    pub(super) number: u64,
    pub(super) revision: i64,
}

/// The simulated Kubernetes objects that one benchmark thread owns: every `step`th object number, so that threads share none.
pub(super) struct Objects {
    present: Vec<Object>,
    /// The numbers of deleted Kubernetes objects, which later creations reuse.
    absent: Vec<u64>,
    /// The lowest object number of this thread that was never used.
    next: u64,
    step: u64,
}

impl Objects {
    pub(super) fn new(first: u64, step: u64) -> Objects {
        Objects { present: Vec::new(), absent: Vec::new(), next: first, step }
    }

    /// Returns `wanted`, or `Create` if `wanted` needs an existing Kubernetes object and this thread has no idle one.
    pub(super) fn possible(&self, wanted: Operation) -> Operation {
        let needs_one = matches!(wanted, Operation::Update | Operation::Delete | Operation::Get);
        if needs_one && self.present.is_empty() { Operation::Create } else { wanted }
    }

    /// Takes an object for a client to create: a deleted one, or else one with a new number.
    pub(super) fn take_absent(&mut self) -> Object {
        let number = self.absent.pop().unwrap_or_else(|| {
            self.next += self.step;
            self.next - self.step
        });
        Object { number, revision: 0 }
    }

    /// Takes the next Kubernetes object to create as the benchmark's initial data. `None` once the object numbers reach `end`.
    pub(super) fn take_absent_below(&mut self, end: u64) -> Option<Object> {
        if self.next >= end {
            return None;
        }
        Some(self.take_absent())
    }

    /// Takes a random existing Kubernetes object out of the pool, for one operation's exclusive use. Panics if there is none.
    pub(super) fn take_present(&mut self, random: u64) -> Object {
        let nth = random % self.present.len() as u64;
        self.present.swap_remove(nth as usize)
    }

    /// Picks a random existing Kubernetes object without reserving it, and returns its number. Panics if there is none.
    pub(super) fn present(&self, random: u64) -> u64 {
        self.present[(random % self.present.len() as u64) as usize].number
    }

    /// Checks that each object's last acknowledged revision is the mod revision that `changed_at` returns (0 if deleted).
    pub(super) fn check(&self, changed_at: impl Fn(u64) -> i64) -> Result<(), String> {
        let absent = self.absent.iter().map(|&number| Object { number, revision: 0 });
        for Object { number, revision } in self.present.iter().copied().chain(absent) {
            let found = changed_at(number);
            if found != revision {
                return Err(format!(
                    "object {number} was written at {revision}, and is of {found}"
                ));
            }
        }
        Ok(())
    }

    pub(super) fn give_present(&mut self, object: Object) {
        self.present.push(object);
    }

    pub(super) fn give_absent(&mut self, object: Object) {
        self.absent.push(object.number);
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
            while let Some(object) = objects.take_absent_below(7) {
                numbers.push(object.number);
                objects.give_present(object);
            }
        }
        numbers.sort_unstable();
        assert_eq!(numbers, [0, 1, 2, 3, 4, 5, 6]);
    }

    #[test]
    fn objects_are_deleted_and_created_again() {
        let mut objects = Objects::new(0, 1);
        assert_eq!(objects.possible(Operation::Delete), Operation::Create);
        assert_eq!(objects.possible(Operation::List), Operation::List);
        let object = objects.take_absent();
        objects.give_present(Object { revision: 5, ..object });
        assert_eq!(
            (objects.possible(Operation::Delete), objects.present(9)),
            (Operation::Delete, 0)
        );
        let taken = objects.take_present(9);
        assert_eq!(taken, Object { number: 0, revision: 5 });
        assert_eq!(objects.possible(Operation::Update), Operation::Create, "it is taken");
        objects.give_absent(taken);
        objects.check(|_| 0).unwrap();
        let error = objects.check(|_| 5).unwrap_err();
        assert_eq!(error, "object 0 was written at 0, and is of 5");
        assert_eq!(objects.take_absent(), Object { number: 0, revision: 0 });
        assert_eq!(objects.take_absent().number, 1);
    }
}
