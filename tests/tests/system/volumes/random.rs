//! Makes random good and bad changes while a container or a unit reads its files without pause.
//! `COFFER_VOLUME_CHANGES` sets their number, and `COFFER_SEED` repeats a run.

use std::process::Command;

use coffer_tests::disk::random::SeededRng;
use coffer_tests::engine::Engine;
use coffer_tests::{Daemon, Node, Run, binaries, wait_until};
use rustix::process::Signal;

use super::FRAGILE;
use super::compose::node_for_engine;
use super::notifications::docker;
use crate::access::people::words;
use crate::packaging::clean_root::Machine;

/// Prints each new value of `a`, and a line that starts with "wrong" for each bad read. `a` and `b`
/// are rotated together, to rising numbers, so `b` lies between two reads of `a`.
const READER: &str = r#"trap exit TERM; cd "${CREDENTIALS_DIRECTORY:-/run/secrets}"
while :; do
  { read -r a <a && read -r b <b && read -r pair <pair && read -r later <a && [ -s app ]; } || echo wrong read
  [ "$a" -le "$b" ] && [ "$b" -le "$later" ] && [ "$a" -ge "${last:-0}" ] || echo wrong order $a $b $later
  [ "$pair" = true ] || echo wrong template
  [ "$a" = "$last" ] || echo "$a"
  last=$a
done"#;

/// Commands that succeed or are refused, depending on what came before.
const CHANGES: [&str; 16] = [
    "coffer volume update shop --config-add typo",
    "coffer volume update shop --secret-rm a",
    "coffer volume update shop --secret-add extra --cert-add tls",
    "coffer volume update shop --secret-rm extra --cert-rm tls",
    "coffer volume update shop --force --constraint node.labels.app==typo",
    "coffer volume update shop --force --constraint node.labels.app==shop",
    "coffer volume update shop --all-nodes",
    "coffer config rotate app typo",
    "coffer config rotate --force app app",
    "printf bad | coffer secret rotate --force pw -",
    "printf good | coffer secret rotate pw -",
    "coffer secret rm a",
    "coffer node update --force --label-rm app self",
    "coffer node update --label-add app=shop self",
    "coffer node update --availability drain self",
    "coffer node update --availability active self",
];

/// A node with one holder of the volume `shop`.
trait Host {
    fn shell(&self, script: &str) -> Run;
    fn start_holder(&self);
    fn restart_holder(&self);
    fn restart_daemon(&mut self, is_killed: bool);
    fn output(&self) -> String;
}

fn make_random_changes(host: &mut impl Host) {
    let setup = format!(
        r#"echo 0 >value; echo '{FRAGILE}' >app; echo '{{{{secret "typo"}}}}' >typo
        echo '{{{{eq (secret "a") (secret "b")}}}}' >pair
        for name in a b pw extra; do coffer secret create $name value; done
        for name in app pair typo; do coffer config create --template-driver golang $name $name; done
        coffer node update --label-add app=shop self
        coffer volume create shop --secret a --secret b --secret pw --config app --config pair"#
    );
    host.shell(&setup).assert_success();

    host.start_holder();
    wait_until("the holder is reading", || host.output() == "0\n");

    let rotation = |value| format!("echo {value} >value; coffer secret rotate a=value b=value");
    // systemd loads a unit's files one by one, so it starts only once a rotation has arrived.
    let restart_holder = |host: &dyn Host| {
        wait_until("the volume has settled", || {
            host.shell("coffer volume ls --format {{.State}}").stdout != "updating\n"
        });
        host.restart_holder();
    };

    let mut rng = SeededRng::new(SeededRng::seed());
    let count = std::env::var("COFFER_VOLUME_CHANGES").map_or(60, |text| text.parse().unwrap());
    for step in 1..count {
        match rng.below(CHANGES.len() + 8).checked_sub(CHANGES.len()) {
            Some(0) => host.restart_daemon(rng.next_bool()),
            Some(1 | 2) => restart_holder(host),
            Some(_) => host.shell(&rotation(step)).assert_success(),
            None => {
                let change = CHANGES[rng.below(CHANGES.len())];
                println!("{step}: {change}: {}", host.shell(change).stderr.trim());
            }
        }
    }

    let repair = "printf good | coffer secret rotate pw -; coffer volume update shop --all-nodes";
    host.shell(&format!("{}; {repair}", rotation(count))).assert_success();
    restart_holder(host);
    wait_until("the holder has the last value", || {
        let output = host.output();
        assert_eq!(output.lines().find(|line| line.starts_with("wrong")), None);
        output.ends_with(&format!("\n{count}\n"))
    });
}

struct DockerHost<'a> {
    engine: &'a Engine,
    node: &'a Node,
    daemon: Option<Daemon<'a>>,
}

impl Host for DockerHost<'_> {
    fn shell(&self, script: &str) -> Run {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-ec", script]).current_dir(self.node.scratch().dir());
        shell.env("PATH", binaries::coffer().parent().unwrap());
        shell.env("COFFER_HOST", format!("unix://{}", self.node.socket().display()));
        Run::execute(&mut shell, b"")
    }

    fn start_holder(&self) {
        let line = "run -d --network=none --name app --volume-driver coffer -v shop:/run/secrets box:1 sh -c";
        docker(self.engine, &[words(line), vec![READER]].concat()).assert_ok();
    }

    fn restart_holder(&self) {
        docker(self.engine, &["restart", "app"]).assert_ok();
    }

    fn restart_daemon(&mut self, is_killed: bool) {
        self.daemon.take().unwrap().stop_with(if is_killed { Signal::KILL } else { Signal::TERM });
        self.daemon = Some(self.node.start());
    }

    fn output(&self) -> String {
        docker(self.engine, &["logs", "app"]).stdout
    }
}

impl Host for Machine {
    fn shell(&self, script: &str) -> Run {
        self.try_run(&format!("set -e; cd /tmp; {script}"))
    }

    fn start_holder(&self) {
        let loads = ["a", "b", "app", "pair"]
            .map(|name| format!("LoadCredential={name}:/run/coffer/credentials.sock\n"));
        let unit = format!(
            "[Unit]\nStartLimitIntervalSec=0\n[Service]\nType=exec\nNice=19\n{}\
             ExecStart=/bin/sh /run/reader\nStandardOutput=append:/run/reads",
            loads.concat()
        );
        self.run(&format!("cat >/run/reader <<'END'\n{READER}\nEND"));
        self.run(&format!("cat >/etc/systemd/system/shop.service <<'END'\n{unit}\nEND"));
        self.run("systemctl daemon-reload && systemctl start shop");
    }

    fn restart_holder(&self) {
        self.run("systemctl restart shop");
    }

    fn restart_daemon(&mut self, is_killed: bool) {
        let verb = if is_killed { "reload" } else { "restart" };
        self.run(&format!("systemctl reset-failed coffer && systemctl {verb} coffer"));
    }

    fn output(&self) -> String {
        self.try_run("cat /run/reads").stdout
    }
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn random_changes_never_break_a_container() {
    let engine = &Engine::for_test();
    let node = &node_for_engine(engine);
    make_random_changes(&mut DockerHost { engine, node, daemon: Some(node.start_cluster()) });
}

#[test]
#[ignore = "needs systemd: run .ci/run"]
fn random_changes_never_break_a_unit() {
    let mut machine = Machine::for_test();
    machine.run("apt-get install -y /media/coffer.deb && coffer cluster init");
    make_random_changes(&mut machine);
}
