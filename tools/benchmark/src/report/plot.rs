//! A plot as HTML with a drawing in SVG.
//!
//! The drawing is stretched to the width that the page has, and its labels are text of the page. So it is sharp and
//! readable on paper and on a phone, without a script. `page.js` shows the values under the pointer.

use super::axis::{Across, Axis};
use serde_json::json;

/// Width of a plot's SVG `viewBox`. The browser stretches the drawing to the page.
const WIDTH: f64 = 1000.0;
const HEIGHT: f64 = 1000.0;
/// A line with more points than this is drawn thin.
const MANY: usize = 600;

/// One line of a plot, with values of one run.
pub(super) struct Series {
    /// The index of this line's benchmark run among the runs that the report compares. It determines the line's colour.
    pub(super) run: usize,
    /// The shade of this line's colour, which distinguishes the lines of one benchmark run; 0 is the darkest.
    pub(super) shade: usize,
    pub(super) name: String,
    /// Where `page.js` finds this line's values in the benchmark run's JSON: a path of keys, separated by dots.
    pub(super) path: String,
    /// The line's points as `(x, value)`, with `x` from 0 to 1 across the plot. A value of `None` leaves a gap.
    pub(super) points: Vec<(f64, Option<f64>)>,
}

impl Series {
    pub(super) fn values(&self) -> impl Iterator<Item = f64> + Clone {
        self.points.iter().filter_map(|(_, value)| *value)
    }

    /// The SVG path data of the series, with a gap where values are missing.
    fn line(&self, axis: &Axis) -> String {
        let mut path = String::new();
        let mut is_first = true;
        for &(across, value) in &self.points {
            let Some(value) = value else {
                is_first = true;
                continue;
            };
            // Begin each segment with `h0`, a line of length 0, so that a lone point shows as a dot.
            let (command, end) = if is_first { ("M", "h0") } else { ("L", "") };
            let x = across * WIDTH;
            let y = (1.0 - axis.place(value)) * HEIGHT;
            path += &format!("{command}{x:.1} {y:.0}{end}");
            is_first = false;
        }
        path
    }
}

pub(super) struct Plot {
    pub(super) title: String,
    /// A short remark that is shown after the plot's title.
    pub(super) note: String,
    pub(super) axis: Axis,
    pub(super) across: Across,
    pub(super) series: Vec<Series>,
    /// Dots that mark errors in the plot, as `(x, y)`: `x` from 0 to 1, and `y` in the unit of the vertical axis.
    pub(super) errors: Vec<(f64, f64)>,
    pub(super) has_legend: bool,
}

impl Plot {
    pub(super) fn html(&self) -> String {
        let mut drawing = String::new();
        let mut labels = String::new();
        let mut grid = String::new();
        for (place, label) in self.axis.ticks() {
            let down = 1.0 - place;
            grid += &format!("M0 {:.0}h{WIDTH}", down * HEIGHT);
            labels += &format!("<b style=\"top:{:.1}%\">{label}</b>", down * 100.0);
        }
        for (place, label) in self.across.ticks() {
            labels += &format!("<i style=\"left:{:.1}%\">{label}</i>", place * 100.0);
        }
        drawing += &format!("<path class=\"grid\" d=\"{grid}\"/>");
        for series in &self.series {
            let run = series.run;
            let shade = series.shade;
            let line = series.line(&self.axis);
            let many = if series.points.len() > MANY { " many" } else { "" };
            let class = format_args!("run{run} shade{shade}{many}");
            drawing += &format!("<path class=\"{class}\" d=\"{line}\"/>");
        }
        let mut dots = String::new();
        for &(across, value) in &self.errors {
            let y = (1.0 - self.axis.place(value)) * HEIGHT;
            dots += &format!("M{:.1} {y:.0}h0", across * WIDTH);
        }
        if !dots.is_empty() {
            drawing += &format!("<path class=\"errors\" d=\"{dots}\"/>");
        }
        format!(
            "<figure><figcaption><h3>{}</h3> <span>{}</span>{}</figcaption>\
             <div class=\"plot\" tabindex=\"0\" role=\"img\" aria-label=\"{}\" data-plot=\"{}\">\
             <svg viewBox=\"0 0 {WIDTH} {HEIGHT}\" preserveAspectRatio=\"none\" aria-hidden=\"true\">{drawing}</svg>\
             {labels}</div></figure>\n",
            escaped(&self.title),
            escaped(&self.note),
            self.legend(),
            escaped(&self.summary()),
            escaped(&self.for_script())
        )
    }

    fn legend(&self) -> String {
        if !self.has_legend {
            return String::new();
        }
        let named = if self.series.len() > 1 { &self.series[..] } else { &[] };
        let entry = |series: &Series| {
            let Series { run, shade, name, .. } = series;
            format!("<li class=\"run{run} shade{shade}\">{}</li>", escaped(name))
        };
        let errors = if self.errors.is_empty() { "" } else { "<li class=\"errors\">errors</li>" };
        format!("<ul>{}{errors}</ul>", named.iter().map(entry).collect::<String>())
    }

    /// A text alternative of the drawing, for screen readers.
    fn summary(&self) -> String {
        let range = |series: &Series| {
            let lowest = series.values().fold(f64::INFINITY, f64::min);
            let highest = series.values().fold(0.0, f64::max);
            let show = |value| self.axis.unit.show(value);
            match lowest.is_finite() {
                true => format!("{} from {} to {}", series.name, show(lowest), show(highest)),
                false => format!("{} without values", series.name),
            }
        };
        let ranges: Vec<String> = self.series.iter().map(range).collect();
        format!("{}: {}", self.title, ranges.join("; "))
    }

    fn for_script(&self) -> String {
        let series = |series: &Series| json!([series.run, series.shade, series.name, series.path]);
        let series: Vec<_> = self.series.iter().map(series).collect();
        let end = match self.across {
            Across::Seconds(end) => json!({ "seconds": end }),
            Across::Nines(nines) => json!({ "nines": nines }),
        };
        json!({ "unit": self.axis.unit.name(), "across": end, "series": series }).to_string()
    }
}

/// Escapes `text` for use in HTML content or in a double-quoted attribute.
pub(super) fn escaped(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    text.replace('"', "&quot;")
}
