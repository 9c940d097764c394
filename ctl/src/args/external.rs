//! Parsing of Docker's `--external-ca` option.

use std::path::PathBuf;

/// The value that removes all external CAs, so that the managers go back to signing certificates
/// themselves.
const NONE: &str = "none";

/// A CA that signs certificates instead of the managers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ExternalCa {
    /// The URL of the CA's signing endpoint, or `None` if the managers should sign certificates
    /// themselves.
    pub(crate) url: Option<String>,
    /// The root certificate that the CA signs with.
    pub(crate) certificate: Option<PathBuf>,
}

/// An error from parsing `--external-ca`. Messages match Docker's where possible.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ExternalCaError {
    #[error("invalid field '{0}' must be a key=value pair")]
    Field(String),
    #[error("unrecognized external CA protocol {0}")]
    Protocol(String),
    #[error("the external-ca option needs a protocol= parameter")]
    NoProtocol,
    #[error("the external-ca option needs a url= parameter")]
    NoUrl,
    #[error("unknown external CA parameter {0}=: expected protocol=, url= or cacert=")]
    Unknown(String),
}

/// Parses `protocol=cfssl,url=URL[,cacert=FILE]`, or `none`. As in Docker, the protocol is required
/// although there is only one.
pub(super) fn parse_external(text: &str) -> Result<ExternalCa, ExternalCaError> {
    if text == NONE {
        return Ok(ExternalCa { url: None, certificate: None });
    }

    let mut has_protocol = false;
    let mut url = None;
    let mut certificate = None;
    for field in text.split(',') {
        let pair = field.split_once('=');
        let (key, value) = pair.ok_or_else(|| ExternalCaError::Field(field.to_owned()))?;
        match key.to_ascii_lowercase().as_str() {
            "protocol" if value.eq_ignore_ascii_case("cfssl") => has_protocol = true,
            "protocol" => return Err(ExternalCaError::Protocol(value.to_owned())),
            "url" => url = Some(value.to_owned()),
            "cacert" => certificate = Some(PathBuf::from(value)),
            _ => return Err(ExternalCaError::Unknown(key.to_owned())),
        }
    }

    has_protocol.ok_or(ExternalCaError::NoProtocol)?;
    Ok(ExternalCa { url: Some(url.ok_or(ExternalCaError::NoUrl)?), certificate })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn external_ca_parses_like_docker() {
        let external_ca = |url: &str, certificate: Option<&str>| {
            Ok(ExternalCa {
                url: Some(url.to_owned()),
                certificate: certificate.map(PathBuf::from),
            })
        };
        let to_string = |text: &str| text.to_owned();
        for (text, expected) in [
            ("protocol=cfssl,url=https://ca/", external_ca("https://ca/", None)),
            (
                "URL=https://ca/?a=b,Protocol=CFSSL,cacert=r.pem",
                external_ca("https://ca/?a=b", Some("r.pem")),
            ),
            ("none", Ok(ExternalCa { url: None, certificate: None })),
            ("", Err(ExternalCaError::Field(to_string("")))),
            ("cfssl", Err(ExternalCaError::Field(to_string("cfssl")))),
            ("protocol=acme,url=https://ca/", Err(ExternalCaError::Protocol(to_string("acme")))),
            ("url=https://ca/", Err(ExternalCaError::NoProtocol)),
            ("protocol=cfssl", Err(ExternalCaError::NoUrl)),
            (
                "protocol=cfssl,url=https://ca/,label=a",
                Err(ExternalCaError::Unknown(to_string("label"))),
            ),
        ] {
            assert_eq!(parse_external(text), expected, "{text:?}");
        }
    }
}
