//! Turns probe results into grades and hints. Does no I/O.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use super::Finding;
use super::flushes::{Flushes, PATIENCE};
use super::look::{Entry, Hidden, Limit, Port};

/// The oldest supported kernel.
const KERNEL_OLDEST: (u32, u32) = (5, 10);
/// The first kernel that resends FUSE requests. This is only advice: the daemon probes for it.
const KERNEL_RESENDS: (u32, u32) = (6, 9);
/// The most memory that the daemon locks for keys and delivered values.
const LOCKED_BYTES: u64 = 64 << 20;
/// Enough file descriptors for node connections, socket connections and files.
const DESCRIPTORS: u64 = 16_384;
/// The free space below which the daemon rejects writes.
const SPACE_RESERVE: u64 = 160 << 20;
/// Enough space for a small cluster's Raft log, audit log and two snapshots.
const SPACE_ENOUGH: u64 = 1 << 30;
/// The start of 2025. A clock that reads earlier than this must be wrong.
const CLOCK_LEAST_SECS: i64 = 1_735_689_600;
const FLUSH_SLOW: Duration = Duration::from_millis(20);
const FLUSH_BAD: Duration = Duration::from_millis(500);

const OTHER_PORT: &str = "start cofferd with another port, as in --listen-addr 0.0.0.0:2378";

/// Parses the major and minor version from a kernel release.
fn version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

pub(super) fn kernel(release: &str) -> Finding {
    const ADVICE: &str = "use Linux 5.10 or newer";
    let what = "kernel";
    match version(release) {
        Some(version) if version >= KERNEL_RESENDS => Finding::fine(what, release),
        Some(version) if version >= KERNEL_OLDEST => Finding::fine(
            what,
            format!(
                "{release}: before 6.9, a read in progress can fail once when cofferd restarts"
            ),
        ),
        Some(_) => Finding::poor(what, format!("{release}: tasks may not start"), ADVICE),
        None => Finding::poor(what, format!("{release}: unknown version"), ADVICE),
    }
}

pub(super) fn fuse(opened: Result<(), Hidden>) -> Finding {
    let what = "FUSE";
    match opened {
        Ok(()) => Finding::fine(what, "/dev/fuse is accessible"),
        Err(Hidden::NotAllowed) => Finding::poor(
            what,
            "this user cannot open /dev/fuse",
            "root should be able to; for a rootless daemon, run: chmod 0666 /dev/fuse",
        ),
        Err(Hidden::NotThere) => Finding::poor(
            what,
            "/dev/fuse is missing, so secrets are delivered as in-memory files",
            "run 'modprobe fuse'; in a container, pass the device through",
        ),
        Err(Hidden::Failed(error)) => Finding::poor(
            what,
            format!("cannot open /dev/fuse: {error}"),
            "run 'modprobe fuse'; in a container, pass the device through",
        ),
    }
}

/// Grades user namespace support, which is checked only for non-root users.
pub(super) fn user_namespaces(allowed: u64) -> Finding {
    let what = "namespaces";
    if allowed > 0 {
        return Finding::fine(what, "this user can create user namespaces, so cofferd --rootless will work");
    }
    Finding::poor(
        what,
        "this user cannot create user namespaces, which cofferd --rootless needs",
        "run cofferd as root, or check these sysctls: user.max_user_namespaces, kernel.unprivileged_userns_clone, kernel.apparmor_restrict_unprivileged_userns",
    )
}

fn whose(limit: Limit) -> &'static str {
    if limit.is_daemons { "cofferd" } else { "this shell" }
}

pub(super) fn locked_memory((limit, is_root): (Limit, bool)) -> Finding {
    let what = "locked memory";
    match limit.value {
        None => Finding::fine(what, format!("unlimited for {}", whose(limit))),
        Some(bytes) if is_root => {
            Finding::fine(what, format!("{} KiB (does not apply to root)", bytes >> 10))
        }
        Some(bytes) if bytes >= LOCKED_BYTES => {
            Finding::fine(what, format!("{} MiB for {}", bytes >> 20, whose(limit)))
        }
        Some(bytes) => Finding::poor(
            what,
            format!(
                "{} KiB for {}: anything beyond that may be swapped to disk",
                bytes >> 10,
                whose(limit)
            ),
            "set LimitMEMLOCK=infinity in the unit, raise ulimit -l, or disable swap",
        ),
    }
}

