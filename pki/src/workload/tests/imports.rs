//! CAs from other organizations: which are accepted, and how they limit what is signed.

use rcgen::GeneralSubtree::{self, DirectoryName, IpAddress};
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyUsagePurpose, NameConstraints,
    date_time_ymd,
};

use super::*;
use crate::key::{KeyDocument, SigningKey};
use crate::tests::fixture;

/// A change to a root and to the signing CA below it.
type Change = fn(&mut CertificateParams, &mut CertificateParams);

struct Organization {
    ca: String,
    root: String,
    key: KeyDocument,
}

impl Organization {
    fn new(change: Change) -> Self {
        let [mut root, mut ca] = ["root", "ca"].map(|name| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.key_identifier_method = KeyIdMethod::PreSpecified(name.into());
            params
        });
        change(&mut root, &mut ca);
        let root_key = fixture::new_key();
        let key = KeyDocument::generate(random()).unwrap();
        let public_key = SigningKey::parse(key.expose(), random()).unwrap();
        let ca = ca.signed_by(&public_key, &Issuer::from_params(&root, &root_key)).unwrap().pem();
        Self { ca, root: root.self_signed(&root_key).unwrap().pem(), key }
    }

    fn import(&self, parts: &[&str]) -> Result<ImportedChain, ImportError> {
        import(&parts.concat(), self.key.expose(), NOW, random())
    }

    fn signer(&self) -> Signer<'static> {
        let ImportedChain { chain, root, .. } = self.import(&[&self.ca, &self.root]).unwrap();
        Signer::new(&(chain + &root), self.key.expose(), random()).unwrap()
    }
}

fn constrain(ca: &mut CertificateParams, permitted: &str, excluded: &str) {
    let subtree =
        |text: &str| text.parse().map_or_else(|()| GeneralSubtree::DnsName(text.into()), IpAddress);
    let [permitted_subtrees, excluded_subtrees] =
        [permitted, excluded].map(|list| list.split_whitespace().map(subtree).collect());
    ca.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees });
}

fn add_critical(ca: &mut CertificateParams, oid: &[u64], content: &[u8]) {
    let mut extension = CustomExtension::from_oid_content(oid, content.to_vec());
    extension.set_criticality(true);
    ca.custom_extensions.push(extension);
}

fn defect(position: usize, defect: CaError) -> ImportError {
    ChainError::Certificate { position, defect }.into()
}

#[test]
fn import_strips_text_and_finds_the_earliest_expiry() {
    let org = Organization::new(|root, _| root.not_after = date_time_ymd(2027, 1, 16));
    let parts = ["\u{feff}subject=ca\n", &org.ca.replace('\n', "\r\n"), "---\n", &org.root, "end"];
    let not_after_secs = NOW + 16 * HOUR;
    let expected = ImportedChain { chain: org.ca.clone(), root: org.root.clone(), not_after_secs };
    assert_eq!(org.import(&parts), Ok(expected));
    assert_eq!(
        org.signer().issue_leaf(&plan("a"), &new_key()).unwrap().not_after_secs,
        not_after_secs
    );
}

#[test]
fn each_ca_defect_has_a_specific_error() {
    let cases: [(Change, ImportError); 11] = [
        (|_, ca| ca.is_ca = IsCa::ExplicitNoCa, defect(1, CaError::NotCa)),
        (|root, _| root.key_usages = vec![KeyUsagePurpose::CrlSign], defect(2, CaError::NotCa)),
        (
            |_, ca| ca.key_usages = vec![KeyUsagePurpose::KeyCertSign],
            defect(1, CaError::NoCrlSigning),
        ),
        (
            |root, _| root.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)),
            defect(2, CaError::PathLength { limit: 0 }),
        ),
        (
            |root, _| root.not_after = date_time_ymd(2027, 1, 15),
            defect(2, CaError::Expired { secs: 8 * HOUR }),
        ),
        (
            |_, ca| ca.not_before = date_time_ymd(2027, 1, 16),
            defect(1, CaError::NotYetValid { secs: 16 * HOUR }),
        ),
        (|root, ca| ca.clone_from(root), defect(1, CaError::Repeated)),
        (
            |_, ca| add_critical(ca, &[1, 2, 3], &[5, 0]),
            defect(1, CaError::Extension { oid: "1.2.3".into() }),
        ),
        (|_, ca| constrain(ca, "", "*.example"), defect(1, CaError::Constraint)),
        (
            |_, ca| {
                let permitted_subtrees = vec![DirectoryName(DistinguishedName::new())];
                ca.name_constraints =
                    Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
            },
            defect(1, CaError::DirectoryConstraint),
        ),
        (|_, ca| ca.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any], ImportError::Usage),
    ];
    for (change, expected) in cases {
        let org = Organization::new(change);
        assert_eq!(org.import(&[&org.ca, &org.root]), Err(expected));
    }
}

