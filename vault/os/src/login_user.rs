//! Finds the user who originally logged in, even if the process has since become root.

use std::fs;
use std::sync::Arc;

use coffer_core::audit::attribution::Note;
use zeroize::Zeroizing;

/// Returns the name of a local caller's login user, or `None` if that user is root or unknown.
///
/// For root, this uses the kernel's login ID, which survives `sudo` and `su`. If that is not set,
/// it falls back to `SUDO_UID`, which is no less safe because root could forge either one. Any
/// other caller is recorded under its own UID, because a process without a login ID can choose one.
pub fn look_up(pid: Option<i32>, uid: u32) -> Option<Arc<str>> {
    let login_id = || fs::read_to_string(format!("/proc/{}/loginuid", pid?)).ok()?.parse().ok();
    let sudo_user = || sudo_uid(&Zeroizing::new(fs::read(format!("/proc/{}/environ", pid?)).ok()?));
    let is_user = |id: &u32| ![0, u32::MAX].contains(id);
    let user = if uid == 0 { login_id().filter(is_user).or_else(sudo_user) } else { Some(uid) };
    let user = user.filter(is_user)?;
    // Only read `/etc/passwd`, because a lookup in a directory service could block. Users who are
    // not in the file are recorded by UID.
    let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
    Some(
        find_user_name(&users, user)
            .map_or_else(|| user.to_string().into(), |name| Note::new(name).as_str().into()),
    )
}

fn sudo_uid(environment: &[u8]) -> Option<u32> {
    let value = environment
        .split(|byte| *byte == 0)
        .find_map(|variable| variable.strip_prefix(b"SUDO_UID="))?;
    str::from_utf8(value).ok()?.parse().ok()
}

fn find_user_name(users: &str, uid: u32) -> Option<&str> {
    users.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)?.parse() == Ok(uid)).then_some(name)
    })
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn non_root_caller_cannot_choose_its_login_user() {
        let script = "printf 4000000001 >/proc/self/loginuid; echo; read _";
        let mut shell = Command::new("sh");
        let shell = shell.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut shell = shell.spawn().unwrap();
        shell.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        assert_eq!(
            look_up(Some(shell.id().cast_signed()), 4_000_000_002),
            Some("4000000002".into())
        );
        shell.wait().unwrap();
    }

    #[test]
    fn user_names_are_looked_up_by_uid() {
        let users = "root:x:0:0::/root:/bin/sh\nlea:x:1000:7::/:/bin/sh\n";
        assert_eq!([1000, 7].map(|uid| find_user_name(users, uid)), [Some("lea"), None]);
        assert_eq!(sudo_uid(b"A=SUDO_UID=1\0SUDO_UID=1000\0"), Some(1000));
    }
}
