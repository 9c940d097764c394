//! Tests for issuers, JWTs and access tokens: who can log in with them, for how long, and who may
//! configure them.

mod bearer;

use coffer_pki::url::HttpsUrl;

use super::logins::is_logged_in;
use super::*;
use crate::access::{
    Issuer, IssuerKind, IssuerName, JwtEntry, JwtLogin, Login, Network, OidcClient,
    Token as AccessToken, TokenDigest as AccessDigest,
};
use crate::cluster::ApiRoot;
use crate::limits::{ACCESS_TOKEN_NS_MAX, PROGRAM_SESSION_NS, SESSION_NS};
use crate::state::command::ClusterAction;

const CI: &str = "jwt github repository_id=1 environment=production";
const HOUR: u64 = 3_600 * SECOND;

/// Returns a cluster in which the pipeline `ci` is a developer and `corp` is an OIDC provider.
fn world_with_bindings(bindings: &[&str]) -> World {
    let mut world = World::with_bindings(bindings);
    world.apply_as_root([trust("ci", CI), grant_role("ci developer *", FOREVER), set(corp())]);
    world
}

pub(super) fn corp() -> Issuer {
    let name = IssuerName::parse("corp").unwrap();
    let url = HttpsUrl::parse("https://id").unwrap();
    let client = Some(OidcClient { id: "coffer".into(), ..OidcClient::default() });
    Issuer { client, ..Issuer::new(name, IssuerKind::Oidc, url) }
}

fn github() -> Issuer {
    Issuer::preset(&IssuerName::parse("github").unwrap()).unwrap()
}

pub(super) fn set(issuer: Issuer) -> Action {
    Action::Access(PolicyChange::SetIssuer(Arc::new(issuer)))
}

fn unset(issuer: Issuer, force: bool) -> Action {
    Action::Access(PolicyChange::RemoveIssuer { name: issuer.name, force })
}

fn login(text: &str) -> Login {
    Login::Jwt(JwtLogin::parse(text).unwrap())
}

fn trust(name: &str, text: &str) -> Action {
    change(name, |change| change.add_login = Some(login(text)))
}

pub(super) fn jwt_login(session: &str, login: &str, fill: impl FnOnce(&mut JwtEntry)) -> Action {
    let session = key_of(session);
    let login = JwtLogin::parse(login).unwrap();
    let mut entry = JwtEntry::new(session, login);
    fill(&mut entry);
    Action::Access(PolicyChange::JwtLogin(Box::new(entry)))
}

fn job(session: &str) -> Action {
    jwt_login(session, CI, |_| {})
}

/// Adds a token that is restricted to the network 10.0.0.0/8.
pub(super) fn token(name: &str, secret: &str, until_ns: u64) -> Action {
    let digest = AccessDigest(bytes_of(secret));
    let from = vec![Network::parse("10.0.0.0/8").unwrap()];
    let token = AccessToken { digest, until: Timestamp::from_nanos(until_ns), from, used_at: None };
    change(name, |change| change.add_token = Some(token))
}

pub(super) fn token_login(session: &str, secret: &str, from: &str) -> Action {
    let session = key_of(session);
    let token = AccessDigest(bytes_of(secret));
    Action::Access(PolicyChange::TokenLogin {
        session,
        token,
        from: from.parse().unwrap(),
        is_extensible: false,
    })
}

#[test]
fn pipeline_session_ends_on_logout_revocation_or_expiry() {
    let root = ApiRoot { certificate: "pem".into(), key: sealed(), is_exposed: false };
    let suspend = |is_suspended| change("ci", |ci| ci.is_suspended = Some(is_suspended));
    for actions in [
        vec![Action::Access(PolicyChange::Logout(key_of("job")))],
        vec![suspend(true), suspend(false)],
        vec![change("ci", |ci| ci.remove_login = Some(login(CI))), trust("ci", CI)],
        vec![Action::Access(PolicyChange::Remove(name_of("ci"))), trust("ci", CI)],
        vec![unset(github(), true), trust("ci", CI)],
        vec![Action::Cluster(ClusterAction::SetApiRoot(root, true))],
    ] {
        let mut world = world_with_bindings(&[]);
        world.apply_as_root([job("job")]);
        assert_eq!(world.apply_as("job", secret("a")), Ok(()));
        world.apply_as_root(actions.clone());
        assert!(!is_logged_in(&world, "job"), "{actions:?}");
    }
    let mut world = world_with_bindings(&[]);
    world.apply_as_root([job("job")]);
    assert_eq!(
        world.permissions("job").session().unwrap().until,
        world.now.plus(PROGRAM_SESSION_NS)
    );
}

