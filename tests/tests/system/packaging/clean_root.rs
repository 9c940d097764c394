//! Tests the Debian package from install to purge, in a clean root file system with its own
//! systemd.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use coffer_tests::binaries::{programs, source_tree};
use coffer_tests::node::clean_command;
use coffer_tests::packages::debian_root;
use coffer_tests::processes::{find_by_argument, find_oldest_by_argument};
use coffer_tests::{Run, Scratch, needs, wait_until, wait_until_none};

mod ansible;
mod dedicated;
mod lets_encrypt;
mod release;

/// The time limit for setting up a clean machine and delivering the first secret to a running
/// service.
const FIRST_SECRET_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for a command inside the machine, in seconds. A reload takes at most 120 seconds.
const COMMAND_SECS: &str = "150";

/// A script that builds the package from the binaries in `$1` and the source tree `$2`.
const PACK: &str = r#"
mkdir programs packages
for name in coffer cofferd; do strip -o programs/$name "$1/$name"; done
"$2/packaging/deb" all "$PWD/packages" PROGRAMS="$PWD/programs"
mv packages/*.deb packages/coffer.deb
rm -r programs
"#;

/// A script that derives a later version from the package. It skips compression to save time.
const BUILD_LATER_VERSION: &str = "
dpkg-deb --raw-extract packages/coffer.deb later
sed -i 's/^Version: .*/&+later/' later/DEBIAN/control
dpkg-deb -Znone --build later packages/later.deb
rm -r later
";

/// A script that boots the root file system `$1` in the cgroup `$2`. The machine runs until stdin
/// closes, so it stops however the test exits. Its writes stay in memory and its mounts are
/// private. If the file `reboot` exists when it halts, it boots again.
const MACHINE: &str = r#"
mkdir machine
mount -t tmpfs none machine
cd machine
mkdir new work root groups
mount -t overlay -o "lowerdir=$1,upperdir=new,workdir=work" none root
mount --bind ../packages root/media
mount -t tmpfs -o mode=755 none root/dev
mkdir root/dev/pts root/dev/shm
for device in null zero full random urandom tty fuse; do
	touch root/dev/$device
	mount --bind /dev/$device root/dev/$device
done
mount -t devpts -o newinstance,ptmxmode=666 none root/dev/pts
ln -s pts/ptmx root/dev/ptmx
ln -s /proc/self/fd root/dev/fd
mount -t cgroup2 none groups
remove_groups() {
	for try in $(seq 999); do
		[ -d "groups/$1" ] && ! find "groups/$1" -depth -type d -exec rmdir {} + || break
		sleep 0.01
	done
}
while mkdir "groups/$2"; do
	sh -ec 'echo 0 >"groups/$1/cgroup.procs"; shift; exec "$@"' sh "$2" \
		unshare --mount --pid --ipc --uts --cgroup --net --fork --kill-child sh -ec "$3" || :
	remove_groups "$2"
	rm ../reboot 2>/dev/null || break
done </dev/null &
cat >/dev/null
rm -f ../reboot
echo 1 >"groups/$2/cgroup.kill" || kill -KILL "$(cat ../pid)" || :
wait
rm -r ../packages
"#;

/// The machine's init script, which records its host PID and then executes systemd.
const BOOT: &str = r#"
read -r pid rest </proc/self/stat
ip link add eth0 type veth peer name eth1
ip addr add 192.0.2.1/24 dev eth0
ip link set eth0 up
ip link set eth1 up
cd root
mount -t tmpfs -o mode=755 none run
for memory in tmp dev/shm; do mount -t tmpfs none $memory; done
mount -t proc none proc
mount -t sysfs none sys
mount -t cgroup2 none sys/fs/cgroup
echo "$pid" >../../pid
pivot_root . mnt
cd /
umount --lazy mnt
mount --make-rshared /
exec env -i container=test /lib/systemd/systemd
"#;

/// A clean Debian system with the packages in `/media`.
pub(crate) struct Machine {
    pub(crate) scratch: Scratch,
    keeper: Child,
}

