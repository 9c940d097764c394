//! Tests for policy files: parsing, assertions, planning and applying.

use super::requests::open_request;
use super::*;
use crate::access::{AccessRefusal, PolicyFile, Token, TokenDigest as AccessToken};
use crate::limits::{PLAN_CHANGES_MAX, POLICY_FILE_BYTES_MAX};

impl World {
    /// Exports the policy as seen by a session, or by root if there is none.
    pub(super) fn export(&self, session: Option<&str>) -> String {
        let permissions =
            session.map_or_else(Permissions::root, |session| self.permissions(session));
        let file = self.state.export_policy(&permissions, Vec::new(), self.now).unwrap();
        let all_lines = file.scope.iter().map(|names| format!("scope {names}")).chain(file.lines);
        all_lines.map(|line| line + "\n").collect()
    }

    pub(super) fn plan(&self, session: Option<&str>, text: &str) -> Result<Plan, AccessRefusal> {
        let file = PolicyFile::parse(text).unwrap();
        let actor = session.map(actor);
        self.state.plan_policy(&file, actor.as_ref(), self.now, || id_of("new"))
    }

    fn apply_file(&mut self, session: Option<&str>, text: &str) -> Result<(), Refusal> {
        let batch = self.plan(session, text)?.batch;
        self.apply(session.map(actor), Action::Access(PolicyChange::Apply(batch)))
    }
}

#[test]
fn parse_errors_give_line_number_without_echoing_content() {
    let long = "#".repeat(POLICY_FILE_BYTES_MAX);
    for (line, expected) in [
        ("PASSWORD=hunter2", "expected a line that begins with"),
        ("grant ann reader", "expected 'grant IDENTITY ROLE NAMES [until TIME]'"),
        ("grant ann hunter2 a", "unknown role"),
        ("grant ann reader a*", "expected '*', a single name"),
        ("grant ann reader a until 2027-02-30", "expected the end of the line"),
        ("grant ann reader a # why", "on their own lines"),
        ("grant anne reader a", "no identity or group anne"),
        ("identity team", "line 2: team is a group"),
        ("group red team", "team is a group"),
        ("group tls-ca ann", "built-in group"),
        ("identity ann until 2030-01-01", "this repeats line 1 with a different expiry"),
        ("login ann token hunter2", "Tokens are secrets"),
        ("login ann ssh hunter2", "ssh-keygen -lf"),
        ("login ann jwt github /iss=hunter2", "leave out the claim 'iss'"),
        ("can ann use node", "node has no verb use"),
        (&long, "at most"),
    ] {
        let text = format!("identity ann\r\n{line}\n\n# A team.\ngroup team ann\n");
        let error = PolicyFile::parse(&text).unwrap_err();
        let message = error.to_string();
        assert!(
            error.line == 2 && message.contains(expected) && !message.contains("hunter2"),
            "{message}"
        );
    }
    for (line, expected) in [("grant a reader b", "outside the scope"), ("group a", "only grants")]
    {
        assert!(
            PolicyFile::parse(&format!("scope a-*\n{line}")).unwrap_err().text.contains(expected)
        );
    }
}

#[test]
fn policy_file_assertions_check_every_matching_name() {
    let facts = "group team ann\ngrant team reader a-b-*\ngrant ann admin * until 1970-01-02\n";
    for (line, expected) in [
        ("can ann read secret/a-b-*", ""),
        ("can ann read secret/a-*", "ann cannot read 'secret/a-*': no grant allows it"),
        ("cannot ann read secret/b-*", ""),
        (
            "cannot ann read secret",
            "ann can read 'secret/a-b-*': allowed by 'grant team reader a-b-*'",
        ),
        (
            "cannot team read secret/A-B-c",
            "team can read secret/a-b-c: allowed by 'grant team reader a-b-*'",
        ),
        ("cannot ann write cluster", ""),
        ("cannot anne read secret", "the file has no identity or group anne"),
    ] {
        let file = PolicyFile::parse(&format!("{facts}{line}")).unwrap();
        let failures = file.failures(&file, Timestamp::parse("1970-01-02").unwrap());
        let message: String = failures.into_iter().map(|error| error.text).collect();
        assert!(
            message.starts_with(expected) && message.is_empty() == expected.is_empty(),
            "{line}: {message}"
        );
    }
}

