//! Software TPMs and Tang servers, and the packaged commands that use them.

use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use coffer_tests::binaries::source_tree;
use coffer_tests::node::unique_address;
use coffer_tests::unlock_tools::UnlockTools;
use coffer_tests::{Daemon, Node, Run, Scratch, wait_until};

/// The command that runs a TPM with its state and its socket, `tpm`, in the current directory.
pub(super) const SWTPM: &str = "swtpm socket --tpm2 --tpmstate dir=. \
    --server type=unixio,path=tpm --ctrl type=unixio,path=tpm.ctrl \
    --flags not-need-init,startup-clear";

enum DeviceKind {
    Tpm,
    Tang { address: String },
}

/// A TPM or a Tang server, which keeps its keys while it is off.
pub(super) struct Device<'a> {
    tools: &'a UnlockTools,
    kind: DeviceKind,
    scratch: Scratch,
    process: Option<Child>,
}

impl<'a> Device<'a> {
    pub(super) fn tpm(tools: &'a UnlockTools) -> Self {
        let mut tpm = Self::new(tools, DeviceKind::Tpm, "unlock-tpm");
        tpm.power_on();
        // A power loss counts as a failed attempt. swtpm allows only 3, and a typical PC allows 32.
        tpm.run("tpm2_dictionarylockout --setup-parameters --max-tries=32").assert_success();
        tpm
    }

    pub(super) fn tang(tools: &'a UnlockTools) -> Self {
        let mut tang =
            Self::new(tools, DeviceKind::Tang { address: unique_address() }, "unlock-tang");
        tang.run("/usr/libexec/tangd-keygen .").assert_success();
        tang.power_on();
        tang.run(&format!("curl -fsS -o adv http://{}/adv", tang.address())).assert_success();
        tang
    }

    fn new(tools: &'a UnlockTools, kind: DeviceKind, recipe: &str) -> Self {
        let device = Self { tools, kind, scratch: Scratch::new(), process: None };
        // The daemon would refuse a command in a checkout that another user can write.
        fs::copy(source_tree().join("packaging/recipes").join(recipe), device.recipe()).unwrap();
        fs::set_permissions(device.recipe(), PermissionsExt::from_mode(0o755)).unwrap();
        device
    }

    fn recipe(&self) -> PathBuf {
        self.scratch.path("recipe")
    }

    pub(super) fn address(&self) -> String {
        match &self.kind {
            DeviceKind::Tpm => self.scratch.path("tpm").display().to_string(),
            DeviceKind::Tang { address } => address.clone(),
        }
    }

    /// Returns the name and value of the variable that points the recipe to this device.
    pub(super) fn setting(&self) -> (&'static str, String) {
        match &self.kind {
            DeviceKind::Tpm => ("COFFER_TPM_DEVICE", format!("swtpm:path={}", self.address())),
            DeviceKind::Tang { address } => {
                let keys = self.scratch.path("adv");
                ("COFFER_TANG_SERVERS", format!("http://{address}={}", keys.display()))
            }
        }
    }

    pub(super) fn power_on(&mut self) {
        let line = match &self.kind {
            DeviceKind::Tpm => format!("exec {SWTPM}"),
            DeviceKind::Tang { address } => {
                let (ip, port) = address.split_once(':').unwrap();
                let listen = format!("TCP-LISTEN:{port},bind={ip},fork,reuseaddr");
                format!("exec socat {listen} 'EXEC:/usr/libexec/tangd .'")
            }
        };
        self.process = Some(self.shell(&line).stderr(Stdio::null()).spawn().unwrap());
        wait_until("the device listens", || match self.kind {
            DeviceKind::Tpm => UnixStream::connect(self.address()).is_ok(),
            DeviceKind::Tang { .. } => TcpStream::connect(self.address()).is_ok(),
        });
    }

    pub(super) fn power_off(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    /// Runs a shell command in the device's directory, where `./recipe` is its unlock command.
    pub(super) fn run(&self, line: &str) -> Run {
        Run::execute(&mut self.shell(line), b"")
    }

    fn command(&self) -> Command {
        let wrappers = source_tree().join("tests/tests/system/unattended/tpm");
        let path = format!("{}:/usr/sbin:/usr/bin", wrappers.display());
        let mut command = self.tools.command();
        command.envs([self.setting(), ("PATH", path)]);
        command
    }

    fn shell(&self, line: &str) -> Command {
        let mut shell = self.command();
        shell.args(["sh", "-ec", line]).current_dir(self.scratch.dir());
        shell.env("TPM2TOOLS_TCTI", self.setting().1);
        shell
    }

    /// Returns the command for a daemon that unlocks itself with this device.
    pub(super) fn cofferd(&self, node: &Node) -> Command {
        let base = node.cofferd();
        let mut command = self.command();
        command.arg(base.get_program()).args(base.get_args());
        command.env("COFFERD_UNLOCK_COMMAND", self.recipe());
        command
    }

    pub(super) fn start_daemon<'n>(&self, node: &'n Node) -> Daemon<'n> {
        Daemon::start(node, self.cofferd(node))
    }
}

impl Drop for Device<'_> {
    fn drop(&mut self) {
        self.power_off();
    }
}
