//! Times reports on a large cluster with a long history, and the writes beside them.

use std::fmt::Write as _;
use std::thread;
use std::time::{Duration, Instant};

use super::*;

const FOLDERS: usize = 100;
const SECRETS_PER_FOLDER: usize = 1_000;
const IDENTITIES: usize = 1_000;
/// Every identity gets another folder each week.
const WEEKS: usize = 52;

fn timed(work: impl FnOnce()) -> Duration {
    let start = Instant::now();
    work();
    start.elapsed()
}

#[test]
#[ignore = "needs an idle machine: run .ci/long exposure"]
fn large_report_is_quick_and_delays_no_write() {
    let [node] = &serving_nodes();
    let _daemon = node.start_cluster();
    let file = node.scratch().path("input");
    let run_with_file = |line: &str, text: String| {
        std::fs::write(&file, text).unwrap();
        node.coffer(&words(&format!("{line} {}", file.display()))).assert_success();
    };
    for folder in 0..FOLDERS {
        let mut text = String::new();
        (0..SECRETS_PER_FOLDER).for_each(|n| writeln!(text, "KEY_{n}=value-{folder}-{n}").unwrap());
        run_with_file(&format!("import env --prefix prod/app{folder}/"), text);
    }
    // One file can change only so many identities.
    for changed in (250..=WEEKS * IDENTITIES).step_by(250) {
        let mut text =
            "identity boss\ngrant boss admin *\nidentity intern\ngrant intern reader prod/app0/*\n"
                .to_owned();
        for n in 0..IDENTITIES.min(changed) {
            let week = (changed - n - 1) / IDENTITIES;
            writeln!(
                text,
                "identity user{n}\ngrant user{n} reader prod/app{}/*",
                (n + week) % FOLDERS
            )
            .unwrap();
        }
        run_with_file("access apply --yes", text);
    }
    let client = vault_api::Client::admin(node);
    let mut connection = client.connect().unwrap();
    let mut time_writes = |label: &str, work: &(dyn Fn() + Sync)| {
        let mut times = Vec::new();
        thread::scope(|scope| {
            let worker = scope.spawn(|| timed(work));
            while !worker.is_finished() {
                let body = format!(r#"{{"data":{{"n":"{label} {}"}}}}"#, times.len());
                let start = Instant::now();
                connection.send("POST", "other/data/n", body.as_bytes()).unwrap().expect(200);
                times.push(start.elapsed());
                thread::sleep(Duration::from_millis(5));
            }
            times.sort();
            let took = worker.join().unwrap();
            let slowest = times[times.len() - 1];
            println!(
                "{label}: {took:.2?}; writes: median {:.2?}, slowest {slowest:.2?}",
                times[times.len() / 2]
            );
            (took, slowest)
        })
    };
    time_writes("idle", &|| thread::sleep(Duration::from_secs(2)));
    for (subject, folders) in [("intern", 1), ("user7", WEEKS), ("boss", FOLDERS)] {
        let (took, slowest) = time_writes(subject, &|| {
            let output = node.coffer(&["exposure", subject]).stdout;
            assert!(output.matches("/KEY_").count() >= folders * SECRETS_PER_FOLDER);
        });
        assert!(took < Duration::from_secs(2) && slowest < Duration::from_millis(100));
    }
    for line in [
        "exposure open -y boss",
        "exposure boss",
        "status",
        "exposure accept -y boss * --reason test",
    ] {
        time_writes(line, &|| assert_ne!(node.coffer(&words(line)).code, Some(1)));
    }
}
