//! Arguments for machine logins and JWT issuers.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use coffer_core::access::{IdentityName, IssuerKind, IssuerName, Names, Network, Role};
use coffer_pki::url::HttpsUrl;

use super::EndArgs;
use crate::args::{JsonArgs, ListArgs};

const TRUST_HELP: &str =
    "The job needs no stored secret: it presents the JWT issued by its CI service or
Kubernetes cluster. This command prints the configuration to add to the job.
The API port must be on; see 'coffer access --help'.

Claims must match exactly. The following claims are required:
  GitHub      repository_id=NUMBER        (gh api repos/OWNER/REPO --jq .id)
              and environment=NAME, or ref=refs/heads/BRANCH event_name=push
  GitLab      project_id=NUMBER ref_protected=true
              and ref_path=refs/heads/BRANCH,
              or environment=NAME environment_protected=true
  Kubernetes  sub=system:serviceaccount:NAMESPACE:NAME
  others      sub=SUBJECT, or the issuer's --id-claim

Run the command again to add another branch or environment. To remove one, use
'coffer access update --rm-login'. --for and --until set when the role expires.

Examples:
  coffer access trust ci-shop github repository_id=456789 \\
      environment=production --role reader --names shop-db
  coffer access trust ci-web gitlab project_id=42 ref_protected=true \\
      ref_path=refs/heads/main --role deployer --names 'web-*'";

const ISSUER_HELP: &str =
    "github.com and gitlab.com are built in, as the issuers 'github' and 'gitlab'.
Managers fetch an issuer's keys from its URL. Adding an issuer again replaces
all of its settings.

To let people log in with OIDC, register a client with your provider, using
the redirect URI http://127.0.0.1/callback (any port). If it has a client secret,
store that with 'coffer secret create' first. You can then grant roles to the
provider's groups: coffer access grant corp:ops ...

Examples:
  coffer access issuer add git --kind gitlab --url https://git.example.com \\
      --private --ca ca.pem
  kubectl get --raw /openid/v1/jwks | coffer access issuer add k8s --keys - \\
      --kind kubernetes --url https://kubernetes.default.svc.cluster.local
  coffer access issuer add corp --kind oidc --url https://id.example.com \\
      --client-id coffer --client-secret-name sso-client-secret
  coffer access issuer add nomad --kind jwt --url https://nomad.example.com \\
      --id-claim nomad_namespace --id-claim nomad_job_id";

#[derive(Debug, Subcommand)]
pub(crate) enum TrustCommand {
    /// Let a CI pipeline or Kubernetes pod log in with its JWT
    #[command(after_help = TRUST_HELP)]
    Trust(TrustArgs),
    /// Manage tokens for programs that have no JWT
    #[command(subcommand)]
    Token(AccessTokenCommand),
    /// Manage JWT issuers (self-hosted GitLab, Kubernetes, OIDC)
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
    /// Let the program renew its session for as long as this login exists. A stolen session can
    /// then be renewed too
    #[arg(long)]
    pub(crate) renewable: bool,
    /// github, gitlab, or an issuer listed by 'coffer access issuer ls'
    #[arg(value_name = "ISSUER", value_parser = IssuerName::parse)]
    pub(crate) issuer: IssuerName,
    /// Claims that the JWT must contain
    #[arg(value_name = "CLAIM=VALUE", required = true)]
    pub(crate) claims: Vec<String>,
}

/// The identity that a program logs in as, and an optional role to grant it.
#[derive(Debug, Args)]
pub(crate) struct ProgramArgs {
    /// Also grant a role, such as reader or deployer (see 'coffer access roles')
    #[arg(long, requires = "names", value_parser = Role::parse)]
    pub(crate) role: Option<Role>,
    /// Names that the role applies to: a prefix such as 'shop-*', a single name, or '*'
    #[arg(long, requires = "role", value_parser = Names::parse)]
    pub(crate) names: Option<Names>,
    /// Address that the program connects to [default: this manager's API address]
    #[arg(long, value_name = "HOST[:PORT]")]
    pub(crate) addr: Option<String>,
    /// Do not ask for confirmation when granting a role on '*'
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Identity that the program logs in as (created if needed)
    #[arg(value_name = "NAME", value_parser = IdentityName::parse)]
    pub(crate) name: IdentityName,
}

