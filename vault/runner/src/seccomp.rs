//! The seccomp filter for tasks, which allows roughly what Docker allows a container without
//! capabilities. System calls newer than this list, and all calls for another architecture, fail
//! with `ENOSYS`.

use libc::{c_int, c_long, sock_filter};

/// The kernel's `AUDIT_ARCH_*` value for the target architecture.
const ARCH: Option<u32> = if cfg!(target_arch = "x86_64") {
    Some(0xc000_003e)
} else if cfg!(target_arch = "aarch64") {
    Some(0xc000_00b7)
} else {
    None
};

/// The newest system call that has been reviewed: `removexattrat`, from Linux 6.13. New calls have
/// the same number on all architectures.
const NEWEST_CALL: c_long = 466;

/// System calls that fail with `EPERM`. The kernel would reject most of them anyway, but only after
/// running more of its code.
const REFUSED: &[c_long] = &[
    // Namespaces and mounts.
    libc::SYS_unshare,
    libc::SYS_setns,
    libc::SYS_mount,
    libc::SYS_umount2,
    libc::SYS_pivot_root,
    libc::SYS_chroot,
    libc::SYS_open_tree,
    libc::SYS_move_mount,
    libc::SYS_fsopen,
    libc::SYS_fsconfig,
    libc::SYS_fsmount,
    libc::SYS_fspick,
    libc::SYS_mount_setattr,
    libc::SYS_open_by_handle_at,
    // Large kernel subsystems that any user can reach and that have had many vulnerabilities.
    libc::SYS_bpf,
    libc::SYS_perf_event_open,
    libc::SYS_userfaultfd,
    libc::SYS_io_uring_setup,
    libc::SYS_io_uring_enter,
    libc::SYS_io_uring_register,
    libc::SYS_add_key,
    libc::SYS_request_key,
    libc::SYS_keyctl,
    libc::SYS_fanotify_init,
    // Access to other processes, and memory placement.
    libc::SYS_kcmp,
    libc::SYS_pidfd_getfd,
    libc::SYS_process_madvise,
    libc::SYS_move_pages,
    libc::SYS_migrate_pages,
    libc::SYS_mbind,
    libc::SYS_set_mempolicy,
    libc::SYS_get_mempolicy,
    libc::SYS_set_mempolicy_home_node,
    // System administration.
    libc::SYS_syslog,
    libc::SYS_acct,
    libc::SYS_quotactl,
    libc::SYS_quotactl_fd,
    libc::SYS_swapon,
    libc::SYS_swapoff,
    libc::SYS_reboot,
    libc::SYS_kexec_load,
    libc::SYS_init_module,
    libc::SYS_finit_module,
    libc::SYS_delete_module,
    libc::SYS_settimeofday,
    libc::SYS_clock_settime,
    libc::SYS_sethostname,
    libc::SYS_setdomainname,
    libc::SYS_vhangup,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_kexec_file_load,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_iopl,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_ioperm,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_uselib,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_sysfs,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_ustat,
];

const NEW_NAMESPACES: c_int = libc::CLONE_NEWNS
    | libc::CLONE_NEWCGROUP
    | libc::CLONE_NEWUTS
    | libc::CLONE_NEWIPC
    | libc::CLONE_NEWUSER
    | libc::CLONE_NEWPID
    | libc::CLONE_NEWNET;

/// The allowed socket families. A task shares the host's network, where any other family would
/// expose more of the host or make the kernel load a module.
const FAMILIES: [c_int; 4] = [libc::AF_UNIX, libc::AF_INET, libc::AF_INET6, libc::AF_NETLINK];
/// The highest socket protocol number allowed. Higher numbers include MPTCP and SMC, whose TCP
/// connections bypass the hook that blocks the node port.
const PROTOCOL_MAX: c_long = 255;
/// The allowed `personality` arguments: `PER_LINUX`, `PER_LINUX32`, `UNAME26`, the last two
/// combined, and the value that queries the current setting.
const PERSONALITIES: [c_long; 5] = [0, 8, 0x2_0000, 0x2_0008, 0xffff_ffff];

/// Offsets into the kernel's `struct seccomp_data`. The argument offsets refer to the low 32 bits,
/// which is all the kernel uses of these arguments.
const NUMBER: c_long = 0;
const ARCHITECTURE: c_long = 4;
const FIRST_ARGUMENT: c_long = 16;
const THIRD_ARGUMENT: c_long = 32;

