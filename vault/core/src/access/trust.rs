//! Manages the policy's issuers and tokens, and maps JWTs and tokens to identities. A manager
//! verifies each JWT before it proposes the login, and the identity is looked up again when the log
//! entry is applied.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use coffer_pki::jwt::{Claims, quoted};
use coffer_pki::public::KeyDigest;

use super::bearer::Lease;
use super::identity::{CodeDigest, Identity, Login, Session, SessionOrigin};
use super::issuer::{Issuer, OidcClient};
use super::jwt_login::JwtLogin;
use super::names::{IdentityName, IssuerName};
use super::policy::{Credential, Policy};
use super::refusal::{AccessRefusal, RefusalKind, denied, invalid};
use super::token::{Token, TokenDigest};
use crate::id::ObjectId;
use crate::limits::{
    ACCESS_TOKEN_NS_MAX, IDENTITIES_MAX, IDENTITY_GROUPS_MAX, IDENTITY_TOKENS_MAX, ISSUERS_MAX,
    PROGRAM_SESSION_NS, PROGRAM_SESSIONS_MAX, TOKEN_NETWORKS_MAX,
};
use crate::time::Timestamp;
use crate::words::truncated_list;

/// The maximum number of identities, groups or claims listed in an error.
const NAMED_MAX: usize = 10;
/// The maximum number of claim names listed in an error.
const CLAIMS_NAMED_MAX: usize = 40;
const DAY_SECS: u64 = 86_400;

/// A JWT login that a manager has verified, with the key for the new session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtEntry {
    pub session: KeyDigest,
    /// The login that the JWT matches.
    pub login: JwtLogin,
    /// The groups listed in the JWT that have role bindings. Only used for OIDC logins.
    pub groups: Vec<IdentityName>,
    /// The digest of the invitation code that links the OIDC account to an identity. Only used for
    /// OIDC logins.
    pub code: Option<CodeDigest>,
    /// The name and ID of the identity to create for an OIDC user who has none yet but belongs to a
    /// group with a role.
    pub newcomer: Option<(IdentityName, ObjectId)>,
    pub is_by_device_flow: bool,
}

impl JwtEntry {
    /// Creates an entry with nothing that is specific to OIDC.
    pub fn new(session: KeyDigest, login: JwtLogin) -> Self {
        Self {
            session,
            login,
            groups: Vec::new(),
            code: None,
            newcomer: None,
            is_by_device_flow: false,
        }
    }
}

/// The parameters that accompany a JWT in a login request.
pub struct JwtRequest<'a> {
    pub session: KeyDigest,
    /// The identity to log in as, if the JWT matches several.
    pub identity: Option<&'a IdentityName>,
    pub code: Option<CodeDigest>,
    /// The ID to assign if a new identity is created.
    pub id: ObjectId,
}

impl Policy {
    /// Adds or replaces an issuer, and ends the sessions that its new settings would not allow.
    pub(super) fn set_issuer(&mut self, issuer: &Arc<Issuer>) -> Result<(), AccessRefusal> {
        issuer.validate()?;
        let name = &issuer.name;

        if let Some(stored) = self.issuer(name) {
            // The claims in existing logins are meaningful only for the original issuer.
            let is_same_signer = stored.kind == issuer.kind && stored.url == issuer.url;
            if !is_same_signer && !self.names_of_issuer(name).is_empty() {
                return Err(invalid(format!(
                    "the issuer {name} is in use, so its kind and URL cannot change: \
                     add the new one under another name"
                )));
            }
        } else {
            AccessRefusal::require_capacity(self.issuers().len(), ISSUERS_MAX, "issuers")?;
        }

        // Every login must still be safe under the new settings. An empty claim sorts first, so
        // starting from it visits all of the issuer's logins.
        for (login, owner) in self.logins_from(name, "", "") {
            login.require_safe(issuer).map_err(|refusal| {
                refusal.kind.with_message(format!("{refusal}. First replace the login of {owner}"))
            })?;
        }

        if !issuer.allows_device_flow() {
            self.end_device_flow_sessions(name);
        }
        // Renewable sessions could otherwise last forever without meeting the new requirements.
        if self.issuer(name).is_some_and(|old| old.required_claims != issuer.required_claims) {
            self.end_renewable_sessions(name);
        }

        self.put_issuer(Arc::clone(issuer));
        Ok(())
    }

