//! Evaluates `docs/alerts.yml` against a daemon's metrics, with just enough PromQL for those rules.
//! The `for:` durations are ignored.

use std::collections::BTreeMap;
use std::fs;

use coffer_tests::binaries;

type Labels = BTreeMap<String, String>;

type Comparison = fn(f64, f64) -> bool;

const COMPARISONS: [(&str, Comparison); 3] =
    [("==", |a, b| a == b), ("<", |a, b| a < b), (">", |a, b| a > b)];

/// The result of an expression: a scalar, or one sample per label set.
#[derive(Clone, Debug)]
enum Value {
    Number(f64),
    Samples(BTreeMap<Labels, f64>),
}

/// One daemon's scrapes, oldest first, each with its time in seconds. A failed scrape is `None`.
#[derive(Default)]
pub(crate) struct ScrapeHistory(Vec<(f64, Option<String>)>);

/// An alerting rule.
pub(crate) struct Alert {
    name: String,
    expression: String,
}

/// Returns all alerts in `docs/alerts.yml`.
pub(crate) fn load_alerts() -> Vec<Alert> {
    let path = binaries::source_tree().join("docs/alerts.yml");
    let text = fs::read_to_string(path).expect("docs/alerts.yml exists");
    let blocks = text.split("- alert: ").skip(1).map(|block| {
        let expression = block.lines().find_map(|line| line.trim().strip_prefix("expr: "));
        let expression = expression.expect("every alert has an expression").to_owned();
        Alert { name: block.lines().next().unwrap_or_default().to_owned(), expression }
    });
    blocks.collect()
}

impl ScrapeHistory {
    /// Adds a scrape.
    pub(crate) fn add(&mut self, at_secs: f64, page: Option<String>) {
        self.0.push((at_secs, page));
    }

    /// Returns the names of the alerts that are firing.
    #[track_caller]
    pub(crate) fn firing(&self) -> Vec<String> {
        let is_firing = |alert: &Alert| match self.value(&alert.expression) {
            Value::Samples(samples) => !samples.is_empty(),
            Value::Number(number) => panic!("{}: {number} is not a condition", alert.name),
        };
        load_alerts().into_iter().filter(is_firing).map(|alert| alert.name).collect()
    }

    #[track_caller]
    fn value(&self, expression: &str) -> Value {
        let mut evaluator = Evaluator { pages: self, words: tokenize(expression) };
        let value = evaluator.conjunction();
        assert!(evaluator.words.is_empty(), "{expression}: unparsed tokens: {:?}", evaluator.words);
        value
    }

    /// Returns a metric's samples in one scrape.
    fn samples(&self, index: usize, name: &str, matchers: &Labels) -> BTreeMap<Labels, f64> {
        let (_, page) = &self.0[index];
        if name == "up" {
            let up = if page.is_some() { 1.0 } else { 0.0 };
            return BTreeMap::from([(matchers.clone(), up)]);
        }
        let lines = page.iter().flat_map(|page| page.lines());
        let samples = lines.filter_map(|line| {
            let (sample, value) = line.strip_prefix(name)?.rsplit_once(' ')?;
            let inner = match sample {
                "" => "",
                labels => labels.strip_prefix('{')?.strip_suffix('}')?,
            };
            let labels = parse_labels(inner);
            let is_match = matchers.iter().all(|(key, value)| labels.get(key) == Some(value));
            is_match.then(|| (labels, value.parse().expect("a number")))
        });
        samples.collect()
    }

    fn now(&self) -> f64 {
        self.0.last().expect("there is a page").0
    }
}

/// Parses labels of the form `a="b",c="d"`.
fn parse_labels(text: &str) -> Labels {
    let pairs = text.split("\",").filter_map(|pair| pair.split_once("=\""));
    pairs.map(|(key, value)| (key.to_owned(), value.trim_end_matches('"').to_owned())).collect()
}

/// Splits an expression into tokens, in reverse order. Text in braces or brackets is a single
/// token.
fn tokenize(text: &str) -> Vec<String> {
    let mut words: Vec<String> = Vec::new();
    let mut rest = text.trim();
    while let Some(first) = rest.chars().next() {
        let length = match first {
            '{' | '[' => rest.find(['}', ']']).expect("the bracket is closed") + 1,
            '=' => 2,
            c if c.is_ascii_alphanumeric() => {
                let is_delimiter = |c: char| !c.is_ascii_alphanumeric() && c != '_' && c != '.';
                rest.find(is_delimiter).unwrap_or(rest.len())
            }
            _ => 1,
        };
        words.push(rest[..length].to_owned());
        rest = rest[length..].trim_start();
    }
    words.reverse();
    words
}

