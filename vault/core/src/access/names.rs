//! Which names a binding reaches, and the names of those who are bound. Both are folded once, here.

use std::fmt;
use std::sync::Arc;

use crate::id::ObjectId;
use crate::limits::{CLAIM_BYTES_MAX, ISSUER_NAME_BYTES_MAX, NAME_BYTES_MAX};
use crate::name::SecretName;

/// `*`, one name, or a prefix that ends in `-`, `_` or `.` with `*` behind it. In lower case.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Names(Arc<str>);

/// Text that says no names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "names are '*', one name, or a prefix that ends in '-', '_' or '.' followed by '*': 'shop-*', not 'shop*', which would reach 'shopping', too"
)]
pub struct NamesError;

impl Names {
    /// Every name.
    pub fn all() -> Self {
        Self("*".into())
    }

    /// Takes names as they are typed.
    pub fn parse(text: &str) -> Result<Self, NamesError> {
        let is_name = |text: &str| SecretName::parse(text).is_ok();
        let fits = match text.strip_suffix('*') {
            Some("") => true,
            Some(prefix) => prefix.ends_with(['-', '_', '.']) && is_name(&format!("{prefix}a")),
            None => is_name(text),
        };
        if fits { Ok(Self(text.to_ascii_lowercase().into())) } else { Err(NamesError) }
    }

    /// Those that no other one covers: in order, and none of them twice.
    pub(crate) fn widest(all: impl Iterator<Item = Self>) -> Vec<Self> {
        let mut all: Vec<_> = all.collect();
        // What covers others then stands right before them.
        all.sort_by(|one, other| one.prefix().cmp(other.prefix()));
        all.dedup_by(|next, kept| kept.covers(next.as_str()));
        all
    }

    /// Whether these are all names.
    pub fn is_all(&self) -> bool {
        &*self.0 == "*"
    }

    /// What all of these names begin with; of one name, that name.
    pub fn prefix(&self) -> &str {
        self.0.strip_suffix('*').unwrap_or(&self.0)
    }

    /// Whether a name is one of these, whatever its case. Given other names as text, whether all of them are.
    pub fn covers(&self, other: &str) -> bool {
        let (compared, own) = match self.0.strip_suffix('*') {
            Some(prefix) => (other.get(..prefix.len()), prefix),
            None => (Some(other), &*self.0),
        };
        #[cfg(debug_assertions)]
        if crate::planted::on(crate::planted::Bug::FoldForgotten) {
            return compared == Some(own);
        }
        // From the end: one caller's names tend to begin alike.
        let is_same = |(one, own): (u8, u8)| one.to_ascii_lowercase() == own;
        compared.is_some_and(|compared| {
            compared.len() == own.len() && compared.bytes().zip(own.bytes()).rev().all(is_same)
        })
    }

    /// As they are shown.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The name of an identity or a group: both share one set of names. In lower case; but a group that a provider of OIDC tells
/// is `ISSUER:GROUP`, with the group as the provider spells it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SubjectName(Arc<str>);

/// Text that names no identity or group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the name of an identity or a group has at most {NAME_BYTES_MAX} letters, digits, '-', '_' and '.', begins and ends with a letter or digit, and is not 'root'; a group of an OIDC provider is ISSUER:GROUP, without blanks"
)]
pub struct SubjectNameError;

/// The built-in group of those whom a manager's socket lets in.
pub const SOCKET_GROUP: &str = "local:coffer";
/// The built-in group of those who have a certificate of `--tls-ca`.
pub const TLS_CA_GROUP: &str = "tls-ca";

impl SubjectName {
    /// Takes a name as it is typed.
    pub fn parse(text: &str) -> Result<Self, SubjectNameError> {
        let name = text.to_ascii_lowercase();
        if let Some((issuer, group)) = text.split_once(':').filter(|_| name != SOCKET_GROUP) {
            let issuer = IssuerName::parse(issuer).map_err(|_| SubjectNameError)?;
            let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"*#'\"".contains(&byte);
            let fits = (1..=CLAIM_BYTES_MAX).contains(&group.len()) && group.bytes().all(is_plain);
            return fits.then(|| Self(format!("{issuer}:{group}").into())).ok_or(SubjectNameError);
        }
        let fits = name == SOCKET_GROUP || name != "root" && SecretName::parse(&name).is_ok();
        if fits { Ok(Self(name.into())) } else { Err(SubjectNameError) }
    }

    /// For a person whom a group lets in: `corp.alice.k3x9w2`. People choose the middle part themselves, so it is never all.
    pub(super) fn of_newcomer(issuer: &IssuerName, hint: &str, id: ObjectId) -> Self {
        let user = hint.split('@').next().unwrap_or_default().to_ascii_lowercase();
        let user: String = user.chars().filter(char::is_ascii_alphanumeric).take(24).collect();
        let user = if user.is_empty() { "user" } else { &user };
        let end: String = id.as_str().chars().rev().take(6).collect();
        Self(format!("{issuer}.{user}.{end}").into())
    }