    fn end_device_flow_sessions(&mut self, issuer: &IssuerName) {
        let is_ended = |session: &Session| {
            session.is_by_device_flow && session.origin.issuer() == Some(issuer)
        };
        self.change_identities(
            |identity| identity.sessions.iter().any(is_ended),
            |identity| identity.sessions.retain(|session| !is_ended(session)),
        );
    }

    fn end_renewable_sessions(&mut self, issuer: &IssuerName) {
        for name in self.names_of_issuer(issuer) {
            self.programs.remove_matching(&name, |session| {
                session.origin.issuer() == Some(issuer)
                    && matches!(&session.origin, SessionOrigin::Jwt(login) if login.is_renewable())
            });
        }
    }

    /// Removes an issuer. With `force`, also removes the logins that use the issuer, the sessions
    /// created with them, and the bindings of the issuer's groups.
    pub(super) fn remove_issuer(
        &mut self,
        name: &IssuerName,
        force: bool,
    ) -> Result<(), AccessRefusal> {
        self.issuer(name).ok_or_else(|| no_issuer(name))?;

        let dependents = self.names_of_issuer(name);
        if !force && !dependents.is_empty() {
            return Err(invalid(format!(
                "the issuer {name} is used by {}. To permanently remove their logins from this \
                 issuer, run: coffer access issuer rm --force {name}",
                format_name_list(dependents.iter())
            )));
        }

        let uses_issuer = |session: &Session| session.origin.issuer() == Some(name);
        for identity_name in dependents {
            let Some(existing) = self.identity(identity_name.as_str()) else {
                // The name is one of the provider's groups, which has nothing but bindings.
                self.retain_bindings(&identity_name, |_| false);
                continue;
            };

            let mut identity = Identity::clone(existing);
            identity.logins.retain(|login| login.issuer() != Some(name));
            identity.sessions.retain(|session| !uses_issuer(session));
            self.programs.remove_matching(&identity_name, uses_issuer);
            self.put_identity(identity);
        }

        self.issuers.remove(name);
        Ok(())
    }

    /// Returns the names that depend on an issuer: identities that log in through it, and those
    /// of its groups that have bindings.
    pub fn names_of_issuer(&self, name: &IssuerName) -> Vec<IdentityName> {
        let has_login = |identity: &&Arc<Identity>| {
            identity.logins.iter().any(|login| login.issuer() == Some(name))
        };
        let identities = self.identities().filter(has_login).map(|identity| &identity.name);
        identities.chain(self.groups_of_issuer(name)).cloned().collect()
    }

    /// Rejects a login that is unsafe for its kind of issuer. If the login is the first to refer to
    /// a built-in issuer, adds that issuer to the policy.
    pub(super) fn admit_login(&mut self, login: &JwtLogin) -> Result<(), AccessRefusal> {
        let name = login.issuer();
        if let Some(preset) = Issuer::preset(name).filter(|_| self.issuer(name).is_none()) {
            self.set_issuer(&Arc::new(preset))?;
        }
        login.require_safe(self.issuer(name).ok_or_else(|| no_issuer(name))?)
    }

    /// Rejects an identity that has both an access token and a person's login, because the token
    /// would keep working after the person's key or account was revoked.
    pub(super) fn require_no_person_with_token(
        &self,
        identity: &Identity,
    ) -> Result<(), AccessRefusal> {
        let is_personal =
            |login: &Login| login.issuer().is_none_or(|issuer| self.is_for_people(issuer));
        if identity.tokens.is_empty()
            || identity.invitation.is_none() && !identity.logins.iter().any(is_personal)
        {
            return Ok(());
        }
        Err(invalid(format!(
            "tokens are for programs: {} cannot have both a token and a person's login or invitation. Use another name",
            identity.name
        )))
    }

