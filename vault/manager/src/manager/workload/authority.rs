//! Creates, imports and rotates the workload CA, and signs its revocation lists.

use std::sync::Arc;

use coffer_core::id::ObjectId;
use coffer_core::state::State;
use coffer_core::state::command::Action;
use coffer_core::time::Timestamp;
use coffer_core::workload::{Authority, Ca, CertAction, Phase, Replacement};
use coffer_os::entropy;
use coffer_os::simulation::blocking_or_never;
use coffer_pki::key::KeyDocument;
use coffer_pki::workload::{
    CaPlan, Crl, ImportedChain, KeyType, NewKey, Revocation, Serial, Signer, Summary, create_root,
    import, request_ca,
};
use coffer_raft::Freshness;

use super::{
    CertError, Manager, Refusal, RequestContext, invalid, leaf_plan, require_authority,
    retry_on_conflict, sign_with,
};

/// How long signed revocation lists are reused while nothing changes.
const CRL_REUSE_SECS: u64 = 3_600;

/// A change to the workload CA.
pub enum CaChange {
    /// Creates the CA, unless it exists.
    Create,
    Signer,
    Root,
    Compromised,
    Continue,
    Finish,
    Abort,
    /// Installs a signing CA. If no key is given, the certificate must match the pending CSR's key.
    Import {
        chain: String,
        key: Option<KeyDocument>,
    },
}

/// The revocation lists, and the CA version, revocation index and hour that they are for.
pub(super) type SignedCrls = ([u64; 3], Arc<Vec<(ObjectId, Crl)>>);

impl Manager {
    pub async fn change_workload_ca(
        &self,
        context: &RequestContext,
        change: &CaChange,
    ) -> Result<(), CertError> {
        retry_on_conflict(|| async {
            let Some(action) = self.ca_action(&self.read().await?.state, change)? else {
                return Ok(());
            };
            Ok(self.act_for(context.clone(), Action::Cert(action)).await.map(drop)?)
        })
        .await
    }

    /// Returns the command that makes a change in the current phase, or `None` if none is needed.
    pub(crate) fn ca_action(
        &self,
        state: &State,
        change: &CaChange,
    ) -> Result<Option<CertAction>, CertError> {
        let current = state.workload().authority.as_deref();
        // A cluster without a CA counts as stable, at version 0.
        let phase = current.map_or(Phase::Stable, |authority| authority.phase);
        let version = current.map_or(0, |authority| authority.version);

        let replacement = match (change, phase) {
            (CaChange::Create, _) if current.is_some() => return Ok(None),
            (CaChange::Signer, _) if current.is_some() => self.new_signer(state)?,
            // Without a CA, even a new signer needs a root first.
            (CaChange::Create | CaChange::Signer | CaChange::Root, _) => self.new_root(state)?,
            (CaChange::Compromised, _) => {
                Replacement { is_immediate: true, ..self.new_root(state)? }
            }
            (CaChange::Import { chain, key }, _) => self.import_ca(state, chain, key.as_ref())?,
            (CaChange::Continue, Phase::Distributing { .. })
            | (CaChange::Finish, Phase::Reissuing) => {
                return Ok(Some(CertAction::Advance(version)));
            }
            (CaChange::Abort, Phase::Distributing { .. }) => {
                return Ok(Some(CertAction::Abort(version)));
            }
            // What remains is a step of a rotation that does not fit the phase.
            (_, Phase::Stable) => return Err(wrong_phase("no root rotation is in progress")),
            (_, Phase::Distributing { .. }) => {
                return Err(wrong_phase("the new root is not in use yet: pass --continue first"));
            }
            (_, Phase::Reissuing) => {
                return Err(wrong_phase(
                    "the new root is already in use: pass --finish to drop the old one",
                ));
            }
        };

        let replacement = Box::new(Replacement { expected: version, ..replacement });
        Ok(Some(CertAction::Replace(replacement)))
    }

    fn new_signer(&self, state: &State) -> Result<Replacement, CertError> {
        let root = require_authority(state)?.root();
        self.new_signer_under_root(state, root, self.open_workload_key(state, root.id)?.expose())
    }

    fn new_root(&self, state: &State) -> Result<Replacement, CertError> {
        let created = create_root(&self.ca_plan(), &entropy::source())?;
        let (id, key) = self.seal_workload_key(state, created.key.expose());
        let root = self.cross_sign_workload_root(state, parse_ca(id, id, created.certificate)?)?;
        let mut new = self.new_signer_under_root(state, &root, created.key.expose())?;
        new.keys.push((id, key));
        Ok(Replacement { root: Some(root), ..new })
    }

