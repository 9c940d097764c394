//! Runs the README and the guides exactly as written, on otherwise empty hosts. `guides/host`
//! provides the stand-in for systemd.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::thread;
use std::time::Duration;

use coffer_tests::engine::Engine;
use coffer_tests::hosts::{Hosts, command_on};
use coffer_tests::node::clean_command;
use coffer_tests::{Run, Scratch, binaries, needs, programs, wait_until};

mod steps;

use steps::{GuideStep, Script, parse_guide};

/// The maximum number of skipped code blocks across all guides. Raise it only for a good reason.
const NOT_RUN_MAX: usize = 10;
/// The text in a guide's first comment that marks it as a container guide.
const CONTAINERS: &str = "\necho COFFERD_RUNNER=docker ";
/// The file that collects the output of all of a guide's hosts.
const SCREEN: &str = "screen";
/// A container command that exits on SIGTERM. It stands in for every image that the guides name.
const CONTAINER: &str = "trap 'exit 0' TERM; sleep 1000 & wait";

/// Returns the name and text of every guide.
fn guides() -> Vec<(String, String)> {
    let root = binaries::source_tree();
    let dirs = ["", "tutorials", "how-to", "compat", "reference", "explanation"];
    let docs = dirs.iter().flat_map(|name| fs::read_dir(root.join("docs").join(name)).unwrap());
    let docs = docs.map(|entry| entry.unwrap().path());
    let guides = docs.filter(|path| path.extension().is_some_and(|extension| extension == "md"));
    let read_guide = |path: PathBuf| {
        let name = path.file_name().unwrap().to_str().unwrap().to_owned();
        (name, fs::read_to_string(path).unwrap())
    };
    guides.chain([root.join("README.md")]).map(read_guide).collect()
}

/// A guide's requirements. Each kind has its own test, so that the gate need not download every
/// client.
#[derive(Clone, Copy, PartialEq)]
enum GuideKind {
    Plain,
    Clients,
    Containers,
}

impl GuideKind {
    fn from_text(text: &str) -> Self {
        if text.contains(CONTAINERS) {
            Self::Containers
        } else if parse_guide(text).iter().any(|step| matches!(step, GuideStep::Needs(_))) {
            Self::Clients
        } else {
            Self::Plain
        }
    }
}

/// The hosts that one guide runs on.
struct GuideRunner {
    name: String,
    scratch: Scratch,
    hosts: Hosts,
    shells: Vec<Child>,
}

/// Starts a host's shell.
fn shell(scratch: &Scratch, host: &str, number: usize, engine: Option<&Engine>) -> Child {
    let script = binaries::source_tree().join("tests/tests/system/guides/host");
    let socket = engine.map_or_else(|| PathBuf::from("/nowhere"), Engine::socket);
    let mut shell = command_on(host, Path::new("unshare"));
    shell.args(["--mount", "--uts", "bash"]).arg(script).arg(number.to_string());
    shell.arg(binaries::programs()).arg(socket).current_dir(scratch.dir());
    if let Some(client) = engine.map(Engine::client) {
        let dir = Path::new(client.get_program()).parent().unwrap().display();
        shell.env("PATH", format!("{dir}:{}", std::env::var("PATH").unwrap()));
    }
    shell.env_remove("DOCKER_HOST").env_remove("DOCKER_CONFIG");
    let screen = File::options().create(true).append(true).open(scratch.path(SCREEN)).unwrap();
    shell.stdin(Stdio::piped()).stdout(screen.try_clone().unwrap()).stderr(screen);
    shell.spawn().unwrap()
}

/// Replaces each word that ends in `...` with the last output word that has the same prefix. This
/// is how a reader copies tokens and keys.
fn fill_placeholders(text: &str, screen: &str) -> String {
    let fill = |word: &str| {
        let prefix = word.trim_end().strip_suffix("...").filter(|prefix| prefix.len() > 3)?;
        let screen_words = screen.split_whitespace().rev();
        let replacement = screen_words
            .filter(|candidate| !candidate.ends_with("..."))
            .find(|candidate| candidate.starts_with(prefix))?;
        Some(word.replace(word.trim_end(), replacement))
    };
    let words = text.split_inclusive(char::is_whitespace);
    words.map(|word| fill(word).unwrap_or_else(|| word.to_owned())).collect()
}

