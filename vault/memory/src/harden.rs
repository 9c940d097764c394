//! One-time hardening at startup, which keeps the process's memory from being dumped, swapped or
//! read by other processes.

use std::io;

/// A hardening step that the platform refused.
#[derive(Debug)]
pub struct Shortfall {
    /// A description of the problem, for the log.
    pub problem: &'static str,
    /// Advice for the operator.
    pub hint: &'static str,
    /// The error from the kernel.
    pub source: io::Error,
}

/// The result of `harden`.
#[derive(Debug, Default)]
pub struct Hardening {
    /// The steps that failed. Empty if every step succeeded.
    pub shortfalls: Vec<Shortfall>,
}

/// Disables core dumps, makes the process non-dumpable (which blocks ptrace and `/proc/PID/mem` for
/// the same user), and checks whether memory can be locked.
pub fn harden() -> Hardening {
    let mut shortfalls = Vec::new();

    let zero_limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the pointer refers to a local value that outlives the call.
    if unsafe { libc::setrlimit(libc::RLIMIT_CORE, &raw const zero_limit) } != 0 {
        shortfalls.push(Shortfall {
            problem: "core dumps could not be turned off",
            hint: "start the daemon with a core limit of 0",
            source: io::Error::last_os_error(),
        });
    }

    // SAFETY: the call takes no pointers.
    if unsafe { libc::prctl(libc::PR_SET_DUMPABLE, 0, 0, 0, 0) } != 0 {
        shortfalls.push(Shortfall {
            problem: "other processes of the same user can read this process's memory",
            hint: "run the daemon as a dedicated user",
            source: io::Error::last_os_error(),
        });
    }

    let can_lock = crate::Guarded::filled(1, |_| ()).is_ok_and(|probe| probe.is_locked());
    if !can_lock {
        shortfalls.push(Shortfall {
            problem: "memory cannot be locked, so keys might be swapped",
            hint: "raise the memlock limit (LimitMEMLOCK=infinity in the unit) or turn swap off",
            source: io::ErrorKind::PermissionDenied.into(),
        });
    }

    Hardening { shortfalls }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Covers case 37 in docs/attacks.md.
    #[test]
    fn hardening_disables_core_dumps() {
        let hardening = harden();
        let limits = std::fs::read_to_string("/proc/self/limits").unwrap();
        let core = limits.lines().find(|line| line.starts_with("Max core file size")).unwrap();
        assert!(core.split_whitespace().nth(4) == Some("0"), "{core}");
        for shortfall in hardening.shortfalls {
            assert_ne!(shortfall.problem, "core dumps could not be turned off");
        }
    }
}
