//! A task that reads two secrets in a tight loop and reports any inconsistency.

use crate::needs;

/// The reader script. Its task is granted the secrets `a` and `b`, which are always rotated
/// together. For each change, it prints the value, the version, and when its last read of the
/// previous version began. For each inconsistency, it prints `stranger`, `torn`, `older` or
/// `failed`. If `PAUSE` is set, it sleeps for that many seconds between reads.
const READER: &str = r#"
import os, sys, time

out = open(sys.argv[1], "a", buffering=1) if len(sys.argv) > 1 else sys.stdout
task = os.environ.get("TASK", "-")
pause = float(os.environ.get("PAUSE", 0))

def say(*words):
    print(task, *words, file=out, flush=True)

def read(name, top=None):
    one = os.open(name, os.O_RDONLY, dir_fd=top)
    try:
        return os.read(one, 4096).decode(), int(os.getxattr(one, "user.secret.version"))
    finally:
        os.close(one)

last, seen = 0, 0
while True:
    if pause:
        time.sleep(pause)
    begun = time.time()
    try:
        top = os.open("/run/secrets/..data", os.O_RDONLY)
        try:
            both = {name: read(name, top) for name in sorted(os.listdir(top))}
        finally:
            os.close(top)
        alone = read("/run/secrets/a")
    except OSError as error:
        say("failed", error)
        time.sleep(0.05)
        continue
    if list(both) != ["a", "b"]:
        say("stranger", list(both))
        continue
    if both["a"][0] != both["b"][0]:
        say("torn", both)
    versions = [both["a"][1], alone[1]]
    if versions != sorted(versions) or versions[0] < seen:
        say("older", seen, versions)
    if versions[1] != seen:
        say("reads", alone[0], versions[1], "%.6f" % last)
    seen, last = versions[1], begun
"#;

/// Returns the reader's command, which writes to `path` or else to standard output.
pub fn command(path: Option<&str>) -> Vec<String> {
    needs::programs(&["python3"]);
    let argv = ["python3", "-c", READER].into_iter().chain(path);
    argv.map(str::to_owned).collect()
}

/// A change observed by a task.
#[derive(Clone, Debug, PartialEq)]
pub struct ObservedChange {
    pub task: String,
    pub value: String,
    /// The Unix time at which the last read of the previous version began, or 0 for the first
    /// version.
    pub last_before: f64,
}

/// Parses reader output into changes and faults.
pub fn parse_reader_output(text: &str) -> (Vec<ObservedChange>, Vec<String>) {
    let mut changes = Vec::new();
    let mut faults = Vec::new();
    for line in text.lines() {
        let words: Vec<_> = line.split(' ').collect();
        match words[..] {
            [task, "reads", value, _, last_before] => changes.push(ObservedChange {
                task: task.to_owned(),
                value: value.to_owned(),
                last_before: last_before.parse().unwrap_or(f64::MAX),
            }),
            _ => faults.push(line.to_owned()),
        }
    }
    (changes, faults)
}