impl GuideRunner {
    /// Creates the hosts.
    fn new(name: String, count: usize, needs: &[&str], engine: Option<&Engine>) -> Self {
        let scratch = Scratch::new();
        let hosts = Hosts::for_test(count);
        needs::programs(&["curl", "openssl", "python3", "ssh-keygen"]);
        programs::install(&scratch, needs);
        let start = |index: usize| shell(&scratch, &hosts.host(index), index + 1, engine);
        let shells = (0..count).map(start).collect();
        Self { name, scratch, hosts, shells }
    }

    fn screen(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.scratch.path(SCREEN)).unwrap()).into_owned()
    }

    /// Runs a script in a host's shell and waits for it to finish.
    fn run_script(&mut self, Script { host, line, text }: &Script) {
        let location = format!("{}:{line}", self.name);
        let file = self.scratch.file(
            &format!("{location}@{host}"),
            fill_placeholders(text, &self.screen()).as_bytes(),
        );
        let shell = &mut self.shells[host - 1];
        writeln!(shell.stdin.as_mut().unwrap(), "{}", file.display()).unwrap();
        let done_file = self.scratch.path(&format!("{location}@{host}.done"));
        wait_until(&format!("{location} is done"), || {
            assert!(
                shell.try_wait().unwrap().is_none(),
                "{location} failed; see the end of the output"
            );
            done_file.exists()
        });
    }

    /// Returns whether `coffer status` reports healthy, for each host that is in a cluster.
    fn health_statuses(&self) -> Vec<bool> {
        let check_health = |shell: &Child| {
            let socket = format!("unix:///proc/{}/root/run/coffer/coffer.sock", shell.id());
            let mut coffer = clean_command(&binaries::coffer());
            let run = Run::execute(coffer.arg("-H").arg(socket).arg("status"), b"");
            matches!(run.code, Some(0 | 2)).then(|| run.stdout.contains("Healthy.\n"))
        };
        self.shells.iter().filter_map(check_health).collect()
    }

    /// Waits until all hosts are healthy or, if `is_healthy` is false, until at least one is not.
    fn wait_for_health(&self, line: usize, is_healthy: bool) {
        wait_until(&format!("{}:{line}: healthy: {is_healthy}", self.name), || {
            let healths = self.health_statuses();
            !healths.is_empty() && healths.iter().all(|healthy| *healthy) == is_healthy
        });
    }

    /// Runs the whole guide.
    fn run(mut self, steps: &[GuideStep]) {
        for step in steps {
            match step {
                GuideStep::File { name, text } => {
                    self.scratch.file(name, text.as_bytes());
                }
                GuideStep::Before(script) => self.run_script(script),
                GuideStep::Block { script, is_healthy } => {
                    self.run_script(script);
                    self.wait_for_health(script.line, *is_healthy);
                }
                GuideStep::NotRun { .. } | GuideStep::Needs(_) => {}
            }
        }
        for host in 1..=self.shells.len() {
            self.run_script(&Script { host, line: 0, text: "systemctl stop coffer".to_owned() });
        }
    }
}

impl Drop for GuideRunner {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{}:\n{}", self.name, self.screen());
        }

        // Kill every process on these hosts, no matter what started it.
        for index in 0..self.shells.len() {
            let pids = format!("ip netns pids {}", self.hosts.host(index));
            let kill = format!("{pids} | xargs -r kill -9; {pids}");
            let is_empty = || {
                Run::execute(clean_command(Path::new("sh")).args(["-c", &kill]), b"")
                    .stdout
                    .is_empty()
            };
            let mut attempts = 0..500;
            while attempts.next().is_some() && !is_empty() {
                thread::sleep(Duration::from_millis(10));
            }
        }

        for shell in &mut self.shells {
            shell.wait().ok();
        }
    }
}

