//! The system calls that a task may make: about what Docker allows a container without capabilities. Calls that are newer than this
//! list, and all calls of another architecture, fail as on a kernel that lacks them.

use libc::{c_int, c_long, sock_filter};

/// The kernel's `AUDIT_ARCH_*` of this program.
const ARCH: Option<u32> = if cfg!(target_arch = "x86_64") {
    Some(0xc000_003e)
} else if cfg!(target_arch = "aarch64") {
    Some(0xc000_00b7)
} else {
    None
};

/// The last call that was looked at: `removexattrat` of Linux 6.13. New ones have one number on all architectures.
const NEWEST_CALL: c_long = 466;

/// Refused with `EPERM`. The kernel would refuse most of them, but only after it has run more of its code.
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
    // Large parts of the kernel that are open to every user, and have had many holes.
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
    // Other processes, and where memory lies.
    libc::SYS_kcmp,
    libc::SYS_pidfd_getfd,
    libc::SYS_process_madvise,
    libc::SYS_move_pages,
    libc::SYS_migrate_pages,
    libc::SYS_mbind,
    libc::SYS_set_mempolicy,
    libc::SYS_get_mempolicy,
    libc::SYS_set_mempolicy_home_node,
    // The machine.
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

/// A task has the host's network, where each other family leads somewhere, or makes the kernel load a module.
const FAMILIES: [c_int; 4] = [libc::AF_UNIX, libc::AF_INET, libc::AF_INET6, libc::AF_NETLINK];
/// Above it are MPTCP and SMC, which open connections of TCP past the hook that closes the node port.
const PROTOCOL_MAX: c_long = 255;
/// Linux, with 32 bits, with the version number of 2.6, with both; and the question which it is.
const PERSONALITIES: [c_long; 5] = [0, 8, 0x2_0000, 0x2_0008, 0xffff_ffff];

/// Offsets in the kernel's `struct seccomp_data`; of arguments their lower halves, which is all that the kernel reads of these.
const NUMBER: c_long = 0;
const ARCHITECTURE: c_long = 4;
const FIRST_ARGUMENT: c_long = 16;
const THIRD_ARGUMENT: c_long = 32;

/// Whether this kernel takes filters, and this program has one for it.
pub(super) fn is_available() -> bool {
    ARCH.is_some() && std::path::Path::new("/proc/sys/kernel/seccomp").exists()
}

/// The filter. Each rule lets other calls pass on to the next one.
pub(super) fn program() -> Vec<sock_filter> {
    let allow = || instruction(libc::BPF_RET, libc::SECCOMP_RET_ALLOW);
    let mut program = vec![load(ARCHITECTURE)];
    program.extend(unless(libc::BPF_JEQ, ARCH.unwrap_or(0), &[refuse(libc::ENOSYS)]));
    program.push(load(NUMBER));
    program.extend(when(libc::BPF_JGT, NEWEST_CALL, &[refuse(libc::ENOSYS)]));
    // Its flags lie in memory, which a filter cannot read. The C library then takes `clone`.
    program.extend(on(libc::SYS_clone3, &[refuse(libc::ENOSYS)]));
    program.extend(REFUSED.iter().flat_map(|call| on(*call, &[refuse(libc::EPERM)])));

    let first = || vec![load(FIRST_ARGUMENT)];
    let namespaces = when(libc::BPF_JSET, NEW_NAMESPACES, &[refuse(libc::EPERM)]);
    program.extend(on(libc::SYS_clone, &[first(), namespaces, vec![allow()]].concat()));

    let known = PERSONALITIES.into_iter().flat_map(|one| on(one, &[allow()])).collect();
    program
        .extend(on(libc::SYS_personality, &[first(), known, vec![refuse(libc::EPERM)]].concat()));

    let mut socket = vec![load(THIRD_ARGUMENT)];
    socket.extend(when(libc::BPF_JGT, PROTOCOL_MAX, &[refuse(libc::EPROTONOSUPPORT)]));
    socket.push(load(FIRST_ARGUMENT));
    socket.extend(FAMILIES.into_iter().flat_map(|family| on(family, &[allow()])));
    socket.push(refuse(libc::EAFNOSUPPORT));
    program.extend(
        [libc::SYS_socket, libc::SYS_socketpair].into_iter().flat_map(|call| on(call, &socket)),
    );
    program.push(allow());
    program
}

fn instruction(code: u32, constant: impl Into<i64>) -> sock_filter {
    let code = code.try_into().expect("a code has 16 bits");
    sock_filter {
        code,
        jt: 0,
        jf: 0,
        k: constant.into().try_into().expect("a constant has 32 bits"),
    }
}

fn load(offset: c_long) -> sock_filter {
    instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, offset)
}

fn refuse(errno: c_int) -> sock_filter {
    instruction(libc::BPF_RET, libc::SECCOMP_RET_ERRNO | errno.cast_unsigned())
}

/// Runs `then` if what was loaded is this value.
fn on(value: impl Into<i64>, then: &[sock_filter]) -> Vec<sock_filter> {
    when(libc::BPF_JEQ, value, then)
}

/// Runs `then` if what was loaded compares so with a value.
fn when(comparison: u32, value: impl Into<i64>, then: &[sock_filter]) -> Vec<sock_filter> {
    let jf = then.len().try_into().expect("a rule is short");
    [&[sock_filter { jf, ..instruction(libc::BPF_JMP | comparison, value) }], then].concat()
}

/// Runs `then` if it does not.
fn unless(comparison: u32, value: impl Into<i64>, then: &[sock_filter]) -> Vec<sock_filter> {
    let jt = then.len().try_into().expect("a rule is short");
    [&[sock_filter { jt, ..instruction(libc::BPF_JMP | comparison, value) }], then].concat()
}
