//! The text form of an issuer, which policy files, the API and the log all use:
//! `issuer NAME KIND URL [SETTING...]`. Values are escaped as in a JWT login.

use std::fmt;
use std::sync::Arc;

use coffer_pki::jwt::KeySet;
use coffer_pki::url::{HttpsUrl, percent_decoded};
use data_encoding::{BASE64, HEXLOWER};
use percent_encoding::utf8_percent_encode;
use ring::digest::{SHA256, digest};

use super::{Issuer, IssuerKind, OidcClient, Redirect};
use crate::access::jwt_login::IN_VALUE;
use crate::access::names::IssuerName;
use crate::access::refusal::{AccessRefusal, invalid};
use crate::limits::PROGRAM_SESSION_SECS;
use crate::name::SecretName;
use crate::time::{format_duration, parse_duration_secs};

const SYNTAX: &str = "expected 'issuer NAME KIND URL [SETTING...]'";
const REDIRECT: &str = "expected the redirect as 127.0.0.1 or localhost, with or without :PORT";
const SETTINGS: &str = "expected one of these settings, each as NAME=VALUE: audience, ca, keys, require-claim, id-claim, session-lifetime, client-id, client-secret-name, scope, groups-claim, redirect; or private or device-flow";

impl Issuer {
    /// Parses a line, without checking it against the limits. No error quotes the line.
    pub fn parse(line: &str) -> Result<Self, AccessRefusal> {
        let words: Vec<_> = line.split_ascii_whitespace().collect();
        let ["issuer", name, kind, url, settings @ ..] = words.as_slice() else {
            return Err(invalid(SYNTAX));
        };

        let mut issuer = Self::new(
            IssuerName::parse(name).map_err(invalid)?,
            IssuerKind::parse(kind).map_err(invalid)?,
            HttpsUrl::parse(url).map_err(invalid)?,
        );

        for &word in settings {
            match word.split_once('=') {
                Some((setting, encoded)) => issuer.set(setting, decode_value(encoded)?)?,
                None if word == "private" => issuer.is_private = true,
                None if word == "device-flow" => issuer.client_mut().allows_device_flow = true,
                None => return Err(invalid(SETTINGS)),
            }
        }

        Ok(issuer)
    }

    /// Applies a `NAME=VALUE` setting. `name` is also its flag in `coffer access issuer add`.
    /// A setting that is a list, such as `audience`, gains one item each time.
    pub fn set(&mut self, name: &str, value: String) -> Result<(), AccessRefusal> {
        match name {
            "ca" => self.ca = Some(decode_base64(&value)?),
            "keys" => {
                let keys = KeySet::parse(decode_base64(&value)?.as_bytes()).map_err(invalid)?;
                self.keys = Some(Arc::new(keys));
            }
            "audience" => self.audiences.push(value),
            "id-claim" => self.id_claims.push(value),
            "require-claim" => {
                let Some((claim, required)) = value.split_once('=') else {
                    return Err(invalid("expected a claim as NAME=VALUE"));
                };
                self.required_claims.push((claim.to_owned(), required.to_owned()));
            }
            "session-lifetime" => {
                self.session_secs = parse_duration_secs(&value)
                    .ok_or_else(|| invalid("expected a session lifetime such as 30m"))?;
            }
            "client-id" => self.client_mut().id = value,
            "client-secret-name" => {
                self.client_mut().secret = Some(SecretName::parse(&value).map_err(invalid)?);
            }
            "scope" => self.client_mut().scopes.push(value),
            "groups-claim" => self.client_mut().groups_claim = value,
            "redirect" => {
                self.client_mut().redirect =
                    Redirect::parse(&value).ok_or_else(|| invalid(REDIRECT))?;
            }
            _ => return Err(invalid(SETTINGS)),
        }
        Ok(())
    }

    fn client_mut(&mut self) -> &mut OidcClient {
        self.client.get_or_insert_default()
    }

    /// Returns the line that `parse` reads.
    pub fn to_line(&self) -> String {
        self.format(|bytes| BASE64.encode(bytes))
    }

