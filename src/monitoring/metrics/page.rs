//! Renders Prometheus' text format 0.0.4.

use std::fmt::{Arguments, Display, Write as _};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use urd_base::durations::Histogram;

#[derive(Default)]
pub(super) struct MetricsPage {
    pub(super) text: String,
    /// The name of the metric that [`MetricsPage::begin_metric`] has begun last.
    current_metric: &'static str,
}

/// Labels of a series with their values, sorted by label.
pub(super) type Labels<'a> = &'a [(&'a str, &'a dyn Display)];

impl MetricsPage {
    pub(super) fn with_capacity(bytes: usize) -> Self {
        Self { text: String::with_capacity(bytes), current_metric: "" }
    }

    fn line(&mut self, line: Arguments<'_>) {
        writeln!(self.text, "{line}").expect("invariant: writing to a String does not fail");
    }

    /// Writes the `HELP` and `TYPE` lines of a metric. Its series must follow.
    pub(super) fn begin_metric(&mut self, name: &'static str, help: &str, kind: &str) {
        self.current_metric = name;
        self.line(format_args!("# HELP {name} {help}"));
        self.line(format_args!("# TYPE {name} {kind}"));
    }

    /// Adds a series to the current metric.
    pub(super) fn series(&mut self, labels: Labels<'_>, value: impl Display) {
        self.sample("", labels, &value);
    }

    /// Writes one line of the current metric. `suffix` follows the name, like a histogram's `_sum`.
    fn sample(&mut self, suffix: &str, labels: Labels<'_>, value: &dyn Display) {
        self.text.extend([self.current_metric, suffix]);
        let mut separator = "{";
        for (label, text) in labels {
            self.text.extend([separator, label, "=\""]);
            escape(&mut self.text, &text.to_string());
            self.text.push('"');
            separator = ",";
        }
        self.line(format_args!("{} {value}", if labels.is_empty() { "" } else { "}" }));
    }

    pub(super) fn gauge(&mut self, name: &'static str, help: &str, value: impl Display) {
        self.begin_metric(name, help, "gauge");
        self.series(&[], value);
    }

    pub(super) fn counter(&mut self, name: &'static str, help: &str, value: impl Display) {
        self.begin_metric(name, help, "counter");
        self.series(&[], value);
    }

    /// Each row is (name, help, value).
    pub(super) fn gauges(&mut self, rows: &[(&'static str, &str, &dyn Display)]) {
        for (name, help, value) in rows {
            self.gauge(name, help, value);
        }
    }

    /// Each row is (name, help, counter).
    pub(super) fn counters(&mut self, rows: &[(&'static str, &str, &AtomicU64)]) {
        for (name, help, counter) in rows {
            self.counter(name, help, counter.load(Relaxed));
        }
    }

    /// Adds an info metric: a gauge with the value 1, whose `labels` carry texts such as a version.
    pub(super) fn info(&mut self, name: &'static str, help: &str, labels: Labels<'_>) {
        self.begin_metric(name, help, "gauge");
        self.series(labels, 1);
    }

    /// Adds a histogram of durations without labels, in seconds.
    pub(super) fn histogram<const N: usize>(
        &mut self,
        histogram: &Histogram<N>,
        name: &'static str,
        help: &str,
    ) {
        self.begin_metric(name, help, "histogram");
        self.histogram_series(histogram, &[]);
    }

    /// Adds a histogram's buckets, sum and count to the current metric.
    pub(super) fn histogram_series<const N: usize>(
        &mut self,
        histogram: &Histogram<N>,
        labels: Labels<'_>,
    ) {
        // Render a copy: other threads go on counting, and Prometheus requires buckets that agree
        // with the count.
        let histogram = histogram.clone();
        let mut bucket = |bound: &dyn Display, cumulative: u64| {
            let labels = [labels, &[("le", bound)]].concat();
            self.sample("_bucket", &labels, &cumulative);
        };
        let mut cumulative = 0;
        for (bound, count) in histogram.bounds.iter().zip(histogram.buckets()) {
            cumulative += count;
            // Divide the nanoseconds: `as_secs_f64` rounds twice, and would print 1.6384 as
            // 1.6383999999999999.
            bucket(&(bound.as_nanos() as f64 / 1e9), cumulative);
        }
        let count = histogram.count();
        bucket(&"+Inf", count);
        self.sample("_sum", labels, &histogram.total().as_secs_f64());
        self.sample("_count", labels, &count);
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
        let mut page = MetricsPage { current_metric: "a", ..MetricsPage::default() };
        page.series(&[], 1);
        page.current_metric = "b";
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
        page.histogram(&histogram, "h", "Help.");
        let expected = "# HELP h Help.\n# TYPE h histogram\nh_bucket{le=\"0.000125\"} 2\n\
                        h_bucket{le=\"0.00025\"} 3\nh_bucket{le=\"0.0005\"} 3\nh_bucket{le=\"0.001\"} 3\n\
                        h_bucket{le=\"+Inf\"} 4\nh_sum 3600.000351\nh_count 4\n";
        assert_eq!(page.text, expected);
    }
}
