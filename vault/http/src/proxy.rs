//! Tunnels through the proxy in `HTTPS_PROXY`, for hosts that are not in `NO_PROXY`. The variable
//! may hold a password, so no error quotes it.

use std::net::IpAddr;
use std::{env, fmt, io};

use hyper::client::conn::http1;
use hyper::header::{HOST, HeaderValue, PROXY_AUTHORIZATION};
use hyper::{Request, StatusCode, Uri};
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// The limit on a proxy's response headers.
const RESPONSE_BYTES_MAX: usize = 16 << 10;

/// An HTTP proxy. It deliberately does not implement `Debug`.
pub struct Proxy {
    host: String,
    port: u16,
    authorization: Option<HeaderValue>,
}

/// An error from choosing or using a proxy.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    #[error(
        "cannot use HTTPS_PROXY: expected http://[USER:PASSWORD@]HOST[:PORT], with special characters in the password written as %XX"
    )]
    Setting,
    #[error("cannot reach the proxy {proxy} from HTTPS_PROXY: {cause}")]
    Unreachable { proxy: String, cause: io::Error },
    #[error("the proxy {0} wants a user name and password: check those in HTTPS_PROXY")]
    Unauthorized(String),
    #[error(
        "the proxy {proxy} refused the connection with status {status}: allow this host and port there, or add the host to NO_PROXY"
    )]
    Refused { proxy: String, status: u16 },
    #[error("the proxy {0} sent no valid response to CONNECT: check HTTPS_PROXY")]
    Protocol(String),
}

impl Proxy {
    /// Returns the proxy for TLS connections to a host. Loopback hosts never use one.
    pub fn for_host(host: &str) -> Result<Option<Self>, ProxyError> {
        let variable = |names: [&str; 2]| {
            let mut values = names.into_iter().filter_map(|name| env::var(name).ok());
            values.find(|value| !value.is_empty()).unwrap_or_default()
        };
        let setting = variable(["HTTPS_PROXY", "https_proxy"]);
        Self::choose(&setting, &variable(["NO_PROXY", "no_proxy"]), host)
    }

    /// Returns the proxy in `setting`, unless `host` is local or among the `exceptions`.
    fn choose(setting: &str, exceptions: &str, host: &str) -> Result<Option<Self>, ProxyError> {
        let is_loopback = host.eq_ignore_ascii_case("localhost")
            || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        // Handle `*` here, because the matcher applies it to host names but not to IP addresses.
        if setting.is_empty() || is_loopback || exceptions.trim() == "*" {
            return Ok(None);
        }

        let Ok(target) = format!("https://{}", authority(host, 443)).parse::<Uri>() else {
            return Ok(None);
        };

        // Check the exceptions with a placeholder proxy. The matcher returns `None` both for an
        // exempt host and for an invalid setting, and only the latter is an error. It expects
        // `*.example.com` to be written as `.example.com`.
        let matcher = Matcher::builder().https("proxy").no(exceptions.replace("*.", "."));
        let is_exempt = matcher.build_lossy().intercept(&target).is_none();
        if is_exempt {
            return Ok(None);
        }

        // The matcher also serves as the parser of the setting.
        let matcher = Matcher::builder().https(setting).build_lossy();
        let parsed = matcher.intercept(&target).ok_or(ProxyError::Setting)?;
        let uri = parsed.uri();
        let authorization = parsed.basic_auth().cloned();

        // After an unescaped `/` or `@`, a part of the password would be taken for the host.
        let is_unambiguous = setting.matches('@').count() == usize::from(authorization.is_some());
        match uri.host() {
            Some(host) if uri.scheme_str() == Some("http") && is_unambiguous => Ok(Some(Self {
                host: host.trim_matches(['[', ']']).to_owned(),
                port: uri.port_u16().unwrap_or(80),
                authorization,
            })),
            _ => Err(ProxyError::Setting),
        }
    }

    pub fn addr(&self) -> (&str, u16) {
        (&self.host, self.port)
    }

    /// Asks the proxy, with a CONNECT request, to relay a new connection to `host`. Returns that
    /// connection once it is ready for the TLS handshake. `connecting` opens the connection to the
    /// proxy itself.
    pub async fn tunnel<S>(
        &self,
        connecting: impl Future<Output = io::Result<S>>,
        host: &str,
        port: u16,
    ) -> Result<S, ProxyError>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let unreachable = |cause| ProxyError::Unreachable { proxy: self.to_string(), cause };
        let invalid = || ProxyError::Protocol(self.to_string());

