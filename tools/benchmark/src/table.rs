//! The figures of a run beside those of its base, as the text and the page show them.

use std::fmt::{self, Display, Formatter};

use urd_tools::ratio::Ratio;
use urd_tools::report::{BenchmarkReport, ComparisonReport, Latency};

use crate::compare::{HITS, THROUGHPUT};
use crate::report::unit::Unit;
use crate::threshold::LATENCY_FIGURES;

/// The names of the two sides of a comparison. The base always comes first.
pub(crate) const BASE: &str = "base";
pub(crate) const THIS_RUN: &str = "this run";
pub(crate) const JUDGEMENT_HEADINGS: [&str; 3] = ["ratio of rounds", "99% interval", "verdict"];

pub(crate) struct Row {
    pub(crate) name: String,
    pub(crate) unit: Unit,
    /// The figure of each side over all its rounds. `None` where it has none.
    pub(crate) values: Vec<Option<f64>>,
}

impl Row {
    pub(crate) fn cells(&self) -> impl Iterator<Item = String> {
        self.values.iter().map(|value| value.map_or("–".into(), |it| self.unit.format_value(it)))
    }

    /// The cells under [`JUDGEMENT_HEADINGS`], which are empty if the metric is not judged.
    pub(crate) fn judgement(&self, comparison: Option<&ComparisonReport>) -> [String; 3] {
        let stalls = comparison.and_then(|it| it.stalls.iter().find(|it| it.name == self.name));
        let Some(metric) =
            comparison.and_then(|it| it.metrics.iter().find(|it| it.name == self.name))
        else {
            return [
                String::new(),
                String::new(),
                stalls.map_or("", |it| it.verdict.name()).into(),
            ];
        };
        let Ratio { estimate, low, high } = metric.ratio;
        let number = |ratio: f64| if ratio < 1e9 { format!("{ratio:.2}") } else { "∞".into() };
        [
            number(estimate),
            format!("{} to {}", number(low), number(high)),
            metric.verdict.name().into(),
        ]
    }
}

pub(crate) fn rows(sides: &[&BenchmarkReport]) -> Vec<Row> {
    let mut rows = Vec::new();
    let mut add = |name: &str, unit, value_of: &dyn Fn(&BenchmarkReport) -> Option<f64>| {
        let values = Vec::from_iter(sides.iter().map(|side| value_of(side)));
        rows.extend(values.iter().any(Option::is_some).then(|| Row {
            name: name.into(),
            unit,
            values,
        }));
    };
    let figure = |latency: &Latency, name| {
        Some(LATENCY_FIGURES.iter().find(|it| it.0 == name)?.1(latency) as f64)
    };
    add(THROUGHPUT, Unit::PerSecond, &|side| Some(side.requests_per_second));
    for name in ["p50", "p90", "p99", "p99.9", "p99.99", "slowest"] {
        add(name, Unit::Nanoseconds, &|side| {
            figure(&side.latency, name).filter(|_| side.requests > 0)
        });
    }
    add("requests", Unit::Count, &|side| Some(side.requests as f64));
    add("errors", Unit::Count, &|side| Some(side.errors as f64));
    add(HITS, Unit::Count, &|side| (side.hits + side.misses > 0).then_some(side.hits as f64));
    add("misses", Unit::Count, &|side| (side.hits + side.misses > 0).then_some(side.misses as f64));
    let kinds = sides.iter().flat_map(|side| &side.kinds).map(|kind| &kind.name);
    let kinds = std::collections::BTreeSet::from_iter(kinds);
    for kind in kinds.iter().filter(|_| kinds.len() > 1) {
        for name in ["p50", "p99", "slowest"] {
            add(&format!("{kind} {name}"), Unit::Nanoseconds, &|side| {
                figure(
                    &side.kinds.iter().find(|it| it.name == **kind && it.count > 0)?.latency,
                    name,
                )
            });
        }
    }
    rows
}

/// A report that has a base, as text.
pub(crate) struct ComparisonTable<'a>(pub(crate) &'a BenchmarkReport);

impl Display for ComparisonTable<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Some(base) = &self.0.base else { return Ok(()) };
        let rows = rows(&[base, self.0]);
        let width = rows.iter().map(|row| row.name.len()).max().unwrap_or(0);
        let mut write = |name: &str, values: &[String], [ratio, interval, verdict]: [String; 3]| {
            let (base, own) = (&values[0], &values[1]);
            let line = format!(
                "  {name:width$}  {base:>10}  {own:>10}  {ratio:>15}  {interval:>14}  {verdict}"
            );
            writeln!(f, "{}", line.trim_end())
        };
        write("metric", &[BASE, THIS_RUN].map(String::from), JUDGEMENT_HEADINGS.map(String::from))?;
        rows.iter().try_for_each(|row| {
            write(
                &row.name,
                &Vec::from_iter(row.cells()),
                row.judgement(self.0.comparison.as_ref()),
            )
        })
    }
}
