//! What can be typed about the logins of pipelines and programs, and about issuers.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use coffer_core::access::{IssuerKind, IssuerName, Names, Network, Role, SubjectName};
use coffer_pki::url::HttpsUrl;

use super::EndArgs;
use crate::args::ListArgs;

const TRUST_HELP: &str = "\
The job needs no stored secret: it shows the JWT that its CI service or its cluster gives it. This
prints what to put into the job. A manager must run with --api-addr: see 'coffer access --help'.

Claims are compared exactly. A login needs at least these:
  GitHub      repository_id=NUMBER        (gh api repos/OWNER/REPO --jq .id)
              and environment=NAME, or ref=refs/heads/BRANCH event_name=push
  GitLab      project_id=NUMBER ref_protected=true
              and ref_path=refs/heads/BRANCH, or environment=NAME environment_protected=true
  Kubernetes  sub=system:serviceaccount:NAMESPACE:NAME /kubernetes.io/serviceaccount/uid=UID
  others      sub=SUBJECT

Run it again to add another branch or environment; 'coffer access update --rm-login' removes one.
--for and --until end the role.

Examples:
  coffer access trust ci-shop github repository_id=456789 environment=production \\
      --role reader --names shop-db
  coffer access trust ci-web gitlab project_id=42 ref_protected=true ref_path=refs/heads/main \\
      --role deployer --names 'web-*'";

const ISSUER_HELP: &str = "\
github.com and gitlab.com need not be added: they are the issuers 'github' and 'gitlab'.
Managers fetch an issuer's keys from its URL. Adding an issuer again replaces all of its settings.

For people, register a public client with PKCE and the redirect URI http://127.0.0.1/callback (any
port) at your provider. Its groups can then be given roles: coffer access grant corp:ops ...

Examples:
  coffer access issuer add git --kind gitlab --url https://git.example.com --private --ca ca.pem
  kubectl get --raw /openid/v1/jwks | coffer access issuer add k8s --kind kubernetes \\
      --url https://kubernetes.default.svc.cluster.local --keys -
  coffer access issuer add corp --kind oidc --url https://id.example.com --client-id coffer";

#[derive(Debug, Subcommand)]
pub(crate) enum TrustCommand {
    /// Let a CI pipeline or a Kubernetes pod in, by the claims of its JWT
    #[command(after_help = TRUST_HELP)]
    Trust(TrustArgs),
    /// Manage tokens for programs that have no JWT
    #[command(subcommand)]
    Token(AccessTokenCommand),
    /// Manage issuers of JWTs: your own GitLab, Kubernetes clusters, OIDC providers for people
    #[command(subcommand, after_help = ISSUER_HELP)]
    Issuer(IssuerCommand),
}

#[derive(Debug, Args)]
#[command(mut_group("EndArgs", |end| end.requires("role")))]
pub(crate) struct TrustArgs {
    #[command(flatten)]
    pub(crate) program: ProgramArgs,
    #[command(flatten)]
    pub(crate) end: EndArgs,
    /// github, gitlab, or one of 'coffer access issuer ls'
    #[arg(value_name = "ISSUER", value_parser = IssuerName::parse)]
    pub(crate) issuer: IssuerName,
    /// What the JWT must say
    #[arg(value_name = "CLAIM=VALUE", required = true)]
    pub(crate) claims: Vec<String>,
}

/// Who is given a login, and which role along with it.
#[derive(Debug, Args)]
pub(crate) struct ProgramArgs {
    /// Grant a role, too: reader, deployer, developer, operator, auditor or admin
    #[arg(long, requires = "names", value_parser = Role::parse)]
    pub(crate) role: Option<Role>,
    /// What the role reaches: one name, a prefix such as 'shop-*', or '*'
    #[arg(long, requires = "role", value_parser = Names::parse)]
    pub(crate) names: Option<Names>,
    /// Where the program reaches this manager [default: where it serves]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) addr: Option<String>,
    /// Do not ask before a role over '*'
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// The identity that it logs in as, which is created if it is new
    #[arg(value_name = "NAME", value_parser = SubjectName::parse)]
    pub(crate) name: SubjectName,
}

