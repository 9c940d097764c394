//! OIDC login using the authorization code flow with PKCE (RFC 7636) and a loopback redirect (RFC
//! 8252). With a flow that finishes on a server, an attacker can send the user a login link and
//! receive the resulting token. This flow is safe from that attack, because it finishes on the
//! machine that started it. The device flow (RFC 8628) is not, so an admin must turn it on.
//!
//! In both flows it is the manager that exchanges the code, since only it has the client secret.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use coffer_core::access::Redirect;
use coffer_http::encode_form;
use coffer_pki::jwt;
use coffer_pki::pem::encode_url;
use coffer_pki::public::KeyDigest;
use coffer_pki::url::HttpsUrl;
use coffer_proto::v1::{DeviceCodes, OidcGrant, Provider};
use futures_util::{StreamExt as _, stream};
use ring::digest::{SHA256, digest};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout};
use zeroize::Zeroizing;

use super::{RETRY_DELAYS, web};
use crate::client::{
    CallError, ChallengeRequest, LoginClient, LoginRequest, LoginResponse, ManagerResponse,
    RejectionKind,
};
use crate::exit::Failure;
use crate::human::os_error;
use crate::{browser, out, random};

/// The time allowed for entering a password and a second factor.
const BROWSER_TIMEOUT: Duration = Duration::from_mins(5);
/// The timeout per connection. Browsers open speculative connections that never send a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECTIONS_MAX: usize = 16;
/// The request size limit. It is generous because browsers also send the cookies of every other
/// local service.
const REQUEST_BYTES_MAX: u64 = 64 << 10;

/// An error from the browser step of a login.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum BrowserError {
    #[error(
        "cannot listen for the browser at 127.0.0.1: {0}. Choose another port with --oidc-port"
    )]
    Listen(String),
    #[error("the manager returned no usable OIDC provider; log in with an SSH key")]
    NoProvider,
    #[error("the code expired before the login was approved; run the command again")]
    Expired,
    #[error("the browser login did not finish within 5 minutes; run the command again")]
    TimedOut,
    #[error("the provider refused the login: {0}")]
    Refused(String),
    #[error("the browser redirect came from an unexpected provider")]
    OtherIssuer,
}

/// The way in which a person gets a code from the provider.
#[derive(Clone, Copy)]
pub(super) enum Flow {
    /// A browser on this machine, for this session key, and on this port if one is given.
    Browser(KeyDigest, Option<u16>),
    Device,
}

/// Logs in through the context's provider. Returns the provider's name and the manager's response.
pub(super) async fn log_in(
    client: &LoginClient<'_>,
    flow: Flow,
    invitation: &str,
) -> Result<(String, ManagerResponse<LoginResponse>), Failure> {
    // PKCE (RFC 7636): only the digest of the verifier is sent until the code is redeemed.
    let verifier = Zeroizing::new(random::hex::<32>());
    let pkce_challenge = encode_url(digest(&SHA256, verifier.as_bytes()).as_ref());
    let request = ChallengeRequest {
        provider: client.context.provider.clone(),
        device_challenge: matches!(flow, Flow::Device).then(|| pkce_challenge.clone()),
    };

    let challenge = retry_while_unavailable(|| client.challenge(request.clone())).await?.body;
    let provider = challenge.provider.ok_or(BrowserError::NoProvider)?;

    // Both flows end by giving the manager a code, which is useless without the verifier.
    let redeem = async |code: &str, port: u16| {
        let oidc = Some(OidcGrant {
            provider: provider.name.clone(),
            code: code.to_owned(),
            pkce_verifier: verifier.to_string(),
            redirect_port: port.into(),
        });
        let request = LoginRequest { code: invitation.to_owned(), oidc, ..LoginRequest::default() };
        retry_while_unavailable(|| client.log_in(None, request.clone())).await
    };

    let response = match flow {
        Flow::Browser(session, port) => {
            let (code, port) = authorize(&provider, &session, &pkce_challenge, port).await?;
            redeem(&code, port).await?
        }
        Flow::Device => {
            let codes = challenge.device.ok_or(BrowserError::NoProvider)?;
            // This flow has no redirect, and so no port.
            wait_for_approval(&codes, || redeem(&codes.device_code, 0)).await?
        }
    };
    Ok((provider.name, response))
}

