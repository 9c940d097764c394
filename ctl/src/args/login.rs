//! Arguments for logging in, selecting a context and checking permissions.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use coffer_core::access::IdentityName;

use super::access::PermissionArgs;
use super::{JsonArgs, ListArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum LoginCommand {
    /// Log in to a remote cluster
    #[command(
        after_help = "The first time, pass the login line from 'coffer access invite'. This creates a context that later commands use.\nA login lasts 12 hours. After that, commands exit with 4 until you log in again.\n\nCI jobs and programs pass the line from 'coffer access trust' or 'coffer access token create', and their logins last 1 hour by default. Unless a flag selects a credential, the first available one is used:\n  COFFER_TOKEN_FILE             path to a token file\n  COFFER_JWT_FILE               path to a JWT file\n  COFFER_JWT                    a JWT, such as one from GitLab's 'id_tokens'\n  GitHub Actions                requires 'permissions: id-token: write'\n  /var/run/secrets/coffer/jwt   a Kubernetes projected token\n  an SSH key\n\nExamples:\n  coffer login coffer://10.0.0.1:2376/... --name prod\n  coffer login coffer://10.0.0.1:2376/... --oidc      # use a browser\n  coffer login coffer://10.0.0.1:2376/... --device    # in an SSH session\n  coffer login      # log in to the current context again"
    )]
    Login(LoginArgs),
    /// Log out of the current context and revoke the session
    #[command(after_help = "Example:\n  coffer logout")]
    Logout,
    /// Choose which cluster to connect to
    #[command(subcommand)]
    Context(ContextCommand),
    /// Show your identity and permissions
    #[command(after_help = "Example:\n  coffer whoami")]
    Whoami {
        /// Format output: 'json', or a template such as '{{.Identity}}'
        #[arg(long)]
        format: Option<String>,
    },
    /// Check whether you have a permission
    #[command(after_help = "Prints yes and exits with 0, or prints no and exits with 1.\n\n\
                      Examples:\n  coffer can-i read secret/shop-db --explain\n  \
                      coffer can-i write service/shop-web --as bob\n  coffer can-i read audit")]
    CanI(CanIArgs),
}

#[derive(Debug, Args)]
pub(crate) struct LoginArgs {
    /// Private SSH key, or the public half of a key in the SSH agent [default: the context's key,
    /// then the agent's first key, then ~/.ssh/id_*]
    #[arg(long, value_name = "FILE", group = "way")]
    pub(crate) key: Option<PathBuf>,
    /// Log in through the cluster's OIDC provider in a browser. Name the provider if there are
    /// several
    #[arg(long, value_name = "PROVIDER", group = "way")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "")]
    pub(crate) oidc: Option<String>,
    /// Log in through the OIDC provider with a code that you enter in a browser on any device. An
    /// admin must have turned this on
    #[arg(long, conflicts_with_all = ["key", "jwt_file", "token_file", "identity"])]
    pub(crate) device: bool,
    /// Port on 127.0.0.1 for the browser redirect [default: the provider's, or any free port]
    #[arg(long, value_name = "PORT", env = "COFFER_OIDC_PORT")]
    pub(crate) oidc_port: Option<u16>,
    /// Log in with the JWT in this file
    #[arg(long, value_name = "FILE|-", group = "way")]
    pub(crate) jwt_file: Option<PathBuf>,
    /// Log in with the token in this file
    #[arg(long, value_name = "FILE|-", group = "way")]
    pub(crate) token_file: Option<PathBuf>,
    /// Identity to log in as, if the JWT matches more than one
    #[arg(long = "as", value_name = "IDENTITY", value_parser = IdentityName::parse)]
    #[arg(conflicts_with_all = ["key", "oidc", "token_file"])]
    pub(crate) identity: Option<IdentityName>,
    /// Name for the context [default: the host in the login line]
    #[arg(long, value_name = "CONTEXT", requires = "line")]
    pub(crate) name: Option<String>,
    /// Login line from an invitation or 'coffer access login-line', or '-' for standard input
    #[arg(value_name = "LINE|-")]
    pub(crate) line: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct CanIArgs {
    #[command(flatten)]
    pub(crate) permission: PermissionArgs,
    /// Show the binding that allows it, or what is missing and who can grant it
    #[arg(long)]
    pub(crate) explain: bool,
    /// Check another identity or group (requires the 'see access' permission)
    #[arg(long = "as", value_name = "IDENTITY", value_parser = IdentityName::parse)]
    pub(crate) identity: Option<IdentityName>,
    #[command(flatten)]
    pub(crate) format: JsonArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// List contexts
    #[command(
        visible_alias = "list",
        after_help = "'local' is the daemon on this machine. 'coffer login' adds other contexts.\n\nExample:\n  coffer context ls"
    )]
    Ls(ListArgs),
    /// Set the current context
    #[command(
        after_help = "-H, --context, COFFER_HOST and COFFER_CONTEXT take precedence, in that order.\n\nExamples:\n  coffer context use prod\n  coffer context use local"
    )]
    Use {
        #[arg(value_name = "CONTEXT")]
        name: String,
    },
    /// Remove contexts and delete their session keys
    #[command(visible_alias = "remove", after_help = "Example:\n  coffer context rm prod")]
    Rm {
        #[arg(value_name = "CONTEXT", required = true)]
        names: Vec<String>,
    },
    /// Print variables that point Docker's and Vault's clients at this context
    #[command(
        after_help = "The clients then use your login. VAULT_TOKEN is a secret and expires with that login, so run this command again after you log in.\n\nExample:\n  eval \"$(coffer context env)\"\n  docker secret ls"
    )]
    Env,
}
