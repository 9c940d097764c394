//! Name patterns for bindings, and the names of identities and groups. Both are converted to
//! lowercase when they are parsed, except for patterns that contain `/`.

use std::fmt;
use std::sync::Arc;

use coffer_pki::url::percent_decoded;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::id::ObjectId;
use crate::limits::{CLAIM_BYTES_MAX, ISSUER_NAME_BYTES_MAX, NAME_BYTES_MAX};
use crate::name::{SecretName, is_visible_letter_or_digit};

/// A name pattern: `*`, a single name or path, a prefix of plain names that ends in `-*`, `_*` or
/// `.*`, or a subtree of paths that ends in `/*`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Names(Arc<str>);

/// An error for an invalid name pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected '*', a single name, or a prefix that ends in '-', '_' or '.' followed by '*': use 'shop-*', not 'shop*', which would also match 'shopping'; for paths, use a single path or a subtree such as 'prod/shop/*', outside sys/, auth/, pki/, identity/, cubbyhole/ and coffer/"
)]
pub struct NamesError;

impl Names {
    /// Returns the pattern that matches every name.
    pub fn all() -> Self {
        Self("*".into())
    }

    /// Parses a name pattern.
    pub fn parse(text: &str) -> Result<Self, NamesError> {
        let is_name = |text: &str| SecretName::parse(text).is_ok();
        let is_path = text.contains('/');
        let separators: &[char] = if is_path { &['/'] } else { &['-', '_', '.'] };
        let is_valid = match text.strip_suffix('*') {
            Some("") => true,
            Some(prefix) => prefix.ends_with(separators) && is_name(&format!("{prefix}a")),
            None => is_name(text),
        };
        if !is_valid {
            return Err(NamesError);
        }
        Ok(Self(if is_path { text.into() } else { text.to_ascii_lowercase().into() }))
    }

    /// Returns the patterns that no other pattern covers, sorted and without duplicates.
    pub(crate) fn widest(patterns: impl Iterator<Item = Self>) -> Vec<Self> {
        let mut patterns: Vec<_> = patterns.collect();
        // After sorting, each pattern directly precedes the ones it covers. The order is that of
        // `Folded`.
        patterns.sort_by(|a, b| (a.is_path(), a.prefix()).cmp(&(b.is_path(), b.prefix())));
        patterns.dedup_by(|next, previous| previous.covers(next.as_str()));
        patterns
    }

    /// Returns the pattern for everything under this one's mount, or with its first word.
    pub(crate) fn top_level(&self) -> Self {
        let separators: &[char] = if self.is_path() { &['/'] } else { &['-', '_', '.'] };
        let first = self.0.split_inclusive(separators).next().unwrap_or_default();
        Self::parse(&format!("{first}*")).unwrap_or_else(|_| self.clone())
    }

    /// Returns whether this pattern matches every name.
    pub fn is_all(&self) -> bool {
        &*self.0 == "*"
    }

    /// Returns whether this pattern matches only paths.
    pub fn is_path(&self) -> bool {
        self.0.contains('/')
    }

    /// Returns the pattern without its trailing `*`.
    pub fn prefix(&self) -> &str {
        self.0.strip_suffix('*').unwrap_or(&self.0)
    }

    /// Returns whether this pattern matches a name. Case matters only in paths. If `other` is
    /// itself a pattern, returns whether all of its names match.
    pub fn covers(&self, other: &str) -> bool {
        let (compared, pattern) = match self.0.strip_suffix('*') {
            Some("") => return true,
            Some(prefix) => (other.get(..prefix.len()), prefix),
            None => (Some(other), &*self.0),
        };
        #[cfg(any(test, feature = "planted"))]
        if crate::planted::on(crate::planted::Bug::CaseFoldingSkipped) {
            return compared == Some(pattern);
        }
        // Compare from the end to find a mismatch sooner, because a caller's names tend to share a
        // prefix.
        let is_same = |(name_byte, pattern_byte): (u8, u8)| {
            name_byte == pattern_byte || name_byte.to_ascii_lowercase() == pattern_byte
        };
        compared.is_some_and(|compared| {
            compared.len() == pattern.len()
                && compared.bytes().zip(pattern.bytes()).rev().all(is_same)
                && (!other.contains('/') || self.is_path() && compared == pattern)
        })
    }

    /// Returns the pattern as one word of a policy file, in quotes if it contains a space.
    pub fn to_quoted_word(&self) -> String {
        if self.0.contains(' ') { format!("'{self}'") } else { self.to_string() }
    }