        let stream = TokioIo::new(connecting.await.map_err(unreachable)?);
        let target = authority(host, port);
        let mut request = Request::connect(&target).header(HOST, &target);
        if let Some(authorization) = &self.authorization {
            request = request.header(PROXY_AUTHORIZATION, authorization);
        }
        let request = request.body(String::new()).map_err(|_| invalid())?;

        let handshake = http1::Builder::new().max_buf_size(RESPONSE_BYTES_MAX).handshake(stream);
        let (mut sender, connection) = handshake.await.map_err(|_| invalid())?;
        // The task exits once the tunnel is open, or the sender and the response are dropped.
        drop(tokio::spawn(connection.with_upgrades()));

        let response = sender.send_request(request).await.map_err(|_| invalid())?;
        match response.status() {
            status if status.is_success() => {
                let upgraded = hyper::upgrade::on(response).await.map_err(|_| invalid())?;
                let parts = upgraded.downcast::<TokioIo<S>>().map_err(|_| invalid())?;
                // A TLS server sends nothing before the client's hello.
                if parts.read_buf.is_empty() { Ok(parts.io.into_inner()) } else { Err(invalid()) }
            }
            // tinyproxy responds to a wrong password with 401 instead of 407.
            StatusCode::PROXY_AUTHENTICATION_REQUIRED | StatusCode::UNAUTHORIZED => {
                Err(ProxyError::Unauthorized(self.to_string()))
            }
            status => Err(ProxyError::Refused { proxy: self.to_string(), status: status.as_u16() }),
        }
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&authority(&self.host, self.port))
    }
}

/// Opens a connection for TLS to a host, through the proxy if there is one.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let Some(proxy) = Proxy::for_host(host).map_err(io::Error::other)? else {
        return TcpStream::connect((host, port)).await;
    };
    proxy.tunnel(TcpStream::connect(proxy.addr()), host, port).await.map_err(io::Error::other)
}

fn authority(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    #[test]
    fn exceptions_and_loopback_bypass_the_proxy() {
        for (exceptions, host, is_proxied) in [
            ("", "id.example.com", true),
            ("", "fd00::1", true),
            ("a.org, example.com", "id.example.com", false),
            (".example.com", "id.badexample.com", true),
            ("*.example.com", "id.example.com", false),
            ("10.0.0.0/8", "10.1.2.3", false),
            ("*", "10.1.2.3", false),
            ("", "127.0.0.2", false),
            ("", "localhost", false),
        ] {
            let proxy = Proxy::choose("proxy:3128", exceptions, host).unwrap();
            assert_eq!(proxy.is_some(), is_proxied, "{host} with {exceptions:?}");
        }
    }

    #[test]
    fn unusable_setting_is_refused_instead_of_ignored() {
        for setting in [
            "socks5://p:1",
            "https://p:1",
            "ftp://p",
            "http://u:1/2@p:1",
            "http://u:a@b@p:1",
            "a b",
        ] {
            let chosen = Proxy::choose(setting, "", "example.com");
            assert!(matches!(chosen, Err(ProxyError::Setting)), "{setting}");
        }
    }

    /// Responds to one request, and returns its head.
    async fn respond(server: &mut tokio::io::DuplexStream, response: &str) -> String {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(server.read_u8().await.unwrap());
        }
        server.write_all(response.as_bytes()).await.unwrap();
        String::from_utf8(head).unwrap()
    }

    #[tokio::test]
    async fn only_a_clean_success_opens_the_tunnel() {
        let flood = format!("HTTP/1.1 200 OK\r\nA: {}", "a".repeat(4 * RESPONSE_BYTES_MAX));
        for (response, expected) in [
            ("HTTP/1.0 200 Connection established\r\n\r\n", ""),
            ("HTTP/1.1 407 No\r\n\r\n", "wants a user name and password"),
            ("HTTP/1.1 302 Found\r\nLocation: /login\r\n\r\n", "with status 302"),
            ("HTTP/1.1 200 OK\r\n\r\ninjected", "no valid response"),
            ("SSH-2.0\r\n\r\n", "no valid response"),
            (&flood, "no valid response"),
        ] {
            let proxy = Proxy::choose("http://me:p%40ss@p:1", "", "h").unwrap().unwrap();
            let (client, mut server) = duplex(1 << 20);
            let serving = respond(&mut server, response);
            let (tunnel, head) = tokio::join!(proxy.tunnel(async { Ok(client) }, "h", 8), serving);
            assert!(head.starts_with("CONNECT h:8 ") && head.contains("Basic bWU6cEBzcw=="));
            let error = tunnel.err().map_or_default(|error| error.to_string());
            assert!(error.contains(expected) && error.is_empty() == expected.is_empty(), "{error}");
        }
    }
}
