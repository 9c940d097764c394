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
    made_secs: u64,
    node: String,
    since: Instant,
}

impl Suspects {
    /// Checks a DER certificate that a peer presented, and tracks it if it looks forged.
    pub(in crate::api) fn observe(&self, certificate: &[u8], claim: &Claim, state: &State) {
        let certificate = Digest::of(certificate);
        let made_secs = claim.issued_secs();
        let is_ours = state.cluster().is_some_and(|own| own.id.as_str() == claim.cluster);
        if !is_ours || !state.is_forged(certificate, made_secs, &claim.node) {
            return;
        }
        let mut all = self.0.lock();
        if all.len() < SUSPECTS_MAX && all.iter().all(|one| one.certificate != certificate) {
            let node = claim.node.clone();
            let since = Instant::now();
            all.push(Suspect { certificate, made_secs, node, since });
        }
    }

    /// Returns whether any suspect's grace period has expired.
    pub(in crate::api) fn are_due(&self) -> bool {
        self.0.lock().iter().any(|one| one.since.elapsed() >= REPLICATION_GRACE)
    }

    /// Returns the nodes named in forged certificates. Each certificate is reported once.
    pub(in crate::api) fn found(&self, state: &State) -> Vec<String> {
        let mut all = self.0.lock();
        all.retain(|one| state.is_forged(one.certificate, one.made_secs, &one.node));
        let (found, rest) =
            all.drain(..).partition::<Vec<_>, _>(|one| one.since.elapsed() >= REPLICATION_GRACE);
        *all = rest;
        found.into_iter().map(|one| one.node).collect()
    }
}
