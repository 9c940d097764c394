//! What each task of a service is: a command or a container, as whom and where it runs, and the secrets that it reads.

use std::fmt;

use super::container::Limits;
use super::health::Health;
use super::image::Image;
use super::signal::Signal;
use crate::id::{IdError, ObjectId};
use crate::limits::{
    HOSTNAME_BYTES_MAX, HOSTNAME_TEMPLATE_BYTES_MAX, STOP_GRACE_NS, WORKDIR_BYTES_MAX,
};
use crate::name::{NameError, SecretName, Target, TargetError, VariableName};
use crate::secret::{Class, VersionLabel, VersionLabelError, VersionRef};
use crate::template::Template;

/// This service may read this secret or config, as this file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    pub class: Class,
    pub object: ObjectId,
    /// Which version: what a label points to (`current`, if nothing else was asked for), or one number.
    pub version: VersionRef,
    pub name: SecretName,
    pub target: Target,
    /// The file's owner; the task's own user, if nobody was named.
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    /// Permission bits only.
    pub mode: u32,
    pub purpose: Purpose,
    /// The command finds it in this environment variable, too.
    pub variable: Option<VariableName>,
}

impl Grant {
    /// About how much memory it takes.
    pub fn memory_bytes(&self) -> u64 {
        let variable = self.variable.as_ref().map_or("", VariableName::as_str);
        let texts = [self.name.as_str(), self.target.as_str(), variable].map(str::len);
        let bytes = texts.into_iter().fold(size_of::<Self>(), usize::saturating_add);
        u64::try_from(bytes).unwrap_or(u64::MAX)
    }
}

/// On a secret that a client's credentials became: the service that it is for, and goes with.
pub const REGISTRY_AUTH_OF: &str = "com.docker.registry-auth";

/// What a value is granted for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Purpose {
    /// The task reads it.
    #[default]
    File,
    /// With it the node fetches the task's image. The task itself does not see it.
    Registry,
}

/// No file of a task has more bits: it runs as nobody else.
const MODE_MAX: u32 = 0o777;

/// How a grant's file is said: in texts, of which an empty one says nothing.
#[derive(Clone, Copy, Debug)]
pub struct GivenFile<'a> {
    pub target: &'a str,
    /// Numbers: names would mean something else on every node.
    pub uid: &'a str,
    pub gid: &'a str,
    pub mode: u32,
    /// A number or a label; nothing for what is current.
    pub version: &'a str,
}

/// Why a secret or config cannot be granted so.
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
    #[error("invalid argument: a file's mode is a number up to 0777")]
    Mode,
}

fn owner(field: &'static str, text: &str) -> Result<Option<u32>, GrantError> {
    if text.is_empty() {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|_| GrantError::Owner { field })
}

impl Grant {
    /// A secret or config, by its ID and name, as a file.
    pub fn parse(
        class: Class,
        (id, name): (&str, &str),
        file: GivenFile<'_>,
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
            uid: owner("uid", file.uid)?,
            gid: owner("gid", file.gid)?,
            mode: file.mode & MODE_MAX,
            purpose: Purpose::File,
            variable: None,
        })
    }

    /// However it was brought: as a message, for one.
    pub(super) fn refuse_unfit(&self) -> Result<(), GrantError> {
        // To the kernel's calls the last number means that the owner stays.
        for (field, id) in [("uid", self.uid), ("gid", self.gid)] {
            if id == Some(u32::MAX) {
                return Err(GrantError::Owner { field });
            }
        }
        if self.mode > MODE_MAX { Err(GrantError::Mode) } else { Ok(()) }
    }

    /// What an image is fetched with. It is no file, and needs none of what is said of files.
    pub fn of_registry(id: &str, name: &str) -> Result<Self, GrantError> {
        let file = GivenFile { target: "registry", uid: "", gid: "", mode: 0, version: "" };
        Ok(Self { purpose: Purpose::Registry, ..Self::parse(Class::Secret, (id, name), file)? })
    }

    /// Whether the task reads it, and so is told of new versions.
    pub fn is_file(&self) -> bool {
        self.purpose == Purpose::File
    }
}

/// Everything that makes a task what it is: if it changes, tasks are replaced.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskSpec {
    /// Its tasks are containers of this image, and not commands of their nodes.
    pub image: Option<Image>,
    /// Program and arguments, never empty; of an image the arguments alone, those of its own if there are none.
    pub command: Vec<String>,
    /// `KEY=value`.
    pub env: Vec<String>,
    pub workdir: Workdir,
    /// A user of the task's own, if nobody was named.
    pub user: Option<RunAs>,
    /// The node's own, if none was given.
    pub hostname: Option<Hostname>,
    pub grants: Vec<Grant>,
    pub stop: Stop,
    pub follow: Follow,
    /// None if nobody asks whether the task is well.
    pub health: Option<Health>,
    pub delivery: Delivery,
    /// Of a command. Those of an image stand in its options.
    pub limits: Limits,
    /// Counts how often tasks were replaced for no other reason.
    pub forced: u64,
}

/// What comes of a task when something that it reads has a new version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Follow {
    /// Its files change under it; then it gets the signal, if there is one.
    Live(Option<Signal>),
    /// It is replaced, by the rules for updates.
    Restart,
    /// Nothing: it reads what was current when the service was told of it.
    Pinned,
}

/// The same without the signal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SecretUpdate {
    #[default]
    Live,
    Restart,
    Pinned,
}