#[derive(Debug, Subcommand)]
pub(crate) enum AccessTokenCommand {
    /// Create a token (shown only once)
    #[command(
        after_help = "If the program has a JWT, prefer 'coffer access trust', which leaves no stored credential to steal.\n--for and --until set when the token expires. The default is 90 days and the maximum is one year.\nAn identity can have two tokens, so you can rotate them without downtime.\n\nExamples:\n  coffer access token create backup --role reader --names 'db-*' --from 10.0.0.0/8\n  coffer access token create backup --for 30d -q >token"
    )]
    Create(CreateAccessTokenArgs),
    /// List tokens and when they were last used to log in
    #[command(visible_alias = "list", after_help = "Example:\n  coffer access token ls")]
    Ls(ListArgs),
    /// Remove tokens and revoke their sessions immediately
    #[command(
        visible_alias = "remove",
        after_help = "Also revokes the ACME keys that a token created, and says what it could have obtained.\nIf it was stolen, use 'coffer exposure open token:ID' instead.\n\nExample:\n  coffer access token rm 3fa2c1d09b7e"
    )]
    Rm {
        /// Keep the ACME keys that the token created, when you are only replacing it
        #[arg(long)]
        keep_acme_keys: bool,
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
    /// Accept the token and its sessions only from this address or network, as seen by the manager
    /// (repeatable)
    #[arg(long, value_name = "NETWORK", value_parser = Network::parse)]
    pub(crate) from: Vec<Network>,
    #[command(flatten)]
    pub(crate) if_missing: crate::args::IfMissing,
    /// Only display the token
    #[arg(short, long)]
    pub(crate) quiet: bool,
    #[command(flatten)]
    pub(crate) format: JsonArgs,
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
        /// Remove the issuer even if it is in use. This revokes its logins and removes its groups'
        /// bindings
        #[arg(short, long)]
        force: bool,
        #[arg(value_name = "ISSUER", required = true)]
        names: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct AddIssuerArgs {
    /// github, gitlab, kubernetes, jwt (other machine issuers) or oidc (for people)
    #[arg(long, value_parser = IssuerKind::parse)]
    pub(crate) kind: IssuerKind,
    /// Issuer URL, exactly as in the 'iss' claim [default: the github.com or gitlab.com issuer]
    #[arg(long, value_parser = HttpsUrl::parse)]
    #[arg(required_if_eq_any = [("kind", "kubernetes"), ("kind", "jwt"), ("kind", "oidc")])]
    pub(crate) url: Option<HttpsUrl>,
    /// Public keys as a JWKS, if managers cannot reach the issuer. Add the issuer again when they
    /// change
    #[arg(long, value_name = "FILE|-")]
    pub(crate) keys: Option<PathBuf>,
    /// CA certificate (PEM) for verifying the issuer's HTTPS server [default: system roots]
    #[arg(long, value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
    /// Allow contacting the issuer at a private address, such as 10.0.0.5
    #[arg(long)]
    pub(crate) private: bool,
    /// Also accept JWTs for this audience, such as 'vault'. Any other service that receives such a
    /// JWT can then log in with it (repeatable)
    #[arg(long, conflicts_with = "client_id")]
    pub(crate) audience: Vec<String>,
    /// Claim that identifies a job, which every login must then specify instead of 'sub' (jwt only,
    /// repeatable)
    #[arg(long, value_name = "CLAIM")]
    pub(crate) id_claim: Vec<String>,
    /// Claim that every login must have, such as hd=example.com. Repeat a claim to allow several
    /// values
    #[arg(long, value_name = "CLAIM=VALUE")]
    pub(crate) require_claim: Vec<String>,
    /// Lifetime of a program's session, from 10s to 12h [default: 1h]
    #[arg(long, value_name = "TIME", conflicts_with = "client_id")]
    pub(crate) session_lifetime: Option<String>,
    /// Client ID that you registered with the provider (oidc only)
    #[arg(long, value_name = "ID", required_if_eq("kind", "oidc"))]
    pub(crate) client_id: Option<String>,
    /// Name of the secret that holds the client secret (oidc only) [default: a public client]
    #[arg(long, value_name = "SECRET", requires = "client_id")]
    pub(crate) client_secret_name: Option<String>,
    /// Host of the redirect URI, 127.0.0.1 or localhost, and its port if that is fixed (oidc only)
    #[arg(long, value_name = "HOST[:PORT]", requires = "client_id", default_value = "127.0.0.1")]
    pub(crate) redirect: String,
    /// Allow 'coffer login --device'. A person can be tricked into approving someone else's login
    /// this way (oidc only)
    #[arg(long, requires = "client_id")]
    pub(crate) device_flow: bool,
    /// Scope to request in addition to 'openid', such as 'groups' (oidc only, repeatable)
    #[arg(long, requires = "client_id", default_value = "profile")]
    pub(crate) scope: Vec<String>,
    /// Claim that lists a person's groups (oidc only)
    #[arg(long, value_name = "CLAIM", requires = "client_id", default_value = "groups")]
    pub(crate) groups_claim: String,
    /// Name of the issuer in this cluster
    #[arg(value_name = "NAME", value_parser = IssuerName::parse)]
    pub(crate) name: IssuerName,
}
