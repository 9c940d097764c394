//! Tests with signatures from OpenSSH 9.2, and with hardware key signatures built from the protocol
//! specification.

use ring::signature::{Ed25519KeyPair, KeyPair as _};

use super::*;

const NAMESPACE: &str = "coffer-login";
const MESSAGE: &[u8] = b"the message";
const SIGNED: [(&str, &str); 3] = [
    (
        include_str!("../../vectors/ssh-ed25519.sig"),
        "SHA256:lFVS/4znivncQOSJgx5MNmHCq9vrlErzJqXwmhMzIgo",
    ),
    (
        include_str!("../../vectors/ssh-ecdsa.sig"),
        "SHA256:vAUjAbus00tnEUVJsqDI3aQlcZR3vz9zT9Gfzlk/lY8",
    ),
    (
        include_str!("../../vectors/ssh-rsa.sig"),
        "SHA256:fIIap864pcF6FTDNyU8foxZEYsz+3AetMNBVVw8Slic",
    ),
];

#[test]
fn fingerprint_matches_openssh() {
    for (armored, expected) in SIGNED {
        let key = verify(armored, NAMESPACE, MESSAGE).unwrap();
        assert_eq!((key.to_string().as_str(), Fingerprint::parse(expected)), (expected, Some(key)));
    }
}

#[test]
fn wrong_namespace_message_or_short_key_is_rejected() {
    for (armored, key) in SIGNED {
        assert_eq!(verify(armored, "git", MESSAGE), Err(SignatureError), "{key}");
        assert_eq!(verify(armored, NAMESPACE, b"another"), Err(SignatureError), "{key}");
    }
    let short_key = include_str!("../../vectors/ssh-rsa-1024.sig");
    assert_eq!(verify(short_key, NAMESPACE, MESSAGE), Err(SignatureError));
}

#[test]
fn modified_or_truncated_signature_is_rejected() {
    for (armored, key) in SIGNED {
        let bytes = pem::decode_blocks(armored, "SSH SIGNATURE").unwrap().remove(0);
        for position in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[position] ^= 1;
            assert_eq!(verify_blob(&changed, NAMESPACE, MESSAGE), None, "{key} at {position}");
            assert_eq!(
                verify_blob(&bytes[..position], NAMESPACE, MESSAGE),
                None,
                "{key} truncated at {position}"
            );
        }
    }
}

#[test]
fn hardware_key_requires_user_presence() {
    let encode_strings =
        |parts: &[&[u8]]| parts.iter().flat_map(|part| encode_string(part)).collect::<Vec<_>>();
    let kind = b"sk-ssh-ed25519@openssh.com";
    let pair = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
    let key = encode_strings(&[kind, pair.public_key().as_ref(), b"ssh:"]);
    for (flags, expected) in [(USER_PRESENT, Some(true)), (0, None)] {
        let token = [flags, 0, 0, 0, 9];
        let signed =
            [digest(&SHA256, b"ssh:").as_ref(), &token, digest(&SHA256, MESSAGE).as_ref()].concat();
        let signature =
            [encode_strings(&[kind, pair.sign(&signed).as_ref()]), token.to_vec()].concat();
        assert_eq!(is_valid(&key, &signature, MESSAGE), expected, "{flags}");
    }
}
