//! Vault's descriptions of tokens and auth methods.

use std::collections::BTreeMap;

use coffer_proto::v1::{BearerSession, SessionKind};
use serde::Serialize;

use crate::{envelope, times};

type Metadata<'a> = Option<BTreeMap<&'static str, &'a str>>;

/// The result of a login, a renewal or the creation of a child token.
#[derive(Serialize)]
pub(super) struct Auth<'a> {
    client_token: &'a str,
    #[serde(flatten)]
    common: TokenFields<'a>,
    token_policies: &'a [String],
    metadata: Metadata<'a>,
    lease_duration: u64,
    token_type: &'static str,
    mfa_requirement: (),
}

/// The result of `lookup-self`.
#[derive(Serialize)]
pub(super) struct Lookup<'a> {
    id: &'a str,
    #[serde(flatten)]
    common: TokenFields<'a>,
    creation_time: i64,
    creation_ttl: u64,
    display_name: &'a str,
    expire_time: Option<String>,
    explicit_max_ttl: u64,
    issue_time: Option<String>,
    meta: Metadata<'a>,
    path: &'static str,
    ttl: u64,
    r#type: &'static str,
}

#[derive(Serialize)]
struct TokenFields<'a> {
    accessor: &'a str,
    entity_id: &'a str,
    num_uses: u32,
    orphan: bool,
    policies: &'a [String],
    renewable: bool,
}

#[derive(Default, Serialize)]
pub(super) struct Method {
    r#type: &'static str,
    accessor: String,
    uuid: String,
    description: &'static str,
    config: MethodConfig,
    options: (),
    local: bool,
    seal_wrap: bool,
    external_entropy_access: bool,
}

#[derive(Default, Serialize)]
struct MethodConfig {
    default_lease_ttl: u64,
    max_lease_ttl: u64,
    force_no_cache: bool,
    token_type: &'static str,
}

impl<'a> Auth<'a> {
    pub(super) fn of(session: &'a BearerSession, token: &'a str) -> Self {
        Self {
            client_token: token,
            common: TokenFields::of(session),
            token_policies: &session.policies,
            metadata: origin(session).1,
            lease_duration: session.ttl_secs,
            token_type: "service",
            mfa_requirement: (),
        }
    }
}

impl<'a> Lookup<'a> {
    pub(super) fn of(session: &'a BearerSession, token: &'a str) -> Self {
        let time = |nanos| (nanos != 0).then(|| times::timestamp(nanos));
        let (path, meta) = origin(session);
        Self {
            id: token,
            common: TokenFields::of(session),
            creation_time: session.issued_at / 1_000_000_000,
            creation_ttl: session.initial_ttl_secs,
            display_name: &session.identity,
            expire_time: time(session.until),
            explicit_max_ttl: session.max_ttl_secs,
            issue_time: time(session.issued_at),
            meta,
            path,
            ttl: session.ttl_secs,
            r#type: "service",
        }
    }
}

impl<'a> TokenFields<'a> {
    fn of(session: &'a BearerSession) -> Self {
        Self {
            accessor: &session.id,
            entity_id: &session.identity_id,
            num_uses: 0,
            orphan: session.kind() != SessionKind::Child,
            policies: &session.policies,
            renewable: session.is_renewable,
        }
    }
}

/// Returns the auth methods under their default mounts.
pub(super) fn methods() -> BTreeMap<String, Method> {
    let method = |(number, name): (u64, &'static str)| {
        let method = Method {
            r#type: name,
            accessor: format!("auth_{name}"),
            uuid: envelope::uuid(0, number),
            config: MethodConfig { token_type: "default-service", ..MethodConfig::default() },
            ..Method::default()
        };
        (format!("{name}/"), method)
    };
    (1..).zip(["approle", "jwt", "kubernetes", "token"]).map(method).collect()
}

/// Returns the path that creates this kind of token in Vault, and the metadata that it sets.
fn origin(session: &BearerSession) -> (&'static str, Metadata<'_>) {
    let role = |key| Some([(key, session.identity.as_str())].into());
    match session.kind() {
        SessionKind::JwtLogin => ("auth/jwt/login", role("role")),
        SessionKind::TokenLogin => ("auth/approle/login", role("role_name")),
        SessionKind::AccessToken | SessionKind::Child | SessionKind::Other => {
            ("auth/token/create", None)
        }
    }
}