/// Returns whether the kernel supports seccomp and we have a filter for this architecture.
pub(super) fn is_available() -> bool {
    ARCH.is_some() && std::path::Path::new("/proc/sys/kernel/seccomp").exists()
}

/// Builds the filter. A call that does not match a rule falls through to the next.
pub(super) fn program() -> Vec<sock_filter> {
    let mut program = vec![load(ARCHITECTURE)];
    program.extend(unless(libc::BPF_JEQ, ARCH.unwrap_or(0), &[refuse(libc::ENOSYS)]));

    program.push(load(NUMBER));
    program.extend(when(libc::BPF_JGT, NEWEST_CALL, &[refuse(libc::ENOSYS)]));
    // `clone3` passes its flags in memory, which a filter cannot read. On `ENOSYS`, the C library
    // falls back to `clone`.
    program.extend(when_equal(libc::SYS_clone3, &[refuse(libc::ENOSYS)]));
    program.extend(REFUSED.iter().flat_map(|call| when_equal(*call, &[refuse(libc::EPERM)])));

    // These rules load an argument in place of the call's number, so each must end in a verdict.
    program.extend(when_equal(libc::SYS_clone, &clone_rule()));
    program.extend(when_equal(libc::SYS_personality, &personality_rule()));
    program.extend(when_equal(libc::SYS_socket, &socket_rule()));
    program.extend(when_equal(libc::SYS_socketpair, &socket_rule()));

    program.push(allow());
    program
}

fn clone_rule() -> Vec<sock_filter> {
    let mut rule = vec![load(FIRST_ARGUMENT)];
    rule.extend(when(libc::BPF_JSET, NEW_NAMESPACES, &[refuse(libc::EPERM)]));
    rule.push(allow());
    rule
}

fn personality_rule() -> Vec<sock_filter> {
    let mut rule = vec![load(FIRST_ARGUMENT)];
    rule.extend(PERSONALITIES.into_iter().flat_map(|value| when_equal(value, &[allow()])));
    rule.push(refuse(libc::EPERM));
    rule
}

fn socket_rule() -> Vec<sock_filter> {
    let mut rule = vec![load(THIRD_ARGUMENT)];
    rule.extend(when(libc::BPF_JGT, PROTOCOL_MAX, &[refuse(libc::EPROTONOSUPPORT)]));
    rule.push(load(FIRST_ARGUMENT));
    rule.extend(FAMILIES.into_iter().flat_map(|family| when_equal(family, &[allow()])));
    rule.push(refuse(libc::EAFNOSUPPORT));
    rule
}

fn allow() -> sock_filter {
    instruction(libc::BPF_RET, libc::SECCOMP_RET_ALLOW)
}

fn instruction(code: u32, constant: impl Into<i64>) -> sock_filter {
    let code = code.try_into().expect("opcodes fit in 16 bits");
    let k = constant.into().try_into().expect("constants fit in 32 bits");
    sock_filter { code, jt: 0, jf: 0, k }
}

fn load(offset: c_long) -> sock_filter {
    instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, offset)
}

fn refuse(errno: c_int) -> sock_filter {
    instruction(libc::BPF_RET, libc::SECCOMP_RET_ERRNO | errno.cast_unsigned())
}

/// Runs `body` if the loaded value equals `value`.
fn when_equal(value: impl Into<i64>, body: &[sock_filter]) -> Vec<sock_filter> {
    when(libc::BPF_JEQ, value, body)
}

/// Runs `body` if the comparison of the loaded value with `value` is true.
fn when(comparison: u32, value: impl Into<i64>, body: &[sock_filter]) -> Vec<sock_filter> {
    let jf = body.len().try_into().expect("rules fit in an 8-bit jump");
    [&[sock_filter { jf, ..instruction(libc::BPF_JMP | comparison, value) }], body].concat()
}

/// Runs `body` if the comparison of the loaded value with `value` is false.
fn unless(comparison: u32, value: impl Into<i64>, body: &[sock_filter]) -> Vec<sock_filter> {
    let jt = body.len().try_into().expect("rules fit in an 8-bit jump");
    [&[sock_filter { jt, ..instruction(libc::BPF_JMP | comparison, value) }], body].concat()
}