impl Follow {
    /// A signal is for tasks that go on.
    pub fn of(update: SecretUpdate, signal: Option<Signal>) -> Result<Self, TaskSpecError> {
        match (update, signal) {
            (SecretUpdate::Live, signal) => Ok(Self::Live(signal)),
            (SecretUpdate::Restart, None) => Ok(Self::Restart),
            (SecretUpdate::Pinned, None) => Ok(Self::Pinned),
            (SecretUpdate::Restart | SecretUpdate::Pinned, Some(_)) => {
                Err(TaskSpecError::SignalToNobody)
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

/// How its secrets and configs come to a task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Delivery {
    /// As its node does it best: through one file system for all tasks, in which each sees its own part.
    #[default]
    Shared,
    /// The secrets through a file system that is the task's alone, and closed to everybody else, root included.
    Strict,
    /// As files in memory, which change by a rename that watchers see. Nobody is told of who opens them.
    Memory,
}

/// How a task is told to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stop {
    pub signal: Signal,
    /// How long it may take then, until it is killed.
    pub grace_ns: u64,
}

impl Default for Stop {
    fn default() -> Self {
        Self { signal: Signal::TERM, grace_ns: STOP_GRACE_NS }
    }
}

/// Why something about a task is not what it should be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TaskSpecError {
    #[error(
        "a user is a number above 0, and so is a group behind ':': names mean something else on every node, and tasks are never the host's root"
    )]
    User,
    #[error(
        "a host name has at most {HOSTNAME_BYTES_MAX} letters, digits, '-' and '.', and starts and ends with a letter or digit, or is a template that gives one, such as '{{{{.Node.Hostname}}}}-{{{{.Task.Slot}}}}'"
    )]
    Hostname,
    #[error("a working directory is an absolute path of at most {WORKDIR_BYTES_MAX} bytes")]
    Workdir,
    #[error("a signal is for tasks whose secrets change under them: --secret-update live")]
    SignalToNobody,
}

/// The user and group that a task runs as: numbers of the host, never root.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunAs {
    pub uid: u32,
    pub gid: u32,
}

impl RunAs {
    /// Takes `UID` or `UID:GID`; without a group it has the user's number.
    pub fn parse(text: &str) -> Result<Self, TaskSpecError> {
        let (uid, gid) = text.split_once(':').unwrap_or((text, text));
        let number = |text: &str| {
            let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
            text.parse::<u32>().ok().filter(|_| is_number).ok_or(TaskSpecError::User)
        };
        Self::from_numbers(number(uid)?, number(gid)?)
    }

    /// Takes numbers that mean somebody: the last one means "as it is" to the kernel.
    pub fn from_numbers(uid: u32, gid: u32) -> Result<Self, TaskSpecError> {
        let is_somebody = |number: u32| number != 0 && number != u32::MAX;
        if is_somebody(uid) && is_somebody(gid) {
            Ok(Self { uid, gid })
        } else {
            Err(TaskSpecError::User)
        }
    }
}

impl fmt::Display for RunAs {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}:{}", self.uid, self.gid)
    }
}

/// What a task sees as the name of its host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hostname(Box<str>);

impl Hostname {
    /// Takes a name as hosts have it, or a template that gives one.
    pub fn parse(text: &str) -> Result<Self, TaskSpecError> {
        let is_template = text.contains("{{") && text.len() <= HOSTNAME_TEMPLATE_BYTES_MAX;
        let fits = Self::is_plain(text) || is_template && Template::parse(text.as_bytes()).is_ok();
        if fits { Ok(Self(text.into())) } else { Err(TaskSpecError::Hostname) }
    }

    /// Whether a host can have this name.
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
    /// Takes an absolute path. Whether it is there, the task's node knows.
    pub fn parse(text: &str) -> Result<Self, TaskSpecError> {
        let fits = text.starts_with('/') && text.len() <= WORKDIR_BYTES_MAX && !text.contains('\0');
        if fits { Ok(Self(text.into())) } else { Err(TaskSpecError::Workdir) }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether it is the one that tasks have if nothing was said.
    pub fn is_root(&self) -> bool {
        &*self.0 == "/"
    }
}

impl TaskSpec {
    /// Its secrets or configs that are files.
    pub fn files_of(&self, class: Class) -> impl Iterator<Item = &Grant> {
        self.grants.iter().filter(move |grant| grant.is_file() && grant.class == class)
    }

    /// What its image is fetched with.
    pub fn registry(&self) -> Option<&Grant> {
        self.grants.iter().find(|grant| !grant.is_file())
    }

    /// Grants other secrets or configs as files, and leaves the rest: always in one order, or tasks would be replaced
    /// where nothing changed.
    pub fn set_files(&mut self, class: Class, files: Vec<Grant>) {
        self.grants.retain(|grant| !grant.is_file() || grant.class != class);
        self.grants.extend(files);
        self.grants.sort_by_key(|grant| (!grant.is_file(), !grant.class.is_secret()));
    }

    /// Fetches the image with another secret, or with none.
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
    fn owners_are_numbers() {
        for (given, expected) in
            [("", None), ("0", Some(0)), ("1000", Some(1000)), ("4294967294", Some(u32::MAX - 1))]
        {
            assert_eq!(owner("uid", given).unwrap(), expected, "{given}");
        }
        for given in ["root", "-1", "4294967296", " 1", "1 "] {
            assert!(owner("uid", given).is_err(), "{given}");
        }
    }

    #[test]
    fn a_user_is_a_number_above_0() {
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
    fn host_names_and_working_directories_are_held_to_their_form() {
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
    fn what_was_typed_of_a_task_is_shown_as_it_reads() {
        assert_eq!(RunAs::parse("1000:50").unwrap().to_string(), "1000:50");
        assert_eq!(Hostname::parse("web-1").unwrap().as_str(), "web-1");
        assert_eq!(Workdir::parse("/srv").unwrap().as_str(), "/srv");
    }
}