#[test]
fn many_pipeline_jobs_do_not_evict_other_sessions() {
    let mut world = world_with_bindings(&["bob"]);
    world.apply_as_root((0..1_000).map(|n| job(&n.to_string())));
    assert!(
        is_logged_in(&world, "0") && is_logged_in(&world, "999") && is_logged_in(&world, "bob")
    );
    for session in ["0", "bob"] {
        assert!(world.apply_as(session, job(session)).is_err(), "a session cannot change owner");
    }
    assert!(world.apply_as("0", log_in("0", "bob", None)).is_err());
}

#[test]
fn unsafe_duplicate_or_unknown_issuer_login_is_rejected() {
    let mut world = world_with_bindings(&[]);
    for (text, reason) in [
        ("jwt github repository_id=1", "needs environment=NAME"),
        (CI, "already belongs to another identity"),
        ("jwt other sub=a", "there is no issuer other"),
    ] {
        let refusal = world.apply(None, trust("new", text)).unwrap_err().to_string();
        assert!(refusal.contains(reason), "{refusal}");
    }
}

#[test]
fn issuer_in_use_cannot_be_replaced_or_silently_removed() {
    let mut world = world_with_bindings(&[]);
    for action in [
        set(Issuer { url: corp().url, ..github() }),
        set(Issuer { kind: IssuerKind::Jwt, ..github() }),
        set(Issuer { client: None, ..corp() }),
        unset(github(), false),
    ] {
        assert!(world.apply(None, action.clone()).is_err(), "{action:?}");
    }
    world.apply_as_root([set(Issuer { is_private: true, ..github() }), unset(github(), true)]);
    assert!(world.apply_as("job", job("job")).is_err(), "an in-flight login must fail");
}

#[test]
fn issuers_logins_and_tokens_allow_no_privilege_escalation() {
    let mut world = world_with_bindings(&["lead admin shop-*", "temp", "boss admin *"]);
    world.apply_as_root([
        grant_role("temp admin *", Timestamp::from_nanos(HOUR)),
        grant_role("corp:ops reader *", FOREVER),
    ]);
    let other = "jwt github repository_id=2 environment=e";
    for action in [set(github()), set(corp()), trust("ci", other), token("ci", "t", HOUR)] {
        let allowed =
            ["lead", "temp", "boss"].map(|session| world.apply_as(session, action.clone()).is_ok());
        assert_eq!(allowed, [false, false, true], "{action:?}");
    }
    assert!(world.apply_as("lead", unset(corp(), true)).is_err());
}

#[test]
fn token_works_from_its_networks_until_expired_or_removed() {
    let mut world = world_with_bindings(&[]);
    world.apply_as_root([token("ci", "short", HOUR / 2), token("ci", "long", 48 * HOUR)]);
    assert!(
        world.error_for("a", token_login("a", "guess", "10.0.0.1")).contains("is not registered")
    );
    assert!(
        world
            .error_for("a", token_login("a", "long", "11.0.0.1"))
            .ends_with("may not be used from 11.0.0.1")
    );
    world.apply_as_root([
        token_login("a", "short", "10.0.0.1"),
        token_login("b", "long", "10.0.0.1"),
    ]);
    let allows_from =
        |address: &str| world.permissions("b").require_login_from(address.parse().unwrap()).is_ok();
    assert!(allows_from("10.9.9.9") && !allows_from("11.0.0.1"));
    assert!(world.apply(None, token("ci", "third", HOUR)).is_err());
    world.now = Timestamp::from_nanos(HOUR / 2);
    assert!(
        !is_logged_in(&world, "a")
            && world.error_for("c", token_login("c", "short", "10.0.0.1")).contains("expired")
    );
    world.apply_as_root([token("ci", "third", 48 * HOUR)]);
    assert!(is_logged_in(&world, "b"));
    world
        .apply_as_root([change("ci", |ci| ci.remove_token = Some(AccessDigest(bytes_of("long"))))]);
    assert!(world.state.policy().session(&key_of("b")).is_none());
    for (hours, recorded_hours) in [(1, 1), (23, 1), (25, 25)] {
        world.now = Timestamp::from_nanos(hours * HOUR);
        world.apply_as_root([token_login(&hours.to_string(), "third", "10.0.0.1")]);
        let used_at = world.state.policy().identity("ci").unwrap().tokens[0].used_at;
        assert_eq!(used_at, Some(Timestamp::from_nanos(recorded_hours * HOUR)));
    }
}

