//! docker-py's own integration suites, unmodified, against a Coffer manager and against a Docker Engine.
//!
//! `COFFER_SUITES=1 cargo test -p coffer-tests --test system engine::suites -- --nocapture`

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use coffer_tests::engine::Engine;
use coffer_tests::packages::{python, python_source};
use coffer_tests::{Node, Run, binaries, skipped};

/// The last one whose source on PyPI has its tests.
const VERSION: &str = "7.0.0";
/// What they need. This docker-py does not work with later versions of requests.
const PACKAGES: [&str; 5] =
    ["pytest==7.4.2", "pytest-timeout==2.1.0", "requests==2.31.0", "paramiko", "packaging"];
const SUITES: [&str; 7] = [
    "api_secret",
    "api_config",
    "api_swarm",
    "api_service",
    "models_nodes",
    "models_services",
    "models_swarm",
];
/// What they would pull. They ask nothing of these that busybox cannot do.
const IMAGES: [&str; 3] = ["alpine&tag=3.10", "alpine&tag=latest", "busybox&tag=latest"];

/// One run of all suites.
struct Outcome {
    /// Whether each test passed. Those that the suites skip or expect to fail are not here.
    tests: BTreeMap<String, bool>,
    output: String,
}

impl Outcome {
    fn of(source: &Path, libraries: &Path, socket: &Path) -> Self {
        let mut pytest = Command::new("python3");
        pytest.args(["-m", "pytest", "-p", "no:cacheprovider", "--timeout=300", "-rpfE"]);
        pytest.args(SUITES.map(|suite| format!("tests/integration/{suite}_test.py")));
        pytest.current_dir(source).env("PYTHONPATH", libraries);
        pytest.env("DOCKER_HOST", format!("unix://{}", socket.display()));
        let Run { stdout, stderr, .. } = Run::of(&mut pytest, b"");
        let mut tests = BTreeMap::new();
        for line in stdout.lines() {
            let mut words = line.split(' ');
            if let (Some(word @ ("PASSED" | "FAILED" | "ERROR")), Some(test)) =
                (words.next(), words.next())
            {
                // One that passed may fail when it cleans up.
                *tests.entry(test.to_owned()).or_insert(true) &= word == "PASSED";
            }
        }
        Self { tests, output: stdout + &stderr }
    }

    fn score(&self) -> String {
        let passed = self.tests.values().filter(|has_passed| **has_passed).count();
        format!("{passed} of {}", self.tests.len())
    }
}

/// An engine that has the images.
fn engine() -> Option<Engine> {
    let engine = Engine::with_networks()?;
    let image = engine.image()?;
    for name in IMAGES {
        let tagged = engine.call("POST", &format!("/images/{image}/tag?repo={name}"), "");
        assert!(tagged.as_ref().is_some_and(|tagged| tagged.status == 201), "{tagged:?}");
    }
    Some(engine)
}

/// The part of the documentation about these suites.
fn documented() -> String {
    let text = fs::read_to_string(binaries::source_tree().join("docs/how-to/docker.md")).unwrap();
    let (_, part) = text.split_once("## docker-py's own tests").expect("it is told");
    part.split("\n## ").next().unwrap().to_owned()
}

/// The tests in the first column of its table. Each row has a reason in the second.
fn listed(part: &str) -> BTreeSet<&str> {
    let rows = part.lines().filter_map(|line| line.strip_prefix("| `")?.split_once(" | "));
    let rows = rows.inspect(|(tests, why)| assert!(why.len() > 2, "{tests} has no reason"));
    rows.flat_map(|(tests, _)| tests.split('`').step_by(2)).filter(|one| !one.is_empty()).collect()
}

#[test]
fn docker_pys_own_suites_fail_only_where_the_documentation_says() {
    if std::env::var_os("COFFER_SUITES").is_none() {
        return skipped("a long run: set COFFER_SUITES=1");
    }
    let source = python_source("docker", VERSION).expect("PyPI has docker-py");
    let libraries = python("docker-suites", &PACKAGES).expect("PyPI has what it needs");
    let (swarm, behind) = engine().zip(engine()).expect("engines run here");
    // Like the engine, on a host of its own and at the default address.
    let node = Node::for_test().expect("this is root").on_host(behind.hosts(), 0);
    let node = node.listening_at("0.0.0.0:2377").with_environment(behind.environment());
    let daemon = node.start();
    let [own, other] = [node.socket(), swarm.socket()];
    let (own, other) = std::thread::scope(|scope| {
        let other = scope.spawn(|| Outcome::of(&source, &libraries, &other));
        (Outcome::of(&source, &libraries, &own), other.join().unwrap())
    });
    println!("{}\nCoffer: {}\nDocker Engine: {}", own.output, own.score(), other.score());
    assert!(other.tests.values().any(|has_passed| *has_passed), "{}", other.output);
    let fails_only_here =
        |test: &&String| other.tests[*test] && own.tests.get(*test) != Some(&true);
    let failed = other.tests.keys().filter(fails_only_here);
    let failed: BTreeSet<&str> = failed.filter_map(|test| test.rsplit("::").next()).collect();
    let part = documented();
    let listed = listed(&part);
    // Some tests race, and fail against the engine now and then: that takes none off the list.
    let failing = own.tests.iter().filter(|(_, has_passed)| !**has_passed);
    let failing: BTreeSet<&str> =
        failing.filter_map(|(test, _)| test.rsplit("::").next()).collect();
    let (unlisted, mended) = (&failed - &listed, &listed - &failing);
    assert!(
        unlisted.is_empty() && mended.is_empty(),
        "fail here alone, and are not in docs/how-to/docker.md: {unlisted:#?}\nare listed, and do not: {mended:#?}"
    );
    assert!(part.contains(&own.score()), "docs/how-to/docker.md does not say {}", own.score());
    daemon.end();
}