pub(super) fn descriptors(limit: Limit) -> Finding {
    let what = "descriptors";
    match limit.value {
        Some(count) if count < DESCRIPTORS => Finding::poor(
            what,
            format!("{count} for {}: too few for the maximum number of connections", whose(limit)),
            "set LimitNOFILE=65536 in the unit, or raise ulimit -n",
        ),
        Some(count) => Finding::fine(what, format!("{count} for {}", whose(limit))),
        None => Finding::fine(what, "unlimited"),
    }
}

pub(super) fn swap(places: Option<&[String]>) -> Finding {
    let what = "swap";
    match places {
        None => Finding::unseen(what, "cannot read /proc/swaps"),
        Some([]) => Finding::fine(what, "none"),
        Some(places) => Finding::poor(
            what,
            format!("{}: keys are locked in memory, but copies made by libraries can be swapped", places.join(", ")),
            "disable swap with swapoff, or use an encrypted swap device",
        ),
    }
}

pub(super) fn core_dumps(pattern: Option<&str>) -> Finding {
    let what = "core dumps";
    match pattern {
        None => Finding::unseen(what, "cannot read /proc/sys/kernel/core_pattern"),
        Some(pattern) if pattern.starts_with('|') => {
            Finding::fine(what, "piped to a program, but disabled for cofferd")
        }
        Some(_) => Finding::fine(what, "disabled for cofferd"),
    }
}

pub(super) fn clock((is_kept, now_secs): (Option<bool>, i64)) -> Finding {
    let (what, cure) = ("clock", "run chrony or systemd-timesyncd: timedatectl set-ntp true");
    if now_secs < CLOCK_LEAST_SECS {
        let found = format!("the clock is far in the past ({now_secs} s since 1970)");
        return Finding::bad(what, found, cure);
    }
    match is_kept {
        Some(true) => Finding::fine(what, "synchronized"),
        Some(false) => Finding::poor(what, "the clock is not synchronized", cure),
        None => Finding::unseen(what, "the kernel does not report whether the clock is synchronized"),
    }
}

fn hidden(what: &'static str, why: Hidden) -> Finding {
    match why {
        Hidden::NotAllowed => Finding::unseen(what, "permission denied"),
        Hidden::NotThere => Finding::unseen(what, "not found"),
        Hidden::Failed(error) => Finding::unseen(what, error),
    }
}

pub(super) fn space(free: Result<u64, Hidden>) -> Finding {
    let (what, cure) = ("disk space", "free up space, or move the state directory to a dedicated disk");
    match free {
        Err(why) => hidden(what, why),
        Ok(free) if free < SPACE_RESERVE => Finding::bad(
            what,
            format!(
                "{} MiB free: below {} MiB writes are refused",
                free >> 20,
                SPACE_RESERVE >> 20
            ),
            cure,
        ),
        Ok(free) if free < SPACE_ENOUGH => {
            Finding::poor(what, format!("{} MiB free", free >> 20), cure)
        }
        Ok(free) => Finding::fine(what, format!("{} MiB free", free >> 20)),
    }
}

pub(super) fn file_system(kind: Option<&str>) -> Finding {
    let what = "file system";
    let cure = "put the state directory on a local disk (ext4, xfs or btrfs)";
    match kind {
        None => Finding::unseen(what, "unknown type"),
        Some(kind @ ("tmpfs" | "ramfs" | "devtmpfs")) => {
            Finding::bad(what, format!("{kind}: all data is lost on reboot"), cure)
        }
        Some(kind)
            if ["nfs", "cifs", "smb", "9p", "fuse"].iter().any(|net| kind.starts_with(net)) =>
        {
            let found =
                format!("{kind}: flushes are not guaranteed to reach a disk");
            Finding::poor(what, found, cure)
        }
        Some("overlay") => {
            Finding::poor(what, "overlay: data is lost when the container is removed", cure)
        }
        Some(kind) => Finding::fine(what, kind),
    }
}

pub(super) fn flush(took: Result<Flushes, Hidden>) -> Finding {
    let (what, cure) = ("flush", "every write waits for a flush; use a dedicated disk, ideally an SSD");
    let Flushes { half, longest } = match took {
        Err(why) => return hidden(what, why),
        Ok(took) => took,
    };
    if longest >= PATIENCE {
        return Finding::bad(
            what,
            format!("no flush completed within {} s: the disk is not responding", PATIENCE.as_secs()),
            "check dmesg for disk errors; cofferd will also block on this disk",
        );
    }
    let found = format!("median latency {half:.1?}, maximum {longest:.1?}");
    if half >= FLUSH_BAD {
        Finding::bad(what, found, cure)
    } else if half >= FLUSH_SLOW {
        Finding::poor(what, found, cure)
    } else {
        Finding::fine(what, found)
    }
}

