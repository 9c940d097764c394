//! Small values that appear in certificates and revocation lists, and their text forms.

use std::fmt;

use data_encoding::HEXLOWER_PERMISSIVE;

use crate::profile::SERIAL_BYTES;

/// Whether a certificate may authenticate a TLS server, a client or both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Usage {
    Server,
    Client,
    Both,
}

impl Usage {
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Server, Self::Client, Self::Both].into_iter().find(|usage| usage.as_str() == text)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Client => "client",
            Self::Both => "both",
        }
    }

    /// Returns whether this usage allows everything that `other` does.
    pub fn includes(self, other: Self) -> bool {
        self == Self::Both || self == other
    }
}

/// The types of key that Coffer generates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KeyType {
    #[default]
    P256,
    P384,
    Ed25519,
}

impl KeyType {
    /// Parses a key type, ignoring case and hyphens, so that `P-256` is accepted too.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.replace('-', "").to_ascii_lowercase();
        [Self::P256, Self::P384, Self::Ed25519].into_iter().find(|kind| kind.as_str() == text)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::P256 => "p256",
            Self::P384 => "p384",
            Self::Ed25519 => "ed25519",
        }
    }
}

/// The reason for a revocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reason {
    Unspecified,
    KeyCompromise,
    AffiliationChanged,
    Superseded,
    CessationOfOperation,
}

impl Reason {
    pub const ALL: [Self; 5] = [
        Self::Unspecified,
        Self::KeyCompromise,
        Self::AffiliationChanged,
        Self::Superseded,
        Self::CessationOfOperation,
    ];

    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.as_str() == text)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unspecified => "unspecified",
            Self::KeyCompromise => "key-compromise",
            Self::AffiliationChanged => "affiliation-changed",
            Self::Superseded => "superseded",
            Self::CessationOfOperation => "cessation-of-operation",
        }
    }

    pub fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.code() == code)
    }

    /// Returns the `CRLReason` of RFC 5280.
    pub fn code(self) -> u8 {
        match self {
            Self::Unspecified => 0,
            Self::KeyCompromise => 1,
            Self::AffiliationChanged => 3,
            Self::Superseded => 4,
            Self::CessationOfOperation => 5,
        }
    }
}

/// The serial number of a certificate that Coffer issued.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Serial([u8; SERIAL_BYTES]);

impl Serial {
    /// The bytes that identify the serial number of a workload's certificate, and their position.
    const MARK: [u8; 4] = [0xc0, 0xff, 0xe4, 0x01];
    const MARK_AT: std::ops::Range<usize> = 8..12;

    /// Creates a serial number for a workload's certificate. It is marked, so that any node can
    /// recognize the certificate without a record of it. 126 bits remain random.
    pub fn for_workload(mut random: [u8; 20]) -> Self {
        for (byte, mark) in random.iter_mut().skip(Self::MARK_AT.start).zip(Self::MARK) {
            *byte = mark;
        }
        Self::from_random(random)
    }

    pub fn is_workload(self) -> bool {
        self.bytes().get(Self::MARK_AT) == Some(&Self::MARK)
    }

    /// Creates a positive, full-length serial number, whose DER content equals its bytes.
    pub fn from_random(mut bytes: [u8; SERIAL_BYTES]) -> Self {
        bytes[0] = (bytes[0] & 0x3f) | 0x40;
        Self(bytes)
    }

    /// Wraps any 20 bytes.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// Parses 40 hexadecimal digits, in either case.
    pub fn parse(hex: &str) -> Option<Self> {
        let hex: &[u8; 2 * SERIAL_BYTES] = hex.as_bytes().try_into().ok()?;
        Self::from_bytes(&HEXLOWER_PERMISSIVE.decode(hex).ok()?)
    }

    pub fn bytes(&self) -> &[u8; SERIAL_BYTES] {
        &self.0
    }
}

impl fmt::Display for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&HEXLOWER_PERMISSIVE.encode(&self.0))
    }
}

impl fmt::Debug for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
