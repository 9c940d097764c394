//! A writer for the Prometheus text format.

use std::fmt::Write;

use coffer_core::number::saturate;
use coffer_os::counters::{FLUSH_MICROS, Histogram};

/// The number of microseconds in a second.
const MICROS: f64 = 1e6;

/// A metrics page under construction.
#[derive(Default)]
pub(super) struct MetricsWriter(String);

/// A metric family whose header has been written, and which now takes its samples.
#[must_use]
pub(super) struct Family<'a> {
    writer: &'a mut MetricsWriter,
    name: &'static str,
}

/// A sample's label names and values. The values are IDs and fixed strings.
type Labels<'a> = &'a [(&'static str, &'a str)];

/// Converts an integer to a sample value. Integers above 2^53 lose precision.
pub(super) fn number(value: u64) -> f64 {
    let high = u32::try_from(value >> 32);
    let low = u32::try_from(value & 0xffff_ffff);
    f64::from(high.unwrap_or_default()) * 4_294_967_296.0 + f64::from(low.unwrap_or_default())
}

/// Converts a number of items to a sample value.
pub(super) fn count(count: usize) -> f64 {
    number(saturate(count))
}

impl Family<'_> {
    /// Writes the family's only sample, which has no labels. A boolean becomes 0 or 1.
    pub(super) fn value(self, value: impl Into<f64>) {
        self.value_if_known(Some(value.into()));
    }

    /// Writes the family's only sample, or leaves the family empty.
    pub(super) fn value_if_known(self, value: Option<f64>) {
        if let Some(value) = value {
            self.writer.write_sample(self.name, &[], value);
        }
    }

    /// Writes one sample for each value of a label.
    pub(super) fn by_label<L: AsRef<str>>(
        self,
        label: &'static str,
        samples: impl IntoIterator<Item = (L, f64)>,
    ) {
        for (label_value, value) in samples {
            self.writer.write_sample(self.name, &[(label, label_value.as_ref())], value);
        }
    }

    /// Writes one latency histogram for each value of a label.
    pub(super) fn histograms_by_label<'h>(
        self,
        label: &'static str,
        histograms: impl IntoIterator<Item = (&'h str, &'h Histogram)>,
    ) {
        for (label_value, histogram) in histograms {
            self.writer.write_histogram(self.name, (label, label_value), histogram);
        }
    }
}

impl MetricsWriter {
    pub(super) fn gauge(&mut self, name: &'static str, help: &str) -> Family<'_> {
        self.begin_family(name, help, "gauge")
    }

    pub(super) fn counter(&mut self, name: &'static str, help: &str) -> Family<'_> {
        self.begin_family(name, help, "counter")
    }

    pub(super) fn histogram(&mut self, name: &'static str, help: &str) -> Family<'_> {
        self.begin_family(name, help, "histogram")
    }

    /// Returns the finished page.
    pub(super) fn finish(self) -> String {
        self.0
    }

    fn begin_family(&mut self, name: &'static str, help: &str, kind: &str) -> Family<'_> {
        writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}")
            .expect("writing to a String cannot fail");
        Family { writer: self, name }
    }

    fn write_histogram(&mut self, name: &str, label: (&'static str, &str), histogram: &Histogram) {
        let (totals, sum_micros) = histogram.totals();
        let bounds = FLUSH_MICROS.iter().map(|micros| (number(*micros) / MICROS).to_string());
        for (bound, total) in bounds.chain(["+Inf".to_owned()]).zip(totals) {
            self.write_sample(&format!("{name}_bucket"), &[label, ("le", &bound)], number(total));
        }

        self.write_sample(&format!("{name}_sum"), &[label], number(sum_micros) / MICROS);
        let count = totals.last().copied().unwrap_or_default();
        self.write_sample(&format!("{name}_count"), &[label], number(count));
    }

    fn write_sample(&mut self, name: &str, labels: Labels<'_>, value: f64) {
        self.0.push_str(name);
        for (index, (label, value)) in labels.iter().enumerate() {
            let separator = if index == 0 { '{' } else { ',' };
            // Escape the value, so that it cannot break out of its quotes.
            let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            write!(self.0, "{separator}{label}=\"{value}\"")
                .expect("writing to a String cannot fail");
        }
        let close = if labels.is_empty() { "" } else { "}" };
        writeln!(self.0, "{close} {value}").expect("writing to a String cannot fail");
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn family_has_help_and_one_line_per_sample() {
        let mut text = MetricsWriter::default();
        text.gauge("coffer_x", "What it is.").value(1.5);
        text.write_sample("coffer_x", &[("a", "b"), ("c", "d\"\\\n")], number(1 << 40));
        assert_eq!(
            text.finish(),
            "# HELP coffer_x What it is.\n# TYPE coffer_x gauge\ncoffer_x 1.5\n\
             coffer_x{a=\"b\",c=\"d\\\"\\\\\\n\"} 1099511627776\n"
        );
    }

    #[test]
    fn labeled_family_has_a_sample_for_each_value() {
        let mut text = MetricsWriter::default();
        text.counter("coffer_x", "What it is.").by_label("of", [("a", 1.0), ("b", 2.0)]);
        assert_eq!(
            text.finish(),
            "# HELP coffer_x What it is.\n# TYPE coffer_x counter\n\
             coffer_x{of=\"a\"} 1\ncoffer_x{of=\"b\"} 2\n"
        );
    }

    #[test]
    fn histogram_has_buckets_sum_and_count() {
        let histogram = Histogram::default();
        histogram.record(Duration::from_micros(300));
        let mut text = MetricsWriter::default();
        text.histogram("coffer_x", "What it is.").histograms_by_label("of", [("log", &histogram)]);
        let text = text.finish();
        for line in [
            "coffer_x_bucket{of=\"log\",le=\"0.0002\"} 0\n",
            "coffer_x_bucket{of=\"log\",le=\"0.0004\"} 1\n",
            "coffer_x_bucket{of=\"log\",le=\"+Inf\"} 1\n",
            "coffer_x_sum{of=\"log\"} 0.0003\n",
            "coffer_x_count{of=\"log\"} 1\n",
        ] {
            assert!(text.contains(line), "{line}: {text}");
        }
    }
}