pub(super) fn port(port: Port, addr: SocketAddr) -> Finding {
    let what = "node port";
    match port {
        Port::Free => Finding::fine(what, format!("{addr} is free")),
        Port::Daemons(pid) => {
            Finding::fine(what, format!("{addr} belongs to cofferd (process {pid})"))
        }
        Port::Others(_, name) if name == "dockerd" && addr.to_string() == "0.0.0.0:2377" => {
            Finding::fine(what, "Docker Swarm is using port 2377, so swarm init and join use 2378")
        }
        Port::Others(pid, name) => {
            Finding::bad(what, format!("{addr} is in use by {name} (process {pid})"), OTHER_PORT)
        }
        Port::PerhapsDaemons(pid) => {
            Finding::unseen(what, format!("{addr} is in use, possibly by cofferd (process {pid})"))
        }
        Port::Taken => Finding::bad(
            what,
            format!("{addr} is in use, but cofferd is not running"),
            format!("find the process with: ss -ltnp 'sport = :{}'; or {OTHER_PORT}", addr.port()),
        ),
        Port::NoSuchAddress(error) => Finding::bad(
            what,
            format!("cannot listen on {addr}: {error}"),
            "set cofferd's --listen-addr to one of this machine's addresses",
        ),
    }
}

pub(super) fn state_dir(path: &Path, entry: Result<Entry, Hidden>) -> Finding {
    let (what, name) = ("state", path.display());
    let entry = match entry {
        Ok(entry) => entry,
        Err(Hidden::NotThere) => {
            return Finding::fine(what, format!("{name} does not exist yet; cofferd will create it"));
        }
        Err(why) => return hidden(what, why),
    };
    if entry.is_link {
        let cure = "set --state-dir to the real directory";
        return Finding::bad(what, format!("{name} is a symlink, which cofferd rejects"), cure);
    }
    if entry.mode & 0o077 != 0 {
        let found = format!("{name} is accessible to other users ({:04o}), which cofferd rejects", entry.mode);
        return Finding::bad(what, found, format!("chmod 0700 {name}"));
    }
    if entry.uid != 0 && !entry.is_own {
        let found = format!("{name} belongs to user {}", entry.uid);
        return Finding::bad(what, found, format!("chown root: {name}"));
    }
    Finding::fine(what, format!("{name}, {:04o}", entry.mode))
}

