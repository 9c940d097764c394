//! Arguments for `coffer access`.

pub(crate) mod trust;

use clap::{Args, Subcommand};
use coffer_core::access::{IdentityName, Kind, Names, Role, Verb, WordError};

use super::moment::{self, Moment};
use super::{JsonArgs, ListArgs, PolicyCommand, RequestCommand, duration};
use trust::TrustCommand;

/// A walkthrough for new users, shown below the list of commands.
pub(super) const GUIDE: &str = "To let a colleague read the secrets whose names start with 'shop-':
  1. Enable remote access (needed only once). On any manager, run:
       coffer cluster update --api-addr 0.0.0.0:2376
  2. Invite her:
       coffer access invite alice --role reader --names 'shop-*'
  3. Send Alice the login line that it prints. She logs in with her SSH key:
       coffer login coffer://...
       coffer secret read shop-db

To let a CI pipeline read one secret, do step 1 and then run the command below,
which prints the job configuration. For GitLab and Kubernetes, see
'coffer access trust --help'.
  coffer access trust ci-shop github repository_id=456789 \\
      environment=production --role reader --names shop-db

A binding grants an identity or a group a role on a set of names: '*', a prefix
such as 'shop-*', or a single name. Services in a stack called 'shop' have names
like shop_web, so they also need 'shop_*'. Permissions are additive. Root on a
manager always has full access.

Roles (see 'coffer access roles' for details):
  reader     Reads secrets and configs
  viewer     Sees services and nodes, as a proxy that reads the catalog must
  certifier  Gets certificates, and nothing else
  deployer   Runs services that use secrets, but cannot read secrets directly
  developer  Reads and changes secrets, configs and services
  operator   Manages nodes, runs services and reads their logs, but cannot read
             secrets or configs
  auditor    Lists objects and permissions and reads the audit log, but cannot
             read values
  admin      Has every permission and can grant roles; on '*', can invite people

A deployer cannot run 'secret read', but can deploy a service that prints the
secret. The 'use' permission keeps values out of terminals and CI logs; it does
not stop a determined user.";

#[derive(Debug, Subcommand)]
pub(crate) enum AccessCommand {
    /// Create an identity and print a one-time login line
    #[command(
        after_help = "The line works once and expires after 15 minutes. Inviting the same person again adds another SSH key.\nWith an OIDC provider, the person can add --oidc to the line instead of using an SSH key.\n--for and --until set when the role expires. To make the identity itself expire, use 'coffer access update'.\nThe API port must be on; see 'coffer access --help'.\n\nExamples:\n  coffer access invite alice --role reader --names 'shop-*'\n  coffer access invite bob --role admin --names '*'\n  coffer access invite carol --addr vault.example.com:2376      # no role yet"
    )]
    Invite(InviteArgs),
    #[command(flatten)]
    Trust(TrustCommand),
    /// Grant a role to an identity or group, or change its expiry
    #[command(
        after_help = "You can grant only permissions that you hold, and only for as long as you hold them.\n\nExamples:\n  coffer access grant alice reader 'shop-*'\n  coffer access grant shop-team developer 'shop-*'\n  coffer access grant bob reader prod-db --for 1h"
    )]
    Grant(GrantArgs),
    /// Revoke a role from an identity or group
    #[command(
        after_help = "Takes effect immediately, even for users who are logged in.\n\nExample:\n  coffer access revoke alice reader 'shop-*'"
    )]
    Revoke {
        #[command(flatten)]
        binding: BindingArgs,
        /// Succeed if there is no such binding. Standard error then has a line that starts with
        /// 'Unchanged:' instead of 'Revoked:'
        #[arg(long)]
        if_exists: bool,
    },
    /// List identities and groups with their bindings
    #[command(
        visible_alias = "list",
        after_help = "Two groups are built in: local:coffer is the Unix group that owns a manager's socket, and tls-ca contains clients with a certificate issued by --tls-ca.\n\nExample:\n  coffer access ls"
    )]
    Ls(ListArgs),
    /// Show an identity's or group's bindings, logins and members
    #[command(after_help = "Example:\n  coffer access inspect alice")]
    Inspect {
        /// Format output using a template such as '{{.Logins}}'
        #[arg(short, long)]
        format: Option<String>,
        #[arg(value_name = "IDENTITY", required = true, value_parser = IdentityName::parse)]
        names: Vec<IdentityName>,
    },
    /// List who has a permission, and through which binding
    #[command(after_help = "Example:\n  coffer access who read secret/shop-db")]
    Who {
        #[command(flatten)]
        permission: PermissionArgs,
        #[command(flatten)]
        list: ListArgs,
    },
    /// Suspend identities and log them out
    #[command(
        after_help = "Takes effect immediately. Their bindings are kept.\n\nExample:\n  coffer access suspend alice"
    )]
    Suspend {
        #[arg(value_name = "IDENTITY", required = true)]
        names: Vec<String>,
    },
    /// Let suspended identities log in again
    #[command(after_help = "Example:\n  coffer access resume alice")]
    Resume {
        #[arg(value_name = "IDENTITY", required = true)]
        names: Vec<String>,
        /// Do not ask before resuming the subject of an open case
        #[arg(short, long)]
        yes: bool,
    },
    /// Change an identity's expiry or login methods
    #[command(
        after_help = "Examples:\n  coffer access update alice --until 2027-06-30\n  coffer access update alice --add-user host-1:1000\n  coffer access update alice --rm-login SHA256:...      # remove a lost SSH key"
    )]
    Update(UpdateIdentityArgs),
    /// Manage group membership
    #[command(subcommand)]
    Group(GroupCommand),
    /// Remove identities or groups, with their bindings and logins
    #[command(visible_alias = "remove", after_help = "Example:\n  coffer access rm alice")]
    Rm {
        #[arg(value_name = "IDENTITY", required = true)]
        names: Vec<String>,
    },
    #[command(flatten)]
    Request(RequestCommand),
    #[command(flatten)]
    Policy(PolicyCommand),
    /// Show the permissions of each role
    #[command(after_help = "Example:\n  coffer access roles")]
    Roles(JsonArgs),
    /// Print the login line for existing users
    #[command(
        after_help = "People whose SSH key is already registered need this line on a new machine, or after the manager's address changes. The line is not secret.\n\nExample:\n  coffer access login-line"
    )]
    LoginLine {
        /// Address that users connect to [default: this manager's API address]
        #[arg(long, value_name = "HOST[:PORT]")]
        addr: Option<String>,
        /// Rotate the API root CA first. Everyone is logged out and needs the new line
        #[arg(long)]
        rotate: bool,
        /// Do not ask for confirmation
        #[arg(short, long, requires = "rotate")]
        yes: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// Add identities to a group, creating it if needed
    #[command(after_help = "Example:\n  coffer access group add shop-team alice bob")]
    Add(MemberArgs),
    /// Remove identities from a group
    #[command(
        visible_alias = "remove",
        after_help = "To remove the group itself, use 'coffer access rm'.\n\nExample:\n  coffer access group rm shop-team bob"
    )]
    Rm(MemberArgs),
}

