//! A writer for the Prometheus text format.

use std::fmt::Write;

use coffer_os::counters::{FLUSH_MICROS, Histogram};

/// The number of microseconds in a second.
const MICROS: f64 = 1e6;

/// A metrics page under construction.
#[derive(Default)]
pub(super) struct MetricsWriter(String);

/// A metric family's name and help text.
#[derive(Clone, Copy)]
pub(super) struct Family {
    pub name: &'static str,
    pub help: &'static str,
}

/// A sample's label names and values. The values are IDs and fixed strings.
pub(super) type Labels<'a> = &'a [(&'static str, &'a str)];

/// Converts an integer to a sample value. Integers above 2^53 lose precision.
pub(super) fn number(value: u64) -> f64 {
    let high = u32::try_from(value >> 32);
    let low = u32::try_from(value & 0xffff_ffff);
    f64::from(high.unwrap_or_default()) * 4_294_967_296.0 + f64::from(low.unwrap_or_default())
}

impl MetricsWriter {
    /// Writes a family of gauges.
    pub(super) fn gauges(&mut self, family: Family, samples: &[(Labels<'_>, f64)]) {
        self.write_family(family, "gauge", samples);
    }

    /// Writes a single unlabeled gauge.
    pub(super) fn gauge(&mut self, family: Family, value: f64) {
        self.gauges(family, &[(&[], value)]);
    }

    /// Writes a family of counters.
    pub(super) fn counters(&mut self, family: Family, samples: &[(Labels<'_>, f64)]) {
        self.write_family(family, "counter", samples);
    }

    /// Writes a single unlabeled counter.
    pub(super) fn counter(&mut self, family: Family, value: u64) {
        self.counters(family, &[(&[], number(value))]);
    }

    /// Writes a family of latency histograms.
    pub(super) fn histogram(&mut self, family: Family, samples: &[(Labels<'_>, &Histogram)]) {
        self.write_header(family, "histogram");
        let name = family.name;
        for (labels, histogram) in samples {
            let (totals, sum_micros) = histogram.totals();
            let bounds = FLUSH_MICROS.iter().map(|micros| (number(*micros) / MICROS).to_string());
            for (bound, total) in bounds.chain(["+Inf".to_owned()]).zip(totals) {
                let labels = [*labels, &[("le", bound.as_str())]].concat();
                self.write_sample(&format!("{name}_bucket"), &labels, number(total));
            }
            self.write_sample(&format!("{name}_sum"), labels, number(sum_micros) / MICROS);
            let count = totals.last().copied().unwrap_or_default();
            self.write_sample(&format!("{name}_count"), labels, number(count));
        }
    }

    /// Returns the finished page.
    pub(super) fn finish(self) -> String {
        self.0
    }

    fn write_family(&mut self, family: Family, kind: &str, samples: &[(Labels<'_>, f64)]) {
        self.write_header(family, kind);
        for (labels, value) in samples {
            self.write_sample(family.name, labels, *value);
        }
    }

    fn write_header(&mut self, Family { name, help }: Family, kind: &str) {
        writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}")
            .expect("writing to a String cannot fail");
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

    const FAMILY: Family = Family { name: "coffer_x", help: "What it is." };

    #[test]
    fn family_has_help_and_one_line_per_sample() {
        let mut text = MetricsWriter::default();
        text.gauges(FAMILY, &[(&[], 1.5), (&[("a", "b"), ("c", "d\"\\\n")], number(1 << 40))]);
        assert_eq!(
            text.finish(),
            "# HELP coffer_x What it is.\n# TYPE coffer_x gauge\ncoffer_x 1.5\n\
             coffer_x{a=\"b\",c=\"d\\\"\\\\\\n\"} 1099511627776\n"
        );
    }

    #[test]
    fn histogram_has_buckets_sum_and_count() {
        let histogram = Histogram::default();
        histogram.record(Duration::from_micros(300));
        let mut text = MetricsWriter::default();
        text.histogram(FAMILY, &[(&[("of", "log")], &histogram)]);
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
