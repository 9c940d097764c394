//! Permanently switches a task's init process to the task's user. Sets its groups, IDs and
//! capabilities, and prevents it from gaining privileges through exec.

use rustix::io::Errno;
use rustix::process::{Gid, Uid};
use rustix::thread::{CapabilitiesSecureBits, CapabilitySet, CapabilitySets};

use crate::error::{AtStep, Failure, LaunchStep};
use crate::spec::TaskUser;

/// The capabilities that root keeps in a user namespace. They apply only to mapped users and their
/// files, not to mounts, devices, network settings or processes in other namespaces.
const NAMESPACED_ROOT: CapabilitySet = CapabilitySet::CHOWN
    .union(CapabilitySet::DAC_OVERRIDE)
    .union(CapabilitySet::FOWNER)
    .union(CapabilitySet::FSETID)
    .union(CapabilitySet::KILL)
    .union(CapabilitySet::SETGID)
    .union(CapabilitySet::SETUID);

/// Switches to the task's user. This cannot be undone.
pub(super) fn drop_privileges(user: TaskUser) -> Result<(), Failure> {
    let (uid, gid, kept) = match user {
        TaskUser::Dynamic { uid, gid } => (uid, gid, CapabilitySet::empty()),
        TaskUser::NamespacedRoot { .. } => (0, 0, NAMESPACED_ROOT),
        TaskUser::Rootless => (0, 0, CapabilitySet::empty()),
    };
    rustix::thread::set_no_new_privs(true).at(LaunchStep::Capabilities, "no_new_privs")?;
    drop_groups(user)?;
    let gid = Gid::from_raw(gid);
    rustix::thread::set_thread_res_gid(gid, gid, gid).at(LaunchStep::User, "setresgid")?;
    // Do these two steps before changing the user, because they need a capability that the change
    // may remove.
    bound_capabilities(kept)?;
    lock_secure_bits(kept)?;
    let uid = Uid::from_raw(uid);
    rustix::thread::set_thread_res_uid(uid, uid, uid).at(LaunchStep::User, "setresuid")?;
    let none = CapabilitySet::empty();
    let sets = CapabilitySets { effective: kept, permitted: kept, inheritable: none };
    rustix::thread::set_capabilities(None, sets).at(LaunchStep::Capabilities, "capset")
}

fn drop_groups(user: TaskUser) -> Result<(), Failure> {
    match rustix::thread::set_thread_groups(&[]) {
        // An unprivileged user namespace cannot drop groups, because that could bypass a group's
        // deny rule.
        Err(Errno::PERM) if user == TaskUser::Rootless => Ok(()),
        other => other.at(LaunchStep::User, "setgroups"),
    }
}

/// Clears the ambient set, and removes everything except `kept` from the bounding set.
fn bound_capabilities(kept: CapabilitySet) -> Result<(), Failure> {
    rustix::thread::clear_ambient_capability_set().at(LaunchStep::Capabilities, "ambient set")?;
    for number in 0..u64::BITS {
        let capability = CapabilitySet::from_bits_retain(1 << number);
        if kept.contains(capability) {
            continue;
        }
        match rustix::thread::remove_capability_from_bounding_set(capability) {
            Ok(()) => {}
            // This is past the last capability that the kernel supports.
            Err(Errno::INVAL) => break,
            Err(errno) => {
                return Err(Failure::new(LaunchStep::Capabilities, "bounding set", errno));
            }
        }
    }
    Ok(())
}

/// Locks the securebits. If no capabilities are kept, UID 0 also stops gaining them on exec.
fn lock_secure_bits(kept: CapabilitySet) -> Result<(), Failure> {
    let base_bits = CapabilitiesSecureBits::NO_CAP_AMBIENT_RAISE
        | CapabilitiesSecureBits::NO_CAP_AMBIENT_RAISE_LOCKED;
    let no_root_bits = CapabilitiesSecureBits::NO_ROOT
        | CapabilitiesSecureBits::NO_ROOT_LOCKED
        | CapabilitiesSecureBits::KEEP_CAPS_LOCKED;
    let bits = if kept.is_empty() { base_bits | no_root_bits } else { base_bits };
    rustix::thread::set_capabilities_secure_bits(bits).at(LaunchStep::Capabilities, "securebits")
}