    fn new_signer_under_root(
        &self,
        state: &State,
        root: &Ca,
        root_key: &[u8],
    ) -> Result<Replacement, CertError> {
        let created =
            sign_with(&root.certificate, root_key, |root| root.create_signing_ca(&self.ca_plan()))?;
        let (id, key) = self.seal_workload_key(state, created.key.expose());
        let signer = parse_ca(id, root.id, created.certificate)?;
        let keys = vec![(id, key)];
        // `ca_action` fills in the expected version.
        Ok(Replacement { expected: 0, root: None, signer, keys, is_immediate: false })
    }

    /// Signs a new root with the current one, if that is still valid and the cluster has its key.
    fn cross_sign_workload_root(&self, state: &State, root: Ca) -> Result<Ca, CertError> {
        let old = state.workload().authority.as_deref().map(Authority::root);
        let Some(old) = old.filter(|old| can_sign(state, old, self.wall_time())) else {
            return Ok(root);
        };
        let cross =
            self.with_signer(state, old, |old| old.cross_sign(&self.ca_plan(), &root.certificate))?;
        Ok(Ca { cross, ..root })
    }

    /// Prepares to install an operator's signing CA, along with its root if that is a new one.
    /// `key` is `None` if the CA was issued for this cluster's pending CSR.
    fn import_ca(
        &self,
        state: &State,
        chain: &str,
        key: Option<&KeyDocument>,
    ) -> Result<Replacement, CertError> {
        // The key for a pending CSR is already in the state, but an operator's has to be added.
        let mut keys = Vec::new();
        let (imported, signer_id) = match (key, state.workload().requested_key) {
            (Some(key), _) => {
                let imported = self.verify_import(state, chain, key.expose())?;
                let (id, sealed) = self.seal_workload_key(state, key.expose());
                keys.push((id, sealed));
                (imported, id)
            }
            (None, Some(id)) => {
                let key = self.open_workload_key(state, id)?;
                (self.verify_import(state, chain, key.expose())?, id)
            }
            (None, None) => {
                let text = "pass the signing CA's key, or first run: coffer cert ca request";
                return Err(invalid(text).into());
            }
        };
        require_separate_root(state, &imported.root)?;

        // A chain that leads to the current root replaces only the signing CA.
        let current = state.workload().authority.as_deref().map(Authority::root);
        let (root_id, new_root) = match current.filter(|root| root.certificate == imported.root) {
            Some(current) => (current.id, None),
            None => {
                let id = ObjectId::from_entropy(entropy::random());
                let root = parse_ca(id, id, imported.root)?;
                (id, Some(self.cross_sign_workload_root(state, root)?))
            }
        };

        // The signer is usable only until the first certificate in its chain expires, which may be
        // an intermediate or the root.
        let signer = Ca {
            expiry_secs: imported.not_after_secs,
            ..parse_ca(signer_id, root_id, imported.chain)?
        };
        // `ca_action` fills in the expected version.
        Ok(Replacement { expected: 0, root: new_root, signer, keys, is_immediate: false })
    }

    fn verify_import(
        &self,
        state: &State,
        chain: &str,
        key: &[u8],
    ) -> Result<ImportedChain, CertError> {
        let imported =
            import(chain, key, self.wall_time().secs(), &entropy::source()).map_err(invalid)?;
        require_renewable(state, &imported, key, self.wall_time().secs())?;
        Ok(imported)
    }

    /// Returns a CSR for a signing CA. The key stays the same until its certificate is imported.
    pub async fn request_workload_ca(&self, context: &RequestContext) -> Result<String, CertError> {
        retry_on_conflict(|| async {
            let key = KeyDocument::generate(&entropy::source())?;
            let (id, sealed) = self.seal_workload_key(&self.read().await?.state, key.expose());
            self.act_for(context.clone(), Action::Cert(CertAction::RequestCa(id, sealed))).await?;
            let state = self.read().await?.state;
            let id = state.workload().requested_key.ok_or(Refusal::NumberTaken)?;
            let key = self.open_workload_key(&state, id)?;
            Ok(request_ca(self.membership.cluster.as_str(), key.expose(), &entropy::source())?)
        })
        .await
    }

