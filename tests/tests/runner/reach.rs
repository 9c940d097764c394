//! Tests task isolation: what a task can see and access, and that it cannot remove its mounts.

use std::io::Write;
use std::process::Command;

use coffer_runner::{LaunchSpec, TaskExit, launch};
use tokio::io::AsyncReadExt;

use crate::cases::cases;
use crate::fixture::{
    BASE, Case, DYNAMIC, GID, REFUSED, ROOT, SECRET, UID, program, run_task, secrets, shell, spec,
    start, task_stdout, unique_sleep_duration, unresponsive_mount,
};
use crate::inspect::field;

pub(crate) const CASES: &[(&str, Case)] = cases![
    dynamic_user_has_no_privileges,
    namespace_root_is_unprivileged_on_the_host,
    run_contains_only_secrets,
    secrets_cannot_be_unmounted_or_written,
    setup_does_not_access_the_secrets_mount,
    resolv_conf_under_run_is_kept,
    task_sees_only_its_own_processes,
    task_cannot_reach_its_init_process,
    temporary_directories_are_private,
    hidden_directories_are_empty,
    task_mounts_are_not_visible_on_the_host,
];

async fn dynamic_user_has_no_privileges() {
    let status = task_stdout(spec(DYNAMIC, &["cat", "/proc/self/status"])).await;
    for set in ["CapInh", "CapPrm", "CapEff", "CapBnd", "CapAmb"] {
        assert_eq!(field(&status, set), "0000000000000000", "{set}");
    }
    let ids = |id: u32| [id; 4].map(|id| id.to_string()).join("\t");
    assert_eq!(field(&status, "Uid"), ids(UID));
    assert_eq!(field(&status, "Gid"), ids(GID));
    assert_eq!(field(&status, "Groups"), "");
    assert_eq!(field(&status, "NoNewPrivs"), "1");
}

async fn namespace_root_is_unprivileged_on_the_host() {
    let mut task = start(&shell(ROOT, "cat /proc/self/status; exec sleep 1000")).await.unwrap();
    let mut output = task.take_output().unwrap().stdout;
    let mut bytes = vec![0; 4096];
    let count = output.read(&mut bytes).await.unwrap();
    let status = String::from_utf8_lossy(&bytes[..count]).into_owned();
    assert_eq!(field(&status, "Uid"), "0\t0\t0\t0");
    assert_eq!(field(&status, "Gid"), "0\t0\t0\t0");
    assert_eq!(field(&status, "Groups"), "");
    for set in ["CapPrm", "CapEff", "CapBnd"] {
        assert_eq!(field(&status, set), "00000000000000fb", "{set}");
    }
    let init = std::fs::read_to_string(format!("/proc/{}/status", task.init_pid())).unwrap();
    assert!(field(&init, "Uid").starts_with(&BASE.to_string()), "{init}");
    assert_eq!(field(&init, "NoNewPrivs"), "1");
    let script = "stat -c %u /run/secrets/s; setpriv --reuid 5 --regid 5 --clear-groups id -u";
    assert_eq!(task_stdout(shell(ROOT, script)).await, "0\n5\n");
}

// Covers case 4 in docs/attacks.md.
async fn run_contains_only_secrets() {
    // The host's mounts under /run still appear in the mount table, although the task cannot reach
    // them. Filter them out by device number.
    let device = |line: &str| line.split(' ').nth(2).map(str::to_owned);
    let mountinfo = std::fs::read_to_string("/proc/self/mountinfo").unwrap();
    let host_devices: Vec<_> = mountinfo.lines().map(device).collect();
    for user in [DYNAMIC, ROOT] {
        let out = task_stdout(shell(user, "ls -A /run /run/secrets; cat /run/secrets/s")).await;
        assert_eq!(out, format!("/run:\nsecrets\n\n/run/secrets:\ns\n{SECRET}"));
        let mounts = task_stdout(shell(user, "grep ' /run' /proc/self/mountinfo")).await;
        let task_mounts: Vec<_> =
            mounts.lines().filter(|line| !host_devices.contains(&device(line))).collect();
        for line in &task_mounts {
            let options = line.split(' ').nth(5).unwrap();
            assert!(options.starts_with("ro,nosuid,nodev,noexec"), "{line}");
        }
        assert_eq!(task_mounts.len(), 2, "{mounts}");
    }
}

// Covers case D14 in docs/attacks.md.
async fn secrets_cannot_be_unmounted_or_written() {
    let attempts = [
        "umount /run/secrets",
        "umount -l /run/secrets",
        "umount /run",
        "umount /proc",
        "mount -o remount,rw /run/secrets",
        "mount -o remount,bind,rw /run/secrets",
        "mount -t tmpfs none /run/secrets",
        "mount --bind /tmp /run/secrets",
        "touch /run/x",
        "touch /run/secrets/x",
        "echo x >> /run/secrets/s",
        "chmod 777 /run/secrets/s",
        "rm -f /run/secrets/s",
    ];
    for user in [DYNAMIC, ROOT] {
        for attempt in attempts {
            let finished = run_task(shell(user, attempt)).await;
            assert!(!matches!(finished.exit, TaskExit::Exited(0 | 127)), "{user:?} {attempt}");
        }
        assert_eq!(task_stdout(spec(user, &[program(), "attack"])).await, REFUSED);
    }
}

async fn setup_does_not_access_the_secrets_mount() {
    let (mount, device) = unresponsive_mount().expect("FUSE should be available");
    let prepared = launch(&shell(DYNAMIC, "exit 9"), mount).await.unwrap();
    let mut task = prepared.start().await.unwrap();
    assert_eq!(task.wait().await, TaskExit::Exited(9));
    drop(device);
}

