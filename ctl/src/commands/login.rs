//! `coffer login` and `logout`. A login uses an SSH key, JWT or token to register a fresh session
//! key with the managers.

mod oidc;
mod program;
mod ssh;
mod web;

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use coffer_pki::login::{LoginLine, LoginLineError, code_text, is_addr};
use coffer_pki::token::RootDigest;
use coffer_proto::{ErrorReason, api, v1};
use zeroize::Zeroizing;

use crate::args::LoginArgs;
use crate::client::{
    CallError, ChallengeRequest, Client, LoginClient, LoginRequest, LoginResponse, ManagerResponse,
    RejectionKind,
};
use crate::context::{self, Context, ContextError, ContextName};
use crate::exit::Failure;
use crate::host::{Host, HostSelection};
use crate::limits::{ADDRS_MAX, LOGIN_LINE_BYTES_MAX};
use crate::session::{self, Session};
use crate::{human, out, plaintext, prompt};
use oidc::Flow;
use program::{Credential, CredentialError};
pub(super) use program::{JWT_VARIABLE, POD_DIR};

/// The delays between retries of a login. Together they are long enough for a leader election,
/// or for the manager to fetch an issuer's keys.
const RETRY_DELAYS: [Duration; 3] =
    [Duration::from_secs(1), Duration::from_secs(2), Duration::from_secs(4)];

/// The method used to authenticate a session key.
enum LoginMethod {
    Ssh,
    /// Log in through the named OIDC provider. An empty name selects the cluster's only provider.
    Oidc(String),
    Program(Credential),
}

/// A newly registered session and the manager's response.
type NewSession = (Session, ManagerResponse<LoginResponse>);

/// A client-side login error.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum LoginError {
    #[error(
        "the local daemon needs no login. For a remote cluster, run 'coffer login LINE' with the line from 'coffer access invite', or select it with 'coffer context use NAME'"
    )]
    Local,
    #[error(
        "context '{0}' already exists with a different API root. To replace it, add '--name {0}'; to keep it, choose another name"
    )]
    Taken(String),
}

/// Logs in with a login line, or renews the current context's login.
pub(crate) async fn login(selection: &HostSelection, mut args: LoginArgs) -> Result<(), Failure> {
    // A login line may contain an invitation's code, so it is wiped after use.
    let Some(argument) = args.line.take().map(Zeroizing::new) else {
        let host = selection.host()?;
        let context = host.context().ok_or(LoginError::Local)?.clone();
        let root = RootDigest::of(&context.root);
        return create_session(context, root, &args, "").await.map(drop);
    };

    let line = read_line(&argument)?;
    let explicit_name = args.name.as_deref().or_else(|| selection.context_flag());
    let code = line.code.as_ref().map_or_default(code_text);
    let name = create_session(context_for(&line, explicit_name)?, line.root, &args, &code).await?;

    context::set_current(Some(&name))?;
    match HostSelection::overriding_variable() {
        Some(variable) => out::error_line(format_args!(
            "{variable} is set and overrides this context; unset it, or add '--context {}' to \
             your commands.",
            name.as_str()
        )),
        None => out::line(
            "This is now your current context. Run 'coffer whoami' to see your permissions,\n\
             or 'coffer context use local' to switch back to this machine.",
        )?,
    }
    Ok(())
}

fn read_line(argument: &str) -> Result<LoginLine, Failure> {
    if argument != "-" {
        return Ok(LoginLine::parse(argument)?);
    }
    let bytes = if io::stdin().is_terminal() {
        prompt::ask_once("Login line (hidden): ")?
    } else {
        plaintext::read_file(Path::new("-"), LOGIN_LINE_BYTES_MAX)
            .map_err(Failure::from_stdin_error)?
    };
    Ok(LoginLine::parse(str::from_utf8(&bytes).map_err(|_| LoginLineError)?.trim())?)
}

/// Builds a context from a login line, with the line's address as its only address. An existing
/// context with a different API root is replaced only if the user named that context explicitly.
fn context_for(line: &LoginLine, explicit_name: Option<&str>) -> Result<Context, Failure> {
    let contexts: Vec<_> =
        context::names().iter().filter_map(|name| Context::load(name).ok()).collect();
    let same_root = contexts.iter().find(|context| RootDigest::of(&context.root) == line.root);
    let same_addr = contexts.iter().find(|context| context.addrs.contains(&line.addr));

    let name = match (explicit_name, same_root.or(same_addr)) {
        (Some(name), _) => ContextName::parse(name)?,
        (None, Some(existing)) => existing.name.clone(),
        (None, None) => default_name(&line.addr)?,
    };

    // Without a matching root, a context of this name belongs to another cluster.
    let existing = contexts.iter().find(|existing| existing.name == name);
    if explicit_name.is_none() && same_root.is_none() && existing.is_some() {
        return Err(LoginError::Taken(name.as_str().to_owned()).into());
    }

    // `create_session` fills in the root, the identity and the expiry. The SSH key and the provider
    // are kept, so that the previous login method remains the default.
    Ok(Context {
        name,
        addrs: vec![line.addr.clone()],
        root: String::new(),
        identity: String::new(),
        ssh_key: existing.map_or_default(|existing| existing.ssh_key.clone()),
        provider: existing.and_then(|existing| existing.provider.clone()),
        session_until: 0,
    })
}