#[derive(Debug, Args)]
pub(crate) struct MemberArgs {
    #[arg(value_name = "GROUP", value_parser = IdentityName::parse)]
    pub(crate) group: IdentityName,
    #[arg(value_name = "MEMBER", required = true, value_parser = IdentityName::parse)]
    pub(crate) members: Vec<IdentityName>,
}

#[derive(Debug, Args)]
#[command(mut_group("EndArgs", |end| end.requires("role")))]
pub(crate) struct InviteArgs {
    /// Also grant a role, such as reader or deployer (see 'coffer access roles')
    #[arg(long, requires = "names", value_parser = Role::parse)]
    pub(crate) role: Option<Role>,
    /// Names that the role applies to: a prefix such as 'shop-*', a single name, or '*'
    #[arg(long, requires = "role", value_parser = Names::parse)]
    pub(crate) names: Option<Names>,
    #[command(flatten)]
    pub(crate) end: EndArgs,
    /// Address that the person connects to [default: this manager's API address]
    #[arg(long, value_name = "HOST[:PORT]")]
    pub(crate) addr: Option<String>,
    /// Do not ask for confirmation when granting a role on '*'
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Only display the login line
    #[arg(short, long)]
    pub(crate) quiet: bool,
    #[command(flatten)]
    pub(crate) format: JsonArgs,
    /// Name of the person's identity in this cluster
    #[arg(value_name = "NAME", value_parser = IdentityName::parse)]
    pub(crate) name: IdentityName,
}

#[derive(Debug, Args)]
pub(crate) struct GrantArgs {
    #[command(flatten)]
    pub(crate) binding: BindingArgs,
    #[command(flatten)]
    pub(crate) end: EndArgs,
    /// Show what the grant would cover without applying it
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not ask for confirmation when granting a role on '*'
    #[arg(short, long)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct BindingArgs {
    /// An identity or a group
    #[arg(value_name = "IDENTITY", value_parser = IdentityName::parse)]
    pub(crate) identity: IdentityName,
    /// reader, viewer, registrar, certifier, deployer, developer, operator, auditor or admin
    #[arg(value_name = "ROLE", value_parser = Role::parse)]
    pub(crate) role: Role,
    /// A prefix such as 'shop-*', a single name, or '*' (quote it so the shell does not expand it)
    #[arg(value_name = "NAMES", value_parser = Names::parse)]
    pub(crate) names: Names,
}

#[derive(Debug, Args)]
#[command(group(clap::ArgGroup::new("change").required(true).multiple(true)
    .args(["lasts_ns", "until_ns", "add_user", "rm_login"])))]