#[test]
fn every_fact_kind_can_be_applied_exported_and_removed() {
    let mut world = World::with_bindings(&[]);
    let host = world.state.nodes().next().unwrap().hostname.clone();
    let file = format!(
        "grant team reader a-* until 2027-06-30T00:00:00Z\ngroup empty\ngroup team ann\nidentity ann\n\
         identity ci\nidentity new until 2030-01-01T12:00:00Z\nlogin ann ssh {}\nlogin ann user {host}:1000\n\
         login ci jwt github repository_id=1 environment=a%20b\n",
        Fingerprint([1; 32])
    );
    world.apply_file(None, &file).unwrap();
    assert_eq!(world.export(None), file);
    // The group `team` becomes an identity, and takes over Ann's SSH key.
    let next = format!("identity team\nlogin team ssh {}\n", Fingerprint([1; 32]));
    world.apply_file(None, &next).unwrap();
    assert_eq!(world.export(None), next);
    for (file, expected) in [
        ("# Nothing.", "the file has no facts"),
        ("\nlogin a user nowhere:1000", "line 2: the host does not match exactly one node"),
        (&format!("login a user {host}:0"), "line 1: user 0 is root"),
        ("login a jwt corp sub=1", "line 1: "),
    ] {
        assert!(world.plan(None, file).unwrap_err().text.starts_with(expected), "{file}");
    }
}

#[test]
fn exported_file_and_expired_grants_plan_no_changes() {
    let mut world = shop();
    world.apply_as_root([
        grant_role("ci reader a", world.later(9).plus(5)),
        change("dev", |change| change.is_suspended = Some(true)),
    ]);
    let file = world.export(None);
    assert_eq!(world.plan(None, &file).unwrap().changes, []);
    world.now = world.later(10);
    let file = file.replace("until 1970-01-01T00:00:10Z", "until 1970-01-01T00:00:09Z");
    let plan = world.plan(None, &file).unwrap();
    assert!(plan.changes.is_empty() && plan.notes[0].contains("has expired"), "{plan:?}");
}

#[test]
fn only_access_changes_invalidate_a_plan() {
    let mut world = shop();
    let plan = world.plan(None, "scope shop-db\n").unwrap();
    let apply = || Action::Access(PolicyChange::Apply(plan.batch.clone()));
    world.apply_as_root([log_in("again", "dev", None), secret("more")]);
    world.apply_as("ci", open_request("r", "ci admin *", 1)).unwrap();
    assert_eq!(world.error_for("lead", apply()), "");
    world.apply_as_root([join("team", "dev")]);
    assert!(world.error_for("lead", apply()).starts_with("access has changed since the plan"));
}

#[test]
fn team_lead_can_apply_policy_only_within_their_scope() {
    let mut world = shop();
    let full_export = world.export(None);
    let scoped_export = world.export(Some("lead"));
    assert!(
        scoped_export.starts_with("scope shop-*\ngrant app reader shop-db\n")
            && !scoped_export.contains("boss"),
        "{scoped_export}"
    );
    world.apply_file(Some("lead"), &scoped_export.replace("app reader", "app developer")).unwrap();
    assert_eq!(world.export(None), full_export.replace("app reader", "app developer"));
    for (file, expected) in
        [(full_export.as_str(), "scope shop-*"), ("scope bank-*", "may not see")]
    {
        assert!(world.plan(Some("lead"), file).unwrap_err().text.contains(expected), "{file}");
    }
    let refusal = world.plan(Some("audit"), &scoped_export).unwrap().refusal.unwrap().text;
    assert!(
        refusal.starts_with("removing 'grant app developer shop-db': audit may not"),
        "{refusal}"
    );
    assert!(world.apply_file(Some("audit"), &scoped_export).is_err());
}

#[test]
fn batch_is_atomic_and_checked_against_initial_permissions() {
    let mut world = shop();
    let handover = "scope shop-*\ngrant dev admin shop-*\n";
    assert!(
        world.plan(Some("lead"), handover).unwrap().notes[0].contains("no longer change access")
    );
    let mut expiring = world.clone();
    world.apply_file(Some("lead"), handover).unwrap();
    assert_eq!(world.export(Some("dev")), handover);

    expiring.apply_as_root([grant_role("lead admin shop-*", expiring.later(60))]);
    let before = expiring.export(None);
    let refusal = expiring.plan(Some("lead"), handover).unwrap().refusal.unwrap().text;
    assert!(refusal.starts_with("line 2: lead may write 'access/shop-*' only until"), "{refusal}");
    assert!(expiring.apply_file(Some("lead"), handover).is_err());
    assert_eq!(expiring.export(None), before);
}

#[test]
fn apply_preserves_tokens_and_warns_before_revoking_them() {
    let mut world = shop();
    let token = Token {
        digest: AccessToken([0xab; 32]),
        until: world.later(60),
        from: Vec::new(),
        used_at: None,
    };
    world.apply_as_root([change("bot", |change| {
        (change.add_token, change.is_suspended) = (Some(token), Some(true));
    })]);
    let file = world.export(None);
    world.apply_file(None, &file.replace("identity bot", "identity bot until 2030-01-01")).unwrap();
    assert!(
        world
            .state
            .policy()
            .identity("bot")
            .is_some_and(|identity| identity.is_suspended && identity.tokens.len() == 1)
    );
    let plan = world.plan(None, &file.replace("identity bot", "")).unwrap();
    assert!(
        plan.changes[0].reduces_access
            && plan.notes[0].contains("permanently revokes its tokens: abababababab"),
        "{plan:?}"
    );
}

