//! A plot as HTML with a drawing in SVG.
//!
//! The drawing is stretched to the width that the page has, and its labels are text of the page. So
//! it is sharp and readable on paper and on a phone, without a script. `page.js` shows the values
//! under the pointer.

use super::axis::{Axis, HorizontalAxis};
use serde_json::json;

/// Width of a plot's SVG `viewBox`. The browser stretches the drawing to the page.
const WIDTH: f64 = 1000.0;
const HEIGHT: f64 = 1000.0;
const THICK_LINE_POINTS_MAX: usize = 600;

/// One line of a plot, with values of one run.
pub(super) struct Series {
    /// Determines the line's colour.
    pub(super) run_index: usize,
    /// Distinguishes the lines of one run; 0 is the darkest.
    pub(super) shade: usize,
    pub(super) name: String,
    /// Where `page.js` finds this line's values in the benchmark run's JSON: a path of keys,
    /// separated by dots.
    pub(super) json_path: String,
    /// The line's points as `(x, value)`, with `x` from 0 to 1 across the plot. A value of `None`
    /// leaves a gap.
    pub(super) points: Vec<(f64, Option<f64>)>,
}

impl Series {
    pub(super) fn values(&self) -> impl Iterator<Item = f64> + Clone {
        self.points.iter().filter_map(|(_, value)| *value)
    }

    /// The SVG path data of the series, with a gap where values are missing.
    fn svg_path(&self, y_axis: &Axis) -> String {
        let mut path = String::new();
        let mut begins_segment = true;
        for &(x_fraction, value) in &self.points {
            let Some(value) = value else {
                begins_segment = true;
                continue;
            };
            // Begin each segment with `h0`, a line of length 0, so that a lone point shows as a
            // dot.
            let (command, dot) = if begins_segment { ("M", "h0") } else { ("L", "") };
            let x = x_fraction * WIDTH;
            let y = (1.0 - y_axis.position(value)) * HEIGHT;
            path += &format!("{command}{x:.1} {y:.0}{dot}");
            begins_segment = false;
        }
        path
    }
}

pub(super) struct Plot {
    pub(super) title: String,
    pub(super) subtitle: String,
    pub(super) y_axis: Axis,
    pub(super) x_axis: HorizontalAxis,
    pub(super) series: Vec<Series>,
    /// Dots that mark errors in the plot, as `(x, y)`: `x` from 0 to 1, and `y` in the unit of the
    /// vertical axis.
    pub(super) error_dots: Vec<(f64, f64)>,
    pub(super) has_legend: bool,
}

impl Plot {
    /// Renders the plot as a `<figure>`: an SVG drawing of grid, lines and error dots, with the
    /// ticks' labels as HTML around it.
    pub(super) fn to_html(&self) -> String {
        let mut labels = String::new();
        let mut grid = String::new();
        // The style sheet puts `<b>` labels left of the plot, and `<i>` labels below it. SVG's y
        // counts from the top.
        for (position, label) in self.y_axis.ticks() {
            let from_top = 1.0 - position;
            grid += &format!("M0 {:.0}h{WIDTH}", from_top * HEIGHT);
            labels += &format!("<b style=\"top:{:.1}%\">{label}</b>", from_top * 100.0);
        }
        for (position, label) in self.x_axis.ticks() {
            labels += &format!("<i style=\"left:{:.1}%\">{label}</i>", position * 100.0);
        }
        let mut drawing = format!("<path class=\"grid\" d=\"{grid}\"/>");
        for series in &self.series {
            let Series { run_index, shade, .. } = series;
            let line = series.svg_path(&self.y_axis);
            let thin_class = if series.points.len() > THICK_LINE_POINTS_MAX { " many" } else { "" };
            let class = format_args!("run{run_index} shade{shade}{thin_class}");
            drawing += &format!("<path class=\"{class}\" d=\"{line}\"/>");
        }
        let mut dots = String::new();
        for &(x_fraction, value) in &self.error_dots {
            let y = (1.0 - self.y_axis.position(value)) * HEIGHT;
            // `h0` is a line of length 0, which shows as a dot.
            dots += &format!("M{:.1} {y:.0}h0", x_fraction * WIDTH);
        }
        if !dots.is_empty() {
            drawing += &format!("<path class=\"errors\" d=\"{dots}\"/>");
        }
        format!(
            "<figure><figcaption><h3>{}</h3> <span>{}</span>{}</figcaption>\
             <div class=\"plot\" tabindex=\"0\" role=\"img\" aria-label=\"{}\" data-plot=\"{}\">\
             <svg viewBox=\"0 0 {WIDTH} {HEIGHT}\" preserveAspectRatio=\"none\" aria-hidden=\"true\">{drawing}</svg>\
             {labels}</div></figure>\n",
            html_escaped(&self.title),
            html_escaped(&self.subtitle),
            self.legend_html(),
            html_escaped(&self.text_summary()),
            html_escaped(&self.json_for_script())
        )
    }

    fn legend_html(&self) -> String {
        if !self.has_legend {
            return String::new();
        }
        let named_series = if self.series.len() > 1 { &self.series[..] } else { &[] };
        let entry = |series: &Series| {
            let Series { run_index, shade, name, .. } = series;
            format!("<li class=\"run{run_index} shade{shade}\">{}</li>", html_escaped(name))
        };
        let errors =
            if self.error_dots.is_empty() { "" } else { "<li class=\"errors\">errors</li>" };
        format!("<ul>{}{errors}</ul>", named_series.iter().map(entry).collect::<String>())
    }

    /// A text alternative of the drawing, for screen readers.
    fn text_summary(&self) -> String {
        let range = |series: &Series| {
            let lowest = series.values().fold(f64::INFINITY, f64::min);
            let highest = series.values().fold(0.0, f64::max);
            let show = |value| self.y_axis.unit.format_value(value);
            if lowest.is_finite() {
                format!("{} from {} to {}", series.name, show(lowest), show(highest))
            } else {
                format!("{} without values", series.name)
            }
        };
        let ranges: Vec<String> = self.series.iter().map(range).collect();
        format!("{}: {}", self.title, ranges.join("; "))
    }

    /// The JSON from which `page.js` shows the values under the pointer: the unit, the horizontal
    /// axis, and each line's source.
    fn json_for_script(&self) -> String {
        let describe = |series: &Series| {
            json!([series.run_index, series.shade, series.name, series.json_path])
        };
        let series: Vec<_> = self.series.iter().map(describe).collect();
        let x_axis_end = match self.x_axis {
            HorizontalAxis::Seconds(end) => json!({ "seconds": end }),
            HorizontalAxis::Nines(nines) => json!({ "nines": nines }),
        };
        json!({ "unit": self.y_axis.unit.name(), "across": x_axis_end, "series": series })
            .to_string()
    }
}

/// Escapes `text` for use in HTML content or in a double-quoted attribute.
pub(crate) fn html_escaped(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    text.replace('"', "&quot;")
}
