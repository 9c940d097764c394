//! Detects certificates that are signed by the root CA but were not issued by a manager, which
//! means that the root key has leaked.

use std::time::Duration;

use coffer_core::state::State;
use coffer_pki::identity::Claim;
use coffer_pki::issued::Digest;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The time allowed for a certificate issued by another manager to be replicated here.
const REPLICATION_GRACE: Duration = Duration::from_secs(5);
/// The maximum number of suspect certificates tracked at once. Any more can be ignored, because one
/// forged certificate is enough to detect a leak.
const SUSPECTS_MAX: usize = 256;

/// Recently presented certificates that are not yet in the issuance log.
#[derive(Default)]
pub(in crate::api) struct Suspects(Mutex<Vec<Suspect>>);

struct Suspect {
    certificate: Digest,
    issued_secs: u64,
    node: String,
    since: Instant,
}

impl Suspects {
    /// Checks a DER certificate that a peer presented, and tracks it if it looks forged.
    pub(in crate::api) fn observe(&self, certificate: &[u8], claim: &Claim, state: &State) {
        let certificate = Digest::of(certificate);
        let issued_secs = claim.issued_secs();
        let is_ours = state.cluster().is_some_and(|cluster| cluster.id.as_str() == claim.cluster);
        if !is_ours || !state.is_forged(certificate, issued_secs, &claim.node) {
            return;
        }
        let mut suspects = self.0.lock();
        if suspects.len() < SUSPECTS_MAX
            && suspects.iter().all(|suspect| suspect.certificate != certificate)
        {
            let node = claim.node.clone();
            let since = Instant::now();
            suspects.push(Suspect { certificate, issued_secs, node, since });
        }
    }

    /// Returns whether any suspect's grace period has expired.
    pub(in crate::api) fn are_due(&self) -> bool {
        self.0.lock().iter().any(|suspect| suspect.since.elapsed() >= REPLICATION_GRACE)
    }

    /// Returns the nodes named in forged certificates. Each certificate is reported once.
    pub(in crate::api) fn take_forged(&self, state: &State) -> Vec<String> {
        let mut suspects = self.0.lock();
        suspects.retain(|suspect| {
            state.is_forged(suspect.certificate, suspect.issued_secs, &suspect.node)
        });
        let (forged, rest) = suspects
            .drain(..)
            .partition::<Vec<_>, _>(|suspect| suspect.since.elapsed() >= REPLICATION_GRACE);
        *suspects = rest;
        forged.into_iter().map(|suspect| suspect.node).collect()
    }
}