/// An expression evaluator. The tokens are reversed, so the next one is last.
struct Evaluator<'a> {
    pages: &'a ScrapeHistory,
    words: Vec<String>,
}

impl Evaluator<'_> {
    fn consume(&mut self, word: &str) -> bool {
        let is_next = self.words.last().is_some_and(|next| next == word);
        if is_next {
            self.words.pop();
        }
        is_next
    }

    fn conjunction(&mut self) -> Value {
        let mut left = self.comparison();
        while self.consume("and") {
            let Value::Samples(right) = self.comparison() else { panic!("`and` needs samples") };
            let Value::Samples(samples) = &mut left else { panic!("`and` needs samples") };
            samples.retain(|labels, _| right.contains_key(labels));
        }
        left
    }

    fn comparison(&mut self) -> Value {
        let left = self.sum();
        for (word, compare) in COMPARISONS {
            if self.consume(word) {
                let right = self.sum();
                // Samples that satisfy the comparison keep their value.
                return apply_binary(left, right, |a, b| compare(a, b).then_some(a));
            }
        }
        left
    }

    fn sum(&mut self) -> Value {
        let mut left = self.product();
        loop {
            if self.consume("+") {
                left = apply_binary(left, self.product(), |a, b| Some(a + b));
            } else if self.consume("-") {
                left = apply_binary(left, self.product(), |a, b| Some(a - b));
            } else {
                return left;
            }
        }
    }

    fn product(&mut self) -> Value {
        let mut left = self.operand();
        while self.consume("*") {
            left = apply_binary(left, self.operand(), |a, b| Some(a * b));
        }
        left
    }

    fn operand(&mut self) -> Value {
        let word = self.words.pop().expect("an operand follows");
        if let Ok(number) = word.parse() {
            return Value::Number(number);
        }
        match word.as_str() {
            "(" => {
                let inner = self.conjunction();
                assert!(self.consume(")"));
                inner
            }
            "time" => {
                assert!(self.consume("(") && self.consume(")"));
                Value::Number(self.pages.now())
            }
            // Treat `sum` as a no-op. With a single instance, it would only merge a bucket's other
            // labels.
            "sum" => {
                assert!(self.consume("by") && self.consume("("));
                while !self.consume(")") {
                    self.words.pop();
                }
                self.operand()
            }
            "abs" => match self.operand() {
                Value::Samples(samples) => Value::Samples(
                    samples.into_iter().map(|(labels, value)| (labels, value.abs())).collect(),
                ),
                Value::Number(number) => Value::Number(number.abs()),
            },
            "changes" | "increase" | "rate" => self.over_time(&word),
            "histogram_quantile" => {
                assert!(self.consume("("));
                let Value::Number(fraction) = self.sum() else { panic!("expected a quantile") };
                assert!(self.consume(","));
                let Value::Samples(buckets) = self.sum() else { panic!("buckets") };
                assert!(self.consume(")"));
                quantile(fraction, &buckets)
            }
            name => {
                let matchers = self.matchers();
                Value::Samples(self.pages.samples(self.pages.0.len() - 1, name, &matchers))
            }
        }
    }

    fn matchers(&mut self) -> Labels {
        match self.words.last() {
            Some(word) if word.starts_with('{') => {
                let word = self.words.pop().expect("the token was just peeked");
                parse_labels(word.trim_matches(['{', '}']))
            }
            _ => Labels::new(),
        }
    }

    /// Evaluates a range function. All scrapes count as within the range.
    fn over_time(&mut self, function: &str) -> Value {
        assert!(self.consume("("));
        let name = self.words.pop().expect("a name");
        let matchers = self.matchers();
        assert!(self.words.pop().is_some_and(|range| range.starts_with('[')));
        assert!(self.consume(")"));

        let scrapes: Vec<_> =
            (0..self.pages.0.len()).map(|i| self.pages.samples(i, &name, &matchers)).collect();
        let newest = scrapes.last().expect("there is a page");
        let elapsed_secs = (self.pages.now() - self.pages.0[0].0).max(1.0);

        let evaluate = |labels: &Labels| {
            let values: Vec<f64> =
                scrapes.iter().filter_map(|scrape| scrape.get(labels).copied()).collect();
            let steps = values.windows(2).map(|pair| pair[1] - pair[0]);
            match function {
                "changes" => f64::from(
                    u16::try_from(steps.filter(|step| *step != 0.0).count())
                        .expect("the count fits in u16"),
                ),
                "increase" => steps.sum::<f64>(),
                _ => steps.sum::<f64>() / elapsed_secs,
            }
        };
        Value::Samples(newest.keys().map(|labels| (labels.clone(), evaluate(labels))).collect())
    }
}

