//! The package of Debian in a clean root, under a systemd of its own: from its installation to its purge.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use coffer_tests::binaries::{folder, source_tree};
use coffer_tests::node::{clean, is_root};
use coffer_tests::packages::debian_root;
use coffer_tests::processes::{first_with_argument, with_argument};
use coffer_tests::{Run, Scratch, skipped, wait_until};

/// What it may take from a clean machine to a secret in a running service.
const FIRST_SECRET: Duration = Duration::from_secs(60);
/// Seconds that a command inside may take. A reload ends within 120.
const COMMAND_SECS: &str = "150";

/// Makes two versions of the package, of the programs in `$1` by the source tree `$2`. Nothing is compressed: that takes long.
const PACK: &str = r#"
mkdir programs packages
for name in coffer cofferd; do strip -o programs/$name "$1/$name"; done
"$2/packaging/deb" all "$PWD/packages" PROGRAMS="$PWD/programs"
mv packages/*.deb packages/coffer.deb
dpkg-deb --raw-extract packages/coffer.deb later
sed -i 's/^Version: .*/&+later/' later/DEBIAN/control
dpkg-deb -Znone --build later packages/later.deb
rm -r programs later
"#;

/// Boots the root `$1` in a control group `$2`, until standard input ends: so the machine ends with this test, however that
/// ends. What it writes stays in memory, and nobody else sees its mounts.
const MACHINE: &str = r#"
mkdir machine
mount -t tmpfs none machine
cd machine
mkdir new work root groups
mount -t overlay -o "lowerdir=$1,upperdir=new,workdir=work" none root
mount --bind ../packages root/media
for memory in dev run tmp; do mount -t tmpfs -o mode=755 none root/$memory; done
chmod 1777 root/tmp
mkdir root/dev/pts root/dev/shm
for device in null zero full random urandom tty fuse; do
	touch root/dev/$device
	mount --bind /dev/$device root/dev/$device
done
mount -t devpts -o newinstance,ptmxmode=666 none root/dev/pts
ln -s pts/ptmx root/dev/ptmx
ln -s /proc/self/fd root/dev/fd
mount -t cgroup2 none groups
mkdir "groups/$2"
sh -ec 'echo 0 >"groups/$1/cgroup.procs"; shift; exec "$@"' sh "$2" \
	unshare --mount --pid --ipc --uts --cgroup --net --fork --kill-child sh -ec "$3" </dev/null &
cat >/dev/null
kill -KILL "$(cat ../pid)" || kill -KILL $! || :
wait
for try in $(seq 999); do
	find "groups/$2" -depth -type d -exec rmdir {} + && break
	sleep 0.01
done
rm -r ../packages
"#;

/// The first process of the machine becomes systemd. The number that it has outside is written down.
const BOOT: &str = r#"
read -r pid rest </proc/self/stat
ip link add eth0 type veth peer name eth1
ip addr add 192.0.2.1/24 dev eth0
ip link set eth0 up
ip link set eth1 up
cd root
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

/// A clean Debian with the packages in `/media`.
pub(super) struct Machine {
    scratch: Scratch,
    keeper: Child,
}

impl Machine {
    /// Boots one. `None`, said aloud, where none can run.
    pub(super) fn for_test() -> Option<Self> {
        if !is_root() {
            skipped("a systemd of its own needs root");
            return None;
        }
        let Some(root) = debian_root() else {
            skipped("needs a clean root: debootstrap is not there or cannot download one");
            return None;
        };
        let scratch = Scratch::new();
        let mut pack = clean(Path::new("sh"));
        pack.args(["-ec", PACK, "sh"]).arg(folder()).arg(source_tree());
        pack.env("DPKG_DEB_COMPRESSOR_TYPE", "none").current_dir(scratch.folder());
        let packed = Run::of(&mut pack, b"");
        assert_eq!(packed.code, Some(0), "{packed:?}");

        let log = File::create(scratch.path("log")).unwrap();
        let mut keeper = clean(Path::new("unshare"));
        keeper.args(["--mount", "sh", "-ec", MACHINE, "sh"]).arg(root).args([scratch.name(), BOOT]);
        keeper.stdin(Stdio::piped()).stdout(log.try_clone().unwrap()).stderr(log);
        // Whoever ends the group of this test leaves it time to clean up.
        let keeper = keeper.process_group(0).current_dir(scratch.folder()).spawn().unwrap();
        let mut machine = Self { scratch, keeper };
        let mut is_refused = false;
        wait_until("systemd has started everything", || {
            is_refused = machine.keeper.try_wait().unwrap().is_some();
            is_refused || machine.has_started()
        });
        if is_refused {
            let log = fs::read_to_string(machine.scratch.path("log")).unwrap();
            let reason = log.lines().next_back().unwrap_or_default();
            skipped(&format!("a systemd of its own is refused: {reason}"));
            return None;
        }
        Some(machine)
    }