    /// Returns whether an issuer is an OIDC provider.
    pub fn is_for_people(&self, issuer: &IssuerName) -> bool {
        self.issuer(issuer).is_some_and(|issuer| issuer.client.is_some())
    }

    /// Finds the login that a JWT from this issuer matches. Error messages may quote the token's
    /// own claims and the issuer's requirements, but reveal nothing else about the policy.
    pub fn entry_for(
        &self,
        issuer: &Issuer,
        claims: &Claims<'_>,
        request: &JwtRequest<'_>,
        now: Timestamp,
    ) -> Result<JwtEntry, AccessRefusal> {
        let session = request.session;
        require_claims(issuer, claims)?;

        // Only issuers for people have an OIDC client. A program's token must match a stored login,
        // whereas a person is identified by `sub` alone.
        let Some(client) = &issuer.client else {
            let login = self.find_matching_login(issuer, claims, request.identity)?;
            return Ok(JwtEntry::new(session, login));
        };

        let subject = claims.text("sub").unwrap_or_default();
        let login = JwtLogin::for_subject(issuer.name.clone(), &subject)
            .map_err(|_| denied("the ID token has no usable 'sub'"))?;

        // Keep only the groups that have a role. The set removes duplicates and sorts them, so the
        // provider's order does not decide which ones are dropped at the limit.
        let reported = groups_from_claims(issuer, client, claims);
        let bound: BTreeSet<_> = reported.filter(|group| self.is_bound(group, now)).collect();
        let groups: Vec<_> = bound.into_iter().take(IDENTITY_GROUPS_MAX).collect();

        // Someone with neither a login nor an invitation can be admitted only through a group.
        let has_login = self.owner(&Credential::Login(Login::Jwt(login.clone()))).is_some();
        let is_newcomer = !has_login && request.code.is_none();
        if is_newcomer && groups.is_empty() {
            return Err(denied(format!(
                "you are not registered, and none of your groups has a role. Ask for an \
                 invitation, or for one of your groups to be granted a role. \
                 The provider reported {}, {}",
                claims_text(claims, &["sub"]),
                describe_groups(issuer, client, claims)
            )));
        }

        let mut entry = JwtEntry { groups, code: request.code, ..JwtEntry::new(session, login) };
        if is_newcomer {
            let username = claims.text("preferred_username").or_else(|| claims.text("email"));
            let name =
                IdentityName::for_new_user(&issuer.name, &username.unwrap_or_default(), request.id);
            entry.newcomer = Some((name, request.id));
        }
        Ok(entry)
    }

    fn is_bound(&self, group: &IdentityName, now: Timestamp) -> bool {
        self.bindings_of(group.as_str()).iter().any(|binding| now < binding.until)
    }