impl Machine {
    /// Boots a machine.
    pub(crate) fn for_test() -> Self {
        let script = [PACK, BUILD_LATER_VERSION].concat();
        Self::boot(&debian_root("bookworm", &[]), &script, &[programs(), source_tree()])
    }

    /// Boots Debian 13, with these packages installed.
    pub(crate) fn with_debian_13(packages: &[&str]) -> Self {
        Self::boot(&debian_root("trixie", packages), PACK, &[programs(), source_tree()])
    }

    /// Boots a root file system, after a script has created and filled the directory `packages`.
    fn boot(root: &Path, script: &str, args: &[&Path]) -> Self {
        needs::root();
        needs::programs(&["ip"]);
        let scratch = Scratch::new();
        let mut pack = clean_command(Path::new("sh"));
        pack.args(["-ec", script, "sh"]).args(args);
        pack.env("DPKG_DEB_COMPRESSOR_TYPE", "none").current_dir(scratch.dir());
        let run = Run::execute(&mut pack, b"");
        assert_eq!(run.code, Some(0), "{run:?}");

        let log = File::create(scratch.path("log")).unwrap();
        let mut keeper = clean_command(Path::new("unshare"));
        keeper.args(["--mount", "sh", "-ec", MACHINE, "sh"]).arg(root).args([scratch.name(), BOOT]);
        keeper.stdin(Stdio::piped()).stdout(log.try_clone().unwrap()).stderr(log);
        // A separate process group lets the script clean up if the test's group is killed.
        let keeper = keeper.process_group(0).current_dir(scratch.dir()).spawn().unwrap();
        let mut machine = Self { scratch, keeper };
        wait_until("systemd has started everything", || {
            let log = || fs::read_to_string(machine.scratch.path("log")).unwrap();
            assert!(
                machine.keeper.try_wait().unwrap().is_none(),
                "cannot boot systemd:\n{}",
                log()
            );
            machine.has_started()
        });
        machine
    }

    /// Adds an image's programs and libraries that the machine does not have yet.
    pub(crate) fn add_programs(&self, image: &Path) {
        let mut tar = clean_command(Path::new("tar"));
        tar.arg("-cf").arg(self.scratch.path("packages/image.tar")).args(["--exclude=./etc", "."]);
        Run::execute(tar.current_dir(image), b"").assert_ok();
        self.run("tar -xf /media/image.tar -C / --skip-old-files --keep-directory-symlink");
    }

    /// Copies a file into the machine, and returns its path there.
    pub(crate) fn add_file(&self, file: &Path) -> PathBuf {
        let name = file.file_name().unwrap();
        fs::copy(file, self.scratch.path("packages").join(name)).unwrap();
        Path::new("/media").join(name)
    }

    /// Takes over a simulated host's name, address and network link.
    pub(crate) fn connect(&self, hosts: &coffer_tests::hosts::Hosts, index: usize) {
        let script = "ip -n $0 link set eth0 down
            ip -n $0 link set eth0 name lan
            ip -n $0 link set lan netns $2
            nsenter -t $2 -n ip addr add $1/24 dev lan
            nsenter -t $2 -n ip link set lan up";
        let mut shell = clean_command(Path::new("sh"));
        shell.args(["-ec", script, &hosts.host(index), &hosts.address(index), &self.pid()]);
        Run::execute(&mut shell, b"").assert_ok();
        self.run(&format!("echo host-{index} >/proc/sys/kernel/hostname"));
    }

    /// Runs a command that halts the machine, and waits until it has booted again.
    pub(crate) fn reboot_by(&self, command: &str) {
        let old_pid = self.pid();
        self.scratch.file("reboot", b"");
        self.try_run(command);

        // Stay outside meanwhile. The shutdown stops every process, `nsenter` then stops itself, and
        // the machine would wait forever for it to reap its child.
        wait_until("the machine boots again", || {
            ![old_pid.as_str(), ""].contains(&self.pid().as_str())
        });
        wait_until("systemd has started everything", || self.has_started());
    }