#[test]
fn unlisted_oidc_users_keep_their_identity_but_lose_grants() {
    let mut world = World::with_bindings(&[]);
    let issuer = "issuer corp oidc https://login.example.com client-id=coffer\n";
    let grant = "grant corp:Ops reader a-*\n";
    let short = &format!("{grant}{issuer}");
    let long =
        format!("grant ann admin *\n{grant}identity ann\n{issuer}login ann jwt corp sub=1\n");
    let effects = world.plan(None, &long).unwrap().effects.listed;
    assert!(
        effects
            .iter()
            .any(|effect| effect.change.is_gain && effect.identities.first == ["corp:Ops"]),
        "{effects:?}"
    );
    for file in [&long, short] {
        world.apply_file(None, file).unwrap();
        assert_eq!(world.export(None), *file);
        assert_eq!(world.plan(None, file).unwrap().changes, []);
    }
    assert_eq!(world.state.policy().identity("ann").map(|identity| identity.logins.len()), Some(1));
    // A suspended user's identity is kept even if it has another login. Otherwise the user could
    // log in again through the provider under a new name.
    world.apply_as_root([change("ann", |ann| {
        ann.add_login = Some(crate::access::Login::SshKey(Fingerprint(bytes_of("ann"))));
        ann.is_suspended = Some(true);
    })]);
    assert_eq!(world.plan(None, short).unwrap().changes, []);
}

#[test]
fn file_adds_changes_and_removes_issuers() {
    let mut world = World::with_bindings(&[]);
    let logins = "identity ci\n{}login ci jwt build job=a\nlogin ci jwt github repository_id=1 environment=e\n";
    let file =
        |settings| logins.replace("{}", &format!("issuer build jwt https://ci {settings}\n"));
    for settings in ["id-claim=job", "id-claim=job session-lifetime=5m"] {
        world.apply_file(None, &file(settings)).unwrap();
        assert_eq!(world.export(None), file(settings), "a built-in issuer needs no line");
        assert_eq!(world.plan(None, &file(settings)).unwrap().changes, []);
    }
    let changes = world.plan(None, &file("id-claim=job private")).unwrap().changes;
    assert!(matches!(&changes[..], [change] if change.before.is_some() && change.after.is_some()));
    for (file, expected) in [
        (file("id-claim=project"), "First replace the login of ci"),
        (logins.replace("{}", ""), "the issuer build is used by ci"),
        ("issuer a oidc https://id client-id=c client-secret-name=x".into(), "Store it first"),
    ] {
        let refusal = world.plan(None, &file).unwrap_err();
        assert!(refusal.text.contains(expected), "{refusal}");
    }
    world.apply_file(None, "identity ci\n").unwrap();
    assert_eq!(world.export(None), "identity ci\n");
}

#[test]
fn plan_lists_affected_objects_and_omits_existing_permissions() {
    let world = shop();
    let file = world.export(Some("lead")) + "grant app reader shop-*\ngrant dev reader shop-*\n";
    let effects = world.plan(Some("lead"), &file).unwrap().effects.listed;
    let [secrets, _configs] = effects.as_slice() else { panic!("{effects:?}") };
    assert_eq!(secrets.identities.first, ["app"]);
    assert_eq!(secrets.change.verbs, [Verb::See, Verb::Read]);
    assert_eq!(secrets.objects.as_ref().unwrap().first, ["shop-key"]);
}

#[test]
fn plan_too_large_for_audit_log_is_rejected() {
    let world = World::with_bindings(&[]);
    let file = |count, width| {
        world.export(None)
            + &(0..count).map(|i| format!("identity a{i:0width$}\n")).collect::<Vec<_>>().concat()
    };
    assert_eq!(
        world.plan(None, &file(PLAN_CHANGES_MAX, 4)).unwrap().changes.len(),
        PLAN_CHANGES_MAX
    );
    for file in [file(PLAN_CHANGES_MAX + 1, 4), file(PLAN_CHANGES_MAX, 60)] {
        assert!(world.plan(None, &file).unwrap_err().text.contains("in several steps"));
    }
}

#[test]
fn plan_warns_about_permissions_of_a_new_login() {
    let world = shop();
    let login = format!("login boss ssh {}", Fingerprint(bytes_of("another")));
    let plan = world.plan(None, &format!("{login}\n{}", world.export(None))).unwrap();
    assert_eq!(plan.notes, ["Anyone with the login on line 1 can act as boss: admin over *."]);
}
