//! Tests for the notices printed while waiting for a response.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use crate::fake::Fake;
use crate::support::coffer;

const FOR_MANAGERS: &str = "waiting for the managers to elect a leader";
const STALE_ADVICE: &str = "; use --stale to read this manager's local copy";

/// Runs a command in a terminal and returns whether it prints `text` before exiting.
fn prints_on_terminal(fake: &Fake, args: &str, text: &str) -> bool {
    let coffer = env!("CARGO_BIN_EXE_coffer");
    let socket = fake.socket();
    let line = format!("'{coffer}' -H 'unix://{}' {args}", socket.display());
    let mut command = Command::new("script");
    command.args(["-qec", &line, "/dev/null"]).stdin(Stdio::null()).stdout(Stdio::piped());
    let mut child = command.spawn().expect("spawn script");
    let lines = BufReader::new(child.stdout.take().expect("stdout is piped")).lines();
    let was_printed = lines.map_while(Result::ok).any(|line| line.trim_end() == text);
    // Closing the terminal also stops the command.
    child.kill().expect("kill the child");
    child.wait().expect("wait for the child");
    was_printed
}

#[test]
#[ignore = "needs the script program: run .ci/run"]
fn slow_response_prints_notice_on_terminal() {
    let fake = Fake::start();
    fake.state().node_list_hangs = true;
    // Before `cluster init`, the fake daemon reports that there is no leader.
    assert!(prints_on_terminal(&fake, "node ls", &format!("{FOR_MANAGERS}{STALE_ADVICE}")));
    assert_eq!(fake.run(&["cluster", "init"], b"").code, Some(0));
    assert!(prints_on_terminal(&fake, "node ls", "waiting for the daemon to respond"));
}

#[test]
fn missing_leader_notice_suggests_stale_when_useful() {
    let fake = Fake::start();
    fake.state().node_list_hangs = true;
    for (flags, advice) in [(&[][..], STALE_ADVICE), (&["--stale"], "")] {
        let mut command = coffer();
        command.arg("-H").arg(format!("unix://{}", fake.socket().display()));
        command.args(["node", "ls"]).args(flags).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let mut lines = BufReader::new(child.stderr.take().unwrap()).lines().map_while(Result::ok);
        let line = lines.find(|line| line.starts_with(FOR_MANAGERS));
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(line, Some(format!("{FOR_MANAGERS}{advice}")), "{flags:?}");
    }
}