/// Runs all guides of one kind. They run in parallel because they mostly wait.
fn run_guides(kind: GuideKind, engine: Option<&Engine>) {
    let is_kind = |(_, text): &(String, String)| GuideKind::from_text(text) == kind;
    let mut runners = Vec::new();
    for (name, text) in guides().into_iter().filter(is_kind) {
        let steps = parse_guide(&text);
        let Some(count) =
            steps.iter().filter_map(GuideStep::script).map(|script| script.host).max()
        else {
            continue;
        };

        let needs: Vec<&str> = steps.iter().flat_map(GuideStep::programs).collect();
        let runner = GuideRunner::new(name, count, &needs, engine);
        runners.push((runner, steps));
    }

    let count_min = if kind == GuideKind::Clients { 1 } else { 3 };
    assert!(runners.len() >= count_min, "too few guides were found");
    thread::scope(|scope| {
        for (runner, steps) in runners {
            scope.spawn(move || runner.run(&steps));
        }
    });
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn guides_work_as_written() {
    run_guides(GuideKind::Plain, None);
}

#[test]
#[ignore = "needs many clients: run .ci/interop guides"]
fn client_guides_work_as_written() {
    run_guides(GuideKind::Clients, None);
}

/// Returns the words that look like image names, such as `nginx:1.27`.
fn images(text: &str) -> BTreeSet<&str> {
    let is_part = |c: char| c.is_ascii_alphanumeric() || "./:_-".contains(c);
    let is_image = |word: &&str| {
        word.rsplit_once(':').is_some_and(|(name, tag)| {
            let is_name = name.starts_with(|c: char| c.is_ascii_lowercase());
            let is_tag = tag.starts_with(|c: char| c.is_ascii_digit()) && !tag.contains('/');
            is_name && !name.contains(':') && is_tag
        })
    };
    text.split(|c: char| !is_part(c)).filter(is_image).collect()
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn container_guides_work_as_written() {
    let engine = Engine::for_test();
    let image = engine.image();
    let docker = |args: &[&str]| {
        let mut docker = engine.client();
        docker.env("DOCKER_HOST", format!("unix://{}", engine.socket().display()));
        Run::execute(docker.args(args), b"").assert_ok_trimmed()
    };
    let container = docker(&["create", image, "sh", "-c", CONTAINER]);
    let texts: Vec<String> = guides().into_iter().map(|(_, text)| text).collect();
    let texts = texts.iter().filter(|text| text.contains(CONTAINERS));
    for image in texts.flat_map(|text| images(text)).collect::<BTreeSet<_>>() {
        docker(&["commit", &container, image]);
    }
    docker(&["rm", &container]);
    run_guides(GuideKind::Containers, Some(&engine));
}

/// Each skipped code block must give a reason, and any test named in that reason must exist.
#[test]
fn few_guide_blocks_are_skipped() {
    let mut skipped = Vec::new();
    for (name, text) in guides() {
        for step in parse_guide(&text) {
            let GuideStep::NotRun { line, reason } = step else { continue };
            for test in reason.split([' ', ',']).filter(|word| word.matches('_').count() > 2) {
                let mut grep = clean_command(Path::new("grep"));
                grep.args(["-rqF", "--include=*.rs", &format!("fn {test}()"), "tests/tests"]);
                let run = Run::execute(grep.current_dir(binaries::source_tree()), b"");
                assert_eq!(run.code, Some(0), "{name}:{line} names {test}, which does not exist");
            }
            skipped.push(format!("{name}:{line}: {reason}"));
        }
    }
    println!("{}", skipped.join("\n"));
    assert!(
        skipped.len() <= NOT_RUN_MAX,
        "{} blocks are not run:\n{}",
        skipped.len(),
        skipped.join("\n")
    );
}

/// Checks the inline commands in the prose, including their flags.
#[test]
#[ignore = "slow: run .ci/run"]
fn commands_named_in_guides_exist() {
    let mut invalid = Vec::new();
    for (name, text) in guides() {
        let prose: String = text.split("```").step_by(2).collect();
        let commands = prose
            .split('`')
            .skip(1)
            .step_by(2)
            .filter(|invocation| invocation.starts_with("coffer "));
        // Skip formats.md, where strings that start with "coffer " are key-derivation labels.
        for invocation in commands.filter(|_| name != "formats.md") {
            let words = invocation.split_whitespace().skip(1).take_while(|word| *word != "--");
            let words = words.map(|word| word.trim_matches('\''));
            let words: Vec<&str> = words.filter(|word| word.is_ascii()).collect();
            let command = words.iter().take_while(|word| !word.starts_with('-'));
            let help =
                Run::execute(clean_command(&binaries::coffer()).args(command).arg("--help"), b"");
            let mut flags = words.iter().filter(|word| word.starts_with("--"));
            let is_known = |flag: &&str| help.stdout.contains(flag.split('=').next().unwrap());
            if help.code != Some(0) || !flags.all(is_known) {
                invalid.push(format!("{name}: {invocation}"));
            }
        }
    }
    assert!(invalid.is_empty(), "{}", invalid.join("\n"));
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn claiming_a_used_subnet_does_not_delete_it() {
    let hosts = Hosts::for_test(1);
    let octets = hosts.outside_address().parse::<std::net::Ipv4Addr>().unwrap().octets();
    for attempt in 1..=2 {
        let claimed = Hosts::claim([octets[1] - 18, octets[2]], 1);
        assert!(claimed.is_none(), "the network is still taken at attempt {attempt}");
    }
}