/// Repeats a call that had no effect, as when the manager is still fetching the provider's keys.
async fn retry_while_unavailable<T, F>(call: impl Fn() -> F) -> Result<T, CallError>
where
    F: Future<Output = Result<T, CallError>>,
{
    for delay in RETRY_DELAYS {
        match call().await {
            Err(CallError::Refused { refusal: RejectionKind::Unavailable, .. }) => {
                sleep(delay).await;
            }
            outcome => return outcome,
        }
    }
    call().await
}

/// Shows the code of a device flow, and tries to log in until it is approved.
async fn wait_for_approval<F>(
    codes: &DeviceCodes,
    redeem: impl Fn() -> F,
) -> Result<ManagerResponse<LoginResponse>, Failure>
where
    F: Future<Output = Result<ManagerResponse<LoginResponse>, CallError>>,
{
    let [url, code] = [&codes.url, &codes.user_code].map(|text| out::printable(text));
    out::error_line(format_args!(
        "On any device, open {url} and enter this code:\n\n    {code}\n\nNever enter a code that someone else has sent you: it would log them in as you."
    ));
    let start = Instant::now();
    let mut interval_secs = codes.interval_secs;
    while start.elapsed().as_secs() < codes.lifetime_secs {
        sleep(Duration::from_secs(interval_secs)).await;
        let response = redeem().await?;
        let Some(delay_secs) = response.body.pending_delay_secs else { return Ok(response) };
        interval_secs = interval_secs.saturating_add(delay_secs);
    }
    Err(BrowserError::Expired.into())
}

/// Sends the browser to the provider and waits for its redirect to a local port. Returns the
/// authorization code, and the port that received it.
async fn authorize(
    provider: &Provider,
    session: &KeyDigest,
    pkce_challenge: &str,
    port: Option<u16>,
) -> Result<(String, u16), BrowserError> {
    let url = HttpsUrl::parse(&provider.authorization_url).or(Err(BrowserError::NoProvider))?;
    let redirect = Redirect::parse(&provider.redirect).ok_or(BrowserError::NoProvider)?;
    let listen_error = |error: io::Error| BrowserError::Listen(os_error(&error));
    let (listeners, port) = listen(redirect, port).await.map_err(listen_error)?;

    // `state` identifies our redirect, and the nonce ties the ID token to this session's key.
    let state = random::hex::<16>();
    let params = encode_form(&[
        ("client_id", &provider.client_id),
        ("redirect_uri", &redirect.uri(port)),
        ("response_type", "code"),
        ("scope", &provider.scope),
        ("state", &state),
        ("nonce", &jwt::nonce(session)),
        ("code_challenge", pkce_challenge),
        ("code_challenge_method", "S256"),
    ]);
    let url = web::with_query(url.as_str(), &params);

    out::error_line(format_args!(
        "Log in with a browser on this machine:\n\n    {url}\n\n\
         If this machine has none, press Ctrl-C and add --device, if your admin allows it."
    ));
    browser::open(&url);

    let redirected = timeout(BROWSER_TIMEOUT, wait_for_redirect(&listeners, &state)).await;
    let query = redirected.map_err(|_| BrowserError::TimedOut)?.map_err(listen_error)?;
    let code = parse_authorization_code(&query, &provider.issuer_url, provider.sends_issuer)?;
    Ok((code, port))
}

/// Listens on each address that the browser may try, and returns the port.
async fn listen(redirect: Redirect, port: Option<u16>) -> io::Result<(Vec<TcpListener>, u16)> {
    let first = TcpListener::bind((Ipv4Addr::LOCALHOST, port.unwrap_or(redirect.port))).await?;
    let port = first.local_addr()?.port();
    let mut listeners = vec![first];
    if redirect.is_localhost {
        match TcpListener::bind((Ipv6Addr::LOCALHOST, port)).await {
            // Another program would receive the code.
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Err(error),
            // Any other error means that this machine has no IPv6.
            second => listeners.extend(second.ok()),
        }
    }
    Ok((listeners, port))
}

