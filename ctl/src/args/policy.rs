//! What can be typed about requests for a role, and about policy files.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use coffer_core::access::{Names, Role};
use coffer_core::id::ObjectId;

use super::{JsonArgs, ListArgs, duration};

const PLAN_HELP: &str = "\
A policy file has one fact a line. What it does not say is removed:
  identity alice
  identity carol until 2027-06-30
  group shop-team alice carol
  login alice ssh SHA256:...
  login alice user host-1:1000
  login ci-shop jwt github repository_id=456789 environment=production
  grant shop-team developer shop-*
  grant ci-shop deployer shop-* until 2027-06-30
With a line such as 'scope shop-*' the file holds only the grants within these names, and all else
stays. That is the form for a team's lead. 'coffer access export' prints a file to begin with.

Examples:
  coffer access plan access.policy
  coffer access plan --exit-code access.policy      in CI: has anybody changed access by hand?";

const TEST_HELP: &str = "\
Needs no cluster. The tests are lines of the policy file, or of a second file:
  can alice read secret/shop-db
  cannot ci-shop read secret/prod-*
'can' passes if every name is allowed, 'cannot' if none is. A file with a scope is tested by
its own grants alone. Exits with 0 if all hold, with 2 if one does not, with 1 if a file is wrong.

Example:
  coffer access test access.policy";

#[derive(Debug, Subcommand)]
pub(crate) enum RequestCommand {
    /// Ask for a role for a while; an admin other than you approves it
    #[command(
        after_help = "The request waits for an hour, and cannot be changed. The time counts from the approval.\n\n\
                      Example:\n  coffer access request reader prod-db --for 1h --reason 'incident 4711'"
    )]
    Request(RequestArgs),
    /// List the requests of the last hour, and what each would add
    #[command(after_help = "Example:\n  coffer access requests")]
    Requests(ListArgs),
    /// Approve a request: its requester gets the role, from now on
    #[command(
        after_help = "You need to be admin over the names, for as long as is asked for. Nobody approves their own request. \
                      Root has no identity, and so grants instead.\n\nExample:\n  coffer access approve ID"
    )]
    Approve {
        /// Do not ask for confirmation; needed without a terminal
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        request: RequestId,
    },
    /// Refuse a request
    #[command(after_help = "Example:\n  coffer access deny ID")]
    Deny(RequestId),
    /// Take your own request back
    #[command(after_help = "Example:\n  coffer access withdraw ID")]
    Withdraw(RequestId),
}

#[derive(Debug, Args)]
pub(crate) struct RequestArgs {
    /// How long you need it: 30m, 8h, 30d at most
    #[arg(long = "for", value_name = "TIME", value_parser = duration::parse)]
    pub(crate) lasts_ns: u64,
    /// Why you need it; the approver reads this, and the audit log keeps it
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: String,
    /// Only display the request's ID
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// reader, deployer, developer, operator, auditor or admin
    #[arg(value_name = "ROLE", value_parser = Role::parse)]
    pub(crate) role: Role,
    /// A prefix such as 'shop-*', one name, or '*'; in quotes, or the shell reads the '*'
    #[arg(value_name = "NAMES", value_parser = Names::parse)]
    pub(crate) names: Names,
}

#[derive(Debug, Args)]
pub(crate) struct RequestId {
    /// The whole ID, as 'coffer access requests' shows it
    #[arg(value_name = "ID", value_parser = ObjectId::parse)]
    pub(crate) id: ObjectId,
}

#[derive(Debug, Subcommand)]
pub(crate) enum PolicyCommand {
    /// Print identities, groups, logins and bindings as a policy file
    #[command(
        after_help = "A team's lead gets the bindings within the team's names. Tokens are secrets, and are not printed.\n\n\
                      Example:\n  coffer access export > access.policy"
    )]
    Export {
        #[command(flatten)]
        format: JsonArgs,
        /// Only the bindings within these names. May be given more than once
        #[arg(long, value_name = "NAMES", value_parser = Names::parse)]
        scope: Vec<Names>,
    },
    /// Show what applying a policy file would change, and who would gain and lose what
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
    /// Make access what a policy file says: all of it at once, or nothing
    #[command(
        after_help = "Shows the plan first, and asks before it takes anything away. 'coffer access plan --help' has the file's lines.\n\
                      Exits with 3 if access has changed since the plan.\n\n\
                      Examples:\n  coffer access apply access.policy\n  \
                      coffer access apply --index 1234 --yes access.policy      the plan that was reviewed, or nothing"
    )]
    Apply {
        /// Apply only if access has not changed since the plan that printed this index
        #[arg(long)]
        index: Option<u64>,
        /// Do not ask before taking anything away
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
    /// The policy file; - for standard input
    #[arg(value_name = "FILE")]
    pub(crate) path: PathBuf,
}