/// Applies a binary operator to two scalars, to a scalar and each sample, or to samples with
/// matching labels.
fn apply_binary(left: Value, right: Value, op: impl Fn(f64, f64) -> Option<f64>) -> Value {
    let samples = match (left, right) {
        (Value::Number(a), Value::Number(b)) => {
            return Value::Number(op(a, b).expect("numbers are not compared here"));
        }
        (Value::Samples(a), Value::Number(b)) => {
            a.into_iter().filter_map(|(labels, a)| Some((labels, op(a, b)?))).collect()
        }
        (Value::Number(a), Value::Samples(b)) => {
            b.into_iter().filter_map(|(labels, b)| Some((labels, op(a, b)?))).collect()
        }
        (Value::Samples(a), Value::Samples(b)) => {
            let matched =
                a.into_iter().filter_map(|(labels, a)| Some((op(a, *b.get(&labels)?)?, labels)));
            matched.map(|(value, labels)| (labels, value)).collect()
        }
    };
    Value::Samples(samples)
}

/// Returns the upper bound of the bucket that contains the given quantile.
fn quantile(fraction: f64, buckets: &BTreeMap<Labels, f64>) -> Value {
    let bound = |labels: &Labels| match labels["le"].as_str() {
        "+Inf" => f64::INFINITY,
        number => number.parse().expect("a number"),
    };
    let mut buckets: Vec<_> =
        buckets.iter().map(|(labels, count)| (bound(labels), *count)).collect();
    buckets.sort_by(|a, b| a.0.total_cmp(&b.0));
    let total = buckets.last().map_or(0.0, |last| last.1);
    let bucket = buckets.iter().find(|(_, count)| total > 0.0 && *count >= fraction * total);
    Value::Samples(bucket.map(|(bound, _)| (Labels::new(), *bound)).into_iter().collect())
}

fn pages(bodies: &[&str]) -> ScrapeHistory {
    let mut pages = ScrapeHistory::default();
    for (i, page) in (0_u8..).zip(bodies) {
        pages.add(f64::from(i) * 10.0, Some((*page).to_owned()));
    }
    pages
}

#[test]
fn evaluator_supports_all_syntax_used_by_alerts() {
    let scrapes = pages(&["a 1\nb{x=\"1\"} 5\n", "a 3\nb{x=\"1\"} -7\nb{x=\"2\"} 2\nc 4\n"]);
    for (expression, should_fire) in [
        ("a == 3", true),
        ("a == 1", false),
        ("a > 0.5 * c", true),
        ("a > c", false),
        ("c - time() < 2 * 3", true),
        ("abs(b) - b > 13", true),
        ("b{x=\"2\"} < 0", false),
        ("b{x=\"1\"} < 0", true),
        ("changes(a[1h]) > 0", true),
        ("changes(c[1h]) > 0", false),
        ("increase(a[10m]) > 1", true),
        ("rate(a[10m]) > 0.3", false),
        ("a > 0 and time() - c > 5", true),
        ("a > 5 and time() - c > 5", false),
        ("up{job=\"coffer\"} == 0", false),
        ("missing == 0", false),
    ] {
        let Value::Samples(samples) = scrapes.value(expression) else { panic!("{expression}") };
        assert_eq!(!samples.is_empty(), should_fire, "{expression}: {samples:?}");
    }
    let histogram = pages(&[
        "h{le=\"0.1\"} 0\nh{le=\"1\"} 0\nh{le=\"+Inf\"} 0\n",
        "h{le=\"0.1\"} 50\nh{le=\"1\"} 100\nh{le=\"+Inf\"} 100\n",
    ]);
    for (bound, should_fire) in [("0.1", true), ("1", false)] {
        let expression = format!("histogram_quantile(0.99, sum by (le) (rate(h[10m]))) > {bound}");
        let Value::Samples(samples) = histogram.value(&expression) else { panic!("{expression}") };
        assert_eq!(!samples.is_empty(), should_fire, "{expression}");
    }
}
