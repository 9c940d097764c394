//! Task specs: the command or container to run, its user and working directory, and the secrets
//! that it reads.

use std::fmt;

use super::certificate::CertificateGrant;
use super::container::Limits;
use super::health::Health;
use super::image::Image;
use super::signal::Signal;
use crate::environment::Environment;
use crate::id::{IdError, ObjectId};
use crate::limits::{
    HOSTNAME_BYTES_MAX, HOSTNAME_TEMPLATE_BYTES_MAX, STOP_GRACE_NS, WORKDIR_BYTES_MAX,
};
use crate::name::{NameError, SecretName, Target, TargetError, VariableName};
use crate::number::saturate;
use crate::secret::fields::FieldName;
use crate::secret::{Class, VersionLabel, VersionLabelError, VersionRef};
use crate::template::Template;

/// Permission for a service to read a secret or config as a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    pub class: Class,
    pub object: ObjectId,
    /// The version to read, as a number or a label. The default is `current`.
    pub version: VersionRef,
    pub name: SecretName,
    pub target: Target,
    /// The file's owner. Defaults to the task's user.
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    /// The file's mode, which may contain only permission bits.
    pub mode: u32,
    pub purpose: Purpose,
    /// An environment variable through which the command also receives the value.
    pub variable: Option<VariableName>,
    /// The field of a JSON object to deliver instead of the whole value.
    pub field: Option<FieldName>,
    /// Whether delivery is enough, so that nothing waits for a program to open a new version.
    pub is_delivery_only: bool,
}

impl Grant {
    /// Estimates the grant's memory usage.
    pub fn memory_bytes(&self) -> u64 {
        let variable = self.variable.as_ref().map_or("", VariableName::as_str);
        let field = self.field.as_ref().map_or("", FieldName::as_str);
        let texts = [self.name.as_str(), self.target.as_str(), variable, field].map(str::len);
        let bytes = texts.into_iter().fold(size_of::<Self>(), usize::saturating_add);
        saturate::<u64>(bytes)
    }
}

/// The label on a secret created from a client's registry credentials. It names the owning service,
/// and the secret is removed with that service.
pub const REGISTRY_AUTH_OF: &str = "com.docker.registry-auth";

/// The purpose of a grant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Purpose {
    /// The task reads the value as a file.
    #[default]
    File,
    /// Like `File`, but the managers add and remove the grant, because it is in a followed folder.
    Followed,
    /// The node uses the value to pull the task's image. The task cannot see it.
    Registry,
}

/// The highest allowed file mode. It covers only the permission bits, so a file cannot be setuid or
/// setgid.
const MODE_MAX: u32 = 0o777;
pub(crate) const PUBLIC_MODE: u32 = 0o444;

/// The unparsed file options of a grant. An empty string means unset.
#[derive(Clone, Copy, Debug)]
pub struct RawFileOptions<'a> {
    pub target: &'a str,
    /// The owner's user ID. It must be numeric, because a name could map to a different user on
    /// each node.
    pub uid: &'a str,
    pub gid: &'a str,
    pub mode: u32,
    /// A version number or label. Empty means `current`.
    pub version: &'a str,
}

