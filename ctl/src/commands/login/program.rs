//! Where a job or a program finds its JWT or its token. Neither is ever taken from an argument, which other users can read.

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
use crate::client::{Entrance, LoginRequest};
use crate::exit::Failure;
use crate::human::os_error;
use crate::{plaintext, tls};

/// What `id_tokens` calls it in a job of GitLab.
pub(crate) const JWT_VARIABLE: &str = "COFFER_JWT";
/// Where a pod has its projected token.
pub(crate) const POD_FOLDER: &str = "/var/run/secrets/coffer";
const GITHUB_URL: &str = "ACTIONS_ID_TOKEN_REQUEST_URL";
const GITHUB_BEARER: &str = "ACTIONS_ID_TOKEN_REQUEST_TOKEN";

/// What a program shows. Has no Debug, on purpose.
pub(super) enum Credential {
    Token(AccessToken),
    Jwt(Zeroizing<String>),
    /// GitHub gives a JWT when it is asked, for the audience that it is told.
    GitHub {
        url: String,
        bearer: Zeroizing<String>,
    },
}

/// Why a program has nothing to show.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum CredentialError {
    #[error(
        "expected the name of a file, or '-' for standard input, and not the token itself: others can read it there"
    )]
    NoFile,
    #[error("cannot read {}: {reason}", .file.display())]
    Read { file: PathBuf, reason: String },
    #[error(
        "no JWT was found. In GitHub Actions, give the job 'permissions: id-token: write'. In GitLab, give it \
         'id_tokens: {JWT_VARIABLE}'. In Kubernetes, mount a projected token at {POD_FOLDER}/jwt. Elsewhere, use --jwt-file"
    )]
    Missing,
    #[error("{GITHUB_URL} or {GITHUB_BEARER} is not as GitHub Actions sets it")]
    GitHub,
}

impl Credential {
    /// The one that a flag names.
    pub(super) fn typed(args: &LoginArgs) -> Result<Option<Self>, Failure> {
        Self::of_files(args.token_file.clone(), args.jwt_file.clone())
    }

    /// The one that the environment names, or else the one of a pod.
    pub(super) fn found() -> Result<Option<Self>, Failure> {
        let variable = |name| env::var(name).ok().filter(|value| !value.is_empty());
        let file = |name| variable(name).map(PathBuf::from);
        if let Some(named) = Self::of_files(file("COFFER_TOKEN_FILE"), file("COFFER_JWT_FILE"))? {
            return Ok(Some(named));
        }
        if let Some(jwt) = variable(JWT_VARIABLE).map(Zeroizing::new) {
            return Self::of_jwt(&jwt).map(Some);
        }
        if let Some((url, bearer)) = variable(GITHUB_URL).zip(variable(GITHUB_BEARER)) {
            return Ok(Some(Self::GitHub { url, bearer: Zeroizing::new(bearer) }));
        }
        Self::of_files(None, Some(Path::new(POD_FOLDER).join("jwt")).filter(|file| file.exists()))
    }

    fn of_files(token: Option<PathBuf>, jwt: Option<PathBuf>) -> Result<Option<Self>, Failure> {
        match (token, jwt) {
            (Some(file), _) => Ok(Some(Self::Token(AccessToken::parse(read(&file)?.trim())?))),
            (None, Some(file)) => Self::of_jwt(&read(&file)?).map(Some),
            (None, None) => Ok(None),
        }
    }

    /// What is no JWT is not sent: it may be another secret.
    fn of_jwt(text: &str) -> Result<Self, Failure> {
        Jwt::parse(text.trim())?;
        Ok(Self::Jwt(Zeroizing::new(text.trim().to_owned())))
    }

    /// As a manager is sent it.
    pub(super) async fn request(&self, entrance: &Entrance<'_>) -> Result<LoginRequest, Failure> {
        let jwt = match self {
            Self::Token(token) => {
                return Ok(LoginRequest {
                    token: token.expose().to_owned(),
                    ..LoginRequest::default()
                });
            }
            Self::Jwt(jwt) => jwt.to_string(),
            Self::GitHub { url, bearer } => {
                ask_github(url, bearer, &coffer_pki::login::audience(&entrance.root)).await?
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

async fn ask_github(url: &str, bearer: &str, audience: &str) -> Result<String, Failure> {
    let url = web::with_query(url, &format!("audience={}", coffer_http::quoted(audience)));
    let header = HeaderValue::from_str(&Zeroizing::new(format!("Bearer {bearer}")));
    let (Ok(url), Ok(mut header)) = (HttpsUrl::parse(&url), header) else {
        return Err(CredentialError::GitHub.into());
    };
    header.set_sensitive(true);
    let request = Request::builder().header(AUTHORIZATION, header);
    let answer = web::ask(&url, &tls::connector(None)?, request, String::new()).await?;
    Ok(web::field(&url, &answer, "value")?)
}
