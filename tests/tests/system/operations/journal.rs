//! Prints each step of a run, and counts the steps for the summary.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

pub struct Journal {
    seed: u64,
    start: Instant,
    /// The number of steps so far, keyed by category (such as "command" or "fault") and name.
    counts: BTreeMap<(&'static str, String), usize>,
    durations: BTreeMap<&'static str, Vec<Duration>>,
}

impl Journal {
    pub fn new(seed: u64) -> Self {
        Self { seed, start: Instant::now(), counts: BTreeMap::new(), durations: BTreeMap::new() }
    }

    /// Prints a line prefixed with the UTC time of day, so that it can be matched against the
    /// daemons' logs.
    pub fn log(&self, text: &str) {
        let millis = coffer_os::clock::now().nanos() / 1_000_000;
        let secs = millis / 1_000;
        let millis = millis % 1_000;
        let hour = secs / 3_600 % 24;
        let minute = secs / 60 % 60;
        let second = secs % 60;
        let totals = (self.total("command"), self.total("fault"));
        println!("{hour:02}:{minute:02}:{second:02}.{millis:03} {totals:?} {text}");
    }

    pub fn count(&mut self, category: &'static str, name: &str) {
        *self.counts.entry((category, name.to_owned())).or_default() += 1;
    }

    pub fn measure(&mut self, label: &'static str, duration: Duration) {
        self.log(&format!("{label} after {duration:.1?}"));
        self.durations.entry(label).or_default().push(duration);
    }

    pub fn total(&self, category: &str) -> usize {
        self.counts.iter().filter(|((key, _), _)| *key == category).map(|(_, count)| count).sum()
    }

    pub fn summary(&self) -> String {
        let commands = self.total("command");
        let faults = self.total("fault");
        let seed = self.seed;
        let secs = self.start.elapsed().as_secs();
        let mut lines =
            vec![format!("seed {seed}: {commands} commands, {faults} faults, {secs} s")];
        for ((category, name), count) in &self.counts {
            lines.push(format!("{count:>6} {category}: {name}"));
        }
        for (label, durations) in &self.durations {
            let mut sorted = durations.clone();
            sorted.sort_unstable();
            let count = sorted.len();
            let median = sorted[count / 2];
            let longest = sorted[count - 1];
            lines.push(format!("{count:>6} {label}: median {median:.1?}, longest {longest:.1?}"));
        }
        lines.join("\n") + "\n"
    }
}
