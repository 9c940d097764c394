//! Turns probe results into grades and hints. Does no I/O.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use super::Finding;
use super::flushes::FlushLatency;
use super::probe::{FileInfo, Limit, PortStatus, ProbeError};

/// The oldest supported kernel.
const KERNEL_OLDEST: (u32, u32) = (5, 10);
/// The first kernel version that can resend FUSE requests. It is used only for this report; the
/// daemon detects the feature at run time.
const KERNEL_RESENDS: (u32, u32) = (6, 9);
/// The maximum amount of memory that the daemon locks for keys and for values delivered to tasks.
const LOCKED_BYTES: u64 = 64 << 20;
/// Enough file descriptors for a thousand nodes, socket connections and files.
const DESCRIPTORS: u64 = 16_384;
/// The free space below which the daemon rejects writes.
const SPACE_RESERVE: u64 = 160 << 20;
/// Enough space for a small cluster's Raft log, audit log and two snapshots.
const SPACE_ENOUGH: u64 = 1 << 30;
/// The start of 2025. A clock that reads earlier than this must be wrong.
const CLOCK_MIN_SECS: i64 = 1_735_689_600;
const FLUSH_SLOW: Duration = Duration::from_millis(20);
const FLUSH_BAD: Duration = Duration::from_millis(500);

/// Permission bits of a file's mode.
const GROUP_OR_OTHERS: u32 = 0o077;
const OTHERS: u32 = 0o007;

const SOCKET_USERS: &str =
    "only root and the coffer group can connect, since the socket controls the cluster";
const OTHER_PORT: &str = "start cofferd with another port, such as --listen-addr 0.0.0.0:2378";

/// Parses the major and minor version from a kernel release.
fn parse_kernel_version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

pub(super) fn kernel(release: &str) -> Finding {
    const ADVICE: &str = "use Linux 5.10 or newer";
    let check = "kernel";
    match parse_kernel_version(release) {
        Some(version) if version >= KERNEL_RESENDS => Finding::fine(check, release),
        Some(version) if version >= KERNEL_OLDEST => {
            let caveat = "before 6.9, a read in progress can fail once when cofferd restarts";
            Finding::fine(check, format!("{release}: {caveat}"))
        }
        Some(_) => Finding::poor(check, format!("{release}: tasks may not start"), ADVICE),
        None => Finding::poor(check, format!("{release}: unknown version"), ADVICE),
    }
}

pub(super) fn fuse(opened: Result<(), ProbeError>) -> Finding {
    let check = "FUSE";
    match opened {
        Ok(()) => Finding::fine(check, "/dev/fuse is accessible"),
        Err(ProbeError::NotAllowed) => Finding::poor(
            check,
            "this user cannot open /dev/fuse",
            "a daemon running as root should be unaffected; for a rootless daemon, run: chmod 0666 /dev/fuse",
        ),
        Err(ProbeError::NotFound) => Finding::poor(
            check,
            "/dev/fuse is missing, so secrets are delivered as in-memory files",
            "run 'modprobe fuse'; in a container, pass the device through",
        ),
        Err(ProbeError::Failed(error)) => Finding::poor(
            check,
            format!("cannot open /dev/fuse: {error}"),
            "run 'modprobe fuse'; in a container, pass the device through",
        ),
    }
}

/// Grades user namespace support, which is checked only for non-root users.
pub(super) fn user_namespaces(allowed: u64) -> Finding {
    let check = "namespaces";
    if allowed > 0 {
        let message = "this user can create user namespaces, so cofferd --rootless will work";
        return Finding::fine(check, message);
    }
    Finding::poor(
        check,
        "this user cannot create user namespaces, which cofferd --rootless needs",
        "run cofferd as root, or check these sysctls: user.max_user_namespaces, kernel.unprivileged_userns_clone, kernel.apparmor_restrict_unprivileged_userns",
    )
}

fn limit_owner(limit: Limit) -> &'static str {
    if limit.is_daemons { "cofferd" } else { "this shell" }
}