#[derive(Debug, Subcommand)]
pub(crate) enum AccessTokenCommand {
    /// Create a token, and show it once
    #[command(
        after_help = "Prefer 'coffer access trust' where the program has a JWT: then there is nothing to steal.\n\
                      --for and --until end the token: after 90 days if nothing is said, after a year at most.\n\
                      An identity can have two tokens, so that you can replace one without a pause.\n\n\
                      Examples:\n  coffer access token create backup --role reader --names 'db-*' --from 10.0.0.0/8\n  \
                      coffer access token create backup --for 30d -q >token"
    )]
    Create(CreateAccessTokenArgs),
    /// List tokens, with the day of their last use
    #[command(visible_alias = "list", after_help = "Example:\n  coffer access token ls")]
    Ls(ListArgs),
    /// Remove tokens. The logins that came by them end at once
    #[command(
        visible_alias = "remove",
        after_help = "Example:\n  coffer access token rm 3fa2c1d09b7e"
    )]
    Rm {
        #[arg(value_name = "ID", required = true)]
        ids: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CreateAccessTokenArgs {
    #[command(flatten)]
    pub(crate) program: ProgramArgs,
    #[command(flatten)]
    pub(crate) end: EndArgs,
    /// Accept the token and its logins only from this address or network, as the manager sees it; can be repeated
    #[arg(long, value_name = "NETWORK", value_parser = Network::parse)]
    pub(crate) from: Vec<Network>,
    /// Only display the token
    #[arg(short, long)]
    pub(crate) quiet: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum IssuerCommand {
    /// Add an issuer, or replace its settings
    #[command(after_help = ISSUER_HELP)]
    Add(Box<AddIssuerArgs>),
    /// List issuers, and whether this manager has their keys
    #[command(visible_alias = "list", after_help = "Example:\n  coffer access issuer ls")]
    Ls(ListArgs),
    /// Remove issuers
    #[command(visible_alias = "remove", after_help = "Example:\n  coffer access issuer rm k8s")]
    Rm {
        /// Also if it is in use: all logins by it end, and the bindings of its groups are removed
        #[arg(short, long)]
        force: bool,
        #[arg(value_name = "ISSUER", required = true)]
        names: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct AddIssuerArgs {
    /// github, gitlab, kubernetes, jwt (any other for programs) or oidc (for people)
    #[arg(long, value_parser = IssuerKind::parse)]
    pub(crate) kind: IssuerKind,
    /// Exactly what its JWTs have as 'iss' [default: that of github.com or gitlab.com]
    #[arg(long, value_parser = HttpsUrl::parse)]
    #[arg(required_if_eq_any = [("kind", "kubernetes"), ("kind", "jwt"), ("kind", "oidc")])]
    pub(crate) url: Option<HttpsUrl>,
    /// Its public keys as a JWKS, for managers that cannot reach it. Add it again when they change
    #[arg(long, value_name = "FILE|-")]
    pub(crate) keys: Option<PathBuf>,
    /// The CA of its HTTPS certificate in PEM [default: those of the system]
    #[arg(long, value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
    /// Allow fetching its keys from a private address, such as 10.0.0.5
    #[arg(long)]
    pub(crate) private: bool,
    /// For oidc: the ID of the client that you registered there
    #[arg(long, value_name = "ID", required_if_eq("kind", "oidc"))]
    pub(crate) client_id: Option<String>,
    /// For oidc: a scope to ask for beside 'openid', such as 'groups'; can be repeated
    #[arg(long, requires = "client_id", default_value = "profile")]
    pub(crate) scope: Vec<String>,
    /// For oidc: the claim that lists a person's groups
    #[arg(long, value_name = "CLAIM", requires = "client_id", default_value = "groups")]
    pub(crate) groups_claim: String,
    /// What it is called in this cluster
    #[arg(value_name = "NAME", value_parser = IssuerName::parse)]
    pub(crate) name: IssuerName,
}
