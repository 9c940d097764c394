//! Image settings for tasks that run as containers rather than as commands on the node.

use std::fmt;

use super::container::ContainerOptions;
use crate::limits::{IMAGE_BYTES_MAX, IMAGE_NAME_BYTES_MAX, IMAGE_USER_BYTES_MAX};

const TAG_BYTES_MAX: usize = 128;
const DIGEST_HEX_MIN: usize = 32;

/// A task's container settings. The arguments, environment and working directory come from the
/// task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    pub reference: ImageRef,
    /// Overrides the image's entry point, unless empty.
    pub entrypoint: Vec<String>,
    pub user: ImageUser,
    pub options: ContainerOptions,
}

/// An image reference, such as `nginx:1.27` or `registry.example:5000/team/web@sha256:...`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageRef(Box<str>);

/// The user that a container runs as, resolved inside its image. Empty for the image's default
/// user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageUser(Box<str>);

/// The reason that an image reference or container user is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImageError {
    /// Swarm's message, followed by a hint on how to run a command.
    #[error(
        "ContainerSpec: {0:?} is not a valid repository/tag. To run a command instead of an image, put -- before it"
    )]
    Reference(String),
    #[error(
        "invalid container user: expected USER[:GROUP] as names or IDs from the image, at most {IMAGE_USER_BYTES_MAX} bytes long"
    )]
    User,
}