    /// Returns the logins whose first claim a token has. Logins are ordered by the name of that
    /// claim, so this skips from one name to the next.
    fn candidate_logins<'a>(
        &'a self,
        issuer: &'a IssuerName,
        claims: &Claims<'_>,
    ) -> Vec<(&'a JwtLogin, &'a IdentityName)> {
        let mut candidates = Vec::new();
        let mut next_name = String::new();
        while let Some((first, _)) = self.logins_from(issuer, &next_name, "").next() {
            let (name, _) = first.first_claim();
            for value in claims.values(name).collect::<BTreeSet<_>>() {
                let claim = (name.clone(), value.into_owned());
                let logins = self.logins_from(issuer, name, &claim.1);
                candidates.extend(logins.take_while(|(login, _)| *login.first_claim() == claim));
            }
            next_name = format!("{name}\0");
        }
        candidates
    }

    /// Returns the login that a program's JWT matches. If `requested` is set, only that identity's
    /// logins count. Otherwise, all matching logins must belong to the same identity.
    fn find_matching_login(
        &self,
        issuer: &Issuer,
        claims: &Claims<'_>,
        requested: Option<&IdentityName>,
    ) -> Result<JwtLogin, AccessRefusal> {
        let mut logins = Vec::new();
        let mut owners = BTreeSet::new();
        for (login, owner) in self.candidate_logins(&issuer.name, claims) {
            if requested.is_none_or(|name| name == owner) && login.matches_claims(claims) {
                logins.push(login);
                owners.insert(owner);
            }
        }

        if owners.len() > 1 {
            let names = format_name_list(owners.into_iter());
            return Err(denied(format!(
                "this JWT matches several identities: {names}. Choose one with --as"
            )));
        }

        // If several of the identity's logins match, prefer one whose session can be renewed.
        let login = logins.iter().find(|login| login.is_renewable()).or_else(|| logins.first());
        login.copied().cloned().ok_or_else(|| no_matching_login(issuer, claims, requested))
    }

    /// Returns the identity that a JWT logs in as. This is the invited identity if there is an
    /// invitation code, otherwise the owner of the matching login, and otherwise a new identity.
    pub fn identity_for_jwt(
        &self,
        entry: &JwtEntry,
        now: Timestamp,
    ) -> Result<Arc<Identity>, AccessRefusal> {
        let login_owner = || self.owner(&Credential::Login(Login::Jwt(entry.login.clone())));
        match (self.invited_identity(entry.code, now).or_else(login_owner), &entry.newcomer) {
            (Some(identity), _) if identity.is_active(now) => Ok(Arc::clone(identity)),
            (Some(identity), _) => Err(identity.inactive_error()),
            (None, Some((name, id)))
                if !self.has_name(name)
                    && entry.groups.iter().any(|group| self.is_bound(group, now)) =>
            {
                // The last 10% of the identity limit is reserved for invited identities.
                let limit = IDENTITIES_MAX.saturating_sub(IDENTITIES_MAX / 10);
                AccessRefusal::require_capacity(self.identities().len(), limit, "identities")?;
                Ok(Arc::new(Identity::new(*id, name.clone())))
            }
            (None, _) if entry.code.is_some() => Err(AccessRefusal::no_invitation()),
            (None, _) => Err(denied("this login has just been removed")),
        }
    }

    /// Opens a session for a verified JWT. A person's first login also links their account.
    pub(super) fn log_in_with_jwt(
        &mut self,
        entry: &JwtEntry,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        let JwtEntry { session: key, login, groups, code, is_by_device_flow, .. } = entry;
        let issuer = self.issuer(login.issuer()).ok_or_else(|| no_issuer(login.issuer()))?;
        if *is_by_device_flow {
            issuer.require_device_flow()?;
        }

        let origin = SessionOrigin::Jwt(login.clone());

        // A program's login already exists, so only its session has to be stored.
        if !self.is_for_people(login.issuer()) {
            let identity = self.identity_for_jwt(entry, now)?;
            let ttl_ns = issuer.session_secs.saturating_mul(1_000_000_000);
            // Renewals extend the session only if the login is marked as renewable, because nothing
            // shows that the job is still running.
            let lease = Lease::for_login(ttl_ns, login.is_renewable(), now);
            let session = Session::new(*key, origin, identity.until);
            return self.open_program_session(&identity, session, lease);
        }

        // A person's identity also records the login and the groups that the provider reported.
        self.drop_expired_sessions(now);
        let mut identity = Arc::unwrap_or_clone(self.identity_for_jwt(entry, now)?);
        self.add_login(&mut identity, &Login::Jwt(login.clone()))?;
        identity.set_provider_groups(login.issuer(), groups);

        let session = Session {
            groups: groups.clone(),
            is_by_device_flow: *is_by_device_flow,
            ..Session::new(*key, origin, identity.until)
        };
        self.open_session(identity, session, *code, now)
    }

    /// Returns a token and its owner, if the token may currently be used from this address.
    pub fn token_owner(
        &self,
        digest: TokenDigest,
        from: IpAddr,
        now: Timestamp,
    ) -> Result<(&Arc<Identity>, &Token), AccessRefusal> {
        let owner = self.owner(&Credential::Token(digest));
        let Some((identity, token)) = owner.and_then(|owner| Some((owner, owner.token(digest)?)))
        else {
            return Err(denied(format!(
                "the token {digest} is not registered: it was removed, \
                 or belongs to another cluster"
            )));
        };

        if self.is_frozen(&identity.name, Credential::Token(digest)) {
            return Err(denied(format!(
                "the token {digest} is frozen until an admin reviews it. See: coffer exposure ls"
            )));
        }
        if !token.allows(from) {
            return Err(denied(format!("the token {digest} may not be used from {from}")));
        }
        if token.until <= now {
            return Err(denied(format!(
                "the token {digest} expired at {}. An admin can create a new one: \
                 coffer access token create {}",
                token.until.to_second(),
                identity.name
            )));
        }
        if identity.is_active(now) { Ok((identity, token)) } else { Err(identity.inactive_error()) }
    }

    pub(super) fn log_in_with_token(
        &mut self,
        key: KeyDigest,
        digest: TokenDigest,
        from: IpAddr,
        is_extensible: bool,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        let (identity, token) = self.token_owner(digest, from, now)?;
        let session =
            Session::new(key, SessionOrigin::Token(digest), token.until.min(identity.until));
        let is_used_today =
            token.used_at.is_some_and(|time| time.secs() / DAY_SECS == now.secs() / DAY_SECS);
        let identity = Arc::clone(identity);
        let lease = Lease::for_login(PROGRAM_SESSION_NS, is_extensible, now);
        self.open_program_session(&identity, session, lease)?;
        if !is_used_today {
            let mut identity = Arc::unwrap_or_clone(identity);
            let used = identity.tokens.iter_mut().filter(|token| token.digest == digest);
            used.for_each(|token| token.used_at = Some(now));
            self.put_identity(identity);
        }
        Ok(())
    }

    /// Opens a session for a program. The session does not expire with the JWT, because CI jobs
    /// often run for longer than their JWTs are valid.
    fn open_program_session(
        &mut self,
        identity: &Identity,
        session: Session,
        lease: Lease,
    ) -> Result<(), AccessRefusal> {
        self.require_new_key(&session.key)?;
        self.make_room_for_program(lease.issued_at);
        let until = lease.issued_at.plus(lease.terms.ttl_ns).min(session.until);
        self.programs
            .insert(identity.name.clone(), Session { until, lease: Some(lease), ..session });
        Ok(())
    }

    pub(super) fn make_room_for_program(&mut self, now: Timestamp) {
        let cutoff = self.expiry_cutoff(now, self.programs.len(), PROGRAM_SESSIONS_MAX);
        self.programs.make_room(PROGRAM_SESSIONS_MAX, cutoff);
    }

    /// Adds a token, first removing expired ones to make room.
    pub(super) fn add_token(
        &mut self,
        identity: &mut Identity,
        token: &Token,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        if token.until <= now || token.until > now.plus(ACCESS_TOKEN_NS_MAX) {
            return Err(invalid("a token's expiry must be in the future and within a year"));
        }
        if token.from.len() > TOKEN_NETWORKS_MAX {
            return Err(invalid(format!(
                "a token can be restricted to at most {TOKEN_NETWORKS_MAX} networks"
            )));
        }
        if self.owner(&Credential::Token(token.digest)).is_some() {
            return Err(invalid("this token already exists"));
        }

        // Drop expired tokens along with their sessions. While the cluster's time is on hold, the
        // cutoff spares them unless the list is full.
        let cutoff = self.expiry_cutoff(now, identity.tokens.len(), IDENTITY_TOKENS_MAX);
        for expired in identity.tokens.extract_if(.., |token| token.until <= cutoff) {
            self.programs.remove_matching(&identity.name, |session| {
                session.origin == SessionOrigin::Token(expired.digest)
            });
        }

        if identity.tokens.len() >= IDENTITY_TOKENS_MAX {
            return Err(RefusalKind::Full.with_message(format!(
                "{} already has {IDENTITY_TOKENS_MAX} tokens. Remove one first: \
                 see 'coffer access token ls'",
                identity.name
            )));
        }

        identity.tokens.push(token.clone());
        Ok(())
    }
}