    fn ca_plan(&self) -> CaPlan<'_> {
        let now_secs = self.wall_time().secs();
        let serial = Serial::from_random(entropy::random());
        CaPlan { cluster: self.membership.cluster.as_str(), now_secs, serial }
    }

    /// Returns the trusted roots according to this manager's own state.
    pub fn workload_roots(&self) -> Option<String> {
        self.consensus
            .with_state(|state| state.workload().authority.as_deref().map(Authority::bundle))
    }

    /// Returns a revocation list for each CA that can sign one, from this manager's own state.
    /// Anyone may ask for them, so they are cached rather than signed for each request.
    pub async fn workload_crls(&self) -> Result<Arc<Vec<(ObjectId, Crl)>>, CertError> {
        // The signing thread owns the lock, so a caller that disconnects cannot cause more work.
        let mut cached = Arc::clone(&self.signing.crls).lock_owned().await;
        let state = self.read_as(Freshness::Own).await?.state;
        let now = self.wall_time();
        let authority = require_authority(&state)?;

        // The lists are reused until the CA or a revocation changes, or the period is over.
        let period = now.secs() / CRL_REUSE_SECS;
        let cache_key = [authority.version, state.workload().revocation_index, period];
        if let Some((cached_key, crls)) = &*cached
            && *cached_key == cache_key
        {
            return Ok(Arc::clone(crls));
        }

        // A CA that seems to have expired still signs its list, because the clocks may be wrong.
        let mut signers = Vec::new();
        for ca in &authority.cas {
            if state.workload().keys.contains_key(&ca.id) {
                signers.push((ca.id, authority.path(ca), self.open_workload_key(&state, ca.id)?));
            }
        }

        blocking_or_never(move || {
            let mut crls = Vec::new();
            for (id, path, key) in signers {
                let mut revoked: Vec<_> = state.workload().records.revoked_by(id).collect();
                backdate(&mut revoked, now);
                // The time serves as the CRL number, because it also increases across a restore.
                let sign = |ca: &Signer<'_>| ca.sign_crl(now.secs(), now.nanos(), &revoked);
                crls.push((id, sign_with(&path, key.expose(), sign)?));
            }

            let crls = Arc::new(crls);
            *cached = Some((cache_key, Arc::clone(&crls)));
            Ok(crls)
        })
        .await
    }
}

fn wrong_phase(reason: &str) -> CertError {
    invalid(format!("{reason}; see: coffer cert ca")).into()
}

/// Rejects a root that has the same key as the nodes' current or next root CA.
fn require_separate_root(state: &State, root: &str) -> Result<(), CertError> {
    let key_of = |pem: &str| Summary::from_pem(pem).map(|summary| summary.key);
    let cluster = state.cluster().ok_or(Refusal::NoCluster)?;
    let next = cluster.roots.change.iter().map(|change| &change.certificate);
    if next.chain([&cluster.root_certificate]).any(|pem| key_of(pem) == key_of(root)) {
        let text = "this chain ends in the nodes' root CA, which must not sign for workloads";
        return Err(invalid(text).into());
    }
    Ok(())
}

/// Rejects a CA whose constraints exclude a certificate that a service uses. The rotation would
/// otherwise reach a phase that cannot be canceled, and then fail to renew that certificate.
fn require_renewable(
    state: &State,
    ca: &ImportedChain,
    key: &[u8],
    now_secs: u64,
) -> Result<(), CertError> {
    let path = [ca.chain.as_str(), &ca.root].concat();
    let any_key = NewKey::generate(KeyType::P256, &entropy::source())?.public;
    let mut in_use = state.workload().records.after(None).filter(|record| {
        record.request.requester.service().is_some()
            && state.certificate_status(record, now_secs).is_in_use()
    });
    let refused = sign_with(&path, key, |signer| {
        Ok(in_use.find_map(|record| {
            let request = &record.request;
            let terms =
                state.workload().profile(&request.profile).ok()?.check_request(request).ok()?;
            Some((request.requester_name(), signer.refusal(&leaf_plan(record, &terms), &any_key)?))
        }))
    })?;
    let Some((requester, reason)) = refused else { return Ok(()) };
    Err(invalid(format!(
        "this CA could not renew the certificate of {requester}: {reason}. Change that service's --cert first"
    )).into())
}

/// Moves revocations to `now` at the latest. The cluster's time may have been ahead, and some
/// clients ignore a future date.
fn backdate(revocations: &mut [Revocation], now: Timestamp) {
    for revocation in revocations {
        revocation.at_secs = revocation.at_secs.min(now.secs());
    }
}

fn can_sign(state: &State, ca: &Ca, now: Timestamp) -> bool {
    state.workload().keys.contains_key(&ca.id) && ca.is_valid_at(now.secs())
}

fn parse_ca(id: ObjectId, root: ObjectId, certificate: String) -> Result<Ca, CertError> {
    let summary = Summary::from_pem(&certificate)
        .ok_or_else(|| invalid("cannot parse the CA's certificate"))?;
    let Summary { subject, not_before_secs: start_secs, not_after_secs: expiry_secs, .. } = summary;
    Ok(Ca { id, root, certificate, cross: String::new(), subject, start_secs, expiry_secs })
}
