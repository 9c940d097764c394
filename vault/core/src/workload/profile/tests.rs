//! Tests what profiles allow.

use super::*;
use crate::id::ObjectId;

const DAY: u64 = 86_400;

fn spec(dns: &str, ip: &str) -> ProfileSpec {
    let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
    ProfileSpec { name: "p".into(), dns: words(dns), ip: words(ip), ..ProfileSpec::default() }
}

fn request(names: &str) -> CertificateRequest {
    CertificateRequest {
        profile: "p".into(),
        requester: Requester::User,
        owner: String::new(),
        variables: Variables { service: Some("web".into()), ..Variables::default() },
        names: names.split_whitespace().map(|name| Name::parse(name).unwrap()).collect(),
        usage: None,
        ttl_secs: None,
        replaces: None,
    }
}

#[test]
fn every_name_must_be_allowed() {
    let spec = spec("a.test .deep.test *.flat.test {{.Node.Hostname}}.test", "10.0.0.0/24 node");
    let wildcard = Profile::parse(ProfileSpec { allows_wildcards: true, ..spec.clone() }).unwrap();
    let plain = Profile::parse(spec).unwrap();
    for (names, plain_allows, wildcard_allows) in [
        ("a.test x.y.deep.test x.flat.test 10.0.0.7", true, true),
        ("a.test b.test", false, false),
        ("a.test 10.0.1.7", false, false),
        ("x.y.flat.test", false, false),
        ("deep.test", false, false),
        ("*.deep.test *.flat.test", false, true),
        ("*.a.test", false, false),
        ("", false, false),
    ] {
        let allowed =
            [&plain, &wildcard].map(|profile| profile.check_request(&request(names)).is_ok());
        assert_eq!(allowed, [plain_allows, wildcard_allows], "{names}");
    }
}

#[test]
fn default_profile_allows_only_the_services_own_names() {
    let allows = |names| Profile::built_in().check_request(&request(names)).is_ok();
    assert!(allows("web web.localhost web.coffer.internal a.web.coffer.internal"));
    for name in ["db", "localhost", "127.0.0.1", "web.db.coffer.internal", "aweb.coffer.internal"] {
        assert!(!allows(name), "{name}");
    }
}

#[test]
fn hostname_cannot_widen_a_pattern() {
    let profile = Profile::parse(spec("{{.Node.Hostname}}.test", "")).unwrap();
    for (hostname, is_allowed) in [("a.b", true), ("*.b", false), (".b", false), ("", false)] {
        let mut request = request("a.b.test");
        request.variables.hostname = Some(hostname.into());
        assert_eq!(profile.check_request(&request).is_ok(), is_allowed, "{hostname:?}");
    }
}

#[test]
fn service_is_derived_from_the_matching_label() {
    let service = |names| Profile::built_in().service_for(&request(names).names);
    assert_eq!(service("db").as_deref(), Some("db"));
    assert_eq!(service("web.db.coffer.internal").as_deref(), Some("db"));
    assert_eq!(service("db.example.com"), None);
}

#[test]
fn excessive_requests_are_refused_with_the_limit() {
    let profile = Profile::parse(spec("a.test", "")).unwrap();
    for (ttl_secs, usage, expected) in [
        (Some(31 * DAY), None, "a lifetime of 31d; it allows 1h to 30d"),
        (Some(3_599), None, "it allows 1h to 30d"),
        (None, Some(Usage::Both), "use=both; it allows use=server"),
    ] {
        let refusal =
            profile.check_request(&CertificateRequest { usage, ttl_secs, ..request("a.test") });
        assert!(refusal.as_ref().unwrap_err().text.contains(expected), "{refusal:?}");
    }
}

#[test]
fn terms_come_from_the_profile_and_requester() {
    let terms = |spec, requester| {
        Profile::parse(spec)
            .unwrap()
            .check_request(&CertificateRequest { requester, ..request("a.test") })
            .unwrap()
    };
    let plain = Terms { usage: Usage::Server, ttl_secs: 7 * DAY, common_name: None, uri: None };
    assert_eq!(terms(spec("a.test", ""), Requester::User), plain);
    let acme = Requester::Acme { key: ObjectId::MIN, account: ObjectId::MIN };
    assert_eq!(terms(spec("a.test", ""), acme).ttl_secs, 90 * DAY);
    let common_name = "service".into();
    let trust_domain = "corp".into();
    let spiffe =
        terms(ProfileSpec { common_name, trust_domain, ..spec("a.test", "") }, Requester::User);
    let common_name = Some("web".into());
    let uri = Some("spiffe://corp/service/web".into());
    assert_eq!(spiffe, Terms { usage: Usage::Both, common_name, uri, ..plain });
}

#[test]
fn malformed_profiles_are_rejected() {
    let valid = || spec("a.test", "");
    for invalid in [
        spec("", ""),
        spec("*", ""),
        ProfileSpec { name: "default".into(), ..spec(".corp.test", "") },
        ProfileSpec { name: "default".into(), ..spec(SERVICE, "node") },
        spec("a*.test", ""),
        spec("{{.Service.Labels.x}}", ""),
        spec("", "10.0.0.1/8"),
        spec(&"a.test ".repeat(PATTERNS_MAX + 1), ""),
        ProfileSpec { ttl_secs: Some(60), ..valid() },
        ProfileSpec { ttl_secs: Some(2 * DAY), max_ttl_secs: Some(DAY), ..valid() },
        ProfileSpec { common_name: "a\nb".into(), ..valid() },
        ProfileSpec { trust_domain: "a/b".into(), ..valid() },
    ] {
        assert_eq!(Profile::parse(invalid.clone()).ok(), None, "{invalid:?}");
    }
}
