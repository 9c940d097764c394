//! Arguments for role requests and policy files.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use coffer_core::access::{Names, Role};
use coffer_core::id::ObjectId;

use super::{JsonArgs, ListArgs, duration};

const PLAN_HELP: &str = "A policy file has one statement per line. Anything not listed is removed:
  identity alice
  identity carol until 2027-06-30
  group shop-team alice carol
  login alice ssh SHA256:...
  login alice user host-1:1000
  login ci-shop jwt github repository_id=456789 environment=production
  grant shop-team developer shop-*
  grant ci-shop deployer shop-* until 2027-06-30
A line such as 'scope shop-*' limits the file to grants on those names and
leaves everything else unchanged, which suits team leads. To get started, use
'coffer access export'.

Examples:
  coffer access plan access.policy
  coffer access plan --exit-code access.policy      # detect drift in CI";

const TEST_HELP: &str =
    "Works without a cluster. Put the tests in the policy file or in a second file:
  can alice read secret/shop-db
  cannot ci-shop read secret/prod-*
'can' passes if every name is allowed, and 'cannot' passes if none is. A scoped
file is tested against its own grants only.
Exits with 0 if all tests pass, 2 if any fail, and 1 if a file is invalid.

Example:
  coffer access test access.policy";

#[derive(Debug, Subcommand)]
pub(crate) enum RequestCommand {
    /// Request a temporary role
    #[command(
        after_help = "An admin other than you must approve the request within an hour, and it cannot be edited. The duration starts when it is approved.\n\nExample:\n  coffer access request reader prod-db --for 1h --reason 'incident 4711'"
    )]
    Request(RequestArgs),
    /// List the last hour's requests and what they would grant
    #[command(after_help = "Example:\n  coffer access requests")]
    Requests(ListArgs),
    /// Approve a request and grant the role
    #[command(
        after_help = "You need the admin role on every name that the request covers, and your role must last as long as the requested access. You cannot approve your own request. Root has no identity, so it must use 'coffer access grant' instead.\n\nExample:\n  coffer access approve ID"
    )]
    Approve {
        /// Do not ask for confirmation (required without a terminal)
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        request: RequestId,
    },
    /// Deny a request
    #[command(after_help = "Example:\n  coffer access deny ID")]
    Deny(RequestId),
    /// Withdraw your own request
    #[command(after_help = "Example:\n  coffer access withdraw ID")]
    Withdraw(RequestId),
}

#[derive(Debug, Args)]
pub(crate) struct RequestArgs {
    /// How long you need the role, such as 30m or 8h (at most 30d)
    #[arg(long = "for", value_name = "TIME", value_parser = duration::parse)]
    pub(crate) lasts_ns: u64,
    /// Reason for the request, shown to the approver and recorded in the audit log
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: String,
    /// Only display the request's ID
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// reader, viewer, registrar, certifier, deployer, developer, operator, auditor or admin
    #[arg(value_name = "ROLE", value_parser = Role::parse)]
    pub(crate) role: Role,
    /// A prefix such as 'shop-*', a single name, or '*' (quote it so the shell does not expand it)
    #[arg(value_name = "NAMES", value_parser = Names::parse)]
    pub(crate) names: Names,
}

#[derive(Debug, Args)]
pub(crate) struct RequestId {
    /// Full request ID, as shown by 'coffer access requests'
    #[arg(value_name = "ID", value_parser = ObjectId::parse)]
    pub(crate) id: ObjectId,
}

#[derive(Debug, Subcommand)]
pub(crate) enum PolicyCommand {
    /// Print the current access rules as a policy file
    #[command(
        after_help = "Includes identities, groups, logins and bindings. A team lead sees only the bindings on the team's names. Tokens are secret and are not printed.\n\nExample:\n  coffer access export > access.policy"
    )]
    Export {
        #[command(flatten)]
        format: JsonArgs,
        /// Only export bindings on these names (repeatable)
        #[arg(long, value_name = "NAMES", value_parser = Names::parse)]
        scope: Vec<Names>,
    },
    /// Preview how a policy file would change access
    #[command(after_help = PLAN_HELP)]
    Plan {
        /// Exit with 2 if anything would change
        #[arg(long)]
        exit_code: bool,
        /// Format output: 'json', or a template such as '{{.Index}}'
        #[arg(long)]
        format: Option<String>,
        #[command(flatten)]
        file: PolicyPath,
    },
    /// Apply a policy file atomically
    #[command(
        after_help = "Shows the plan first, and asks for confirmation before removing anything. For the file format, see 'coffer access plan --help'.\nExits with 3 if access has changed since the plan.\n\nExamples:\n  coffer access apply access.policy\n  coffer access apply --index 1234 --yes access.policy      # a reviewed plan"
    )]
    Apply {
        /// Apply only if access has not changed since the plan that printed this index
        #[arg(long)]
        index: Option<u64>,
        /// Do not ask for confirmation before removing access
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        file: PolicyPath,
    },
    /// Check the 'can' and 'cannot' lines of a policy file
    #[command(after_help = TEST_HELP)]
    Test {
        #[command(flatten)]
        file: PolicyPath,
        /// A file with more 'can' and 'cannot' lines
        #[arg(value_name = "TESTS")]
        tests: Option<PathBuf>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct PolicyPath {
    /// Policy file, or '-' for standard input
    #[arg(value_name = "FILE")]
    pub(crate) path: PathBuf,
}