/// Waits for the browser's redirect and returns its query string. Requests without the expected
/// `state` are ignored, since any web page or local user can send them.
async fn wait_for_redirect(listeners: &[TcpListener], state: &str) -> io::Result<String> {
    let accepted = stream::select_all(
        listeners
            .iter()
            .map(|listener| stream::poll_fn(|context| listener.poll_accept(context).map(Some))),
    );
    let responses = accepted.map(async |accepted| match accepted {
        Ok((stream, _)) => {
            timeout(REQUEST_TIMEOUT, handle_callback(stream, state)).await.ok()?.map(Ok)
        }
        Err(error) => Some(Err(error)),
    });
    let mut queries =
        Box::pin(responses.buffer_unordered(CONNECTIONS_MAX).filter_map(async |query| query));
    queries.next().await.expect("the accept stream never ends")
}

async fn handle_callback(mut stream: TcpStream, state: &str) -> Option<String> {
    let mut lines = BufReader::new((&mut stream).take(REQUEST_BYTES_MAX)).lines();
    let first = lines.next_line().await.ok()??;
    while !lines.next_line().await.ok()??.is_empty() {}
    let query = first.strip_prefix("GET /callback?").and_then(|rest| rest.split(' ').next());
    let query = query
        .filter(|query| web::form_field(query, "state").is_some_and(|reported| reported == state));
    let (status, text) = match query {
        Some(_) => ("200 OK", "You can close this page and return to your terminal.\n"),
        None => ("404 Not Found", "This is not the login that coffer is waiting for.\n"),
    };
    let head = "Content-Type: text/plain\r\nCache-Control: no-store\r\nConnection: close";
    let page =
        format!("HTTP/1.1 {status}\r\n{head}\r\nContent-Length: {}\r\n\r\n{text}", text.len());
    stream.write_all(page.as_bytes()).await.ok();
    query.map(str::to_owned)
}

fn parse_authorization_code(
    query: &str,
    issuer: &str,
    sends_issuer: bool,
) -> Result<String, BrowserError> {
    if web::form_field(query, "iss").map_or(sends_issuer, |reported| reported != issuer) {
        return Err(BrowserError::OtherIssuer);
    }
    web::form_field(query, "code").ok_or_else(|| {
        let reported = ["error", "error_description"].map(|name| web::form_field(query, name));
        let reported: Vec<_> = reported.iter().flatten().map(|text| jwt::quoted(text)).collect();
        BrowserError::Refused(reported.join(" "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_is_accepted_only_from_expected_issuer() {
        let refused = BrowserError::Refused(r#""access_denied" "not you\u{1b}""#.to_owned());
        for (query, sends_issuer, expected) in [
            ("code=a%2Fb&iss=https%3A%2F%2Fid", true, Ok("a/b".to_owned())),
            ("code=a", false, Ok("a".to_owned())),
            ("code=a", true, Err(BrowserError::OtherIssuer)),
            ("code=a&iss=https://other", false, Err(BrowserError::OtherIssuer)),
            ("error_description=not+you%1b&error=access_denied", false, Err(refused)),
        ] {
            assert_eq!(
                parse_authorization_code(query, "https://id", sends_issuer),
                expected,
                "{query}"
            );
        }
    }

    #[tokio::test]
    async fn idle_connections_and_wrong_state_are_ignored() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let addr = listener.local_addr().unwrap();
        let visit = async |state: &str| {
            let mut stream = TcpStream::connect(addr).await.unwrap();
            let mut page = String::new();
            let request = format!("GET /callback?state={state} HTTP/1.1\r\nHost: h\r\n\r\n");
            stream.write_all(request.as_bytes()).await.unwrap();
            stream.read_to_string(&mut page).await.unwrap();
            page
        };
        let browsing = async {
            let _silent = TcpStream::connect(addr).await.unwrap();
            assert!(visit("forged").await.starts_with("HTTP/1.1 404"));
            assert!(visit("own").await.starts_with("HTTP/1.1 200"));
        };
        assert_eq!(
            tokio::join!(wait_for_redirect(std::slice::from_ref(&listener), "own"), browsing)
                .0
                .unwrap(),
            "state=own"
        );
    }
}