/// The reason that a grant is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GrantError {
    #[error("malformed secret reference: {0}")]
    Id(#[from] IdError),
    #[error(transparent)]
    Name(#[from] NameError),
    #[error(transparent)]
    Target(#[from] TargetError),
    #[error(transparent)]
    Version(#[from] VersionLabelError),
    #[error("invalid argument: {field} must be a number from 0 to 4294967294")]
    Owner { field: &'static str },
    #[error("invalid argument: the file mode must not exceed 0777")]
    Mode,
}

fn parse_owner(field: &'static str, text: &str) -> Result<Option<u32>, GrantError> {
    if text.is_empty() {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|_| GrantError::Owner { field })
}

impl Grant {
    /// Parses a grant that delivers the secret or config with this ID and name as a file.
    pub fn parse(
        class: Class,
        (id, name): (&str, &str),
        file: RawFileOptions<'_>,
    ) -> Result<Self, GrantError> {
        Ok(Self {
            class,
            object: ObjectId::parse(id)?,
            version: match file.version {
                "" => VersionRef::Label(VersionLabel::current()),
                version => VersionRef::parse(version)?,
            },
            name: SecretName::parse(name)?,
            target: Target::parse(file.target)?,
            uid: parse_owner("uid", file.uid)?,
            gid: parse_owner("gid", file.gid)?,
            mode: file.mode & MODE_MAX,
            purpose: Purpose::File,
            variable: None,
            field: None,
            is_delivery_only: false,
        })
    }

    /// Validates a grant regardless of where it came from, such as a decoded message.
    pub(super) fn validate(&self) -> Result<(), GrantError> {
        // System calls interpret `u32::MAX` as "leave the owner unchanged".
        for (field, id) in [("uid", self.uid), ("gid", self.gid)] {
            if id == Some(u32::MAX) {
                return Err(GrantError::Owner { field });
            }
        }
        if self.mode > MODE_MAX { Err(GrantError::Mode) } else { Ok(()) }
    }

    /// Creates a grant for registry credentials. They are not delivered as a file, so the file
    /// options are unused.
    pub fn for_registry(id: &str, name: &str) -> Result<Self, GrantError> {
        let file = RawFileOptions { target: "registry", uid: "", gid: "", mode: 0, version: "" };
        Ok(Self { purpose: Purpose::Registry, ..Self::parse(Class::Secret, (id, name), file)? })
    }

    /// Returns whether the task reads the value, and therefore receives new versions.
    pub fn is_file(&self) -> bool {
        self.purpose != Purpose::Registry
    }

    pub fn is_followed(&self) -> bool {
        self.purpose == Purpose::Followed
    }

    /// Returns whether its file has the default owner and mode, so that any user can read it.
    pub(crate) fn is_public(&self) -> bool {
        (self.uid, self.gid, self.mode) == (None, None, PUBLIC_MODE)
    }

    /// Returns the name by which a program knows a followed secret: its variable, or else its path.
    pub fn followed_name(&self) -> &str {
        self.variable.as_ref().map_or(self.target.as_str(), VariableName::as_str)
    }
}

/// The complete definition of a task. Any change to it causes tasks to be replaced.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskSpec {
    /// If set, tasks run as containers from this image instead of as commands on the node.
    pub image: Option<Image>,
    /// The program and its arguments, which must not be empty. For an image, this holds only the
    /// arguments, and an empty list uses the image's defaults.
    pub command: Vec<String>,
    /// Environment entries, as `KEY=value`.
    pub env: Vec<String>,
    pub workdir: Workdir,
    /// The host user that a command runs as. If unset, the task gets a dedicated user.
    pub user: Option<RunAs>,
    /// The task's hostname. Defaults to the node's hostname.
    pub hostname: Option<Hostname>,
    pub grants: Vec<Grant>,
    pub certificates: Vec<CertificateGrant>,
    /// Whether a volume holds the workload roots.
    pub has_roots: bool,
    pub environment: Environment,
    pub stop: Stop,
    pub follow: Follow,
    /// `None` if the task has no health check.
    pub health: Option<Health>,
    pub delivery: Delivery,
    /// The limits for a command. An image's limits are in its container options.
    pub limits: Limits,
    /// The number of forced updates. Incrementing it replaces the tasks even if nothing else has
    /// changed.
    pub forced: u64,
    /// Set for `coffer run`: the SHA-256 digest of its client's key. The task starts when that
    /// client attaches, has no log, and ends with the connection.
    pub client_digest: Option<[u8; 32]>,
}

/// The effect on a task when a secret or config that it reads gets a new version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Follow {
    /// The files are updated in place, and then the task is sent the signal, if any.
    Live(Option<Signal>),
    /// The task is replaced according to the update rules.
    Restart,
    /// The task keeps the version that was current when it was granted to the service.
    Pinned,
}

/// The value of `--secret-update`. It has the same variants as `Follow`, but without the signal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SecretUpdate {
    #[default]
    Live,
    Restart,
    Pinned,
}

impl Follow {
    /// Combines an update mode with a signal. A signal is only valid for live updates.
    pub fn new(update: SecretUpdate, signal: Option<Signal>) -> Result<Self, TaskSpecError> {
        match (update, signal) {
            (SecretUpdate::Live, signal) => Ok(Self::Live(signal)),
            (SecretUpdate::Restart, None) => Ok(Self::Restart),
            (SecretUpdate::Pinned, None) => Ok(Self::Pinned),
            (SecretUpdate::Restart | SecretUpdate::Pinned, Some(_)) => {
                Err(TaskSpecError::SignalWithoutLive)
            }
        }
    }

    pub fn update(self) -> SecretUpdate {
        match self {
            Self::Live(_) => SecretUpdate::Live,
            Self::Restart => SecretUpdate::Restart,
            Self::Pinned => SecretUpdate::Pinned,
        }
    }

    pub fn signal(self) -> Option<Signal> {
        if let Self::Live(signal) = self { signal } else { None }
    }
}

impl Default for Follow {
    fn default() -> Self {
        Self::Live(None)
    }
}

/// The mechanism that delivers secrets and configs to a task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Delivery {
    /// The node's preferred method: one file system for all tasks, in which each task sees only its
    /// own files.
    #[default]
    Shared,
    /// Secrets are served by a file system that is private to the task. No one else can access it,
    /// not even root.
    Strict,
    /// Secrets are stored as in-memory files. Updates use a rename, which file watchers can detect.
    /// File opens are not audited.
    Memory,
}