    /// Formats the settings that differ from their defaults. `encode` formats the CA and the keys.
    fn format(&self, encode: fn(&[u8]) -> String) -> String {
        let mut words = vec![format!("issuer {} {} {}", self.name, self.kind, self.url)];
        for (name, value) in self.settings(encode) {
            words.push(format!("{name}={}", utf8_percent_encode(&value, IN_VALUE)));
        }
        if self.allows_device_flow() {
            words.push("device-flow".to_owned());
        }
        if self.is_private {
            words.push("private".to_owned());
        }
        words.join(" ")
    }

    /// Returns the names and values that `set` needs to recreate the issuer, leaving out those that
    /// have their defaults. `encode` formats the CA and the keys.
    fn settings(&self, encode: fn(&[u8]) -> String) -> Vec<(&'static str, String)> {
        let mut settings = Vec::new();
        if let Some(client) = &self.client {
            let default = OidcClient::default();
            settings.push(("client-id", client.id.clone()));
            if let Some(secret) = &client.secret {
                settings.push(("client-secret-name", secret.as_str().to_owned()));
            }
            settings.extend(client.scopes.iter().map(|scope| ("scope", scope.clone())));
            if client.groups_claim != default.groups_claim {
                settings.push(("groups-claim", client.groups_claim.clone()));
            }
            if client.redirect != default.redirect {
                settings.push(("redirect", client.redirect.to_string()));
            }
        }

        settings.extend(self.audiences.iter().map(|audience| ("audience", audience.clone())));
        settings.extend(self.id_claims.iter().map(|claim| ("id-claim", claim.clone())));
        for (name, value) in &self.required_claims {
            settings.push(("require-claim", format!("{name}={value}")));
        }
        if self.session_secs != PROGRAM_SESSION_SECS {
            settings.push(("session-lifetime", format_duration(self.session_secs)));
        }
        settings.extend(self.ca.iter().map(|ca| ("ca", encode(ca.as_bytes()))));
        settings.extend(self.keys.iter().map(|keys| ("keys", encode(keys.to_json().as_bytes()))));
        settings
    }
}

/// Formats the issuer for plans and the audit log, with digests in place of its CA and keys.
impl fmt::Display for Issuer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.format(|bytes| {
            format!("sha256:{:.16}", HEXLOWER.encode(digest(&SHA256, bytes).as_ref()))
        }))
    }
}

fn decode_value(encoded: &str) -> Result<String, AccessRefusal> {
    percent_decoded(encoded).ok_or_else(|| invalid("write '%' as '%25'"))
}

fn decode_base64(value: &str) -> Result<String, AccessRefusal> {
    let bytes = BASE64.decode(value.as_bytes()).ok();
    let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
    text.ok_or_else(|| invalid("expected ca and keys in base64"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_round_trips() {
        for line in [
            "issuer github github https://token.actions.githubusercontent.com",
            "issuer ci jwt https://ci audience=a%20b id-claim=/a/b id-claim=c session-lifetime=90s",
            "issuer corp oidc https://id client-id=c client-secret-name=sso/a%20b scope=a scope=b \
             groups-claim=hd redirect=localhost:8250 require-claim=hd=a=b ca=cGVt device-flow private",
        ] {
            assert_eq!(Issuer::parse(line).unwrap().to_line(), line);
        }
    }

    #[test]
    fn invalid_settings_are_refused_without_being_quoted() {
        for (settings, expected) in [
            ("oidc https://id client-id=c client-secret=hunter2", "expected one of these"),
            ("oidc https://id client-id=c redirect=hunter2.example", "expected the redirect"),
            ("oidc https://id client-id=c id-claim=a", "only to issuers of kind jwt"),
            ("oidc https://id client-id=c session-lifetime=1m", "do not apply to oidc"),
            ("oidc https://id device-flow", "needs --client-id"),
            ("jwt https://id device-flow", "only to oidc issuers"),
            ("jwt https://id id-claim=aud", "cannot identify a job"),
            ("jwt https://id require-claim=hd=", "1 to 255 bytes"),
            ("jwt https://id session-lifetime=13h", "from 10s to 12h"),
            ("jwt https://id ca=aHVudGVyMg==", "only PEM certificates"),
        ] {
            let issuer = Issuer::parse(&format!("issuer a {settings}"));
            let error = issuer.and_then(|issuer| issuer.validate()).unwrap_err().text;
            assert!(error.contains(expected) && !error.contains("hunter2"), "{settings}: {error}");
        }
    }
}
