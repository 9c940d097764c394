//! BPF programs that confine a task: a seccomp filter, and a cgroup hook that restricts socket
//! ports. The caller decides what they block.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

const BPF_PROG_LOAD: libc::c_int = 5;
const BPF_PROG_ATTACH: libc::c_int = 8;
const BPF_PROG_TYPE_CGROUP_SOCK_ADDR: u32 = 18;
/// The flag that runs a program in addition to those of ancestor cgroups, instead of replacing
/// them.
const BPF_F_ALLOW_MULTI: u32 = 2;
/// The attach types: `BPF_CGROUP_INET4_BIND` and `INET6_BIND`, then `INET4_CONNECT` and
/// `INET6_CONNECT`.
const BIND: [u32; 2] = [8, 9];
const CONNECT: [u32; 2] = [10, 11];
/// The offset of `user_port` in the kernel's `struct bpf_sock_addr`.
const PORT_OFFSET: i16 = 24;

/// Permanently filters the system calls of the calling thread and its descendants. Requires
/// `no_new_privs`.
pub fn install_seccomp(program: &[libc::sock_filter]) -> io::Result<()> {
    let len = u16::try_from(program.len()).map_err(io::Error::other)?;
    let program = libc::sock_fprog { len, filter: program.as_ptr().cast_mut() };
    // Without this flag, kernels before 5.16 slow down every filtered process with a mitigation
    // that Docker also disables.
    let flags = libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    // SAFETY: the kernel only reads the program, which has `len` instructions and outlives the
    // call. The filter can only make system calls fail, which their callers must already handle.
    let ret = unsafe {
        libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program)
    };
    checked(ret).map(drop)
}

/// Blocks `bind` and `connect` on the given ports, at any address, for the processes in a v2
/// cgroup. The block lasts as long as the cgroup. Requires root.
pub fn close_ports(cgroup: BorrowedFd<'_>, to_bind: &[u16], to_connect: &[u16]) -> io::Result<()> {
    let hooks = [BIND.map(|hook| (hook, to_bind)), CONNECT.map(|hook| (hook, to_connect))];
    for (hook, ports) in hooks.into_iter().flatten() {
        let program = load(&port_filter(ports), hook)?;
        let [cgroup_fd, program_fd] =
            [cgroup.as_raw_fd(), program.as_raw_fd()].map(i32::cast_unsigned);
        let attributes = [cgroup_fd, program_fd, hook, BPF_F_ALLOW_MULTI];
        // SAFETY: the kernel only reads these four integers, which form the start of its `union
        // bpf_attr`. Both descriptors are open.
        checked(unsafe {
            libc::syscall(
                libc::SYS_bpf,
                BPF_PROG_ATTACH,
                attributes.as_ptr(),
                size_of_val(&attributes),
            )
        })?;
    }
    Ok(())
}

/// The kernel's `struct bpf_insn`.
#[repr(C)]
#[derive(Clone, Copy)]
struct Instruction {
    code: u8,
    /// The destination and source registers, four bits each.
    registers: u8,
    offset: i16,
    constant: i32,
}

/// The beginning of the kernel's `union bpf_attr`, as `BPF_PROG_LOAD` reads it.
#[repr(C)]
struct Load {
    kind: u32,
    count: u32,
    instructions: u64,
    license: u64,
    /// The log, version, flags, name and interface fields.
    unused: [u32; 11],
    hook: u32,
}

/// Builds a program that rejects these ports: `r0 = 1; r2 = port; for p in ports { if r2 == p { r0
/// = 0 } }; return r0`.
fn port_filter(ports: &[u16]) -> Vec<Instruction> {
    let instruction = |code, (target, source): (u8, u8), offset, constant| {
        let registers = if cfg!(target_endian = "little") {
            target | source << 4
        } else {
            target << 4 | source
        };
        Instruction { code, registers, offset, constant }
    };
    let set_verdict = |is_allowed: bool| instruction(0xb7, (0, 0), 0, is_allowed.into());
    let read_port = instruction(0x61, (2, 1), PORT_OFFSET, 0);
    let skip_unless = |port: u16| instruction(0x55, (2, 0), 1, port.to_be().into());
    let checks = ports.iter().flat_map(|port| [skip_unless(*port), set_verdict(false)]);
    let exit = instruction(0x95, (0, 0), 0, 0);
    [set_verdict(true), read_port].into_iter().chain(checks).chain([exit]).collect()
}

fn load(program: &[Instruction], hook: u32) -> io::Result<OwnedFd> {
    let to_u64 = |address: usize| u64::try_from(address).map_err(io::Error::other);
    let attributes = Load {
        kind: BPF_PROG_TYPE_CGROUP_SOCK_ADDR,
        count: u32::try_from(program.len()).map_err(io::Error::other)?,
        instructions: to_u64(program.as_ptr().expose_provenance())?,
        license: to_u64(c"Apache-2.0".as_ptr().expose_provenance())?,
        unused: [0; 11],
        hook,
    };
    // SAFETY: the kernel reads the struct, `count` instructions and the license string, all of
    // which outlive the call.
    let raw_fd = checked(unsafe {
        libc::syscall(libc::SYS_bpf, BPF_PROG_LOAD, &raw const attributes, size_of::<Load>())
    })?;
    let raw_fd = i32::try_from(raw_fd).map_err(io::Error::other)?;
    // SAFETY: the kernel just created this descriptor, and nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(raw_fd) })
}

fn checked(ret: libc::c_long) -> io::Result<libc::c_long> {
    if ret < 0 { Err(io::Error::last_os_error()) } else { Ok(ret) }
}