pub(crate) struct UpdateIdentityArgs {
    #[command(flatten)]
    pub(crate) end: EndArgs,
    /// Map a Unix user on a manager to this identity when they use its socket. Creates the identity
    /// if needed
    #[arg(long, value_name = "HOST:UID")]
    pub(crate) add_user: Option<String>,
    /// Remove an SSH key, Unix user or JWT login (as shown by 'inspect') and revoke its sessions
    #[arg(long, value_name = "LOGIN")]
    pub(crate) rm_login: Option<String>,
    /// Keep the ACME keys that the removed login created
    #[arg(long, requires = "rm_login")]
    pub(crate) keep_acme_keys: bool,
    #[arg(value_name = "IDENTITY", value_parser = IdentityName::parse)]
    pub(crate) name: IdentityName,
}

/// Expiry options.
#[derive(Clone, Copy, Debug, Args)]
#[group(multiple = false)]
pub(crate) struct EndArgs {
    /// Expire after this duration, such as 30m, 8h or 90d
    #[arg(long = "for", value_name = "TIME", value_parser = parse_lifetime_ns)]
    lasts_ns: Option<i64>,
    /// Expire at this UTC time: 2027-06-30 (start of day), 2027-06-30T18:00:00Z, or 'never'
    #[arg(long = "until", value_name = "MOMENT", value_parser = parse_expiry)]
    until_ns: Option<i64>,
}

/// A permission, written as a verb and an object.
#[derive(Debug, Args)]
pub(crate) struct PermissionArgs {
    /// see, read, use, write, remove or register
    #[arg(value_name = "VERB", value_parser = Verb::parse)]
    verb: Verb,
    /// secret/NAME, config/NAME, service/NAME, cert/NAME, access/NAMES, node, cluster or audit.
    /// Omit the name
    /// to match all objects of that kind
    #[arg(value_name = "KIND[/NAME]", value_parser = parse_object)]
    object: (Kind, String),
}

/// An error from parsing a `coffer access` argument.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum ParseAccessArgError {
    #[error("expected a duration such as 30m, 8h or 90d")]
    Lifetime,
    #[error("expected a UTC time such as 2027-06-30 or 2027-06-30T18:00:00Z, or 'never'")]
    End,
    #[error(transparent)]
    Kind(#[from] WordError),
    #[error("{0} permissions do not take a name: use just '{0}'")]
    Nameless(Kind),
}

impl EndArgs {
    /// Returns whether the expiry depends on the current time.
    pub(crate) fn is_relative(self) -> bool {
        self.lasts_ns.is_some()
    }

    /// Returns the expiry in Unix nanoseconds (0 means never), or `None` if neither flag was
    /// passed.
    pub(crate) fn resolve(self, now_ns: i64) -> Option<i64> {
        self.until_ns.or_else(|| self.lasts_ns.map(|ns| now_ns.saturating_add(ns)))
    }
}

impl PermissionArgs {
    /// Returns the verb, kind and name. The name is empty for kinds that have no names.
    pub(crate) fn parts(&self) -> (Verb, Kind, &str) {
        (self.verb, self.object.0, &self.object.1)
    }
}

fn parse_lifetime_ns(text: &str) -> Result<i64, ParseAccessArgError> {
    let ns = duration::parse(text).ok().and_then(|ns| i64::try_from(ns).ok());
    ns.filter(|ns| *ns > 0).ok_or(ParseAccessArgError::Lifetime)
}

fn parse_expiry(text: &str) -> Result<i64, ParseAccessArgError> {
    match moment::parse(text) {
        _ if text == "never" => Ok(0),
        // Reject the epoch itself, since 0 means "never".
        Ok(Moment::At(ns)) if ns > 0 => Ok(ns),
        Ok(Moment::At(_) | Moment::Ago(_)) | Err(_) => Err(ParseAccessArgError::End),
    }
}

fn parse_object(text: &str) -> Result<(Kind, String), ParseAccessArgError> {
    let (kind, name) = text.split_once('/').unwrap_or((text, ""));
    let kind = if kind == "volume" { Kind::Service } else { Kind::parse(kind)? };
    match (kind.has_names(), name) {
        (true, "") => Ok((kind, "*".to_owned())),
        (true, _) | (false, "") => Ok((kind, name.to_owned())),
        (false, _) => Err(ParseAccessArgError::Nameless(kind)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_expiry_is_not_parsed_as_never() {
        assert_eq!(parse_expiry("never"), Ok(0));
        assert_eq!(parse_expiry("1970-01-02"), Ok(86_400_000_000_000));
        for text in ["1970-01-01", "0", "1h", ""] {
            assert_eq!(parse_expiry(text), Err(ParseAccessArgError::End), "{text:?}");
        }
        for text in ["0", "0s", "never", "200000d"] {
            assert_eq!(parse_lifetime_ns(text), Err(ParseAccessArgError::Lifetime), "{text:?}");
        }
    }

    #[test]
    fn object_name_is_rejected_for_nameless_kinds() {
        for (text, expected) in [
            ("secret/shop-db", Ok((Kind::Secret, "shop-db".to_owned()))),
            ("secret", Ok((Kind::Secret, "*".to_owned()))),
            ("audit", Ok((Kind::Audit, String::new()))),
            ("node/host-1", Err(ParseAccessArgError::Nameless(Kind::Node))),
        ] {
            assert_eq!(parse_object(text), expected, "{text}");
        }
    }
}