#[test]
fn tokens_must_expire_and_cannot_belong_to_people() {
    let mut world = world_with_bindings(&["bob"]);
    world.apply_as_root([
        token("bot", "bot", HOUR),
        trust("carol", "jwt corp sub=c"),
        invite("dana", "code"),
    ]);
    for action in [
        token("ci", "t", 0),
        token("ci", "t", 2 * SECOND + ACCESS_TOKEN_NS_MAX),
        token("bob", "t", HOUR),
        token("carol", "t", HOUR),
        token("dana", "t", HOUR),
        invite("bot", "other"),
        trust("bot", "jwt corp sub=b"),
    ] {
        assert!(world.apply(None, action.clone()).is_err(), "{action:?}");
    }
}

#[test]
fn oidc_user_needs_an_invitation_or_a_bound_group() {
    let mut world = world_with_bindings(&[]);
    let newcomer = |session: &str, group: &str| {
        jwt_login(session, "jwt corp sub=n", |entry| {
            (entry.groups, entry.newcomer) =
                (vec![name_of(group)], Some((name_of("new"), id_of("new"))));
        })
    };
    world.apply_as_root([grant_role("corp:Ops developer *", FOREVER), invite("alice", "code")]);
    assert!(world.apply_as("n", newcomer("n", "corp:ops")).is_err());
    world.apply_as_root([newcomer("n", "corp:Ops")]);
    assert_eq!(world.permissions("n").session().unwrap().until, world.now.plus(SESSION_NS));
    assert_eq!(world.apply_as("n", secret("a")), Ok(()));
    world.apply_as_root([jwt_login("later", "jwt corp sub=n", |_| {})]);
    assert!(
        world.apply_as("later", secret("b")).is_err(),
        "groups apply only to the login that presented them"
    );
    let invited = |sub| {
        jwt_login(sub, &format!("jwt corp sub={sub}"), |entry| {
            entry.code = Some(CodeDigest(bytes_of("code")));
        })
    };
    world.apply_as_root([invited("a")]);
    assert_eq!(world.permissions("a").identity().unwrap().name, name_of("alice"));
    assert!(world.apply_as("thief", invited("thief")).is_err());
    world.apply_as_root([unset(corp(), true), set(corp())]);
    assert!(!is_logged_in(&world, "n") && world.state.policy().provider_groups().next().is_none());
}

#[test]
fn provider_group_names_are_reserved() {
    let mut world = world_with_bindings(&["bob"]);
    for name in ["corp:ops", "later:ops", "github:ops"] {
        for action in [join(name, "bob"), invite(name, "code"), token(name, "t", HOUR)] {
            assert!(world.apply(None, action.clone()).is_err(), "{action:?}");
        }
        assert_eq!(
            world.apply(None, grant_role(&format!("{name} reader *"), FOREVER)).is_ok(),
            name == "corp:ops"
        );
    }
}

#[test]
fn temporary_admin_cannot_leave_lasting_tokens_or_issuers() {
    let mut world = world_with_bindings(&["temp"]);
    let hour = world.later(3_600);
    world.apply_as_root([grant_role("temp admin *", hour)]);
    assert_eq!(world.error_for("temp", token("bot", "a", hour.nanos())), "");
    for action in [token("bot", "a", world.later(3_601).nanos()), set(corp())] {
        assert!(world.error_for("temp", action.clone()).contains("only until"), "{action:?}");
    }
}

#[test]
fn provider_group_exposes_values_while_its_session_lasts() {
    let mut world = world_with_bindings(&[]);
    world.in_turn([
        trust("carol", "jwt corp sub=c"),
        grant_role("corp:Ops reader shop-*", FOREVER),
        secret("shop-db"),
        jwt_login("c", "jwt corp sub=c", |entry| entry.groups = vec![name_of("corp:Ops")]),
    ]);
    world.now = world.now.plus(SESSION_NS);
    world.in_turn([jwt_login("later", "jwt corp sub=c", |_| {}), secret("shop-new")]);
    assert_eq!(world.exposed(&exposure::person("carol")), ["shop-db [1]"]);
}