pub(super) fn locked_memory((limit, is_root): (Limit, bool)) -> Finding {
    let check = "locked memory";
    let owner = limit_owner(limit);
    match limit.value {
        None => Finding::fine(check, format!("unlimited for {owner}")),
        Some(bytes) if is_root => {
            Finding::fine(check, format!("{} KiB (does not apply to root)", bytes >> 10))
        }
        Some(bytes) if bytes >= LOCKED_BYTES => {
            Finding::fine(check, format!("{} MiB for {owner}", bytes >> 20))
        }
        Some(bytes) => Finding::poor(
            check,
            format!("{} KiB for {owner}: anything beyond that may be swapped to disk", bytes >> 10),
            "set LimitMEMLOCK=infinity in the unit, raise ulimit -l, or disable swap",
        ),
    }
}

pub(super) fn descriptors(limit: Limit) -> Finding {
    let check = "descriptors";
    let owner = limit_owner(limit);
    match limit.value {
        Some(count) if count < DESCRIPTORS => Finding::poor(
            check,
            format!("{count} for {owner}: too few for the maximum number of connections"),
            "set LimitNOFILE=65536 in the unit, or raise ulimit -n",
        ),
        Some(count) => Finding::fine(check, format!("{count} for {owner}")),
        None => Finding::fine(check, "unlimited"),
    }
}

pub(super) fn swap(devices: Option<&[String]>) -> Finding {
    let check = "swap";
    match devices {
        None => Finding::unseen(check, "cannot read /proc/swaps"),
        Some([]) => Finding::fine(check, "none"),
        Some(devices) => Finding::poor(
            check,
            format!(
                "{}: keys are locked in memory, but copies made by libraries can be swapped",
                devices.join(", ")
            ),
            "disable swap with swapoff, or use an encrypted swap device",
        ),
    }
}

pub(super) fn core_dumps(pattern: Option<&str>) -> Finding {
    let check = "core dumps";
    match pattern {
        None => Finding::unseen(check, "cannot read /proc/sys/kernel/core_pattern"),
        Some(pattern) if pattern.starts_with('|') => {
            Finding::fine(check, "piped to a program, but disabled for cofferd")
        }
        Some(_) => Finding::fine(check, "disabled for cofferd"),
    }
}

pub(super) fn clock((is_synchronized, now_secs): (Option<bool>, i64)) -> Finding {
    let check = "clock";
    let hint = "run chrony or systemd-timesyncd: timedatectl set-ntp true";
    if now_secs < CLOCK_MIN_SECS {
        let message = format!("the clock is far in the past ({now_secs} s since 1970)");
        return Finding::bad(check, message, hint);
    }
    match is_synchronized {
        Some(true) => Finding::fine(check, "synchronized"),
        Some(false) => Finding::poor(check, "the clock is not synchronized", hint),
        None => {
            Finding::unseen(check, "the kernel does not report whether the clock is synchronized")
        }
    }
}

fn unchecked(check: &'static str, error: ProbeError) -> Finding {
    match error {
        ProbeError::NotAllowed => Finding::unseen(check, "permission denied"),
        ProbeError::NotFound => Finding::unseen(check, "not found"),
        ProbeError::Failed(error) => Finding::unseen(check, error),
    }
}

pub(super) fn space(free: Result<u64, ProbeError>) -> Finding {
    let check = "disk space";
    let hint = "free up space, or move the state directory to a dedicated disk";
    match free {
        Err(error) => unchecked(check, error),
        Ok(free) if free < SPACE_RESERVE => {
            let effect = format!("writes are refused below {} MiB", SPACE_RESERVE >> 20);
            Finding::bad(check, format!("{} MiB free: {effect}", free >> 20), hint)
        }
        Ok(free) if free < SPACE_ENOUGH => {
            Finding::poor(check, format!("{} MiB free", free >> 20), hint)
        }
        Ok(free) => Finding::fine(check, format!("{} MiB free", free >> 20)),
    }
}