    /// Does what one section of a how-to guide says. It runs the `bash` blocks, and saves those
    /// whose first line is a comment with a path.
    pub(crate) fn follow_guide(&self, page: &str, heading: &str) {
        for (language, text) in guide_blocks(page, heading) {
            if language == "bash" {
                self.run(&format!("set -e\n{text}"));
            } else if let Some(path) = text.lines().next().and_then(|line| line.strip_prefix("# /"))
            {
                self.write_file(&format!("/{path}"), &text);
            }
        }
    }

    pub(crate) fn write_file(&self, path: &str, text: &str) {
        self.scratch.file("packages/file", text.as_bytes());
        self.run(&format!("install -D /media/file {path}"));
    }

    /// Runs a command until it succeeds.
    #[track_caller]
    pub(crate) fn wait_for(&self, line: &str) {
        wait_until_none(line, || {
            Vec::from_iter(Some(self.try_run(line)).filter(|run| run.code != Some(0)))
        });
    }

    #[track_caller]
    pub(crate) fn assert_refused(&self, line: &str, reason: &str) {
        let run = self.try_run(line);
        assert!(run.code != Some(0) && run.stderr.contains(reason), "{line}: {run:?}");
    }

    /// Returns the host's ID for the machine's first process, or an empty string.
    fn pid(&self) -> String {
        fs::read_to_string(self.scratch.path("pid")).unwrap_or_default().trim_end().to_owned()
    }

    fn has_started(&self) -> bool {
        let state = self.try_run("systemctl is-system-running --wait").stdout;
        ["running\n", "degraded\n"].contains(&state.as_str())
    }

    /// Runs a shell command inside the machine.
    pub(crate) fn try_run(&self, line: &str) -> Run {
        let mut nsenter = clean_command(Path::new("nsenter"));
        nsenter.args(["--target", &self.pid(), "--mount", "--uts", "--ipc", "--net", "--pid"]);
        nsenter.arg("--cgroup").env_remove("TMPDIR");
        Run::execute(nsenter.args(["timeout", COMMAND_SECS, "sh", "-c", line]), b"")
    }

    /// Runs a shell command that must succeed, and returns its output.
    #[track_caller]
    pub(crate) fn run(&self, line: &str) -> String {
        let run = self.try_run(line);
        assert_eq!(run.code, Some(0), "{line}: {run:?}");
        run.stdout
    }

    #[track_caller]
    fn wait_for_log(&self, text: &str) {
        wait_until(text, || self.try_run("coffer service logs web").stdout.contains(text));
    }

    /// Lists all files, except those that the package is documented to leave and those that change
    /// on their own.
    fn files(&self) -> BTreeSet<String> {
        let excluded =
            "-path /var/lib/coffer -o -path /var/cache -o -path /var/lib/apt -o -path /var/log";
        let output = self.run(&format!("find / -xdev \\( {excluded} \\) -prune -o -print"));
        output.lines().map(str::to_owned).collect()
    }
}

/// Returns the language and the text of each code block in one section of a how-to guide.
fn guide_blocks(page: &str, heading: &str) -> Vec<(String, String)> {
    let guide = fs::read_to_string(source_tree().join("docs/how-to").join(page)).unwrap();
    let section = guide.split("\n## ").find(|section| section.lines().next() == Some(heading));

    let blocks = section.expect(heading).split("```").skip(1).step_by(2);
    let blocks = blocks.filter_map(|block| block.split_once('\n'));
    blocks.map(|(language, text)| (language.to_owned(), text.to_owned())).collect()
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", fs::read_to_string(self.scratch.path("log")).unwrap_or_default());
            eprintln!("{}", self.try_run("journalctl --no-pager -u 'coffer*'").stdout);
        }
        // `wait` closes the script's stdin first, which stops the machine.
        self.keeper.wait().ok();
    }
}

