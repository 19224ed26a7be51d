//! What ordinary operations cost on one member, at a usual size and at ten times that size.
//!
//! [`groups`] has the operations, and [`session`] measures them.

mod groups;
mod past;
mod session;
mod subject;
mod v2;

use std::io;
use std::path::Path;

use serde::Serialize;
use urd_tools::statistics::Sample;

use self::groups::{GROUPS, Group, V2_GROUPS};
use self::session::Session;
pub use self::subject::Subject;
use crate::repetition::{Measured, Repetition};
use crate::table::Table;

const SCALES: [u64; 2] = [1, 10];

/// Each has its own table, because etcd has had no v2 API since 3.6.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Api {
    V3,
    V2,
}

impl Api {
    fn groups(self) -> &'static [Group] {
        match self {
            Self::V3 => &GROUPS,
            Self::V2 => &V2_GROUPS,
        }
    }

    /// Whether the name of any operation contains `part`.
    pub fn has_any(self, part: &str) -> bool {
        self.groups().iter().any(|group| group.has(part))
    }
}

pub struct Operations<'a> {
    /// etcd and Urd.
    pub subjects: [Subject; 2],
    /// The load generator.
    pub benchmark: &'a Path,
    /// The directory for data.
    pub root: &'a Path,
    pub repetition: Repetition,
    /// Divides all sizes, for a first impression.
    pub divisor: u64,
}

pub struct Costs {
    programs: [String; 2],
    groups: Vec<(&'static Group, [Measured; 2])>,
}

/// One operation, in the form of `--output json`.
#[derive(Serialize)]
pub struct CostRow {
    operation: &'static str,
    scale: u64,
    etcd: Option<Sample>,
    urd: Option<Sample>,
}

impl Operations<'_> {
    /// Measures the operations whose names contain `part`, and those that share their server.
    pub fn measure(mut self, api: Api, part: &str) -> io::Result<Costs> {
        for subject in &mut self.subjects {
            subject.program.flags.extend((api == Api::V2).then(|| "--enable-v2=true".into()));
        }
        let mut groups = Vec::new();
        for group in api.groups().iter().filter(|group| group.has(part)) {
            let [usual, large] = SCALES;
            groups.push((
                group,
                [self.measure_group(group, usual)?, self.measure_group(group, large)?],
            ));
        }
        Ok(Costs { programs: self.subjects.each_ref().map(|it| it.program.name.clone()), groups })
    }

    fn measure_group(&self, group: &Group, scale: u64) -> io::Result<Measured> {
        self.repetition.run(&self.subjects, |subject| {
            let name = format!("{}, {scale} times, {}", group.rows[0], subject.program.name);
            let session = Session::start(subject, self.benchmark, self.root, scale, self.divisor);
            let figures = session.and_then(|mut session| (group.measure)(&mut session));
            let figures = figures.map_err(|error| io::Error::other(format!("{name}: {error}")))?;
            assert_eq!(figures.len(), group.rows.len(), "a figure for each row");
            eprintln!("{name}: {figures:.1?}");
            Ok(figures)
        })
    }
}

impl Costs {
    pub fn table(&self) -> Table {
        let [etcd, urd] = &self.programs;
        let columns = [etcd, urd, "Urd / etcd"];
        let headings = ["", ", 10 times"].map(|size| columns.map(|it| format!("{it}{size}")));
        let mut table = Table::new([vec!["operation".into()], headings.concat()].concat());
        for (group, by_scale) in &self.groups {
            for (row, name) in group.rows.iter().enumerate() {
                let cells = |it: &Measured| it.cells(row).into_iter().chain([it.ratio_cell(row)]);
                table.row_of_figures(&[name], by_scale.iter().flat_map(cells).collect());
            }
        }
        table
    }

    pub fn rows(&self) -> Vec<CostRow> {
        let mut rows = Vec::new();
        for (group, by_scale) in &self.groups {
            for (row, operation) in group.rows.iter().enumerate() {
                rows.extend(SCALES.into_iter().zip(by_scale).map(|(scale, measured)| CostRow {
                    operation,
                    scale,
                    etcd: measured.sample(0, row),
                    urd: measured.sample(1, row),
                }));
            }
        }
        rows
    }
}
