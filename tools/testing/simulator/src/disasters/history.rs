//! The log of a run, with one line for each change of a machine's state and each counted event.

#[derive(Default)]
pub(crate) struct DisasterLog {
    pub(crate) lines: Vec<String>,
    /// The last description of each machine.
    machines: Vec<String>,
}

impl DisasterLog {
    /// Adds a line for each machine whose description has changed since the last call.
    pub(crate) fn observe(&mut self, now: u64, machines: Vec<String>) {
        for (nth, present) in machines.iter().enumerate() {
            if self.machines.get(nth) != Some(present) {
                self.lines.push(format!("{now}: machine {nth}: {present}"));
            }
        }
        self.machines = machines;
    }
}