#[test]
#[ignore = "needs systemd: run .ci/run"]
fn debian_package_installs_upgrades_and_purges_under_systemd() {
    let machine = Machine::for_test();
    install_upgrade_and_purge(&machine);
}

/// A script that mounts the volume `shop` at `/srv`, the way an engine does for a container.
const MOUNT_VOLUME: &str = r#"perl -MIO::Socket::UNIX -e 'for (qw(Create Mount)) {
	$driver = IO::Socket::UNIX->new("/run/docker/plugins/coffer.sock");
	print $driver qq(POST /VolumeDriver.$_ HTTP/1.0\r\nContent-Length: 15\r\n\r\n{"Name":"shop"});
	print <$driver> }' && mount --bind /run/coffer/volumes/shown/shop /srv"#;

#[test]
#[ignore = "needs systemd: run .ci/run"]
fn package_scripts_handle_mounted_volumes_and_autolock() {
    let machine = Machine::for_test();
    let install = || machine.run("dpkg --install /media/later.deb 2>&1");
    install();
    let output = machine.run("coffer cluster init --volumes --api-addr 127.0.0.1:2376");
    assert!(output.contains("coffer cluster join --volumes --token "), "{output}");
    assert!(machine.run("coffer access invite carl").contains("only from this machine"));
    machine.run("printf one | coffer secret create pw - && coffer volume create shop --secret pw");
    machine.run(MOUNT_VOLUME);
    assert!(machine.run("dpkg --purge coffer 2>&1").contains("stay in memory"));
    install();
    machine.run("printf two | coffer secret rotate pw -");
    wait_until("the mount has the new value", || machine.run("cat /srv/pw") == "two");

    machine.run("coffer cluster update --autolock=true");
    assert!(install().contains("this manager is now locked"));
    machine.run("COFFER_PURGE_STATE=yes dpkg --purge coffer && ! cat /srv/pw");
}

fn install_upgrade_and_purge(machine: &Machine) {
    let before = machine.files();
    let marker = format!("reader-of-{}", machine.scratch.name());
    let reader = format!(
        "while :; do now=$(cat /run/secrets/pw) || echo failed; [ \"$now\" = \"$old\" ] || echo \"reads $now\"; \
         old=$now; sleep 0.05; done # {marker}"
    );
    // Getting from a clean machine to a running secret takes five commands, including the one that
    // shows the service's logs.
    let start = Instant::now();
    machine.run("apt-get install -y /media/coffer.deb");
    machine.run("coffer cluster init");
    machine.run("printf one | coffer secret create pw -");
    let create_command = "coffer service create -d --name web --secret pw -- sh -c";
    machine.run(&format!("{create_command} '{reader}'"));
    machine.wait_for_log("reads one");
    assert!(start.elapsed() < FIRST_SECRET_TIMEOUT, "{:?}", start.elapsed());
    assert!(machine.run("coffer status").starts_with("Healthy.\n"));

    let task = find_oldest_by_argument(&marker);
    assert!(task.is_some(), "the task should be running");
    machine.run("apt-get install -y /media/later.deb");
    // The supervisor and the task still run the old, deleted binary.
    machine.run("readlink /proc/[0-9]*/exe | grep -x /usr/bin/cofferd");
    machine.run("printf two | coffer secret rotate pw -");
    machine.wait_for_log("reads two");
    assert_eq!(find_oldest_by_argument(&marker), task, "the task should survive the upgrade");
    assert!(!machine.run("coffer service logs web").contains("failed"));

    machine.run("apt-get remove -y coffer");
    assert!(find_by_argument(&marker).is_empty(), "removing the package should stop its tasks");
    machine.run("apt-get install -y /media/later.deb");
    machine.wait_for_log("reads two");

    machine.run("apt-get purge -y coffer");
    machine.run("test -d /var/lib/coffer/cluster && test ! -e /run/coffer");
    machine.run("! getent group coffer");
    let leftovers: Vec<_> = machine.files().symmetric_difference(&before).cloned().collect();
    assert!(leftovers.is_empty(), "{leftovers:?}");
}