impl ImageRef {
    /// Parses an image reference using the registry grammar.
    pub fn parse(text: &str) -> Result<Self, ImageError> {
        let (tagged, digest) = match text.split_once('@') {
            Some((tagged, digest)) => (tagged, Some(digest)),
            None => (text, None),
        };
        let (name, tag) = split_tag(tagged);

        let is_valid = text.len() <= IMAGE_BYTES_MAX
            && is_name(name)
            && tag.is_none_or(is_tag)
            && digest.is_none_or(is_digest);
        if !is_valid {
            // The error quotes the text, so limit its length.
            let end = text.floor_char_boundary(IMAGE_NAME_BYTES_MAX);
            return Err(ImageError::Reference(text.get(..end).unwrap_or_default().to_owned()));
        }
        Ok(Self(text.into()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the registry host, if the reference includes one.
    pub fn host(&self) -> Option<&str> {
        self.0.split_once('/').map(|(first, _)| first).filter(|first| is_registry(first))
    }

    /// Splits the reference into a repository and a tag or digest. The default tag is `latest`.
    pub fn parts(&self) -> (&str, &str) {
        if let Some((name, digest)) = self.0.split_once('@') {
            return (name, digest);
        }
        let (name, tag) = split_tag(&self.0);
        (name, tag.unwrap_or("latest"))
    }
}

impl fmt::Display for ImageRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Splits `NAME[:TAG]`. A colon before the last `/` introduces a port, not a tag.
fn split_tag(text: &str) -> (&str, Option<&str>) {
    match text.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => (name, Some(tag)),
        _ => (text, None),
    }
}

/// Checks a name such as `host:5000/path/to/image`. Only the host may contain uppercase letters.
fn is_name(name: &str) -> bool {
    let (first, rest) = name.split_once('/').unwrap_or(("", name));
    let is_host = is_registry(first);
    let path = if is_host { rest } else { name };
    name.len() <= IMAGE_NAME_BYTES_MAX
        && (!is_host || is_host_and_port(first))
        && path.split('/').all(is_component)
}

fn is_registry(first: &str) -> bool {
    first.contains(['.', ':']) || first == "localhost"
}

fn is_host_and_port(text: &str) -> bool {
    let (host, port) = text.split_once(':').unwrap_or((text, "1"));
    let is_label = |label: &str| {
        let is_inner = label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        is_inner && !label.is_empty() && !label.starts_with('-') && !label.ends_with('-')
    };
    host.split('.').all(is_label) && port.parse::<u16>().is_ok_and(|port| port > 0)
}

/// Checks a path component: lowercase letters and digits, separated by one '.', one or two '_', or
/// any number of '-'.
fn is_component(text: &str) -> bool {
    let is_word = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let is_end = |byte: Option<u8>| byte.is_some_and(is_word);
    let separators = text.split(|c: char| c.is_ascii_lowercase() || c.is_ascii_digit());
    let is_separator =
        |part: &str| ["", ".", "_", "__"].contains(&part) || part.bytes().all(|byte| byte == b'-');
    is_end(text.bytes().next())
        && is_end(text.bytes().next_back())
        && separators.into_iter().all(is_separator)
}

fn is_tag(text: &str) -> bool {
    let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    text.len() <= TAG_BYTES_MAX
        && text.bytes().next().is_some_and(is_word)
        && text.bytes().all(|byte| is_word(byte) || b".-".contains(&byte))
}

fn is_digest(text: &str) -> bool {
    let (algorithm, hex) = text.split_once(':').unwrap_or_default();
    let is_word = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    !algorithm.is_empty()
        && algorithm.bytes().all(|byte| is_word(byte) || b"+._-".contains(&byte))
        && hex.len() >= DIGEST_HEX_MIN
        && hex.bytes().all(|byte| byte.is_ascii_hexdigit() && !byte.is_ascii_uppercase())
}

impl ImageUser {
    pub fn parse(text: &str) -> Result<Self, ImageError> {
        let is_word = |byte: u8| byte.is_ascii_alphanumeric() || b"._-$".contains(&byte);
        let is_name = |name: &str| !name.is_empty() && name.bytes().all(is_word);
        let is_valid = text.len() <= IMAGE_USER_BYTES_MAX
            && text.split(':').count() <= 2
            && text.split(':').all(is_name);
        if text.is_empty() || is_valid { Ok(Self(text.into())) } else { Err(ImageError::User) }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_image_references_are_parsed() {
        let digest = format!("busybox@sha256:{}", "0a".repeat(32));
        for (text, parts) in [
            ("nginx", ("nginx", "latest")),
            ("nginx:1.27-alpine", ("nginx", "1.27-alpine")),
            ("team/web__x:V1", ("team/web__x", "V1")),
            ("localhost/web", ("localhost/web", "latest")),
            ("Registry.example:5000/a/b---c", ("Registry.example:5000/a/b---c", "latest")),
            (digest.as_str(), ("busybox", digest.split_once('@').unwrap().1)),
        ] {
            let parsed = ImageRef::parse(text).unwrap();
            assert_eq!((parsed.as_str(), parsed.parts()), (text, parts));
        }
        let host = |text| ImageRef::parse(text).unwrap().host().map(str::to_owned);
        assert_eq!(host("registry.example:5000/a").as_deref(), Some("registry.example:5000"));
        assert_eq!((host("team/a"), host("a:1")), (None, None));
    }

    #[test]
    fn invalid_image_references_are_rejected() {
        let long = "a".repeat(IMAGE_NAME_BYTES_MAX + 1);
        for text in [
            "",
            "/srv/web",
            "./web",
            "Web",
            "web:",
            "web:-x",
            "a//b",
            "a/",
            "-a",
            "a-",
            "a..b",
            "a___b",
            "a b",
            "a\nb",
            "h:0/a",
            "h:x/a",
            "web@sha256:12",
            "web@",
            "a:b:c",
            "\u{e4}",
            &long,
        ] {
            assert!(ImageRef::parse(text).is_err(), "{text:?}");
        }
        let message = ImageRef::parse("/srv/web").unwrap_err().to_string();
        assert!(
            message.starts_with("ContainerSpec: \"/srv/web\" is not a valid repository/tag"),
            "{message}"
        );
    }

    #[test]
    fn image_user_accepts_names_and_ids() {
        for text in ["", "root", "0", "1000:1000", "www-data:www-data", "svc$"] {
            assert_eq!(ImageUser::parse(text).unwrap().as_str(), text);
        }
        for text in [":", "a:", ":a", "a:b:c", "a b", "a/b", &"a".repeat(IMAGE_USER_BYTES_MAX + 1)]
        {
            assert_eq!(ImageUser::parse(text), Err(ImageError::User), "{text:?}");
        }
    }
}
