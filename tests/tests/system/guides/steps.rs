//! Parses a guide into shell blocks and hidden comment directives. CONTRIBUTING.md documents the
//! directives.

use std::mem::take;

/// One step of a guide.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum GuideStep {
    /// A file listing, with the file name on its first line.
    File { name: String, text: String },
    /// Setup commands that the guide does not show, because it assumes that the reader has already
    /// run them.
    Before(Script),
    /// A shell block, and whether the cluster should be healthy after it.
    Block { script: Script, is_healthy: bool },
    /// A block that is not run.
    NotRun { line: usize, reason: String },
    /// The third-party programs that the guide runs, separated by spaces.
    Needs(String),
}

/// Shell commands for one host.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Script {
    pub(crate) host: usize,
    /// The line number in the guide.
    pub(crate) line: usize,
    pub(crate) text: String,
}

/// The directives that apply to the next block.
#[derive(Default)]
struct Directives {
    host: Option<usize>,
    not_run: Option<String>,
    is_unhealthy: bool,
}

impl GuideStep {
    /// Returns the step's script, if it has one.
    pub(crate) fn script(&self) -> Option<&Script> {
        match self {
            Self::Before(script) | Self::Block { script, .. } => Some(script),
            Self::File { .. } | Self::NotRun { .. } | Self::Needs(_) => None,
        }
    }

    /// Returns the third-party programs that the step names.
    pub(crate) fn programs(&self) -> Vec<&str> {
        let Self::Needs(names) = self else { return Vec::new() };
        names.split(' ').collect()
    }
}

/// Parses a guide.
pub(crate) fn parse_guide(text: &str) -> Vec<GuideStep> {
    let mut steps = Vec::new();
    let mut directives = Directives::default();
    let mut lines = (1..).zip(text.lines());
    while let Some((line, content)) = lines.next() {
        let mut read_until = |end: &str| -> String {
            let rest = lines.by_ref().map(|(_, line)| line);
            rest.take_while(|line| line.trim() != end).map(|line| format!("{line}\n")).collect()
        };

        if let Some(kind) = content.trim().strip_prefix("```") {
            steps.extend(directives.step_for_block(kind, line, read_until("```")));
        } else if let Some(comment) = content.trim_start().strip_prefix("<!-- ") {
            match comment.strip_suffix(" -->") {
                Some(directive) => match directive.strip_prefix("needs: ") {
                    Some(names) => steps.push(GuideStep::Needs(names.to_owned())),
                    None => directives.add(directive),
                },
                None => {
                    let text = read_until("-->");
                    let script_for = |host| Script { host, line, text: text.clone() };
                    steps.extend(
                        parse_hosts(comment).into_iter().map(script_for).map(GuideStep::Before),
                    );
                }
            }
        }
    }
    steps
}

impl Directives {
    fn add(&mut self, directive: &str) {
        if let Some(reason) = directive.strip_prefix("not run: ") {
            self.not_run = Some(reason.to_owned());
        } else if directive.starts_with("not healthy: ") {
            self.is_unhealthy = true;
        } else {
            self.host = parse_hosts(directive).first().copied();
        }
    }

    fn step_for_block(&mut self, kind: &str, line: usize, text: String) -> Option<GuideStep> {
        if kind != "sh" {
            let name = text.lines().next()?.strip_prefix("# ")?.to_owned();
            let is_file =
                [".yml", ".py", ".tf", ".hcl"].iter().any(|extension| name.ends_with(extension));
            return is_file.then_some(GuideStep::File { name, text });
        }
        let Self { host, not_run, is_unhealthy } = take(self);
        let script = Script { host: host.unwrap_or(1), line, text };
        let block = GuideStep::Block { script, is_healthy: !is_unhealthy };
        Some(not_run.map_or(block, |reason| GuideStep::NotRun { line, reason }))
    }
}

/// Parses the host numbers from a directive such as `on host-2 host-3`.
fn parse_hosts(directive: &str) -> Vec<usize> {
    let names = directive.strip_prefix("on ").unwrap_or_default().split(' ');
    let numbers = names.map(|name| name.strip_prefix("host-")?.parse::<usize>().ok());
    numbers.collect::<Option<_>>().unwrap_or_else(|| {
        panic!(
            "expected 'on host-N', 'needs: NAMES', 'not run: WHY' or 'not healthy: WHY', not '{directive}'"
        )
    })
}

#[test]
fn guide_directives_are_parsed() {
    let guide = "<!-- on host-2 host-3\ncoffer a\n-->\n```sh\ncoffer b\n```\n```yaml\n# x.yml\na: 1\n```\n\
                 ```\nno shell\n```\n<!-- on host-2 -->\n<!-- not healthy: it is cut off -->\n```sh\ncoffer c\n```\n\
                 <!-- not run: it is the moon -->\n```sh\ncoffer d\n```\n<!-- needs: a b -->\n";
    let script_for = |host, line, text: &str| Script { host, line, text: text.to_owned() };
    let expected = [
        GuideStep::Before(script_for(2, 1, "coffer a\n")),
        GuideStep::Before(script_for(3, 1, "coffer a\n")),
        GuideStep::Block { script: script_for(1, 4, "coffer b\n"), is_healthy: true },
        GuideStep::File { name: "x.yml".to_owned(), text: "# x.yml\na: 1\n".to_owned() },
        GuideStep::Block { script: script_for(2, 16, "coffer c\n"), is_healthy: false },
        GuideStep::NotRun { line: 20, reason: "it is the moon".to_owned() },
        GuideStep::Needs("a b".to_owned()),
    ];
    assert_eq!(parse_guide(guide), expected);
}
