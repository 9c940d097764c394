//! Carries out the requests of ACME clients. A client without a valid external account binding can
//! neither write to the Raft log nor use up anyone's rate limit.

use std::collections::BTreeMap;
use std::net::IpAddr;

use coffer_core::acme::limits::ACCOUNT_NONCES_KEPT;
use coffer_core::acme::{
    AcmeAction, AcmeReply, ClientChange, ClientStep, ExternalKey, KeySpec, SpentNonces,
};
use coffer_core::id::ObjectId;
use coffer_core::keys::seal::wipe_stack;
use coffer_core::node::connection_slots::LimitKey;
use coffer_core::state::command::{Action, Refusal};
use coffer_core::state::{AcmePlan, AcmeUpdate, State};
use coffer_core::time::Timestamp;
use coffer_core::workload::{CertificateRequest, Requester};
use coffer_os::entropy;
use coffer_pki::acme::{Jws, Nonce, Problem};
use coffer_pki::pem::encode_url;
use coffer_pki::workload::{Reason, Serial, SubjectKey};
use parking_lot::Mutex;
use zeroize::Zeroizing;

use super::{CertError, SignedCertificate, retry_on_conflict};
use crate::manager::{CallError, Manager, RateLimitKind, RequestContext};

/// The length of an external account's HMAC key.
const HMAC_KEY_BYTES: usize = 32;

/// The nonces that this manager has seen, by account. They keep reads from being replayed here.
#[derive(Default)]
pub(super) struct SeenNonces(Mutex<BTreeMap<ObjectId, SpentNonces<ACCOUNT_NONCES_KEPT>>>);

impl SeenNonces {
    fn spend(&self, state: &State, account: ObjectId, nonce: Nonce) -> Result<(), Problem> {
        let mut spent = self.0.lock();
        if spent.len() > 2 * state.acme().accounts().len() {
            spent.retain(|id, _| state.acme().account(*id).is_some());
        }
        spent.entry(account).or_default().spend(nonce, state.time_history().hold.is_some())
    }
}

impl Manager {
    /// Creates an external account key. Returns its ID and its HMAC key in base64url.
    pub async fn create_acme_key(
        &self,
        context: &RequestContext,
        spec: &KeySpec,
        ttl_secs: u64,
    ) -> Result<(ObjectId, Zeroizing<String>), CertError> {
        let mut bytes = Zeroizing::new(vec![0; HMAC_KEY_BYTES]);
        entropy::fill(&mut bytes);
        // The text must not start with `-`, or clients would parse it as an option. With the top
        // bit cleared, the first base64url character is a letter.
        bytes[0] &= 0x7f;

        let create = || async {
            let state = self.workload_view().await?.state;
            let spec = match state.workload().profile(&spec.profile) {
                Ok(profile) => spec.clone().with_service_for(&profile),
                // The command reports this error, but only to an authorized caller.
                Err(_) => spec.clone(),
            };
            let (id, secret) = self.seal_workload_key(&state, &bytes);
            let permissions = self.permissions(&state, context);
            let key = ExternalKey::new(id, spec, &permissions, self.wall_time(), ttl_secs)?;
            let action = AcmeAction::CreateKey { key: Box::new(key), secret, salt: new_id() };
            self.act_for(context.clone(), Action::Acme(action)).await?;
            Ok(id)
        };

        let id = retry_on_conflict(create).await?;
        let text = Zeroizing::new(encode_url(&bytes));
        wipe_stack();
        Ok((id, text))
    }

    /// Returns a nonce that every manager accepts.
    pub async fn acme_nonce(&self) -> Result<String, CallError> {
        // Another manager may just have created the first key.
        if self.consensus.with_state(|state| state.acme().salt.is_none()) {
            self.catch_up().await?;
        }
        let random = u64::from_le_bytes(entropy::random());
        let nonce = Nonce { at_nanos: self.wall_time().nanos(), random };
        Ok(self.consensus.with_state(|state| nonce.encode(state.acme().salt())))
    }

    /// Verifies and carries out a request that a client sent to `url`.
    pub async fn acme_submit(
        &self,
        context: &RequestContext,
        url: &str,
        jws: &Jws,
    ) -> Result<AcmeReply, CertError> {
        let mut is_first = true;
        retry_on_conflict(|| self.try_acme(context, url, jws, std::mem::take(&mut is_first))).await
    }