pub(super) fn file_system(kind: Option<&str>) -> Finding {
    let check = "file system";
    let hint = "put the state directory on a local disk (ext4, xfs or btrfs)";
    match kind {
        None => Finding::unseen(check, "unknown type"),
        Some(kind @ ("tmpfs" | "ramfs" | "devtmpfs")) => {
            Finding::bad(check, format!("{kind}: all data is lost on reboot"), hint)
        }
        Some(kind)
            if ["nfs", "cifs", "smb", "9p", "fuse"].iter().any(|net| kind.starts_with(net)) =>
        {
            let message = format!("{kind}: flushes are not guaranteed to reach a disk");
            Finding::poor(check, message, hint)
        }
        Some("overlay") => {
            Finding::poor(check, "overlay: data is lost when the container is removed", hint)
        }
        Some(kind) => Finding::fine(check, kind),
    }
}

/// Grades the state directory's disk by how long its flushes take.
pub(super) fn flush(latency: Result<FlushLatency, ProbeError>) -> Finding {
    let check = "flush";
    let FlushLatency { median, longest, has_hung } = match latency {
        Err(error) => return unchecked(check, error),
        Ok(latency) => latency,
    };

    if has_hung {
        let message = format!("a flush hung for {longest:.1?}: the disk is not responding");
        let hint = "check dmesg for disk errors; cofferd will also block on this disk";
        return Finding::bad(check, message, hint);
    }

    let message = format!("median latency {median:.1?}, maximum {longest:.1?}");
    let hint = "every write waits for a flush; use a dedicated disk, ideally an SSD";
    if median >= FLUSH_BAD {
        Finding::bad(check, message, hint)
    } else if median >= FLUSH_SLOW {
        Finding::poor(check, message, hint)
    } else {
        Finding::fine(check, message)
    }
}

/// Grades the node's listen address by what is using it, if anything.
pub(super) fn port(port: PortStatus, addr: SocketAddr) -> Finding {
    let check = "node port";
    match port {
        PortStatus::Free => Finding::fine(check, format!("{addr} is free")),
        PortStatus::Daemon(pid) => {
            Finding::fine(check, format!("{addr} belongs to cofferd (process {pid})"))
        }
        // Swarm has the same default port, and the daemon avoids it by itself.
        PortStatus::OtherProcess(_, name)
            if name == "dockerd" && addr.to_string() == "0.0.0.0:2377" =>
        {
            let message = "Docker Swarm is using port 2377, so cluster init and join use 2378";
            Finding::fine(check, message)
        }
        PortStatus::OtherProcess(pid, name) => {
            Finding::bad(check, format!("{addr} is in use by {name} (process {pid})"), OTHER_PORT)
        }
        PortStatus::MaybeDaemon(pid) => {
            Finding::unseen(check, format!("{addr} is in use, possibly by cofferd (process {pid})"))
        }
        PortStatus::Taken => Finding::bad(
            check,
            format!("{addr} is in use, but cofferd is not running"),
            format!("find the process with: ss -ltnp 'sport = :{}'; or {OTHER_PORT}", addr.port()),
        ),
        PortStatus::NoSuchAddress(error) => Finding::bad(
            check,
            format!("cannot listen on {addr}: {error}"),
            "set cofferd's --listen-addr to one of this machine's addresses",
        ),
    }
}

/// Checks the state directory for what would keep the daemon from starting.
pub(super) fn state_dir(path: &Path, entry: Result<FileInfo, ProbeError>) -> Finding {
    let check = "state";
    let name = path.display();
    let entry = match entry {
        Ok(entry) => entry,
        Err(ProbeError::NotFound) => {
            let message = format!("{name} does not exist yet; cofferd will create it");
            return Finding::fine(check, message);
        }
        Err(error) => return unchecked(check, error),
    };

    if entry.is_link {
        let hint = "set --state-dir to the real directory";
        return Finding::bad(check, format!("{name} is a symlink, which cofferd rejects"), hint);
    }
    let mode = entry.mode;
    if mode & GROUP_OR_OTHERS != 0 {
        let message =
            format!("{name} is accessible to other users ({mode:04o}), which cofferd rejects");
        return Finding::bad(check, message, format!("chmod 0700 {name}"));
    }
    // Root runs the usual daemon, and the current user may run a rootless one.
    if entry.uid != 0 && !entry.is_ours {
        let message = format!("{name} belongs to user {}", entry.uid);
        return Finding::bad(check, message, format!("chown root: {name}"));
    }

    Finding::fine(check, format!("{name}, {mode:04o}"))
}

