//! Describes the machines, for a violation's text and for the history of a run.

use super::site::{Machine, Site, State};

/// The changes of the machines and the counted events, one a line.
#[derive(Default)]
pub(super) struct History {
    pub(super) lines: Vec<String>,
    /// The last description of each machine.
    machines: Vec<String>,
}

impl History {
    /// Adds a line for each machine that has changed since the last call.
    pub(super) fn observe(&mut self, now: u64, machines: &[Machine]) {
        self.machines.resize(machines.len(), String::new());
        for (nth, machine) in machines.iter().enumerate() {
            let present = describe_machine(machine);
            if self.machines[nth] != present {
                self.lines.push(format!("{now}: machine {nth}: {present}"));
                self.machines[nth] = present;
            }
        }
    }
}

/// One line for each machine.
pub(super) fn describe(site: &Site) -> String {
    site.machines.iter().map(|machine| format!("\n  {}", describe_machine(machine))).collect()
}

fn describe_machine(machine: &Machine) -> String {
    match &machine.state {
        State::Down(_) => format!("down, refused as {:?}", machine.refused_as),
        State::Starting(starting) => format!("starting: {:?}", starting.step),
        State::Running(running) => {
            let view = &running.process.view;
            let node = running.process.driver().node();
            format!(
                "{:?} in term {}, led by {:?}, has applied {} of {}, with {:?}",
                machine.id(),
                node.term(),
                node.leader(),
                view.applied(),
                node.last_index(),
                view.members().conf()
            )
        }
    }
}
