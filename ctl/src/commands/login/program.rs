//! Finds the JWT or token that a CI job or program logs in with. Neither is accepted on the command
//! line, because other users can see a process's arguments.

use std::env;
use std::path::{Path, PathBuf};

use coffer_pki::access_token::AccessToken;
use coffer_pki::jwt::{JWT_BYTES_MAX, Jwt};
use coffer_pki::url::HttpsUrl;
use hyper::Request;
use hyper::header::{AUTHORIZATION, HeaderValue};
use zeroize::Zeroizing;

use super::web;
use crate::args::LoginArgs;
use crate::client::{LoginClient, LoginRequest};
use crate::exit::Failure;
use crate::human::os_error;
use crate::{plaintext, tls};

/// The variable that a GitLab job declares under `id_tokens`.
pub(crate) const JWT_VARIABLE: &str = "COFFER_JWT";
/// The directory where a pod's projected token is mounted.
pub(crate) const POD_DIR: &str = "/var/run/secrets/coffer";
const GITHUB_URL: &str = "ACTIONS_ID_TOKEN_REQUEST_URL";
const GITHUB_BEARER: &str = "ACTIONS_ID_TOKEN_REQUEST_TOKEN";

/// A machine credential. Deliberately does not implement `Debug`.
pub(super) enum Credential {
    Token(AccessToken),
    Jwt(Zeroizing<String>),
    /// The GitHub Actions endpoint that issues a JWT for a given audience.
    GitHub {
        url: String,
        bearer: Zeroizing<String>,
    },
}

/// An error from loading a machine credential.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum CredentialError {
    #[error(
        "expected a file name or '-' for standard input, not the token itself: other users can see command-line arguments"
    )]
    NoFile,
    #[error("cannot read {}: {reason}", .file.display())]
    Read { file: PathBuf, reason: String },
    #[error(
        "no JWT was found. In GitHub Actions, give the job 'permissions: id-token: write'. In GitLab, give it \
         'id_tokens: {JWT_VARIABLE}'. In Kubernetes, mount a projected token at {POD_DIR}/jwt. Elsewhere, use --jwt-file"
    )]
    Missing,
    #[error("{GITHUB_URL} or {GITHUB_BEARER} has an invalid value")]
    GitHub,
}

impl Credential {
    /// Loads the credential specified by a flag, if any.
    pub(super) fn from_args(args: &LoginArgs) -> Result<Option<Self>, Failure> {
        Self::from_files(args.token_file.clone(), args.jwt_file.clone())
    }

    /// Loads a credential from the environment, falling back to a pod's projected token.
    pub(super) fn from_environment() -> Result<Option<Self>, Failure> {
        let variable = |name| env::var(name).ok().filter(|value| !value.is_empty());
        let file = |name| variable(name).map(PathBuf::from);
        if let Some(credential) =
            Self::from_files(file("COFFER_TOKEN_FILE"), file("COFFER_JWT_FILE"))?
        {
            return Ok(Some(credential));
        }
        if let Some(jwt) = variable(JWT_VARIABLE).map(Zeroizing::new) {
            return Self::from_jwt(&jwt).map(Some);
        }
        if let Some((url, bearer)) = variable(GITHUB_URL).zip(variable(GITHUB_BEARER)) {
            return Ok(Some(Self::GitHub { url, bearer: Zeroizing::new(bearer) }));
        }
        Self::from_files(None, Some(Path::new(POD_DIR).join("jwt")).filter(|file| file.exists()))
    }

    fn from_files(token: Option<PathBuf>, jwt: Option<PathBuf>) -> Result<Option<Self>, Failure> {
        match (token, jwt) {
            (Some(file), _) => Ok(Some(Self::Token(AccessToken::parse(read(&file)?.trim())?))),
            (None, Some(file)) => Self::from_jwt(&read(&file)?).map(Some),
            (None, None) => Ok(None),
        }
    }

    /// Checks that `text` is a JWT, so that some other secret is never sent by mistake.
    fn from_jwt(text: &str) -> Result<Self, Failure> {
        Jwt::parse(text.trim())?;
        Ok(Self::Jwt(Zeroizing::new(text.trim().to_owned())))
    }

    /// Builds the login request for this credential.
    pub(super) async fn request(
        &self,
        login_client: &LoginClient<'_>,
    ) -> Result<LoginRequest, Failure> {
        let jwt = match self {
            Self::Token(token) => {
                let token = token.expose().to_owned();
                return Ok(LoginRequest { token, ..LoginRequest::default() });
            }
            Self::Jwt(jwt) => jwt.to_string(),
            Self::GitHub { url, bearer } => {
                fetch_github_jwt(url, bearer, &coffer_pki::login::audience(&login_client.root))
                    .await?
            }
        };
        Ok(LoginRequest { jwt, ..LoginRequest::default() })
    }
}

fn read(file: &Path) -> Result<Zeroizing<String>, CredentialError> {
    let bytes = plaintext::read_file(file, JWT_BYTES_MAX + 2).map_err(|error| {
        let name = file.to_string_lossy();
        if name.starts_with("coffer_") || name.starts_with("eyJ") {
            return CredentialError::NoFile;
        }
        CredentialError::Read { file: file.to_owned(), reason: os_error(&error) }
    })?;
    Ok(Zeroizing::new(str::from_utf8(&bytes).unwrap_or_default().to_owned()))
}

async fn fetch_github_jwt(url: &str, bearer: &str, audience: &str) -> Result<String, Failure> {
    let url = web::with_query(url, &format!("audience={}", coffer_http::percent_encode(audience)));
    let header = HeaderValue::from_str(&Zeroizing::new(format!("Bearer {bearer}")));
    let (Ok(url), Ok(mut header)) = (HttpsUrl::parse(&url), header) else {
        return Err(CredentialError::GitHub.into());
    };
    header.set_sensitive(true);
    let request = Request::builder().header(AUTHORIZATION, header);
    let response = web::send(&url, &tls::connector(None)?, request, String::new()).await?;
    Ok(web::field(&url, &response, "value")?)
}