/// Grades the daemon's socket by its mode, and by whether this user could connect to it.
pub(super) fn socket(
    path: &Path,
    entry: Result<FileInfo, ProbeError>,
    connected: Result<(), ProbeError>,
) -> Finding {
    let check = "socket";
    let name = path.display();
    let mode = match entry {
        Ok(entry) => entry.mode,
        Err(ProbeError::NotFound) => {
            return Finding::fine(check, format!("{name} does not exist; cofferd is not running"));
        }
        Err(error) => return unchecked(check, error),
    };

    if mode & OTHERS != 0 {
        let message = format!("any user can connect to {name} ({mode:04o})");
        let hint = "restart cofferd, which creates the socket with the right mode";
        return Finding::bad(check, message, hint);
    }

    match connected {
        Ok(()) => Finding::fine(check, format!("{name}, {mode:04o}, accepting connections")),
        Err(ProbeError::NotAllowed) => {
            let finding = Finding::unseen(check, format!("this user cannot access {name}"));
            Finding { hint: SOCKET_USERS.to_owned(), ..finding }
        }
        Err(ProbeError::NotFound | ProbeError::Failed(_)) => Finding::bad(
            check,
            format!("cannot connect to {name}"),
            "start cofferd with 'systemctl start coffer', then check its log",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Grade;
    use super::*;

    #[track_caller]
    fn assert_finding(finding: Finding, grade: Grade, text: &str) {
        assert_eq!(finding.grade, grade, "{finding:?}");
        assert!(finding.message.contains(text), "{finding:?}");
        assert_eq!(
            finding.hint.is_empty(),
            grade == Grade::Fine,
            "expected a hint exactly when there is a problem: {finding:?}"
        );
    }

    #[test]
    fn grades_kernel_version() {
        for (release, grade) in [
            ("6.15.0", Grade::Fine),
            ("6.18.44-generic", Grade::Fine),
            ("7.0", Grade::Fine),
            ("6.8.0-40-generic", Grade::Fine),
            ("5.10.0-37-cloud-amd64", Grade::Fine),
            ("5.4.0", Grade::Poor),
            ("strange", Grade::Poor),
        ] {
            assert_finding(kernel(release), grade, release);
        }
        assert_finding(kernel("6.1.0"), Grade::Fine, "a read in progress can fail once");
    }

    #[test]
    fn grades_resource_limits() {
        let limit = |value| Limit { value, is_daemons: true };
        assert_finding(locked_memory((limit(None), false)), Grade::Fine, "unlimited");
        assert_finding(locked_memory((limit(Some(8 << 20)), true)), Grade::Fine, "root");
        assert_finding(
            locked_memory((limit(Some(8 << 20)), false)),
            Grade::Poor,
            "8192 KiB for cofferd",
        );
        assert_finding(locked_memory((limit(Some(128 << 20)), false)), Grade::Fine, "128 MiB");
        assert_finding(descriptors(limit(Some(1_024))), Grade::Poor, "1024 for cofferd");
        assert_finding(
            descriptors(Limit { value: Some(65_536), is_daemons: false }),
            Grade::Fine,
            "shell",
        );
        assert_finding(swap(Some(&[])), Grade::Fine, "none");
        assert_finding(swap(Some(&["/dev/sda2".to_owned()])), Grade::Poor, "/dev/sda2");
        assert_finding(swap(None), Grade::Unseen, "/proc/swaps");
        assert_finding(user_namespaces(0), Grade::Poor, "cannot create");
        assert_finding(user_namespaces(9), Grade::Fine, "can create");
        assert_finding(core_dumps(Some("|/usr/lib/x")), Grade::Fine, "program");
    }

    #[test]
    fn unsynchronized_or_implausible_clock_is_reported() {
        let now = CLOCK_MIN_SECS + 1;
        assert_finding(clock((Some(true), now)), Grade::Fine, "synchronized");
        assert_finding(clock((Some(false), now)), Grade::Poor, "not synchronized");
        assert_finding(clock((None, now)), Grade::Unseen, "does not report");
        assert_finding(clock((Some(true), 86_400)), Grade::Bad, "far in the past");
    }

    #[test]
    fn grades_disk_space_type_and_latency() {
        assert_finding(space(Ok(1 << 40)), Grade::Fine, "MiB free");
        assert_finding(space(Ok(500 << 20)), Grade::Poor, "500 MiB");
        assert_finding(space(Ok(1 << 20)), Grade::Bad, "writes are refused");
        assert_finding(space(Err(ProbeError::NotAllowed)), Grade::Unseen, "permission denied");
        for (kind, grade) in [
            ("ext4", Grade::Fine),
            ("tmpfs", Grade::Bad),
            ("nfs4", Grade::Poor),
            ("fuse.sshfs", Grade::Poor),
            ("overlay", Grade::Poor),
        ] {
            assert_finding(file_system(Some(kind)), grade, kind);
        }
        let latency = |ms| {
            let latency = Duration::from_millis(ms);
            Ok(FlushLatency { median: latency, longest: latency, has_hung: ms >= 5_000 })
        };
        assert_finding(flush(latency(1)), Grade::Fine, "1.0ms");
        assert_finding(flush(latency(30)), Grade::Poor, "30.0ms");
        assert_finding(flush(latency(900)), Grade::Bad, "900.0ms");
        assert_finding(flush(latency(5_000)), Grade::Bad, "the disk is not responding");
    }

    #[test]
    fn grades_port_state_directory_and_socket() {
        let addr = "0.0.0.0:2377".parse().unwrap();
        assert_finding(port(PortStatus::Free, addr), Grade::Fine, "free");
        assert_finding(port(PortStatus::Daemon(7), addr), Grade::Fine, "cofferd (process 7)");
        assert_finding(port(PortStatus::Taken, addr), Grade::Bad, "cofferd is not running");
        let dockerd = PortStatus::OtherProcess(8, "dockerd".to_owned());
        assert_finding(port(dockerd, addr), Grade::Fine, "use 2378");
        let other = PortStatus::OtherProcess(8, "nginx".to_owned());
        assert_finding(port(other, addr), Grade::Bad, "is in use by nginx (process 8)");
        assert_finding(
            port(PortStatus::MaybeDaemon(7), addr),
            Grade::Unseen,
            "possibly by cofferd",
        );
        assert_finding(
            port(PortStatus::NoSuchAddress("x".into()), addr),
            Grade::Bad,
            "cannot listen",
        );
        let path = Path::new("/p");
        let entry = |mode, uid, is_ours| Ok(FileInfo { mode, uid, is_link: false, is_ours });
        assert_finding(state_dir(path, entry(0o700, 0, true)), Grade::Fine, "/p, 0700");
        assert_finding(
            state_dir(path, entry(0o750, 0, true)),
            Grade::Bad,
            "accessible to other users (0750)",
        );
        assert_finding(state_dir(path, entry(0o700, 33, false)), Grade::Bad, "user 33");
        assert_finding(
            state_dir(path, Err(ProbeError::NotFound)),
            Grade::Fine,
            "does not exist yet",
        );
        assert_finding(
            state_dir(path, Err(ProbeError::NotAllowed)),
            Grade::Unseen,
            "permission denied",
        );
        let link = FileInfo { mode: 0o777, uid: 0, is_link: true, is_ours: true };
        assert_finding(state_dir(path, Ok(link)), Grade::Bad, "a symlink");
        assert_finding(
            socket(path, entry(0o660, 0, true), Ok(())),
            Grade::Fine,
            "accepting connections",
        );
        assert_finding(socket(path, entry(0o666, 0, true), Ok(())), Grade::Bad, "any user");
        assert_finding(
            socket(path, entry(0o660, 0, true), Err(ProbeError::NotAllowed)),
            Grade::Unseen,
            "cannot access",
        );
        let failed = Err(ProbeError::Failed("refused".into()));
        assert_finding(socket(path, entry(0o600, 0, true), failed), Grade::Bad, "cannot connect");
        assert_finding(
            socket(path, Err(ProbeError::NotFound), Ok(())),
            Grade::Fine,
            "does not exist",
        );
    }
}
