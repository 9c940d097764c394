//! The normal form of names, and what patterns match.

use super::*;

#[test]
fn names_are_normalized_or_refused() {
    for (text, expected) in [
        ("Web.Example.", Ok("web.example")),
        ("_srv.shop_web", Ok("_srv.shop_web")),
        ("xn--bcher-kva.example", Ok("xn--bcher-kva.example")),
        ("1.web", Ok("1.web")),
        ("*.a.b", Ok("*.a.b")),
        ("", Err(NameError::Length)),
        (".", Err(NameError::Length)),
        ("a..", Err(NameError::LabelLength)),
        ("a..b", Err(NameError::LabelLength)),
        (".a", Err(NameError::LabelLength)),
        ("-a.b", Err(NameError::Hyphen)),
        ("a.b-", Err(NameError::Hyphen)),
        ("a\0.b", Err(NameError::Character)),
        (" a", Err(NameError::Character)),
        ("a,b", Err(NameError::Character)),
        ("\u{212a}.example", Err(NameError::Character)),
        ("{{.Service.Name}}", Err(NameError::Character)),
        ("*", Err(NameError::Wildcard)),
        ("*.com", Err(NameError::Wildcard)),
        ("*.com.", Err(NameError::Wildcard)),
        ("*.*.a.b", Err(NameError::Wildcard)),
        ("b*z.a.b", Err(NameError::Wildcard)),
        ("a.*.b.c", Err(NameError::Wildcard)),
        ("10.0.0.1", Err(NameError::Numeric)),
        ("127.1", Err(NameError::Numeric)),
        ("0X7f000001", Err(NameError::Numeric)),
    ] {
        let name = DnsName::parse(text).map(|name| name.to_string());
        assert_eq!(name, expected.map(String::from), "{text:?}");
    }
}

#[test]
fn length_limits_are_exact() {
    let parse_error = |lengths: &[usize]| {
        let labels: Vec<_> = lengths.iter().map(|length| "a".repeat(*length)).collect();
        DnsName::parse(&labels.join(".")).err()
    };
    assert_eq!(parse_error(&[63, 63, 63, 61]), None);
    assert_eq!(parse_error(&[63, 63, 63, 62]), Some(NameError::Length));
    assert_eq!(parse_error(&[64]), Some(NameError::LabelLength));
}

#[test]
fn an_address_has_only_one_form() {
    assert_eq!(Name::parse("10.0.0.1"), Ok(Name::Ip([10, 0, 0, 1].into())));
    assert_eq!(Name::parse("FD00:0::01").unwrap().to_string(), "fd00::1");
    assert_eq!(Name::parse("::ffff:10.0.0.1"), Err(NameError::Mapped));
    assert_eq!(Name::parse("10.0.0.1."), Err(NameError::Numeric));
    assert_eq!(Name::parse("010.0.0.1"), Err(NameError::Numeric));
}

#[test]
fn patterns_match_whole_labels() {
    let names = ["a.b", "x.a.b", "y.x.a.b", "*.a.b", "*.x.a.b", "xa.b", "x.xa.b", "a.b.c", "b"];
    for (text, expected) in [
        ("a.b", &["a.b"][..]),
        ("x.a.b", &["x.a.b"]),
        ("*.a.b", &["x.a.b", "*.a.b"]),
        ("*.b", &["a.b", "xa.b"]),
        (".a.b", &["x.a.b", "y.x.a.b", "*.a.b", "*.x.a.b"]),
        (".x.a.b", &["y.x.a.b", "*.x.a.b"]),
    ] {
        let pattern = DnsPattern::parse(text).unwrap();
        let matched =
            names.into_iter().filter(|name| pattern.matches(&DnsName::parse(name).unwrap()));
        assert_eq!(matched.collect::<Vec<_>>(), expected, "{text}");
        assert_eq!(pattern.to_string(), text);
        assert_eq!(pattern.exact().is_some(), expected.len() == 1, "{text}");
    }
}

#[test]
fn globs_and_empty_patterns_are_refused() {
    for text in ["", ".", "..", "*", "*.", "**.a.b", "*.*.a.b", ".*.a.b", "..a", "a*.b", "a,b"] {
        assert_eq!(DnsPattern::parse(text).ok(), None, "{text:?}");
    }
}

#[test]
fn only_valid_spiffe_ids_are_signed() {
    let signer = new_signer();
    let key = new_key();
    let leaf_error =
        |uri: &str| signer.issue_leaf(&LeafPlan { uri: Some(uri), ..plan("a") }, &key).err();
    assert_eq!(leaf_error("spiffe://td.example/service/Web_1.x"), None);
    assert_eq!(leaf_error("https://td/a"), Some(SignError::Uri));
    let too_long = [format!("{}/a", "d".repeat(256)), format!("td/{}", "a".repeat(2_037))];
    let invalid = "td /a TD/a td/a/ td//a td/. td/../a td/%61 td:1/a u@td/a td/a?q td/a#f";
    for rest in invalid.split(' ').chain(too_long.iter().map(String::as_str)) {
        assert_eq!(leaf_error(&format!("spiffe://{rest}")), Some(SignError::Uri), "{rest}");
    }
}
