//! What can be typed about people and their rights.

pub(crate) mod trust;

use clap::{Args, Subcommand};
use coffer_core::access::{Kind, Names, Role, SubjectName, Verb, WordError};

use super::moment::{self, Moment};
use super::{JsonArgs, ListArgs, PolicyCommand, RequestCommand, duration};
use trust::TrustCommand;

/// Below the list of commands: the whole way for a newcomer.
pub(super) const GUIDE: &str = "\
To let a colleague read the secrets whose names begin with 'shop-':
  1. Once, on each manager, one at a time: add COFFERD_API_ADDR=0.0.0.0:2376 to
     /etc/default/coffer (or give cofferd --api-addr), and run 'systemctl restart coffer'.
     That restarts the tasks of this node, too.
  2. On one of them:  coffer access invite alice --role reader --names 'shop-*'
  3. Send alice the line that this prints. On her machine, with her SSH key:
       coffer login coffer://...
       coffer secret read shop-db

To let a CI pipeline read one secret, do step 1, and then this. It prints what to put into the
job; 'coffer access trust --help' has GitLab and Kubernetes, too.
  coffer access trust ci-shop github repository_id=456789 environment=production \\
      --role reader --names shop-db

A binding gives an identity or a group a role over names: '*', a prefix such as 'shop-*', or one
name. The services of a stack 'shop' are called shop_web and so on: they need 'shop_*', too.
Rights only add up. Root on a manager may always do everything.

Roles ('coffer access roles' has the table):
  reader     reads secrets and configs
  deployer   runs services and gives them secrets, but cannot read a secret directly
  developer  reads and changes secrets, configs and services
  operator   looks after nodes, runs services, and reads their logs, but no secret or config
  auditor    sees what exists and who may do what, reads the audit log, and sees no value
  admin      all of it, and grants it to others; over '*' also invites people

A deployer cannot run 'secret read', but can deploy a service that prints the secret: the right
'use' keeps a value out of terminals and CI logs, not from somebody who wants it.";

#[derive(Debug, Subcommand)]
pub(crate) enum AccessCommand {
    /// Let a person in: create an identity, and print the line that it logs in with once
    #[command(
        after_help = "The line can be used once, within 15 minutes. Inviting somebody again adds another SSH key.\n\
                      With an OIDC provider, the person adds --oidc to the line, and needs no SSH key.\n\
                      --for and --until end the role; to end the identity, use 'coffer access update'.\n\
                      A manager must run with --api-addr: see 'coffer access --help'.\n\n\
                      Examples:\n  coffer access invite alice --role reader --names 'shop-*'\n  \
                      coffer access invite bob --role admin --names '*'\n  \
                      coffer access invite carol --addr vault.example.com:2376      no rights yet"
    )]
    Invite(InviteArgs),
    #[command(flatten)]
    Trust(TrustCommand),
    /// Give an identity or a group a role over names, or change when that ends
    #[command(
        after_help = "You can give only what you have, and for no longer than you have it.\n\n\
                      Examples:\n  coffer access grant alice reader 'shop-*'\n  \
                      coffer access grant shop-team developer 'shop-*'\n  \
                      coffer access grant bob reader prod-db --for 1h"
    )]
    Grant {
        #[command(flatten)]
        binding: BindingArgs,
        #[command(flatten)]
        end: EndArgs,
        /// Show what it would reach, and change nothing
        #[arg(long)]
        dry_run: bool,
        /// Do not ask before a grant over '*'
        #[arg(short, long)]
        yes: bool,
    },
    /// Take a binding away. It ends at once, also for those who are logged in
    #[command(after_help = "Example:\n  coffer access revoke alice reader 'shop-*'")]
    Revoke(BindingArgs),
    /// List identities and groups with their bindings
    #[command(
        visible_alias = "list",
        after_help = "Two groups are built in: local:coffer is the group of a manager's socket, and tls-ca has the clients \
                      with a certificate of --tls-ca.\n\nExample:\n  coffer access ls"
    )]
    Ls(ListArgs),
    /// Display an identity or a group: bindings, logins, members
    #[command(after_help = "Example:\n  coffer access inspect alice")]
    Inspect {
        /// Format output using a template such as '{{.Logins}}'
        #[arg(short, long)]
        format: Option<String>,
        #[arg(value_name = "SUBJECT", required = true, value_parser = SubjectName::parse)]
        names: Vec<SubjectName>,
    },
    /// List everybody who has a right, and by which binding
    #[command(after_help = "Example:\n  coffer access who read secret/shop-db")]
    Who {
        #[command(flatten)]
        right: RightArgs,
        #[command(flatten)]
        list: ListArgs,
    },
    /// Lock identities out at once: their logins end, and their bindings stay
    #[command(after_help = "Example:\n  coffer access suspend alice")]
    Suspend {
        #[arg(value_name = "IDENTITY", required = true)]
        names: Vec<String>,
    },
    /// Let suspended identities log in again
    #[command(after_help = "Example:\n  coffer access resume alice")]
    Resume {
        #[arg(value_name = "IDENTITY", required = true)]
        names: Vec<String>,
    },
    /// Change when an identity ends, or how it logs in
    #[command(after_help = "Examples:\n  coffer access update alice --until 2027-06-30\n  \
                            coffer access update alice --add-user host-1:1000\n  \
                            coffer access update alice --rm-login SHA256:...      a lost SSH key")]
    Update(UpdateIdentityArgs),
    /// Manage the members of groups
    #[command(subcommand)]
    Group(GroupCommand),
    /// Remove identities or groups, with their bindings and logins
    #[command(visible_alias = "remove", after_help = "Example:\n  coffer access rm alice")]
    Rm {
        #[arg(value_name = "SUBJECT", required = true)]
        names: Vec<String>,
    },
    #[command(flatten)]
    Request(RequestCommand),
    #[command(flatten)]
    Policy(PolicyCommand),
    /// Show what each role may do
    #[command(after_help = "Example:\n  coffer access roles")]
    Roles(JsonArgs),
    /// Print the line for people whose SSH key is known: for a new machine, or a new address
    #[command(after_help = "The line is no secret.\n\nExample:\n  coffer access login-line")]
    LoginLine {
        /// Where people reach this manager [default: where it serves]
        #[arg(long, value_name = "HOST:PORT")]
        addr: Option<String>,
        /// Replace the API root first: all logins end, and everybody needs the new line
        #[arg(long)]
        rotate: bool,
        /// Do not ask for confirmation
        #[arg(short, long, requires = "rotate")]
        yes: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// Add identities to a group, which is created if it is new
    #[command(after_help = "Example:\n  coffer access group add shop-team alice bob")]
    Add(MemberArgs),
    /// Remove identities from a group
    #[command(
        visible_alias = "remove",
        after_help = "'coffer access rm' removes the group itself.\n\nExample:\n  coffer access group rm shop-team bob"
    )]
    Rm(MemberArgs),
}