    /// Returns the pattern as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The name of an identity or a group, which share one namespace. Names are lowercase, except that
/// an OIDC provider's group is `ISSUER:GROUP` and keeps the provider's spelling of `GROUP`. In that
/// part, anything that is not safe in one word of a command or a policy file is written as `%XX`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IdentityName(Arc<str>);

/// An error for an invalid identity or group name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "an identity or group name must consist of at most {NAME_BYTES_MAX} letters, digits, '-', '_' and '.', must begin and end with a letter or digit, and cannot be 'root'; write an OIDC provider's group as ISSUER:GROUP, with a '*' in its name as %2A"
)]
pub struct IdentityNameError;

/// The built-in group of users who have access to a manager's socket.
pub const SOCKET_GROUP: &str = "local:coffer";
/// The built-in group of clients with a certificate signed by `--tls-ca`.
pub const TLS_CA_GROUP: &str = "tls-ca";

impl IdentityName {
    /// Parses an identity or group name.
    pub fn parse(text: &str) -> Result<Self, IdentityNameError> {
        let name = text.to_ascii_lowercase();
        if let Some((issuer, group)) = text.split_once(':').filter(|_| name != SOCKET_GROUP) {
            let issuer = IssuerName::parse(issuer).map_err(|_| IdentityNameError)?;
            let decoded = percent_decoded(group);
            // Whoever writes a `*` probably expects it to match other groups.
            return Self::for_provider_group(&issuer, decoded.as_deref().unwrap_or(group))
                .filter(|_| !group.contains('*'))
                .ok_or(IdentityNameError);
        }
        let is_valid =
            name == SOCKET_GROUP || name != "root" && SecretName::parse_plain(&name).is_ok();
        if is_valid { Ok(Self(name.into())) } else { Err(IdentityNameError) }
    }

    /// Returns the name of a group exactly as its provider reports it.
    pub(super) fn for_provider_group(issuer: &IssuerName, group: &str) -> Option<Self> {
        let mut name = format!("{issuer}:");
        for c in group.chars().take(CLAIM_BYTES_MAX) {
            if is_visible_letter_or_digit(c) || c.is_ascii_graphic() && !"%*#'\"".contains(c) {
                name.push(c);
            } else {
                name.extend(utf8_percent_encode(c.encode_utf8(&mut [0; 4]), NON_ALPHANUMERIC));
            }
        }
        (1..=CLAIM_BYTES_MAX).contains(&group.len()).then(|| Self(name.into()))
    }

    /// Generates an identity name such as `corp.alice.k3x9w2` for a person who gains access through
    /// an OIDC provider's group. Users can choose their own username, which is the middle part, so
    /// the name also includes the issuer and a suffix taken from the identity's ID.
    pub(super) fn for_new_user(issuer: &IssuerName, hint: &str, id: ObjectId) -> Self {
        let user = hint.split('@').next().unwrap_or_default().to_ascii_lowercase();
        let user: String = user.chars().filter(char::is_ascii_alphanumeric).take(24).collect();
        let user = if user.is_empty() { "user" } else { &user };
        let suffix: String = id.as_str().chars().rev().take(6).collect();
        Self(format!("{issuer}.{user}.{suffix}").into())
    }

    /// Returns the provider's name, if this is an OIDC provider's group.
    pub fn issuer(&self) -> Option<&str> {
        self.0.split_once(':').map(|(issuer, _)| issuer).filter(|_| !self.is_built_in())
    }

    /// Returns whether this is a built-in or provider group, whose members are not listed in the
    /// policy.
    pub(super) fn has_implicit_members(&self) -> bool {
        self.is_built_in() || self.issuer().is_some()
    }

    /// Returns the two built-in groups.
    pub fn built_in() -> [Self; 2] {
        [SOCKET_GROUP, TLS_CA_GROUP].map(|name| Self(name.into()))
    }

    /// Returns whether this is a built-in group, whose members are not stored in the policy.
    pub fn is_built_in(&self) -> bool {
        [SOCKET_GROUP, TLS_CA_GROUP].contains(&self.as_str())
    }

    /// Returns the name as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The lowercase name of a JWT issuer within this cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IssuerName(Arc<str>);

/// An error for an invalid issuer name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "an issuer name must consist of at most {ISSUER_NAME_BYTES_MAX} letters, digits, '-', '_' and '.', must begin and end with a letter or digit, and cannot be 'local'"
)]
pub struct IssuerNameError;

impl IssuerName {
    /// Parses an issuer name.
    pub fn parse(text: &str) -> Result<Self, IssuerNameError> {
        let name = text.to_ascii_lowercase();
        let is_short = name.len() <= ISSUER_NAME_BYTES_MAX;
        let is_valid = is_short && name != "local" && SecretName::parse_plain(&name).is_ok();
        if is_valid { Ok(Self(name.into())) } else { Err(IssuerNameError) }
    }

