//! Certificates that the cluster's root signed and its managers did not issue: whoever made them has the root's key.

use std::time::Duration;

use coffer_core::state::State;
use coffer_pki::identity::Claim;
use coffer_pki::issued::Digest;
use parking_lot::Mutex;
use tokio::time::Instant;

/// What another manager issued is mostly known here within this time.
const KNOWN_WITHIN: Duration = Duration::from_secs(5);
/// Suspects at one time; whoever has more certificates is noticed by these.
const SUSPECTS_MAX: usize = 256;

/// Those that were shown lately and do not stand in the log of certificates yet.
#[derive(Default)]
pub(in crate::api) struct Suspects(Mutex<Vec<Suspect>>);

struct Suspect {
    certificate: Digest,
    made_secs: u64,
    node: String,
    since: Instant,
}

impl Suspects {
    /// Somebody showed this certificate, in DER.
    pub(in crate::api) fn shown(&self, certificate: &[u8], claim: &Claim, state: &State) {
        let (certificate, made_secs) = (Digest::of(certificate), claim.made_secs());
        let is_ours = state.cluster().is_some_and(|own| own.id.as_str() == claim.cluster);
        if !is_ours || !state.is_forged(certificate, made_secs, &claim.node) {
            return;
        }
        let mut all = self.0.lock();
        if all.len() < SUSPECTS_MAX && all.iter().all(|one| one.certificate != certificate) {
            let (node, since) = (claim.node.clone(), Instant::now());
            all.push(Suspect { certificate, made_secs, node, since });
        }
    }

    /// Whether somebody is suspect for long enough.
    pub(in crate::api) fn are_due(&self) -> bool {
        self.0.lock().iter().any(|one| one.since.elapsed() >= KNOWN_WITHIN)
    }

    /// Gives the nodes in whose names certificates were forged. Each is told once.
    pub(in crate::api) fn found(&self, state: &State) -> Vec<String> {
        let mut all = self.0.lock();
        all.retain(|one| state.is_forged(one.certificate, one.made_secs, &one.node));
        let (found, rest) =
            all.drain(..).partition::<Vec<_>, _>(|one| one.since.elapsed() >= KNOWN_WITHIN);
        *all = rest;
        found.into_iter().map(|one| one.node).collect()
    }
}