#[derive(Debug, Args)]
pub(crate) struct MemberArgs {
    #[arg(value_name = "GROUP", value_parser = SubjectName::parse)]
    pub(crate) group: SubjectName,
    #[arg(value_name = "MEMBER", required = true, value_parser = SubjectName::parse)]
    pub(crate) members: Vec<SubjectName>,
}

#[derive(Debug, Args)]
#[command(mut_group("EndArgs", |end| end.requires("role")))]
pub(crate) struct InviteArgs {
    /// Grant a role, too: reader, deployer, developer, operator, auditor or admin
    #[arg(long, requires = "names", value_parser = Role::parse)]
    pub(crate) role: Option<Role>,
    /// What the role reaches: a prefix such as 'shop-*', one name, or '*'
    #[arg(long, requires = "role", value_parser = Names::parse)]
    pub(crate) names: Option<Names>,
    #[command(flatten)]
    pub(crate) end: EndArgs,
    /// Where the person reaches this manager [default: where it serves]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) addr: Option<String>,
    /// Do not ask before a role over '*'
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Only display the line
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// What the person is called in this cluster
    #[arg(value_name = "NAME", value_parser = SubjectName::parse)]
    pub(crate) name: SubjectName,
}

#[derive(Debug, Args)]
pub(crate) struct BindingArgs {
    /// An identity or a group
    #[arg(value_name = "SUBJECT", value_parser = SubjectName::parse)]
    pub(crate) subject: SubjectName,
    /// reader, deployer, developer, operator, auditor or admin
    #[arg(value_name = "ROLE", value_parser = Role::parse)]
    pub(crate) role: Role,
    /// A prefix such as 'shop-*', one name, or '*'; in quotes, or the shell reads the '*'
    #[arg(value_name = "NAMES", value_parser = Names::parse)]
    pub(crate) names: Names,
}

#[derive(Debug, Args)]
#[command(group(clap::ArgGroup::new("change").required(true).multiple(true)
    .args(["lasts_ns", "until_ns", "add_user", "rm_login"])))]