/// Derives a context name from an address's host, falling back to `cluster`.
fn default_name(addr: &str) -> Result<ContextName, ContextError> {
    let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host);
    ContextName::parse(host).or_else(|_| ContextName::parse("cluster"))
}

/// Creates a session, saves it with its context, and returns the context's name. `code` is an
/// invitation's code, or empty if there is no invitation.
async fn create_session(
    mut context: Context,
    root: RootDigest,
    args: &LoginArgs,
    code: &str,
) -> Result<ContextName, Failure> {
    let is_invited = !code.is_empty();
    let method = login_method(args, &context, is_invited)?;

    // The context remembers only this login's method, as the default for the next one.
    context.provider = None;
    context.ssh_key = match method {
        LoginMethod::Ssh => ssh_key(&context, args.key.as_deref())?,
        LoginMethod::Oidc(_) | LoginMethod::Program(_) => PathBuf::new(),
    };

    // Create the directories first, so that a failure does not waste a one-time invitation.
    session::create_dir(&context.name)?;
    context::create_contexts_dir()?;

    let (session, ManagerResponse { body: response, addr, root: root_pem }) = match method {
        LoginMethod::Ssh => Box::pin(log_in_with_ssh(&context, root, code)).await?,
        LoginMethod::Oidc(name) => {
            context.provider = Some(name);
            Box::pin(log_in_with_oidc(&mut context, root, code, args)).await?
        }
        LoginMethod::Program(credential) => {
            Box::pin(log_in_as_program(&context, root, &credential, args)).await?
        }
    };

    let context = Context {
        addrs: order_addrs(addr, &context.addrs, response.other_addrs),
        root: root_pem,
        identity: response.identity,
        session_until: response.session_until,
        ..context
    };
    context.store()?;
    session.store(&context.name, &response.docker_ca)?;

    out::line(format_args!(
        "Logged in to {} as {}, until {}.",
        context.name.as_str(),
        context.identity,
        human::rfc3339_seconds(context.session_until)
    ))?;
    Ok(context.name)
}

/// Picks the login method. Flags take precedence, followed by the method that the context last used
/// (SSH or OIDC), and then by machine credentials found in the environment. An invitation is never
/// redeemed with credentials from the environment.
fn login_method(
    args: &LoginArgs,
    context: &Context,
    is_invited: bool,
) -> Result<LoginMethod, Failure> {
    if let Some(credential) = Credential::from_args(args)? {
        return Ok(LoginMethod::Program(credential));
    }
    if args.identity.is_some() {
        return Ok(LoginMethod::Program(
            Credential::from_environment()?.ok_or(CredentialError::Missing)?,
        ));
    }
    Ok(match args.oidc.as_ref().or(context.provider.as_ref()) {
        _ if args.key.is_some() => LoginMethod::Ssh,
        Some(provider) => LoginMethod::Oidc(provider.clone()),
        None if args.device => LoginMethod::Oidc(String::new()),
        None if is_invited || !context.ssh_key.as_os_str().is_empty() => LoginMethod::Ssh,
        None => Credential::from_environment()?.map_or(LoginMethod::Ssh, LoginMethod::Program),
    })
}

async fn log_in_with_ssh(
    context: &Context,
    root: RootDigest,
    code: &str,
) -> Result<NewSession, Failure> {
    let (session, digest) = Session::generate()?;
    let login_client = LoginClient { context, root, session: &session };
    let ManagerResponse { body: challenge, addr, .. } =
        login_client.challenge(ChallengeRequest::default()).await?;
    let message = coffer_pki::login::message(&challenge.cluster_id, &challenge.challenge, &digest);
    let ssh_signature = ssh::sign(&context.ssh_key, &message)?;
    let code = code.to_owned();
    let request = LoginRequest {
        challenge: challenge.challenge,
        ssh_signature,
        code,
        ..LoginRequest::default()
    };
    let result = login_client.log_in(Some(addr), request).await;
    Ok((session, result.map_err(|error| explain_login_error(error, &context.ssh_key))?))
}