pub(super) fn socket(
    path: &Path,
    entry: Result<Entry, Hidden>,
    connected: Result<(), Hidden>,
) -> Finding {
    let (what, name) = ("socket", path.display());
    let entry = match entry {
        Ok(entry) => entry,
        Err(Hidden::NotThere) => {
            return Finding::fine(what, format!("{name} does not exist; cofferd is not running"));
        }
        Err(why) => return hidden(what, why),
    };
    if entry.mode & 0o007 != 0 {
        let found = format!("any user can connect to {name} ({:04o})", entry.mode);
        return Finding::bad(
            what,
            found,
            format!("run 'chmod o= {name}'; anyone who can connect can control the cluster"),
        );
    }
    match connected {
        Ok(()) => Finding::fine(what, format!("{name}, {:04o}, accepting connections", entry.mode)),
        Err(Hidden::NotAllowed) => Finding {
            cure: "only root and the coffer group can connect, since the socket controls the cluster".to_owned(),
            ..Finding::unseen(what, format!("this user cannot access {name}"))
        },
        Err(Hidden::NotThere | Hidden::Failed(_)) => Finding::bad(
            what,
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
    fn judged(finding: Finding, grade: Grade, text: &str) {
        assert_eq!(finding.grade, grade, "{finding:?}");
        assert!(finding.found.contains(text), "{finding:?}");
        assert_eq!(
            finding.cure.is_empty(),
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
            judged(kernel(release), grade, release);
        }
        judged(kernel("6.1.0"), Grade::Fine, "a read in progress can fail once");
    }

    #[test]
    fn grades_resource_limits() {
        let limit = |value| Limit { value, is_daemons: true };
        judged(locked_memory((limit(None), false)), Grade::Fine, "unlimited");
        judged(locked_memory((limit(Some(8 << 20)), true)), Grade::Fine, "root");
        judged(locked_memory((limit(Some(8 << 20)), false)), Grade::Poor, "8192 KiB for cofferd");
        judged(locked_memory((limit(Some(128 << 20)), false)), Grade::Fine, "128 MiB");
        judged(descriptors(limit(Some(1_024))), Grade::Poor, "1024 for cofferd");
        judged(descriptors(Limit { value: Some(65_536), is_daemons: false }), Grade::Fine, "shell");
        judged(swap(Some(&[])), Grade::Fine, "none");
        judged(swap(Some(&["/dev/sda2".to_owned()])), Grade::Poor, "/dev/sda2");
        judged(swap(None), Grade::Unseen, "/proc/swaps");
        judged(user_namespaces(0), Grade::Poor, "cannot create");
        judged(user_namespaces(9), Grade::Fine, "can create");
        judged(core_dumps(Some("|/usr/lib/x")), Grade::Fine, "program");
    }

    #[test]
    fn grades_clock_sync_and_plausibility() {
        let now = CLOCK_LEAST_SECS + 1;
        judged(clock((Some(true), now)), Grade::Fine, "synchronized");
        judged(clock((Some(false), now)), Grade::Poor, "not synchronized");
        judged(clock((None, now)), Grade::Unseen, "does not report");
        judged(clock((Some(true), 86_400)), Grade::Bad, "far in the past");
    }

    #[test]
    fn grades_disk_space_type_and_latency() {
        judged(space(Ok(1 << 40)), Grade::Fine, "MiB free");
        judged(space(Ok(500 << 20)), Grade::Poor, "500 MiB");
        judged(space(Ok(1 << 20)), Grade::Bad, "writes are refused");
        judged(space(Err(Hidden::NotAllowed)), Grade::Unseen, "permission denied");
        for (kind, grade) in [
            ("ext4", Grade::Fine),
            ("tmpfs", Grade::Bad),
            ("nfs4", Grade::Poor),
            ("fuse.sshfs", Grade::Poor),
            ("overlay", Grade::Poor),
        ] {
            judged(file_system(Some(kind)), grade, kind);
        }
        let took = |ms| {
            let took = Duration::from_millis(ms);
            Ok(Flushes { half: took, longest: took })
        };
        judged(flush(took(1)), Grade::Fine, "1.0ms");
        judged(flush(took(30)), Grade::Poor, "30.0ms");
        judged(flush(took(900)), Grade::Bad, "900.0ms");
        judged(flush(took(5_000)), Grade::Bad, "the disk is not responding");
    }

    #[test]
    fn grades_port_state_directory_and_socket() {
        let addr = "0.0.0.0:2377".parse().unwrap();
        judged(port(Port::Free, addr), Grade::Fine, "free");
        judged(port(Port::Daemons(7), addr), Grade::Fine, "cofferd (process 7)");
        judged(port(Port::Taken, addr), Grade::Bad, "cofferd is not running");
        let dockerd = Port::Others(8, "dockerd".to_owned());
        judged(port(dockerd, addr), Grade::Fine, "use 2378");
        let other = Port::Others(8, "nginx".to_owned());
        judged(port(other, addr), Grade::Bad, "is in use by nginx (process 8)");
        judged(port(Port::PerhapsDaemons(7), addr), Grade::Unseen, "possibly by cofferd");
        judged(port(Port::NoSuchAddress("x".into()), addr), Grade::Bad, "cannot listen");
        let path = Path::new("/p");
        let entry = |mode, uid, is_own| Ok(Entry { mode, uid, is_link: false, is_own });
        judged(state_dir(path, entry(0o700, 0, true)), Grade::Fine, "/p, 0700");
        judged(state_dir(path, entry(0o750, 0, true)), Grade::Bad, "accessible to other users (0750)");
        judged(state_dir(path, entry(0o700, 33, false)), Grade::Bad, "user 33");
        judged(state_dir(path, Err(Hidden::NotThere)), Grade::Fine, "does not exist yet");
        judged(state_dir(path, Err(Hidden::NotAllowed)), Grade::Unseen, "permission denied");
        let link = Entry { mode: 0o777, uid: 0, is_link: true, is_own: true };
        judged(state_dir(path, Ok(link)), Grade::Bad, "a symlink");
        judged(socket(path, entry(0o660, 0, true), Ok(())), Grade::Fine, "accepting connections");
        judged(socket(path, entry(0o666, 0, true), Ok(())), Grade::Bad, "any user");
        judged(
            socket(path, entry(0o660, 0, true), Err(Hidden::NotAllowed)),
            Grade::Unseen,
            "cannot access",
        );
        let failed = Err(Hidden::Failed("refused".into()));
        judged(socket(path, entry(0o600, 0, true), failed), Grade::Bad, "cannot connect");
        judged(socket(path, Err(Hidden::NotThere), Ok(())), Grade::Fine, "does not exist");
    }
}