/// The settings for stopping a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stop {
    pub signal: Signal,
    /// How long the task has to exit after the signal before it is killed.
    pub grace_ns: u64,
}

impl Default for Stop {
    fn default() -> Self {
        Self { signal: Signal::TERM, grace_ns: STOP_GRACE_NS }
    }
}

/// The reason that a task spec is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TaskSpecError {
    #[error(
        "invalid user: expected UID[:GID] as numbers above 0, because names differ between nodes and tasks never run as root on the host"
    )]
    User,
    #[error(
        "invalid hostname: use at most {HOSTNAME_BYTES_MAX} letters, digits, '-' and '.', starting and ending with a letter or digit, or a template such as '{{{{.Node.Hostname}}}}-{{{{.Task.Slot}}}}'"
    )]
    Hostname,
    #[error("the working directory must be an absolute path of at most {WORKDIR_BYTES_MAX} bytes")]
    Workdir,
    #[error("a secret update signal requires --secret-update live")]
    SignalWithoutLive,
}

/// The host user and group IDs that a task runs as. Never root.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunAs {
    pub uid: u32,
    pub gid: u32,
}

impl RunAs {
    /// Parses `UID` or `UID:GID`. The GID defaults to the UID.
    pub fn parse(text: &str) -> Result<Self, TaskSpecError> {
        let (uid, gid) = text.split_once(':').unwrap_or((text, text));
        let number = |text: &str| {
            let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
            text.parse::<u32>().ok().filter(|_| is_number).ok_or(TaskSpecError::User)
        };
        Self::from_numbers(number(uid)?, number(gid)?)
    }

    /// Accepts any IDs except 0 and `u32::MAX`, which the kernel interprets as "unchanged".
    pub fn from_numbers(uid: u32, gid: u32) -> Result<Self, TaskSpecError> {
        let is_valid_id = |number: u32| number != 0 && number != u32::MAX;
        if is_valid_id(uid) && is_valid_id(gid) {
            Ok(Self { uid, gid })
        } else {
            Err(TaskSpecError::User)
        }
    }
}

impl fmt::Display for RunAs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.uid, self.gid)
    }
}

/// The hostname that a task sees.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hostname(Box<str>);

impl Hostname {
    /// Parses a hostname, or a template that renders one.
    pub fn parse(text: &str) -> Result<Self, TaskSpecError> {
        let is_template = text.contains("{{") && text.len() <= HOSTNAME_TEMPLATE_BYTES_MAX;
        let is_valid =
            Self::is_plain(text) || is_template && Template::parse(text.as_bytes()).is_ok();
        if is_valid { Ok(Self(text.into())) } else { Err(TaskSpecError::Hostname) }
    }

