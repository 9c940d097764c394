//! OIDC login using the authorization code flow with PKCE (RFC 7636) and a loopback redirect (RFC
//! 8252). With a flow that finishes on a server, an attacker can send the user a login link and
//! receive the resulting token. This flow is safe from that attack, because it finishes on the
//! machine that started it.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use coffer_pki::jwt;
use coffer_pki::pem::encode_url;
use coffer_pki::public::KeyDigest;
use coffer_pki::url::HttpsUrl;
use futures_util::{StreamExt as _, stream};
use hyper::Request;
use hyper::header::CONTENT_TYPE;
use ring::digest::{SHA256, digest};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use zeroize::Zeroizing;

use super::web::{self, WebError};
use crate::client::Issuer;
use crate::exit::Failure;
use crate::human::os_error;
use crate::{browser, out, random, tls};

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
    #[error("cannot listen for the browser at 127.0.0.1: {0}")]
    Listen(String),
    #[error("the browser login did not finish within 5 minutes; run the command again")]
    TimedOut,
    #[error("the provider refused the login: {0}")]
    Refused(String),
    #[error("the browser redirect came from an unexpected provider")]
    OtherIssuer,
}

/// The settings from a provider's discovery document.
struct Endpoints {
    authorization: HttpsUrl,
    token: HttpsUrl,
    /// Whether the provider's redirects include the `iss` parameter (RFC 9207).
    sends_issuer: bool,
}

/// Runs the browser login and returns an ID token bound to the session key.
pub(super) async fn id_token(
    provider: &Issuer,
    session: &KeyDigest,
    port: u16,
) -> Result<String, Failure> {
    let tls = match &provider.ca {
        Some(ca) => tls::connector_from_pem(ca.as_bytes(), "the provider's CA")?,
        None => tls::connector(None)?,
    };
    let endpoints = discover(&provider.url, &tls).await?;
    let listen_error = |error: io::Error| BrowserError::Listen(os_error(&error));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(listen_error)?;
    let redirect = format!("http://{}/callback", listener.local_addr().map_err(listen_error)?);
    let state = random::hex::<16>();
    let verifier = Zeroizing::new(random::hex::<32>());
    let client =
        web::encode_form(&[("client_id", &provider.client_id), ("redirect_uri", &redirect)]);
    let params = web::encode_form(&[
        ("response_type", "code"),
        ("scope", format!("openid {}", provider.scopes).trim_end()),
        ("state", &state),
        ("nonce", &jwt::nonce(session)),
        ("code_challenge", &encode_url(digest(&SHA256, verifier.as_bytes()).as_ref())),
        ("code_challenge_method", "S256"),
    ]);
    open(&web::with_query(endpoints.authorization.as_str(), &format!("{client}&{params}")));
    let query = timeout(BROWSER_TIMEOUT, wait_for_redirect(&listener, &state)).await;
    let query = query.map_err(|_| BrowserError::TimedOut)?.map_err(listen_error)?;
    let code = parse_authorization_code(&query, &provider.url, endpoints.sends_issuer)?;
    let grant = web::encode_form(&[
        ("grant_type", "authorization_code"),
        ("code", &code),
        ("code_verifier", &verifier),
    ]);
    let request = Request::post("/").header(CONTENT_TYPE, "application/x-www-form-urlencoded");
    let response = web::send(&endpoints.token, &tls, request, format!("{client}&{grant}")).await?;
    Ok(web::field(&endpoints.token, &response, "id_token")?)
}

async fn discover(issuer: &str, tls: &TlsConnector) -> Result<Endpoints, Failure> {
    let url = HttpsUrl::parse(&jwt::discovery_url(issuer))?;
    let response = web::send(&url, tls, Request::builder(), String::new()).await?;
    let endpoint = |field| {
        let reported = jwt::parse_discovery_url(response.text().as_bytes(), issuer, field);
        HttpsUrl::parse(&reported.map_err(|error| WebError::at(&url, error))?)
            .map_err(|error| WebError::at(&url, format_args!("{field}: {error}")))
    };
    let document: Value = serde_json::from_str(response.text()).unwrap_or_default();
    Ok(Endpoints {
        authorization: endpoint("authorization_endpoint")?,
        token: endpoint("token_endpoint")?,
        sends_issuer: document["authorization_response_iss_parameter_supported"] == true,
    })
}

/// Prints the URL and tries to open it in a browser.
fn open(url: &str) {
    out::error_line(format_args!("Log in with a browser on this machine:\n\n    {url}\n"));
    browser::open(url);
}

/// Waits for the browser's redirect and returns its query string. Requests without the expected
/// `state` are ignored, since any web page or local user can send them.
async fn wait_for_redirect(listener: &TcpListener, state: &str) -> io::Result<String> {
    let accepted = stream::repeat(()).then(|()| listener.accept());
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
            tokio::join!(wait_for_redirect(&listener, "own"), browsing).0.unwrap(),
            "state=own"
        );
    }
}
