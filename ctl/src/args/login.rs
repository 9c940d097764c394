//! What can be typed to log in, to choose a cluster, and to ask for one's own rights.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use coffer_core::access::SubjectName;

use super::access::RightArgs;
use super::{JsonArgs, ListArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum LoginCommand {
    /// Log in to a cluster on other machines: as a person, a CI job or a program
    #[command(
        after_help = "The first time, give the line that 'coffer access invite' printed for you. That makes a context, and \
                      further commands go to it.\nA login lasts 12 hours. After that, commands exit with 4 until you log \
                      in again.\n\n\
                      A CI job or a program gives the line that 'coffer access trust' or 'coffer access token create' \
                      printed. Its login lasts 1 hour. Without a flag, the first of these is used:\n  \
                      COFFER_TOKEN_FILE             names a file with a token\n  \
                      COFFER_JWT_FILE               names a file with a JWT\n  \
                      COFFER_JWT                    holds a JWT, as GitLab's 'id_tokens' sets it\n  \
                      GitHub Actions                is asked for a JWT, with 'permissions: id-token: write'\n  \
                      /var/run/secrets/coffer/jwt   a projected token of Kubernetes\n  \
                      an SSH key\n\n\
                      Examples:\n  coffer login coffer://10.0.0.1:2376/... --name prod\n  \
                      coffer login coffer://10.0.0.1:2376/... --oidc      with a browser\n  \
                      coffer login      again, to the context in use"
    )]
    Login(LoginArgs),
    /// End the login of the context in use, on the managers too
    #[command(after_help = "Example:\n  coffer logout")]
    Logout,
    /// Choose the cluster that commands go to
    #[command(subcommand)]
    Context(ContextCommand),
    /// Show who you are to the cluster, and your rights
    #[command(after_help = "Example:\n  coffer whoami")]
    Whoami {
        /// Format output: 'json', or a template such as '{{.Identity}}'
        #[arg(long)]
        format: Option<String>,
    },
    /// Say whether you have a right
    #[command(after_help = "Prints yes and exits with 0, or prints no and exits with 1.\n\n\
                      Examples:\n  coffer can-i read secret/shop-db --explain\n  \
                      coffer can-i write service/shop-web --as bob\n  coffer can-i read audit")]
    CanI(CanIArgs),
}

#[derive(Debug, Args)]
pub(crate) struct LoginArgs {
    /// A private SSH key, or the public key of one in the agent [default: the context's, else the agent's first, else ~/.ssh/id_*]
    #[arg(long, value_name = "FILE", group = "way")]
    pub(crate) key: Option<PathBuf>,
    /// Log in with a browser, at the cluster's OIDC provider; name one if it has several
    #[arg(long, value_name = "PROVIDER", group = "way")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "")]
    pub(crate) oidc: Option<String>,
    /// The port of 127.0.0.1 that the browser comes back to [default: a free one]
    #[arg(long, value_name = "PORT", env = "COFFER_OIDC_PORT")]
    pub(crate) oidc_port: Option<u16>,
    /// Log in with the JWT in this file
    #[arg(long, value_name = "FILE|-", group = "way")]
    pub(crate) jwt_file: Option<PathBuf>,
    /// Log in with the token in this file
    #[arg(long, value_name = "FILE|-", group = "way")]
    pub(crate) token_file: Option<PathBuf>,
    /// Log in with a JWT as this identity; needed if the JWT fits several
    #[arg(long = "as", value_name = "IDENTITY", value_parser = SubjectName::parse)]
    #[arg(conflicts_with_all = ["key", "oidc", "token_file"])]
    pub(crate) identity: Option<SubjectName>,
    /// What to call the context [default: the host in the line]
    #[arg(long, value_name = "CONTEXT", requires = "line")]
    pub(crate) name: Option<String>,
    /// The line of an invitation or of 'coffer access login-line'; '-' reads it from standard input
    #[arg(value_name = "LINE|-")]
    pub(crate) line: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct CanIArgs {
    #[command(flatten)]
    pub(crate) right: RightArgs,
    /// Show the binding that allows it, or what is missing and who can grant it
    #[arg(long)]
    pub(crate) explain: bool,
    /// Answer for another identity or group; needs the right to see access
    #[arg(long = "as", value_name = "SUBJECT", value_parser = SubjectName::parse)]
    pub(crate) subject: Option<SubjectName>,
    #[command(flatten)]
    pub(crate) format: JsonArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// List contexts: 'local' is the daemon of this machine, and 'coffer login' adds others
    #[command(visible_alias = "list", after_help = "Example:\n  coffer context ls")]
    Ls(ListArgs),
    /// Send further commands to this context
    #[command(
        after_help = "-H, --context, COFFER_HOST and COFFER_CONTEXT go first, in this order.\n\n\
                      Examples:\n  coffer context use prod\n  coffer context use local"
    )]
    Use {
        #[arg(value_name = "CONTEXT")]
        name: String,
    },
    /// Forget contexts, and delete the keys of their logins
    #[command(visible_alias = "remove", after_help = "Example:\n  coffer context rm prod")]
    Rm {
        #[arg(value_name = "CONTEXT", required = true)]
        names: Vec<String>,
    },
    /// Print the variables that send Docker's client to the context in use, with your login
    #[command(after_help = "They stay right after the next 'coffer login'.\n\n\
                      Example:\n  eval \"$(coffer context env)\"\n  docker secret ls")]
    Env,
}
