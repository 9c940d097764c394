//! Converts a user's registry secret into the credentials that a Docker Engine pulls images with.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use coffer_core::service::ImageRef;
use serde_json::{Value, json};

/// The names that Docker uses for the default registry.
const DOCKER_HUB: [&str; 3] = ["https://index.docker.io/v1/", "docker.io", "index.docker.io"];

/// The error for a secret that has no credentials for the registry.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the registry secret must be USER:PASSWORD, or a config.json with an entry for the image's registry"
)]
pub struct NoCredentials;

/// Builds the `X-Registry-Auth` header for an image. The secret can be `USER:PASSWORD`, the file
/// that `docker login` writes, or the JSON that Docker clients send. If that JSON is for another
/// registry, the header is empty, so that the password does not leak to this one.
pub fn header(image: &ImageRef, secret: &[u8]) -> Result<String, NoCredentials> {
    let text = std::str::from_utf8(secret).map_err(|_| NoCredentials)?.trim();
    let credentials = match serde_json::from_str::<Value>(text) {
        Ok(Value::Object(mut fields)) => match fields.remove("auths") {
            Some(auths) => from_login_file(image, &auths)?,
            None if is_for(image, fields.get("serveraddress")) => Value::Object(fields),
            None => return Ok(String::new()),
        },
        _ => parse_user_password(text)?,
    };
    Ok(URL_SAFE.encode(credentials.to_string()))
}

/// Returns the names under which a `docker login` file may list the image's registry.
fn registry_aliases(image: &ImageRef) -> Vec<&str> {
    match image.host() {
        Some(host) if !DOCKER_HUB.contains(&host) => vec![host],
        Some(_) | None => DOCKER_HUB.to_vec(),
    }
}

/// Returns whether credentials apply to the image's registry. Credentials without an address always
/// do.
fn is_for(image: &ImageRef, address: Option<&Value>) -> bool {
    let host_of = |address: &str| {
        let (_, rest) = address.split_once("://").unwrap_or(("", address));
        rest.split('/').next().unwrap_or_default().to_lowercase()
    };
    let address = host_of(address.and_then(Value::as_str).unwrap_or_default());
    address.is_empty() || registry_aliases(image).into_iter().any(|name| host_of(name) == address)
}

fn parse_user_password(text: &str) -> Result<Value, NoCredentials> {
    let (user, password) = text.split_once(':').ok_or(NoCredentials)?;
    Ok(json!({"username": user, "password": password}))
}

fn from_login_file(image: &ImageRef, auths: &Value) -> Result<Value, NoCredentials> {
    let login = registry_aliases(image)
        .into_iter()
        .find_map(|name| auths.get(name))
        .ok_or(NoCredentials)?;
    let encoded = login["auth"].as_str().ok_or(NoCredentials)?;
    let decoded = STANDARD.decode(encoded).map_err(|_| NoCredentials)?;
    let mut credentials =
        parse_user_password(std::str::from_utf8(&decoded).map_err(|_| NoCredentials)?)?;
    // Some registries use a token instead of a password.
    if let Some(token) = login.get("identitytoken") {
        credentials["identitytoken"] = token.clone();
    }
    Ok(credentials)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded_header(image: &str, secret: &str) -> Result<Value, NoCredentials> {
        let header = header(&ImageRef::parse(image).unwrap(), secret.as_bytes())?;
        Ok(serde_json::from_slice(&URL_SAFE.decode(header).unwrap()).unwrap())
    }

    #[test]
    fn credentials_are_converted_to_the_engine_format() {
        let expected = json!({"username": "u", "password": "p:w"});
        let auth = STANDARD.encode("u:p:w");
        let login = |host: &str| json!({"auths": {host: {"auth": auth}}}).to_string();
        for (image, secret) in [
            ("nginx", "u:p:w\n"),
            ("nginx", &expected.to_string()),
            ("nginx", &login("https://index.docker.io/v1/")),
            ("team/nginx", &login("docker.io")),
            ("docker.io/team/nginx", &login("https://index.docker.io/v1/")),
            ("ghcr.io/team/nginx:1", &login("ghcr.io")),
            ("localhost:5000/x", &login("localhost:5000")),
        ] {
            assert_eq!(decoded_header(image, secret), Ok(expected.clone()), "{image}");
        }
        let credentials_for =
            |address: &str| json!({"username": "u", "serveraddress": address}).to_string();
        for (image, address, is_sent) in [
            ("nginx", "https://index.docker.io/v1/", true),
            ("ghcr.io/a/b", "https://ghcr.io", true),
            ("other.example/a/b", "ghcr.io", false),
            ("nginx", "ghcr.io", false),
        ] {
            let image = ImageRef::parse(image).unwrap();
            let header = header(&image, credentials_for(address).as_bytes()).unwrap();
            assert_eq!(!header.is_empty(), is_sent, "{image} {address}");
        }
        for (image, secret) in [("nginx", "password"), ("nginx", &login("ghcr.io")), ("a", "")] {
            assert_eq!(decoded_header(image, secret), Err(NoCredentials), "{image}");
        }
    }
}