pub(crate) struct UpdateIdentityArgs {
    #[command(flatten)]
    pub(crate) end: EndArgs,
    /// This user of a manager is the identity when it uses that manager's socket. Creates the identity if it is new
    #[arg(long, value_name = "HOST:UID")]
    pub(crate) add_user: Option<String>,
    /// Remove an SSH key, a user or a JWT login, as 'inspect' shows them. Logins by it end
    #[arg(long, value_name = "LOGIN")]
    pub(crate) rm_login: Option<String>,
    #[arg(value_name = "IDENTITY", value_parser = SubjectName::parse)]
    pub(crate) name: SubjectName,
}

/// When something ends.
#[derive(Clone, Copy, Debug, Args)]
#[group(multiple = false)]
pub(crate) struct EndArgs {
    /// End it after this time: 30m, 8h, 90d
    #[arg(long = "for", value_name = "TIME", value_parser = parse_lifetime)]
    lasts_ns: Option<i64>,
    /// End it at this moment in UTC: 2027-06-30 (when that day begins), 2027-06-30T18:00:00Z, or 'never'
    #[arg(long = "until", value_name = "MOMENT", value_parser = parse_end)]
    until_ns: Option<i64>,
}

/// A verb on an object.
#[derive(Debug, Args)]
pub(crate) struct RightArgs {
    /// see, read, use, write or remove
    #[arg(value_name = "VERB", value_parser = Verb::parse)]
    verb: Verb,
    /// secret/NAME, config/NAME, service/NAME, access/NAMES, node, cluster or audit. Without a name: all of the kind
    #[arg(value_name = "KIND[/NAME]", value_parser = parse_object)]
    object: (Kind, String),
}

/// Why a word about access has no usable form.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum AccessFormError {
    #[error("expected a time such as 30m, 8h or 90d")]
    Lifetime,
    #[error("expected a moment in UTC such as 2027-06-30 or 2027-06-30T18:00:00Z, or 'never'")]
    End,
    #[error(transparent)]
    Kind(#[from] WordError),
    #[error("rights to the {0} have no names: write '{0}' alone")]
    Nameless(Kind),
}

impl EndArgs {
    /// Nanoseconds since 1970, and 0 for never. Nothing if no end was typed.
    pub(crate) fn seen_from(self, now_ns: i64) -> Option<i64> {
        self.until_ns.or_else(|| self.lasts_ns.map(|ns| now_ns.saturating_add(ns)))
    }
}

impl RightArgs {
    /// The verb, the kind and the name, which is empty for kinds without names.
    pub(crate) fn parts(&self) -> (Verb, Kind, &str) {
        (self.verb, self.object.0, &self.object.1)
    }
}

fn parse_lifetime(text: &str) -> Result<i64, AccessFormError> {
    let ns = duration::parse(text).ok().and_then(|ns| i64::try_from(ns).ok());
    ns.filter(|ns| *ns > 0).ok_or(AccessFormError::Lifetime)
}

fn parse_end(text: &str) -> Result<i64, AccessFormError> {
    match moment::parse(text) {
        _ if text == "never" => Ok(0),
        // The very first moment would be taken for never.
        Ok(Moment::At(ns)) if ns > 0 => Ok(ns),
        Ok(Moment::At(_) | Moment::Ago(_)) | Err(_) => Err(AccessFormError::End),
    }
}

fn parse_object(text: &str) -> Result<(Kind, String), AccessFormError> {
    let (kind, name) = text.split_once('/').unwrap_or((text, ""));
    let kind = Kind::parse(kind)?;
    match (kind.has_names(), name) {
        (true, "") => Ok((kind, "*".to_owned())),
        (true, _) | (false, "") => Ok((kind, name.to_owned())),
        (false, _) => Err(AccessFormError::Nameless(kind)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_slip_makes_an_end_into_none() {
        assert_eq!(parse_end("never"), Ok(0));
        assert_eq!(parse_end("1970-01-02"), Ok(86_400_000_000_000));
        for text in ["1970-01-01", "0", "1h", ""] {
            assert_eq!(parse_end(text), Err(AccessFormError::End), "{text:?}");
        }
        for text in ["0", "0s", "never", "200000d"] {
            assert_eq!(parse_lifetime(text), Err(AccessFormError::Lifetime), "{text:?}");
        }
    }

    #[test]
    fn an_object_has_a_name_if_its_kind_has_names() {
        for (text, expected) in [
            ("secret/shop-db", Ok((Kind::Secret, "shop-db".to_owned()))),
            ("secret", Ok((Kind::Secret, "*".to_owned()))),
            ("audit", Ok((Kind::Audit, String::new()))),
            ("node/host-1", Err(AccessFormError::Nameless(Kind::Node))),
        ] {
            assert_eq!(parse_object(text), expected, "{text}");
        }
    }
}
