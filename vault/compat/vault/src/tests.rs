//! Tests of the parsers for paths, tokens, parameters and durations.

use axum::http::HeaderName;
use axum::http::header::AUTHORIZATION;

use super::*;
use crate::params::{Param, Params};

static_assertions::assert_not_impl_any!(Params: std::fmt::Debug, Clone, PartialEq);

fn param<T: Param>(body: &str) -> Option<T> {
    Params::parse_body(body.as_bytes(), true).ok()?.take("a").ok()?
}

#[test]
fn only_logins_status_and_ca_files_are_public() {
    for path in ["sys/health", "sys%2Finit", "auth/k8s/prod/login", "pki_int/crl/pem"] {
        assert!(is_public(&format!("/v1/{path}")), "{path}");
    }
    for path in [
        "sys/health/../mounts",
        "sys/health/x",
        "sys%252Fhealth",
        "auth/token/login",
        "secret/ca",
        "kv/data/ca",
        "kv/data/login",
        "pki/sign/ca",
    ] {
        assert!(!is_public(&format!("/v1/{path}")), "{path}");
    }
}

#[test]
fn both_token_headers_are_removed() {
    let vault_header = HeaderName::from_static("x-vault-token");
    let authorization = AUTHORIZATION;
    for (first, second, expected) in [
        ("a", "Bearer b", Some("a")),
        ("", "bearer b", Some("b")),
        ("", "Basic b", Some("")),
        ("", "", Some("")),
    ] {
        let mut headers = HeaderMap::new();
        for (name, value) in
            [(&vault_header, first), (&vault_header, first), (&authorization, second)]
        {
            headers.append(name, HeaderValue::from_static(value));
        }
        assert_eq!(take_token(&mut headers).as_deref().map(String::as_str), expected, "{second}");
        assert!(headers.is_empty());
    }
}

#[test]
fn empty_or_conflicting_tokens_are_invalid_not_absent() {
    for values in [&[""][..], &["", "a"], &["a", "b"]] {
        let header = |value: &&'static str| {
            (HeaderName::from_static("x-vault-token"), HeaderValue::from_static(value))
        };
        assert!(take_token(&mut values.iter().map(header).collect()).unwrap().is_empty());
    }
    assert!(take_token(&mut HeaderMap::new()).is_none());
}

#[test]
fn parameters_are_loosely_typed() {
    for body in [r#"{"a":[1,"2"]}"#, r#" {"a":"1, 2"}"#, "a=1%2C+2", "a=1&a=2"] {
        assert_eq!(param::<Vec<i64>>(body), Some(vec![1, 2]), "{body}");
    }
    for body in [r#"{"a":true}"#, r#"{"a":"True"}"#, r#"{"a":1}"#, "a=t"] {
        assert_eq!(param(body), Some(true), "{body}");
    }
    for body in [r#"{"a":-1}"#, r#"{"a":4294967296}"#, r#"{"a":{}}"#, "a=x", "[1]"] {
        assert_eq!(param::<u32>(body), None, "{body}");
    }
}

#[test]
fn lists_and_forms_are_bounded() {
    for (count, is_accepted) in [(1_000, true), (1_001, false)] {
        let list = vec!["1"; count].join(",");
        let form = vec!["a=1"; count].join("&");
        assert_eq!(param::<Vec<i64>>(&format!(r#"{{"a":[{list}]}}"#)).is_some(), is_accepted);
        assert_eq!(param::<Vec<i64>>(&format!("a={list}")).is_some(), is_accepted);
        assert_eq!(param::<String>(&form).is_some(), is_accepted);
    }
}

#[test]
fn durations_never_overflow_or_round_to_zero() {
    for (text, expected) in [
        ("", "0s"),
        ("1ns", "1s"),
        ("90", "1m30s"),
        ("1.5h", "1h30m0s"),
        ("90d", "2160h0m0s"),
        ("2160h0m0s", "2160h0m0s"),
    ] {
        assert_eq!(times::parse_secs(text).map(times::duration).as_deref(), Some(expected));
    }
    for text in ["-1", "h", "1h30", "1x", "1.2.3s", ".", "9223372037", &"9".repeat(38)] {
        assert_eq!(times::parse_secs(text), None, "{text}");
    }
}