    /// Of a group that a provider tells: the provider.
    pub fn issuer(&self) -> Option<&str> {
        self.0.split_once(':').map(|(issuer, _)| issuer).filter(|_| !self.is_built_in())
    }

    /// Whether it is a group whose members the policy does not list: a built-in one, or a provider's.
    pub(super) fn has_members_elsewhere(&self) -> bool {
        self.is_built_in() || self.issuer().is_some()
    }

    /// Both built-in groups.
    pub fn built_in() -> [Self; 2] {
        [SOCKET_GROUP, TLS_CA_GROUP].map(|name| Self(name.into()))
    }

    /// Whether it is a built-in group: who is in it is not kept here.
    pub fn is_built_in(&self) -> bool {
        [SOCKET_GROUP, TLS_CA_GROUP].contains(&self.as_str())
    }

    /// As it is shown.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// What an issuer of JWTs is called here. In lower case.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IssuerName(Arc<str>);

/// Text that names no issuer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the name of an issuer has at most {ISSUER_NAME_BYTES_MAX} letters, digits, '-', '_' and '.', begins and ends with a letter or digit, and is not 'local'"
)]
pub struct IssuerNameError;

impl IssuerName {
    /// Takes a name as it is typed.
    pub fn parse(text: &str) -> Result<Self, IssuerNameError> {
        let name = text.to_ascii_lowercase();
        let is_short = name.len() <= ISSUER_NAME_BYTES_MAX;
        let fits = is_short && name != "local" && SecretName::parse(&name).is_ok();
        if fits { Ok(Self(name.into())) } else { Err(IssuerNameError) }
    }

    /// As it is shown.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for IssuerName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl std::borrow::Borrow<str> for SubjectName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Names {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl fmt::Display for SubjectName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_at_a_separator_and_nothing_else_is_a_pattern() {
        for good in ["*", "shop", "Shop-*", "shop_*", "a.b.*", "a--*"] {
            assert_eq!(Names::parse(good).unwrap().as_str(), good.to_lowercase());
        }
        for wrong in
            ["", "shop*", "*-db", "a-*-b", "**", "a-**", "-*", "a?", "{{a}}-*", "a-", "\u{212a}"]
        {
            assert_eq!(Names::parse(wrong), Err(NamesError), "{wrong:?}");
        }
    }

    #[test]
    fn a_subject_has_one_spelling_and_is_never_root_or_a_pattern() {
        assert_eq!(SubjectName::parse("Alice"), SubjectName::parse("alice"));
        assert!(SubjectName::parse("TLS-CA").unwrap().is_built_in());
        for wrong in ["root", "ROOT", "*", "a-*", "local:other", "root@host", "\u{212a}im", ""] {
            assert_eq!(SubjectName::parse(wrong), Err(SubjectNameError), "{wrong:?}");
        }
    }

    #[test]
    fn a_group_of_a_provider_keeps_its_spelling() {
        let group = SubjectName::parse("Corp:/Shop/Ops:1").unwrap();
        assert_eq!((group.as_str(), group.issuer()), ("corp:/Shop/Ops:1", Some("corp")));
        assert_eq!(SubjectName::parse(SOCKET_GROUP).unwrap().issuer(), None);
        for wrong in ["corp:", ":ops", "corp:*", "corp:a b", "corp:\u{212a}"] {
            assert_eq!(SubjectName::parse(wrong), Err(SubjectNameError), "{wrong:?}");
        }
    }

    /// Over all texts of up to five letters of a small alphabet.
    #[test]
    fn names_cover_others_exactly_if_they_reach_all_that_these_reach() {
        let mut texts = vec![String::new()];
        for length in 0..5 {
            let longest = texts.iter().filter(|text| text.len() == length);
            let longer =
                longest.flat_map(|text| "ab-*".chars().map(move |one| format!("{text}{one}")));
            texts.extend(longer.collect::<Vec<_>>());
        }
        let names: Vec<_> = texts.iter().filter(|text| SecretName::parse(text).is_ok()).collect();
        let short = texts.iter().filter(|text| text.len() <= 4);
        let patterns: Vec<_> = short.filter_map(|text| Names::parse(text).ok()).collect();
        for (wide, narrow) in patterns.iter().flat_map(|p| patterns.iter().map(move |q| (p, q))) {
            let reaches = names.iter().all(|name| !narrow.covers(name) || wide.covers(name));
            assert_eq!(wide.covers(narrow.as_str()), reaches, "{wide} {narrow}");
        }
    }
}