    fn has_started(&self) -> bool {
        let state = self.try_run("systemctl is-system-running --wait").stdout;
        ["running\n", "degraded\n"].contains(&state.as_str())
    }

    /// Runs a line of a shell inside.
    pub(super) fn try_run(&self, line: &str) -> Run {
        let pid = fs::read_to_string(self.scratch.path("pid")).unwrap_or_default();
        let mut enter = clean(Path::new("nsenter"));
        enter.args(["--target", pid.trim_end(), "--mount", "--uts", "--ipc", "--net", "--pid"]);
        Run::of(enter.args(["timeout", COMMAND_SECS, "sh", "-c", line]), b"")
    }

    /// The same for one that has to go well. Gives what it printed.
    #[track_caller]
    pub(super) fn run(&self, line: &str) -> String {
        let run = self.try_run(line);
        assert_eq!(run.code, Some(0), "{line}: {run:?}");
        run.stdout
    }

    #[track_caller]
    fn wait_for_log(&self, text: &str) {
        wait_until(text, || self.try_run("coffer service logs web").stdout.contains(text));
    }

    /// All files but those that the package says it leaves, and those that change by themselves.
    fn files(&self) -> BTreeSet<String> {
        let others =
            "-path /var/lib/coffer -o -path /var/cache -o -path /var/lib/apt -o -path /var/log";
        let found = self.run(&format!("find / -xdev \\( {others} \\) -prune -o -print"));
        found.lines().map(str::to_owned).collect()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", fs::read_to_string(self.scratch.path("log")).unwrap_or_default());
            eprintln!("{}", self.try_run("journalctl --no-pager -u coffer").stdout);
        }
        // This closes its standard input first.
        self.keeper.wait().ok();
    }
}

#[test]
fn a_package_goes_its_whole_way_on_a_clean_machine_with_systemd() {
    let Some(machine) = Machine::for_test() else { return };
    let before = machine.files();
    let marker = format!("reader-of-{}", machine.scratch.name());
    let reader = format!(
        "while :; do now=$(cat /run/secrets/pw) || echo failed; [ \"$now\" = \"$old\" ] || echo \"reads $now\"; \
         old=$now; sleep 0.05; done # {marker}"
    );
    // Five commands, with the one that shows what the service reads.
    let begun = Instant::now();
    machine.run("apt-get install -y /media/coffer.deb");
    machine.run("coffer swarm init");
    machine.run("printf one | coffer secret create pw -");
    let create = "coffer service create -d --name web --secret pw -- sh -c";
    machine.run(&format!("{create} '{reader}'"));
    machine.wait_for_log("reads one");
    assert!(begun.elapsed() < FIRST_SECRET, "{:?}", begun.elapsed());
    assert!(machine.run("coffer status").ends_with("\nHealthy.\n"));

    let task = first_with_argument(&marker);
    machine.run("apt-get install -y /media/later.deb");
    // The supervisor and the task still run the former program, which is deleted.
    machine.run("readlink /proc/[0-9]*/exe | grep -x /usr/bin/cofferd");
    machine.run("printf two | coffer secret rotate pw -");
    machine.wait_for_log("reads two");
    assert_eq!(first_with_argument(&marker), task, "it is the same task");
    assert!(!machine.run("coffer service logs web").contains("failed"));

    machine.run("apt-get remove -y coffer");
    assert!(with_argument(&marker).is_empty(), "tasks end with the package");
    machine.run("apt-get install -y /media/later.deb");
    machine.wait_for_log("reads two");

    machine.run("apt-get purge -y coffer");
    machine.run("test -d /var/lib/coffer/cluster && test ! -e /run/coffer");
    machine.run("! getent group coffer");
    let left: Vec<_> = machine.files().symmetric_difference(&before).cloned().collect();
    assert!(left.is_empty(), "{left:?}");
}
