//! The kinds of audit record that have no caller.

/// Something that the cluster did on its own. Its audit record stores this number in place of a
/// call's, so never change or reuse one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum ClusterAction {
    /// A notice about the audit log, or an action that has no kind of its own.
    Other = 0,
    RecordsDropped = 65_001,
    Rotation = 65_002,
    Canary = 65_003,
    CertificateIssued = 65_004,
    CertificateRevoked = 65_005,
    Purge = 65_006,
    Deregistration = 65_007,
    AcmeAccount = 65_008,
    WorkloadCa = 65_009,
}

impl ClusterAction {
    /// Every action, with the name that its records show in place of a call's.
    pub const NAMES: [(Self, &str); 10] = [
        (Self::Other, "audit"),
        (Self::RecordsDropped, "audit"),
        (Self::Rotation, "rotation"),
        (Self::Canary, "canary"),
        (Self::CertificateIssued, "certificate issued"),
        (Self::CertificateRevoked, "certificate revoked"),
        (Self::Purge, "purge"),
        (Self::Deregistration, "deregistration"),
        (Self::AcmeAccount, "ACME account"),
        (Self::WorkloadCa, "workload CA"),
    ];

    #[expect(clippy::as_conversions, reason = "the enum is represented as a u16")]
    pub fn number(self) -> u16 {
        self as u16
    }

    /// Returns the name of the action that has this number.
    pub fn name_of(number: u16) -> Option<&'static str> {
        Self::NAMES.into_iter().find(|(action, _)| action.number() == number).map(|(_, name)| name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::Call;

    #[test]
    fn no_call_has_the_number_of_an_action() {
        for (action, name) in ClusterAction::NAMES {
            assert_eq!(Call::from_number(action.number()), None, "{name}");
        }
    }
}