#[test]
fn incomplete_or_forged_chains_are_refused() {
    let org = Organization::new(|_, _| {});
    let twin = Organization::new(|_, _| {});
    let ca = org.ca.as_str();
    let root = org.root.as_str();
    let bytes = CHAIN_BYTES_MAX + 1;
    for (parts, expected) in [
        (&[ca][..], defect(1, CaError::NotRoot)),
        (&[root], ImportError::OnlyRoot),
        (&[root, ca], defect(1, CaError::Issuer)),
        (&[ca, &twin.root], defect(1, CaError::Issuer)),
        (&[&twin.ca, &twin.root], ImportError::KeyMismatch),
        (&[ca, &root.replace("END", "")], defect(2, CaError::Malformed)),
        (&[], ChainError::Length { count: 0 }.into()),
        (&[ca; 7], ChainError::Length { count: 7 }.into()),
        (&[&" ".repeat(bytes)], ChainError::TooLarge { bytes }.into()),
    ] {
        assert_eq!(org.import(parts), Err(expected));
    }
}

#[test]
fn name_constraints_of_the_whole_chain_are_obeyed() {
    let org = Organization::new(|root, ca| {
        constrain(root, "Corp.Example .lab.example 10.0.0.0/8", "");
        constrain(ca, "", "hr.corp.example .x.eu.corp.example 10.9.0.0/16");
    });
    let signer = org.signer();
    let key = new_key();
    let dns_rule = Some("allow only corp.example, .lab.example");
    for (names, expected) in [
        ("corp.example a.b.corp.example *.lab.example 10.1.2.3", None),
        ("chr.corp.example x.eu.corp.example *.eu.corp.example", None),
        ("corp.example evilcorp.example", dns_rule),
        ("lab.example", dns_rule),
        ("hr.corp.example", Some("exclude hr.corp.example")),
        ("a.hr.corp.example", Some("exclude hr.corp.example")),
        ("*.corp.example", Some("exclude hr.corp.example")),
        ("*.x.eu.corp.example", Some("exclude .x.eu.corp.example")),
        ("10.9.0.1", Some("exclude 10.9.0.0/16")),
        ("11.0.0.1", Some("allow only 10.0.0.0/8")),
        ("a00::1", Some("allow only 10.0.0.0/8")),
    ] {
        let name = plan(names).names.last().unwrap().clone();
        let expected = expected.map(|rule| SignError::Constraint { name, rule: rule.into() });
        assert_eq!(signer.issue_leaf(&plan(names), &key).err(), expected, "{names}");
    }
    let host_in_cn = LeafPlan { common_name: Some("bank.example"), ..plan("10.0.0.1") };
    assert!(matches!(signer.issue_leaf(&host_in_cn, &key), Err(SignError::Constraint { .. })));
}

#[test]
fn usage_and_uri_restrictions_are_obeyed() {
    let org = Organization::new(|root, ca| {
        root.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        // Permits only the URI host `td`.
        add_critical(ca, encode::NAME_CONSTRAINTS, b"\x30\x08\xa0\x06\x30\x04\x86\x02td");
    });
    let leaf_error = |plan| org.signer().issue_leaf(&plan, &new_key()).err();
    assert_eq!(leaf_error(plan("a")), None);
    assert_eq!(
        leaf_error(LeafPlan { usage: Usage::Both, ..plan("a") }),
        Some(SignError::Usage { allowed: Usage::Server })
    );
    assert_eq!(
        leaf_error(LeafPlan { uri: Some("spiffe://td/a"), ..plan("a") }),
        Some(SignError::UriConstraint)
    );
}

#[test]
fn unreadable_name_constraints_are_not_ignored() {
    // Excludes `td`, but the subtree has the wrong tag.
    let org = Organization::new(|_, ca| {
        add_critical(ca, encode::NAME_CONSTRAINTS, b"\x30\x08\xa1\x06\x31\x04\x82\x02td");
    });
    assert_eq!(org.import(&[&org.ca, &org.root]), Err(defect(1, CaError::Constraint)));
}

#[test]
fn the_issuers_own_key_identifier_is_used() {
    let signer = Organization::new(|_, _| {}).signer();
    let id = encode::authority_key_id(b"ca");
    for der in [
        single_der(&signer.issue_leaf(&plan("a"), &new_key()).unwrap().pem),
        single_der(&signer.cross_sign(&ca_plan(), &new_root().0.certificate).unwrap()),
        signer.sign_crl(NOW, 1, &[]).unwrap().der,
    ] {
        assert!(der.windows(id.len()).any(|window| window == id));
    }
}

#[test]
fn cross_certificate_keeps_the_roots_identity_and_limits() {
    let org = Organization::new(|root, _| {
        constrain(root, "corp.example", "");
        root.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        root.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
        root.not_after = date_time_ymd(2030, 1, 1);
    });
    let (old_root, signer) = new_root();
    let cross = signer.cross_sign(&ca_plan(), &org.root).unwrap();
    org.import(&[&org.ca, &cross, &old_root.certificate]).unwrap();
    let cross = parse_certificate(&cross);
    let root = parse_certificate(&org.root);
    assert!(root.extensions().iter().all(|extension| cross.extensions().contains(extension)));
    assert_eq!(cross.validity().not_after, root.validity().not_after);
}