/// Logs in with OIDC, and records the provider's name in the context.
async fn log_in_with_oidc(
    context: &mut Context,
    root: RootDigest,
    code: &str,
    args: &LoginArgs,
) -> Result<NewSession, Failure> {
    let (session, digest) = Session::generate()?;
    let login_client = LoginClient { context, root, session: &session };
    let flow = if args.device { Flow::Device } else { Flow::Browser(digest, args.oidc_port) };
    let (provider, response) = oidc::log_in(&login_client, flow, code).await?;
    context.provider = Some(provider);
    Ok((session, response))
}

/// Logs in with machine credentials. Each attempt uses a new session key, because an earlier
/// attempt may have registered its key even though the response was lost.
async fn log_in_as_program(
    context: &Context,
    root: RootDigest,
    credential: &Credential,
    args: &LoginArgs,
) -> Result<NewSession, Failure> {
    let mut delays = RETRY_DELAYS.into_iter();
    loop {
        let (session, _) = Session::generate()?;
        let login_client = LoginClient { context, root, session: &session };
        let identity = args.identity.as_ref().map(ToString::to_string);
        let request = LoginRequest { identity, ..credential.request(&login_client).await? };
        match (login_client.log_in(None, request).await, delays.next()) {
            (
                Err(
                    CallError::Broken { .. }
                    | CallError::Refused { refusal: RejectionKind::Unavailable, .. },
                ),
                Some(delay),
            ) => tokio::time::sleep(delay).await,
            (result, _) => return Ok((session, result?)),
        }
    }
}

fn ssh_key(context: &Context, path: Option<&Path>) -> Result<PathBuf, Failure> {
    if let Some(path) = path {
        return Ok(ssh::resolve_key_file(path)?);
    }
    if !context.ssh_key.as_os_str().is_empty() {
        return Ok(ssh::resolve_key_file(&context.ssh_key)?);
    }
    let Some(public_key) = ssh::find_agent_key() else { return Ok(ssh::find_default_key()?) };
    let file = context.name.agent_key_file()?;
    context::write(&file, &public_key)?;
    Ok(file)
}

fn explain_login_error(error: CallError, key: &Path) -> Failure {
    match error {
        CallError::Refused { reason: Some(ErrorReason::SshKeyRejected), .. } => {
            Failure::from(error).with_note(format_args!(
                "The SSH key was {}; pass '--key FILE' to use a different one.",
                key.display()
            ))
        }
        error => error.into(),
    }
}

/// Orders a context's addresses. The manager that responded comes first, because the Docker CLI
/// uses only the first address. The cluster's current addresses come next. The previously saved
/// addresses are kept at the end, because one of them may be the only route through a firewall.
fn order_addrs(responder: String, saved: &[String], others: Vec<String>) -> Vec<String> {
    let others = others.into_iter().filter(|addr| is_addr(addr)).take(ADDRS_MAX / 2);
    let mut addrs = vec![responder];
    for addr in others.chain(saved.iter().cloned()) {
        if addrs.len() < ADDRS_MAX && !addrs.contains(&addr) {
            addrs.push(addr);
        }
    }
    addrs
}

/// Logs out. The session key is deleted even if no manager is reachable.
pub(crate) async fn logout(host: &Host) -> Result<(), Failure> {
    let name = &host.context().ok_or(LoginError::Local)?.name;
    let result = async {
        let client = Client::connect(host).await?;
        client.call(api::access::LOGOUT, v1::LogoutRequest {}).await.map(drop)
    }
    .await;
    session::remove(name)?;
    match result {
        Ok(()) | Err(CallError::LoggedOut(_)) => {
            Ok(out::line(format_args!("Logged out of {}.", name.as_str()))?)
        }
        Err(error) => Err(Failure::from(error).with_note(
            "Your local session key was deleted, but the managers may accept a copy of it until the session expires.",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_context_name_is_the_host() {
        for (addr, expected) in [
            ("vault.example.com:2376", "vault.example.com"),
            ("10.0.0.1:2376", "10.0.0.1"),
            ("[::1]:2376", "cluster"),
            ("local:2376", "cluster"),
        ] {
            assert_eq!(default_name(addr).unwrap().as_str(), expected);
        }
    }

    #[test]
    fn responding_manager_is_listed_first_without_duplicates() {
        let strings =
            |addrs: &[&str]| addrs.iter().map(|addr| (*addr).to_owned()).collect::<Vec<_>>();
        let others = strings(&["c:1", "$(reboot):1", "b:1"]);
        assert_eq!(
            order_addrs("b:1".to_owned(), &strings(&["a:1", "b:1"]), others),
            ["b:1", "c:1", "a:1"]
        );
    }
}
