//! Strict parsing of the HTTPS URLs of external CAs and JWT issuers.

use std::fmt;

use percent_encoding::percent_decode_str;

/// The maximum length of a URL.
pub const URL_BYTES_MAX: usize = 2_048;
const SCHEME: &str = "https://";
const PORT_DEFAULT: u16 = 443;

/// The reason that a URL was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    #[error("the URL must use TLS: expected https://HOST[:PORT]/PATH")]
    Scheme,
    #[error("the URL is {bytes} bytes long; the limit is {URL_BYTES_MAX}")]
    TooLong { bytes: usize },
    #[error("the URL has no host name or address: expected https://HOST[:PORT]/PATH")]
    Host,
    #[error("the URL has an invalid port: expected a number from 1 to 65535")]
    Port,
    #[error("the URL contains an invalid character")]
    Character,
}

/// An HTTPS URL with no user information or fragment.
#[derive(Clone, PartialEq, Eq)]
pub struct HttpsUrl {
    text: String,
    authority: String,
    host: String,
    port: u16,
    target: String,
}

impl HttpsUrl {
    /// Parses `https://HOST[:PORT][/PATH][?QUERY]`.
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        if text.len() > URL_BYTES_MAX {
            return Err(UrlError::TooLong { bytes: text.len() });
        }
        let rest = text.strip_prefix(SCHEME).ok_or(UrlError::Scheme)?;
        // A fragment is never sent to the server, so `#` is not allowed.
        if !rest.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#') {
            return Err(UrlError::Character);
        }

        let (authority, target) = match rest.split_once('/') {
            Some((authority, path)) => (authority, format!("/{path}")),
            None => (rest, "/".to_owned()),
        };

        let (host, port) = split_host_port(authority).ok_or(UrlError::Port)?;
        // Colons are for IPv6 addresses.
        let is_host =
            host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.:".contains(&byte));
        if host.is_empty() || !is_host {
            return Err(UrlError::Host);
        }

        let text = text.to_owned();
        let authority = authority.to_owned();
        let host = host.to_owned();
        Ok(Self { text, authority, host, port, target })
    }

    /// Returns the original text of the URL.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the host name or IP address, without IPv6 brackets.
    pub fn host(&self) -> &str {
        &self.host
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the value for the `Host` header.
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// Returns the path and query.
    pub fn target(&self) -> &str {
        &self.target
    }
}

impl fmt::Debug for HttpsUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.text, f)
    }
}

impl fmt::Display for HttpsUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Decodes `%XX` escapes. Unlike a browser, it rejects a `%` that is not followed by two hex
/// digits.
pub fn percent_decoded(text: &str) -> Option<String> {
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    let decoded = percent_decode_str(text).decode_utf8().ok()?;
    text.split('%').skip(1).all(is_escape).then(|| decoded.into_owned())
}

/// Splits an authority into host and port. Returns `None` if the port is invalid.
fn split_host_port(authority: &str) -> Option<(&str, u16)> {
    let (host, port) = match authority.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, "")) => (host, None),
        Some((host, rest)) => (host, Some(rest.strip_prefix(':')?)),
        None => match authority.split_once(':') {
            Some((host, port)) => (host, Some(port)),
            None => (authority, None),
        },
    };
    let Some(port) = port else { return Some((host, PORT_DEFAULT)) };
    let port = port.parse().ok().filter(|port| *port > 0);
    port.map(|port| (host, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_split_into_host_port_and_target() {
        for (text, host, port, target) in [
            ("https://ca.internal", "ca.internal", 443, "/"),
            (
                "https://ca.internal:8888/api/v1/cfssl/sign",
                "ca.internal",
                8888,
                "/api/v1/cfssl/sign",
            ),
            ("https://10.0.0.1:1/?a=b", "10.0.0.1", 1, "/?a=b"),
            ("https://[::1]:65535/a//b", "::1", 65535, "/a//b"),
            ("https://[::1]", "::1", 443, "/"),
        ] {
            let url = HttpsUrl::parse(text).unwrap();
            assert_eq!((url.host(), url.port(), url.target()), (host, port, target));
            assert_eq!(url.to_string(), text);
        }
    }

    #[test]
    fn invalid_urls_are_rejected() {
        let long_url = format!("https://a/{}", "a".repeat(URL_BYTES_MAX));
        for (text, expected) in [
            ("", UrlError::Scheme),
            ("http://ca/", UrlError::Scheme),
            ("HTTPS://ca/", UrlError::Scheme),
            ("https://", UrlError::Host),
            ("https:///path", UrlError::Host),
            ("https://user@ca/", UrlError::Host),
            ("https://user:pass@ca/", UrlError::Port),
            ("https://ca:/", UrlError::Port),
            ("https://ca:0/", UrlError::Port),
            ("https://ca:65536/", UrlError::Port),
            ("https://[::1]x/", UrlError::Port),
            ("https://ca/a b", UrlError::Character),
            ("https://ca/a\r\nHost: b", UrlError::Character),
            ("https://ca/#a", UrlError::Character),
            (&long_url, UrlError::TooLong { bytes: long_url.len() }),
        ] {
            assert_eq!(HttpsUrl::parse(text), Err(expected), "{text:?}");
        }
    }
}