    /// Returns whether the text is a valid literal hostname.
    pub fn is_plain(text: &str) -> bool {
        let is_inner = |byte: u8| byte.is_ascii_alphanumeric() || b"-.".contains(&byte);
        let is_end = |byte: Option<u8>| byte.is_some_and(|byte| byte.is_ascii_alphanumeric());
        text.len() <= HOSTNAME_BYTES_MAX
            && text.bytes().all(is_inner)
            && is_end(text.bytes().next())
            && is_end(text.bytes().next_back())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The directory that a task starts in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Workdir(Box<str>);

impl Workdir {
    /// Parses an absolute path. Only the task's node can check that it exists.
    pub fn parse(text: &str) -> Result<Self, TaskSpecError> {
        let is_valid =
            text.starts_with('/') && text.len() <= WORKDIR_BYTES_MAX && !text.contains('\0');
        if is_valid { Ok(Self(text.into())) } else { Err(TaskSpecError::Workdir) }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether this is the default working directory, `/`.
    pub fn is_root(&self) -> bool {
        &*self.0 == "/"
    }
}

impl TaskSpec {
    /// Returns the grants of this class that are delivered as files.
    pub fn files_of(&self, class: Class) -> impl Iterator<Item = &Grant> {
        self.grants.iter().filter(move |grant| grant.is_file() && grant.class == class)
    }

    /// Returns the grant for the registry credentials, if any.
    pub fn registry(&self) -> Option<&Grant> {
        self.grants.iter().find(|grant| !grant.is_file())
    }

    /// Replaces the file grants of one class and keeps the rest. Grants are kept in a stable order,
    /// so that tasks are not replaced when nothing has changed.
    pub fn set_files(&mut self, class: Class, files: Vec<Grant>) {
        self.grants.retain(|grant| !grant.is_file() || grant.class != class);
        self.grants.extend(files);
        self.grants.sort_by_key(|grant| (!grant.is_file(), !grant.class.is_secret()));
    }

    /// Sets or clears the secret used to pull the image.
    pub fn set_registry(&mut self, registry: Option<Grant>) {
        self.grants.retain(Grant::is_file);
        self.grants.extend(registry);
    }
}

impl Default for Workdir {
    fn default() -> Self {
        Self("/".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_owner_must_be_numeric() {
        for (text, expected) in
            [("", None), ("0", Some(0)), ("1000", Some(1000)), ("4294967294", Some(u32::MAX - 1))]
        {
            assert_eq!(parse_owner("uid", text).unwrap(), expected, "{text}");
        }
        for text in ["root", "-1", "4294967296", " 1", "1 "] {
            assert!(parse_owner("uid", text).is_err(), "{text}");
        }
    }

    #[test]
    fn user_must_be_a_nonzero_id() {
        let run_as = |uid, gid| Ok(RunAs { uid, gid });
        for (text, expected) in [
            ("1000", run_as(1000, 1000)),
            ("1000:50", run_as(1000, 50)),
            ("4294967294", run_as(u32::MAX - 1, u32::MAX - 1)),
            ("0", Err(TaskSpecError::User)),
            ("1000:0", Err(TaskSpecError::User)),
            ("4294967295", Err(TaskSpecError::User)),
            ("www-data", Err(TaskSpecError::User)),
            ("1000:", Err(TaskSpecError::User)),
            ("+1", Err(TaskSpecError::User)),
            ("", Err(TaskSpecError::User)),
        ] {
            assert_eq!(RunAs::parse(text), expected, "{text:?}");
        }
    }

    #[test]
    fn hostname_and_workdir_are_validated() {
        let longest = "a".repeat(HOSTNAME_BYTES_MAX);
        for (text, is_name) in [
            ("web-1.example", true),
            (longest.as_str(), true),
            (&format!("{longest}a"), false),
            ("", false),
            ("-web", false),
            ("web.", false),
            ("web_1", false),
            ("{{.Node.Hostname}}", true),
            ("{{.Node.Hostname", false),
            ("{{nothing}}", false),
        ] {
            assert_eq!(Hostname::parse(text).is_ok(), is_name, "{text:?}");
        }
        let longest = format!("/{}", "a".repeat(WORKDIR_BYTES_MAX - 1));
        for (text, is_path) in [
            ("/", true),
            ("/srv/web", true),
            (longest.as_str(), true),
            (&format!("{longest}a"), false),
            ("srv", false),
            ("", false),
            ("/a\0", false),
        ] {
            assert_eq!(Workdir::parse(text).is_ok(), is_path, "{text:?}");
        }
        assert!(Workdir::default().is_root());
        assert!(!Workdir::parse("/srv").unwrap().is_root());
    }

    #[test]
    fn task_options_round_trip_through_display() {
        assert_eq!(RunAs::parse("1000:50").unwrap().to_string(), "1000:50");
        assert_eq!(Hostname::parse("web-1").unwrap().as_str(), "web-1");
        assert_eq!(Workdir::parse("/srv").unwrap().as_str(), "/srv");
    }
}