fn groups_from_claims<'a>(
    issuer: &'a Issuer,
    client: &OidcClient,
    claims: &Claims<'a>,
) -> impl Iterator<Item = IdentityName> + use<'a> {
    let groups = claims.texts(&client.groups_claim);
    groups.filter_map(|group| IdentityName::for_provider_group(&issuer.name, group))
}

/// Lists a person's groups, or explains why there are none.
fn describe_groups(issuer: &Issuer, client: &OidcClient, claims: &Claims<'_>) -> String {
    let name = &client.groups_claim;
    if claims.has(name) {
        return format!("groups: {}", format_name_list(groups_from_claims(issuer, client, claims)));
    }
    let advice = if claims.has("_claim_names") {
        "You are in too many groups, so the provider must be set to send only this client's"
    } else {
        "An admin should check the issuer's --scope and --groups-claim"
    };
    format!("and no groups. {}. {advice}", describe_claims(claims, &[name]))
}

/// Rejects a token that lacks one of the issuer's required claims.
fn require_claims(issuer: &Issuer, claims: &Claims<'_>) -> Result<(), AccessRefusal> {
    for (name, _) in &issuer.required_claims {
        let allowed = issuer.required_claims.iter().filter(|(other, _)| other == name);
        let allowed: Vec<_> = allowed.map(|(_, value)| value.as_str()).collect();
        if claims.values(name).any(|value| allowed.contains(&&*value)) {
            continue;
        }
        let found = if claims.has(name) {
            format!("It is {}", format_name_list(claims.values(name).map(|value| quoted(&value))))
        } else {
            describe_claims(claims, &[name])
        };
        return Err(denied(format!(
            "logins through {} require the claim {name}={}. {found}",
            issuer.name,
            allowed.join(" or ")
        )));
    }
    Ok(())
}

