//! Path parsing. A path is decoded once and never normalized, and the same `Route` determines both
//! whether it needs a token and which handler serves it.

use percent_encoding::percent_decode_str;

use crate::failure::Failure;

/// The maximum length of a decoded path. It leaves room for the longest name and its endpoint.
const PATH_BYTES_MAX: usize = 2_048;

/// The part of the API that a path belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route<'a> {
    Login,
    /// `sys/auth`, and everything below `auth/` except logins.
    Auth,
    /// A public endpoint below `sys/`.
    Status(&'a str),
    /// Any other path below `sys/`.
    Sys(&'a str),
    /// `MOUNT/ENDPOINT/KEY`. The key may be empty or end with a slash.
    Kv {
        mount: &'a str,
        endpoint: &'a str,
        key: &'a str,
    },
    /// `MOUNT/sign/ROLE`.
    Sign(&'a str),
    /// `MOUNT/issue/ROLE`.
    Issue(&'a str),
    Revoke,
    /// A public PKI endpoint, without its mount.
    Authority(&'a str),
    Unknown {
        mount: &'a str,
        rest: &'a str,
    },
}

impl<'a> Route<'a> {
    /// Classifies a path that `decode` returned.
    pub(crate) fn of(path: &'a str) -> Self {
        let (mount, rest) = split(path);
        let (endpoint, key) = split(rest);
        match (mount, endpoint) {
            ("auth", "token") | ("sys", "auth") => Self::Auth,
            // `login` is the last segment, or is followed only by a user name.
            ("auth", _) if key.rsplit('/').take(2).any(|part| part == "login") => Self::Login,
            ("auth", _) => Self::Auth,
            ("sys", "health" | "seal-status" | "leader" | "init") if key.is_empty() => {
                Self::Status(endpoint)
            }
            ("sys", _) => Self::Sys(rest),
            // These Vault and OpenBao features are unsupported, and must not match KV or PKI below.
            ("cubbyhole" | "identity", _) | (_, "detailed-metadata") => {
                Self::Unknown { mount, rest }
            }
            (_, "data" | "metadata" | "subkeys" | "delete" | "undelete" | "destroy") => {
                Self::Kv { mount, endpoint, key }
            }
            (_, "config") if key.is_empty() => Self::Kv { mount, endpoint, key },
            // These mounts are never a CA, so `secret/ca` is a KV version 1 path.
            ("secret" | "coffer" | "transit", _) => Self::Unknown { mount, rest },
            _ => Self::parse_pki(rest).unwrap_or(Self::Unknown { mount, rest }),
        }
    }

    pub(crate) fn is_public(self) -> bool {
        matches!(self, Self::Login | Self::Status(_) | Self::Authority(_))
    }

    fn parse_pki(rest: &'a str) -> Option<Self> {
        match *rest.split('/').collect::<Vec<_>>() {
            ["ca" | "ca_chain" | "crl"] | ["ca" | "crl", "pem"] | ["cert", _] => {
                Some(Self::Authority(rest))
            }
            ["revoke"] => Some(Self::Revoke),
            [.., "issuer", issuer, _, _] if issuer != "default" => None,
            [.., ""] => None,
            // The mount may have several segments, as in `pki/internal/sign/web`.
            [.., "sign", role] => Some(Self::Sign(role)),
            [.., "issue", role] => Some(Self::Issue(role)),
            _ => None,
        }
    }
}

/// Decodes the path of a URL and removes its `/v1/`. One trailing slash is allowed and kept.
pub(crate) fn decode(path: &str) -> Result<String, Failure> {
    let invalid = |expected: &str| Failure::invalid(format!("invalid path: expected {expected}"));
    let path = path.strip_prefix("/v1/").ok_or_else(|| invalid("the prefix /v1/"))?;
    let path = percent_decode_str(path).decode_utf8().map_err(|_| invalid("UTF-8"))?;
    if path.len() > PATH_BYTES_MAX || path.contains(char::is_control) {
        return Err(invalid(&format!("at most {PATH_BYTES_MAX} bytes and no control characters")));
    }
    if without_slash(&path).split('/').any(|segment| matches!(segment, "" | "." | "..")) {
        return Err(invalid("no empty, \".\" or \"..\" segments"));
    }
    Ok(path.into_owned())
}

/// Splits off the first segment.
pub(crate) fn split(path: &str) -> (&str, &str) {
    path.split_once('/').unwrap_or((path, ""))
}

/// Removes one trailing slash.
pub(crate) fn without_slash(path: &str) -> &str {
    path.strip_suffix('/').unwrap_or(path)
}
