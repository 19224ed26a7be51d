//! Draws latency against throughput as a standalone SVG.

use serde::{Deserialize, Serialize};

use crate::report::BenchmarkReport;

const PERCENTILES: [&str; 3] = ["p50", "p99", "p99.9"];
/// Readers with any common colour blindness can tell these apart.
const COLOURS: [&str; 2] = ["#0072b2", "#d55e00"];
/// Each percentile has a square plot of this size, with a margin for labels.
const PLOT: f64 = 220.0;
const MARGIN: f64 = 60.0;

/// The runs of one server at increasing rates.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Curve {
    pub name: String,
    pub points: Vec<Point>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Point {
    pub requests_per_second: f64,
    /// p50, p99 and p99.9.
    pub latencies_ms: [f64; 3],
}

impl Point {
    pub fn of(report: &BenchmarkReport) -> Self {
        let latencies = [report.latency.p50, report.latency.p99, report.latency.p99_9];
        Self {
            requests_per_second: report.requests_per_second,
            latencies_ms: latencies.map(|ns| ns as f64 / 1e6),
        }
    }
}

/// A logarithmic axis, with bounds as exponents of ten.
struct Axis {
    low: f64,
    high: f64,
}

impl Axis {
    fn around(values: impl Iterator<Item = f64> + Clone) -> Self {
        let exponents = values.filter(|it| *it > 0.0).map(f64::log10);
        let low = exponents.clone().reduce(f64::min).unwrap_or(0.0) - 0.1;
        let high = exponents.fold(low, f64::max) + 0.1;
        // A short axis is widened so that it has two labels.
        if high - low < 2.0 {
            Self { low: low.floor(), high: high.ceil() }
        } else {
            Self { low, high }
        }
    }

    fn position(&self, value: f64) -> f64 {
        (PLOT * (value.log10() - self.low) / (self.high - self.low)).max(0.0)
    }

    fn ticks(&self) -> impl Iterator<Item = (f64, String)> {
        (self.low.ceil() as i32..=self.high.floor() as i32).map(|exponent| {
            let value = 10_f64.powi(exponent);
            let decimals = exponent.min(0).unsigned_abs() as usize;
            (self.position(value), format!("{value:.decimals$}"))
        })
    }
}

/// One plot for each percentile, on the same axes.
pub fn svg(curves: &[Curve]) -> String {
    let points = curves.iter().flat_map(|curve| &curve.points);
    let rates = Axis::around(points.clone().map(|it| it.requests_per_second));
    let latencies = Axis::around(points.flat_map(|it| it.latencies_ms));
    let (width, height) = (3.5 * MARGIN + 3.0 * PLOT, 2.0 * MARGIN + PLOT);
    let mut svg = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {width} {height}' role='img' font-family='sans-serif' \
         font-size='12'>\n<title>Latency against throughput</title>\n<rect width='100%' height='100%' fill='#fff'/>\n"
    );
    let left = |column: usize| MARGIN + column as f64 * (MARGIN + PLOT);
    let coloured = || curves.iter().zip(COLOURS.iter().cycle());
    svg += "<text x='50%' y='22' font-size='15' text-anchor='middle'>";
    for (curve, colour) in coloured() {
        let name = curve.name.replace('&', "&amp;").replace('<', "&lt;");
        svg += &format!("<tspan dx='20' fill='{colour}'>&#9679; {name}</tspan>");
    }
    svg += "</text>\n";
    for (column, percentile) in PERCENTILES.iter().enumerate() {
        svg += &format!("<g transform='translate({} {})'>\n", left(column), MARGIN + PLOT);
        svg += &format!(
            "<text y='-{}' font-weight='bold'>{percentile} latency, ms</text>\n",
            PLOT + 10.0
        );
        svg += &grid(&rates, &latencies);
        for (curve, colour) in coloured() {
            let mut line = String::new();
            for point in &curve.points {
                let (rate, latency) = (point.requests_per_second, point.latencies_ms[column]);
                let (x, y) = (rates.position(rate), -latencies.position(latency));
                line += &format!("{x:.1},{y:.1} ");
                svg += &format!(
                    "<circle cx='{x:.1}' cy='{y:.1}' r='3' fill='{colour}'><title>{rate:.0}/s: {latency:.2} ms</title></circle>\n"
                );
            }
            svg += &format!(
                "<polyline points='{line}' fill='none' stroke='{colour}' stroke-width='2'/>\n"
            );
        }
        svg += "</g>\n";
    }
    svg + "</svg>\n"
}

fn grid(rates: &Axis, latencies: &Axis) -> String {
    let mut svg = format!(
        "<text x='{}' y='38' text-anchor='middle'>requests per second</text>\n",
        PLOT / 2.0
    );
    let mut lines = format!("M0 -{PLOT}V0H{PLOT}");
    for (x, label) in rates.ticks() {
        lines += &format!("M{x:.1} 0V-{PLOT}");
        svg += &format!("<text x='{x:.1}' y='18' text-anchor='middle'>{label}</text>\n");
    }
    for (y, label) in latencies.ticks() {
        lines += &format!("M0 -{y:.1}H{PLOT}");
        svg += &format!("<text x='-6' y='{:.1}' text-anchor='end'>{label}</text>\n", 4.0 - y);
    }
    svg + &format!("<path d='{lines}' fill='none' stroke='#ccc'/>\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_axis_has_a_label_at_each_power_of_ten() {
        let ticks: Vec<_> = Axis::around([0.5, 3.0].into_iter()).ticks().collect();
        assert_eq!(ticks, [(0.0, "0.1".into()), (PLOT / 2.0, "1".into()), (PLOT, "10".into())]);
    }

    #[test]
    fn a_run_without_responses_is_drawn_and_its_name_stays_text() {
        let points = vec![Point { requests_per_second: 0.0, latencies_ms: [0.0; 3] }];
        let svg = svg(&[Curve { name: "<a&b>".into(), points }]);
        assert_eq!(svg.matches("<circle cx='0.0'").count(), 3);
        assert!(svg.contains("&lt;a&amp;b>") && !svg.contains("NaN"), "{svg}");
    }
}