async fn resolv_conf_under_run_is_kept() {
    let script = "mount -t tmpfs none /mnt && cp -a /etc /mnt && mount -t tmpfs none /run \
                  && mkdir -p /run/names/below && echo resolver > /run/names/below/file \
                  && ln -sf ../run/names/below/file /mnt/etc/resolv.conf \
                  && mount --bind /mnt/etc /etc && exec $0 resolver";
    let program = std::env::current_exe().unwrap();
    let output = Command::new("unshare")
        .args(["--mount", "sh", "-c", script])
        .arg(&program)
        .output()
        .unwrap();
    println!("{}", String::from_utf8_lossy(&output.stdout));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

pub(crate) const RESOLVER: &[(&str, Case)] = cases![resolv_conf_is_present_and_read_only];

async fn resolv_conf_is_present_and_read_only() {
    let script =
        "cat /etc/resolv.conf; find /run | sort; (echo x >> /run/names/below/file) 2> /dev/null";
    for user in [DYNAMIC, ROOT] {
        let finished = run_task(shell(user, script)).await;
        let resolver_paths = "/run\n/run/names\n/run/names/below\n/run/names/below/file\n";
        let secrets = "/run/secrets\n/run/secrets/s\n";
        assert_eq!(finished.out, format!("resolver\n{resolver_paths}{secrets}"));
        assert_ne!(finished.exit, TaskExit::Exited(0));
    }
}

async fn task_sees_only_its_own_processes() {
    let out =
        task_stdout(shell(DYNAMIC, "ls /proc > /tmp/p; grep -cE '^[0-9]+$' /tmp/p; echo $$")).await;
    assert_eq!(out, "3\n2\n", "expected init, the shell and ls");
    for kind in ["pid", "mnt", "ipc"] {
        let host_ns = std::fs::read_link(format!("/proc/self/ns/{kind}")).unwrap();
        let task_ns =
            task_stdout(spec(DYNAMIC, &["readlink", &format!("/proc/self/ns/{kind}")])).await;
        assert_ne!(task_ns.trim_end(), host_ns.to_str().unwrap(), "{kind}");
    }
    let prepared = launch(&spec(DYNAMIC, &["true"]), secrets(DYNAMIC)).await.unwrap();
    let path = format!("/proc/{}/ns/pid", prepared.init_pid());
    let init_ns = std::fs::read_link(path).unwrap();
    assert_ne!(init_ns, std::fs::read_link("/proc/self/ns/pid").unwrap());
    drop(prepared);
}

// Covers case 37 in docs/attacks.md.
async fn task_cannot_reach_its_init_process() {
    for user in [DYNAMIC, ROOT] {
        let out = task_stdout(shell(user, "kill -9 1; sleep 0.05; kill -TERM 1; echo here")).await;
        assert_eq!(out, "here\n");
        for file in ["environ", "maps", "exe", "fd/0", "mem", "root/etc/passwd"] {
            let finished = run_task(shell(user, &format!("head -c1 /proc/1/{file}"))).await;
            assert_eq!(finished.exit, TaskExit::Exited(1), "{file}: {}", finished.err);
        }
    }
}

async fn temporary_directories_are_private() {
    for dir in ["/tmp", "/var/tmp", "/dev/shm"] {
        let marker = format!("{dir}/coffer-runner-{}", unique_sleep_duration());
        std::fs::File::create(&marker).unwrap().write_all(b"host").unwrap();
        let script = format!("ls -A {dir}; echo x > {dir}/from-task; cat {dir}/from-task");
        assert_eq!(task_stdout(shell(DYNAMIC, &script)).await, "x\n", "{dir}");
        std::fs::remove_file(&marker).unwrap();
        assert!(!std::path::Path::new(dir).join("from-task").exists());
    }
    assert_eq!(task_stdout(shell(DYNAMIC, "ls -A /dev/pts")).await, "ptmx\n");
    assert_eq!(task_stdout(shell(DYNAMIC, "echo x > /dev/null; ls /sys > /dev/null")).await, "");
    let finished = run_task(shell(DYNAMIC, "head -c 100m /dev/zero > /tmp/full")).await;
    assert_eq!(finished.exit, TaskExit::Exited(1), "{}", finished.err);
}

async fn hidden_directories_are_empty() {
    let directory = std::path::PathBuf::from(format!("{}-hidden", program()));
    std::fs::create_dir_all(directory.join("below")).unwrap();

    let script = format!("ls -A {0}; touch {0}/x 2>&1 || echo refused", directory.display());
    let hide = vec![directory.clone()];
    let out = task_stdout(LaunchSpec { hide: hide.clone(), ..shell(ROOT, &script) }).await;
    assert!(out.contains("Read-only") && out.ends_with("refused\n"), "{out}");

    for user in [DYNAMIC, ROOT] {
        let attack = spec(user, &[program(), "attack", directory.to_str().unwrap()]);
        let out = task_stdout(LaunchSpec { hide: hide.clone(), ..attack }).await;
        assert_eq!(out, format!("{REFUSED}umount {}: 22\n", directory.display()));
    }

    std::fs::remove_dir_all(&directory).unwrap();
    let result =
        start(&LaunchSpec { hide: vec![directory.clone()], ..shell(DYNAMIC, "true") }).await;
    let text = result.err().unwrap().to_string();
    let expected = format!(
        "hiding a directory: {}: No such file or directory (os error 2)",
        directory.display()
    );
    assert_eq!(text, expected);
}

async fn task_mounts_are_not_visible_on_the_host() {
    let before = coffer_tests::processes::mounts();
    let task = start(&spec(DYNAMIC, &["sleep", "1000"])).await.unwrap();
    assert_eq!(coffer_tests::processes::mounts(), before);
    drop(task);
}