    /// Makes one attempt at a request. Only the first spends the nonce, which a retry reuses.
    async fn try_acme(
        &self,
        context: &RequestContext,
        url: &str,
        jws: &Jws,
        is_first_attempt: bool,
    ) -> Result<AcmeReply, CertError> {
        let state = self.read().await?.state;
        let now = self.wall_time();
        let sender = state.authenticate_acme(jws, url, now)?;
        let address = context.actor.as_ref().and_then(|actor| actor.address);
        // A sender without an account gets this new ID if it is registering one.
        let account = sender.account.as_ref().map_or_else(new_id, |account| account.id);

        if let Some(existing) = &sender.account {
            if is_first_attempt {
                context.add_audit_note(&format!("ACME account {account}"));
                self.signing.nonces.spend(&state, account, sender.nonce)?;
            }
            require_source(&state, address, existing.external_key)?;
        }

        // Reads and revocations end here. Every other request becomes a step in the Raft log.
        let source = address.map_or_default(|address| address.to_string());
        let client = format!("account {account} at {source}");
        let open_key = |id| self.open_workload_key(&self.consensus.view().state, id).ok();
        let (step, binding) = match state.plan_acme(&sender, new_id(), now, open_key)? {
            AcmePlan::Reply(reply) => return Ok(reply),
            AcmePlan::Change(step) => (step, None),
            AcmePlan::Register(step, binding) => (step, Some(binding)),
            AcmePlan::Sign { order, request, key } => {
                (self.sign_order(&state, account, order, &request, &key, now)?, None)
            }
            AcmePlan::Revoke(serial, reason) => {
                let revoker = match sender.account {
                    Some(_) => client,
                    None => format!("the certificate's key at {source}"),
                };
                return self.revoke_for_client(&state, serial, reason, revoker).await;
            }
        };

        // The external key of a new account is known only now that its binding has been verified.
        if let ClientStep::Register { external_key, .. } = step {
            require_source(&state, address, external_key)?;
        }

        let change = ClientChange {
            account,
            signer: sender.key.digest(),
            nonce: sender.nonce,
            at: now,
            client,
            step,
        };

        // The reply to a registration repeats the client's binding, which is not stored.
        Ok(match (self.propose_acme(&state, change).await?, binding) {
            (AcmeReply::Account(account), Some(binding)) => AcmeReply::NewAccount(account, binding),
            (reply, _) => reply,
        })
    }

    /// Signs the certificate for an order, and returns the step that records it.
    fn sign_order(
        &self,
        state: &State,
        account: ObjectId,
        order: ObjectId,
        request: &CertificateRequest,
        key: &SubjectKey,
        planned_at: Timestamp,
    ) -> Result<ClientStep, CertError> {
        if let Requester::Acme { key, .. } = request.requester {
            self.count_acme_change(state, key, account)?;
        }
        let SignedCertificate { record, chain, .. } = self.sign_certificate(state, request, key)?;
        // `notAfter` was converted to a lifetime, which is too long if the clock has since ticked.
        if request.ttl_secs.is_some() && record.issued_secs != planned_at.secs() {
            return Err(Refusal::NumberTaken.into());
        }
        Ok(ClientStep::Finalize { order, record: Box::new(record), chain })
    }

    /// Revokes a certificate. That works only once, so the cluster need not record the nonce.
    async fn revoke_for_client(
        &self,
        state: &State,
        serial: Serial,
        reason: Reason,
        client: String,
    ) -> Result<AcmeReply, CertError> {
        // The client may have no account, so the rate limit applies to the certificate.
        let suffix = *serial.bytes().last_chunk().expect("a serial number has 20 bytes");
        let limit_key = LimitKey::Identity(ObjectId::from_entropy(suffix));
        self.charge_rate_limit(RateLimitKind::AcmeFinal, limit_key)?;

        let action = AcmeAction::Revoke(serial, reason, client);
        self.propose_with_queue_slot(state, LimitKey::AcmeClients, action).await?;
        Ok(AcmeReply::Revoked)
    }

    async fn propose_acme(
        &self,
        state: &State,
        change: ClientChange,
    ) -> Result<AcmeReply, CertError> {
        let AcmeUpdate { key, reply, .. } = state.acme_after(&change)?;
        match change.step {
            // This was counted before signing.
            ClientStep::Finalize { .. } => {}
            // A thief who uses up the account's allowance must not be able to block this.
            ClientStep::Deactivate => {
                let limit_key = LimitKey::Identity(change.account);
                self.charge_rate_limit(RateLimitKind::AcmeFinal, limit_key)?;
            }
            _ => self.count_acme_change(state, key.id, change.account)?,
        }
        let payer = LimitKey::Identity(key.creator.as_ref().map_or(key.id, |creator| creator.id));
        self.propose_with_queue_slot(state, payer, AcmeAction::Client(Box::new(change))).await?;
        Ok(reply)
    }

    /// Proposes a client's change within `payer`'s share of the proposal queue.
    async fn propose_with_queue_slot(
        &self,
        state: &State,
        payer: LimitKey,
        action: AcmeAction,
    ) -> Result<(), CallError> {
        let action = Action::Acme(action);
        let slot = self.queue_slots.take(payer, state.cost(&action)).await;
        let result = self.act(action).await;
        slot.finish();
        result.map(drop)
    }

    /// Applies the narrowest limit first, so that refused requests do not use up a wider one.
    fn count_acme_change(
        &self,
        state: &State,
        key: ObjectId,
        account: ObjectId,
    ) -> Result<(), CallError> {
        // Each attempt to register has a new ID, which must not get a bucket of its own.
        if state.acme().account(account).is_some() {
            self.charge_rate_limit(RateLimitKind::AcmeAccount, LimitKey::Identity(account))?;
        }
        self.charge_rate_limit(RateLimitKind::AcmeKey, LimitKey::Identity(key))?;
        if let Some(creator) = state.acme().key(key).and_then(|key| key.creator.as_ref()) {
            self.charge_rate_limit(RateLimitKind::AcmeCreator, LimitKey::Identity(creator.id))?;
        }
        Ok(())
    }
}

/// Checks that an external key may be used from the client's address.
fn require_source(state: &State, address: Option<IpAddr>, key: ObjectId) -> Result<(), CertError> {
    Ok(state.acme().key(key).map_or(Ok(()), |key| key.require_source(address))?)
}

fn new_id() -> ObjectId {
    ObjectId::from_entropy(entropy::random())
}
