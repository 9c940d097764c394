//! What is said while an answer does not come.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use crate::fake::Fake;
use crate::support::coffer;

const FOR_MANAGERS: &str = "waiting for the managers: they have no leader at the moment";
const STALE_ADVICE: &str = "; --stale shows what this manager knows";

/// Runs a command at a terminal until it says this; or to its end, if it never does.
fn says_at_a_terminal(fake: &Fake, args: &str, text: &str) -> bool {
    let (coffer, socket) = (env!("CARGO_BIN_EXE_coffer"), fake.socket());
    let line = format!("'{coffer}' -H 'unix://{}' {args}", socket.display());
    let mut command = Command::new("script");
    command.args(["-qec", &line, "/dev/null"]).stdin(Stdio::null()).stdout(Stdio::piped());
    let mut child = command.spawn().expect("script starts");
    let said = BufReader::new(child.stdout.take().expect("it is a pipe")).lines();
    let is_said = said.map_while(Result::ok).any(|line| line.trim_end() == text);
    // With its terminal the command goes, too.
    child.kill().expect("it is a child of this test");
    child.wait().expect("it ends");
    is_said
}

#[test]
fn a_late_answer_is_waited_for_aloud_at_a_terminal() {
    if Command::new("script").arg("--version").output().is_err() {
        let text = "SKIPPED: a_late_answer_is_waited_for_aloud_at_a_terminal: needs script";
        writeln!(std::io::stderr(), "{text}").ok();
        return;
    }
    let fake = Fake::start();
    fake.kept().is_silent = true;
    // Nobody has founded a cluster there: the fake says that it has no leader.
    assert!(says_at_a_terminal(&fake, "node ls", &format!("{FOR_MANAGERS}{STALE_ADVICE}")));
    assert_eq!(fake.run(&["swarm", "init"], b"").code, Some(0));
    assert!(says_at_a_terminal(&fake, "node ls", "waiting for the daemon to answer"));
}

#[test]
fn a_missing_leader_is_told_of_without_a_terminal_and_stale_is_advised_where_it_helps() {
    let fake = Fake::start();
    fake.kept().is_silent = true;
    for (flags, advice) in [(&[][..], STALE_ADVICE), (&["--stale"], "")] {
        let mut command = coffer();
        command.arg("-H").arg(format!("unix://{}", fake.socket().display()));
        command.args(["node", "ls"]).args(flags).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let mut said = BufReader::new(child.stderr.take().unwrap()).lines().map_while(Result::ok);
        let line = said.find(|line| line.starts_with(FOR_MANAGERS));
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(line, Some(format!("{FOR_MANAGERS}{advice}")), "{flags:?}");
    }
}