/// Names the claims that arrived, and those that did not.
fn describe_claims(claims: &Claims<'_>, lacking: &[&str]) -> String {
    let names: Vec<_> = claims.names().take(CLAIMS_NAMED_MAX).map(claim_name).collect();
    let arrived = format!("These claims arrived: {}", names.join(", "));
    if lacking.is_empty() { arrived } else { format!("{arrived}. Missing: {}", lacking.join(", ")) }
}

/// Escapes and shortens the name of a claim, so that many fit into an error.
fn claim_name(name: &str) -> String {
    name.escape_default().take(48).collect()
}

/// Returns the JWT claims to record in the audit log. Long notes are truncated, so `sub`, which is
/// the longest claim, comes last.
pub fn audit_note(claims: &Claims<'_>) -> String {
    claims_text(claims, &["iss", "jti", "sub"])
}

/// Formats the named claims, skipping any that the token lacks.
fn claims_text(claims: &Claims<'_>, names: &[&str]) -> String {
    let format_claim = |name: &&str| Some(format!("{name}={}", quoted(&claims.text(name)?)));
    names.iter().filter_map(format_claim).collect::<Vec<_>>().join(" ")
}

fn format_name_list(names: impl Iterator<Item = impl fmt::Display>) -> String {
    let names: Vec<_> = names.map(|name| name.to_string()).collect();
    if names.is_empty() { "none".to_owned() } else { truncated_list(&names, NAMED_MAX) }
}

/// Shows the claims of a JWT that matches no login, so that the user can compare them.
fn no_matching_login(
    issuer: &Issuer,
    claims: &Claims<'_>,
    requested: Option<&IdentityName>,
) -> AccessRefusal {
    let expected = issuer.identifying_claims();
    let lacking: Vec<_> = expected.iter().copied().filter(|name| !claims.has(name)).collect();
    denied(format!(
        "this JWT from {} matches no login{}. Its claims are: {}. {}. To see the expected claims, run: coffer access inspect {}",
        issuer.name,
        requested.map_or_default(|name| format!(" of {name}")),
        claims_text(claims, &expected),
        describe_claims(claims, &lacking),
        requested.map_or("NAME", IdentityName::as_str),
    ))
}

fn no_issuer(name: &IssuerName) -> AccessRefusal {
    RefusalKind::NotFound
        .with_message(format!("there is no issuer {name}. See: coffer access issuer --help"))
}
