//! Renders Prometheus' text format 0.0.4.

use std::fmt::{Arguments, Display, Write as _};

use urd_base::durations::Histogram;

#[derive(Default)]
pub(super) struct MetricsPage {
    pub(super) text: String,
    /// The name of the metric that [`MetricsPage::head`] has begun last.
    metric: &'static str,
}

/// Labels of a series with their values, sorted by label.
pub(super) type Labels<'a> = &'a [(&'a str, &'a dyn Display)];

impl MetricsPage {
    pub(super) fn with_capacity(bytes: usize) -> Self {
        Self { text: String::with_capacity(bytes), metric: "" }
    }

    fn line(&mut self, line: Arguments<'_>) {
        writeln!(self.text, "{line}").expect("invariant: writing to a String does not fail");
    }

    /// Writes the `HELP` and `TYPE` lines of a metric. Its series must follow.
    pub(super) fn head(&mut self, name: &'static str, help: &str, kind: &str) {
        self.metric = name;
        self.line(format_args!("# HELP {name} {help}"));
        self.line(format_args!("# TYPE {name} {kind}"));
    }

    /// Adds a series to the metric that [`MetricsPage::head`] has begun.
    pub(super) fn series(&mut self, labels: Labels<'_>, value: impl Display) {
        self.sample("", labels, value);
    }

    /// Writes a line with a value. `suffix` follows the metric's name, as `_sum` does in a histogram.
    fn sample(&mut self, suffix: &str, labels: Labels<'_>, value: impl Display) {
        self.text.extend([self.metric, suffix]);
        let mut before = "{";
        for (label, text) in labels {
            self.text.extend([before, label, "=\""]);
            escape(&mut self.text, &text.to_string());
            self.text.push('"');
            before = ",";
        }
        self.line(format_args!("{} {value}", if labels.is_empty() { "" } else { "}" }));
    }

    /// Adds a gauge without labels.
    pub(super) fn gauge(&mut self, name: &'static str, help: &str, value: impl Display) {
        self.head(name, help, "gauge");
        self.series(&[], value);
    }

    /// Adds a counter without labels.
    pub(super) fn counter(&mut self, name: &'static str, help: &str, value: impl Display) {
        self.head(name, help, "counter");
        self.series(&[], value);
    }

    /// Adds an info metric: a gauge with the value 1, whose `labels` carry texts such as a version.
    pub(super) fn fact(&mut self, name: &'static str, help: &str, labels: Labels<'_>) {
        self.head(name, help, "gauge");
        self.series(labels, 1);
    }

    /// Adds a histogram without labels.
    pub(super) fn durations<const N: usize>(
        &mut self,
        of: &Histogram<N>,
        name: &'static str,
        help: &str,
    ) {
        self.head(name, help, "histogram");
        self.duration_series(of, &[]);
    }

    /// Adds the buckets, sum and count of a labelled histogram to the metric that [`MetricsPage::head`] has begun.
    pub(super) fn duration_series<const N: usize>(
        &mut self,
        of: &Histogram<N>,
        labels: Labels<'_>,
    ) {
        // Render a copy: other threads go on counting, and Prometheus requires buckets that agree with the count.
        let of = of.clone();
        let mut bucket = |bound: &dyn Display, below: u64| {
            let labels = [labels, &[("le", bound)]].concat();
            self.sample("_bucket", &labels, below);
        };
        let mut below = 0;
        for (bound, count) in of.bounds.iter().zip(of.buckets()) {
            below += count;
            // Divide the nanoseconds: `as_secs_f64` rounds twice, and would print 1.6384 as 1.6383999999999999.
            bucket(&(bound.as_nanos() as f64 / 1e9), below);
        }
        let count = of.count();
        bucket(&"+Inf", count);
        self.sample("_sum", labels, of.total().as_secs_f64());
        self.sample("_count", labels, count);
    }
}

/// Appends the escaped value of a label. Clients choose some values, so any character may occur.
fn escape(page: &mut String, text: &str) {
    for character in text.chars() {
        match character {
            '\\' => page.push_str("\\\\"),
            '"' => page.push_str("\\\""),
            '\n' => page.push_str("\\n"),
            other => page.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn series_have_their_labels_escaped() {
        let mut page = MetricsPage { metric: "a", ..MetricsPage::default() };
        page.series(&[], 1);
        page.metric = "b";
        page.series(&[("x", &"\"\\\n"), ("y", &7)], -2);
        assert_eq!(page.text, "a 1\nb{x=\"\\\"\\\\\\n\",y=\"7\"} -2\n");
    }

    #[test]
    fn a_histogram_counts_each_duration_in_its_bucket() {
        const BOUNDS: [Duration; 4] = urd_base::durations::doubling(Duration::from_micros(125));
        let histogram = Histogram::new(&BOUNDS);
        histogram.observe(Duration::from_micros(100));
        histogram.observe(Duration::from_micros(125));
        histogram.observe(Duration::from_micros(126));
        histogram.observe(Duration::from_secs(3600));
        let mut page = MetricsPage::default();
        page.durations(&histogram, "h", "Help.");
        let expected = "# HELP h Help.\n# TYPE h histogram\nh_bucket{le=\"0.000125\"} 2\n\
                        h_bucket{le=\"0.00025\"} 3\nh_bucket{le=\"0.0005\"} 3\nh_bucket{le=\"0.001\"} 3\n\
                        h_bucket{le=\"+Inf\"} 4\nh_sum 3600.000351\nh_count 4\n";
        assert_eq!(page.text, expected);
    }
}