    /// Returns the name as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for IssuerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::borrow::Borrow<str> for IdentityName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Display for IdentityName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_must_follow_a_separator() {
        for valid in ["*", "shop", "Shop-*", "shop_*", "a.b.*", "a--*"] {
            assert_eq!(Names::parse(valid).unwrap().as_str(), valid.to_lowercase());
        }
        for invalid in
            ["", "shop*", "*-db", "a-*-b", "**", "a-**", "-*", "a?", "{{a}}-*", "a-", "\u{212a}"]
        {
            assert_eq!(Names::parse(invalid), Err(NamesError), "{invalid:?}");
        }
    }

    #[test]
    fn plain_and_path_patterns_match_separate_names() {
        for (pattern, inside, outside) in [
            ("shop-*", "Shop-a", ["shop-a/x", "shop-/x", "shop-a/*"]),
            ("a/b/*", "a/b/C/d", ["a/b", "a/bc/d", "a/B/c"]),
            ("a/B", "a/B", ["a/b", "A/B", "a/B/c"]),
        ] {
            let names = Names::parse(pattern).unwrap();
            assert!(names.covers(inside) && Names::all().covers(inside), "{pattern}");
            assert!(!outside.iter().any(|name| names.covers(name)), "{pattern}");
        }
        for invalid in ["/*", "a/", "a/b*", "a/b-*", "a/*/b", "a/../*", "coffer/*", "coffer/a"] {
            assert_eq!(Names::parse(invalid), Err(NamesError), "{invalid}");
        }
        let patterns =
            ["a-b/c", "a-c", "a-b/*", "a-*", "b"].map(|text| Names::parse(text).unwrap());
        let widest = Names::widest(patterns.into_iter());
        assert!(widest.iter().map(Names::as_str).eq(["a-*", "b", "a-b/*"]));
        assert!(IdentityName::parse("a/b").is_err() && IssuerName::parse("a/b").is_err());
    }

    #[test]
    fn identity_names_fold_case_and_reject_root_and_patterns() {
        assert_eq!(IdentityName::parse("Alice"), IdentityName::parse("alice"));
        assert!(IdentityName::parse("TLS-CA").unwrap().is_built_in());
        for invalid in ["root", "ROOT", "*", "a-*", "local:other", "root@host", "\u{212a}im", ""] {
            assert_eq!(IdentityName::parse(invalid), Err(IdentityNameError), "{invalid:?}");
        }
    }

    #[test]
    fn provider_group_keeps_its_case() {
        let group = IdentityName::parse("Corp:/Shop/Ops:1").unwrap();
        assert_eq!((group.as_str(), group.issuer()), ("corp:/Shop/Ops:1", Some("corp")));
        assert_eq!(IdentityName::parse(SOCKET_GROUP).unwrap().issuer(), None);
        for invalid in ["corp:", ":ops", "corp:*", "corp:ops-*"] {
            assert_eq!(IdentityName::parse(invalid), Err(IdentityNameError), "{invalid:?}");
        }
    }

    #[test]
    fn every_provider_group_has_a_name_of_its_own() {
        let corp = IssuerName::parse("corp").unwrap();
        for (reported, expected) in [
            ("Domain Users", "corp:Domain%20Users"),
            ("Domain%20Users", "corp:Domain%2520Users"),
            ("D\u{e9}veloppeurs", "corp:D\u{e9}veloppeurs"),
            ("*'\n\u{202e}\u{3164}", "corp:%2A%27%0A%E2%80%AE%E3%85%A4"),
        ] {
            let group = IdentityName::for_provider_group(&corp, reported).unwrap();
            assert_eq!(group.as_str(), expected);
            assert_eq!(IdentityName::parse(expected), Ok(group));
        }
        assert_eq!(IdentityName::parse("corp:100% b").unwrap().as_str(), "corp:100%25%20b");
    }

    /// Checks all strings of up to five characters from a small alphabet.
    #[test]
    fn pattern_covers_another_only_if_it_matches_a_superset() {
        let mut texts = vec![String::new()];
        for length in 0..5 {
            let longest = texts.iter().filter(|text| text.len() == length);
            let longer =
                longest.flat_map(|text| "ab-/*".chars().map(move |c| format!("{text}{c}")));
            texts.extend(longer.collect::<Vec<_>>());
        }
        let names: Vec<_> = texts.iter().filter(|text| SecretName::parse(text).is_ok()).collect();
        let short = texts.iter().filter(|text| text.len() <= 4);
        let patterns: Vec<_> = short.filter_map(|text| Names::parse(text).ok()).collect();
        for (wide, narrow) in patterns.iter().flat_map(|p| patterns.iter().map(move |q| (p, q))) {
            let is_superset = names.iter().all(|name| !narrow.covers(name) || wide.covers(name));
            assert_eq!(wide.covers(narrow.as_str()), is_superset, "{wide} {narrow}");
        }
    }
}
