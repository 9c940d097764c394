//! Authenticates a client's request, and decides what a manager must do for it.

use std::collections::BTreeSet;
use std::sync::Arc;

use coffer_pki::acme::{AccountKey, Binding, Jws, Nonce, Operation, Problem, ProblemKind, Sender};
use coffer_pki::workload::{Csr, CsrError, Reason, Serial, SubjectKey, Summary};

use super::changes::no_account;
use crate::acme::{Account, AcmeReply, ClientStep, Order};
use crate::id::ObjectId;
use crate::keys::seal::{Plaintext, wipe_stack};
use crate::state::State;
use crate::time::Timestamp;
use crate::workload::{CertificateRequest, Requester};

/// The sender of a request whose signature, URL and nonce have been verified.
pub struct AcmeSender<'a> {
    /// The account that has the key, if any.
    pub account: Option<Arc<Account>>,
    pub key: AccountKey,
    pub nonce: Nonce,
    jws: &'a Jws,
    payload: &'a [u8],
}

/// The work that a request needs.
pub enum AcmePlan {
    Reply(AcmeReply),
    Change(ClientStep),
    /// A registration, with the verified binding in compact serialization.
    Register(ClientStep, String),
    Sign {
        order: ObjectId,
        request: Box<CertificateRequest>,
        key: SubjectKey,
    },
    Revoke(Serial, Reason),
}

impl State {
    /// Verifies a request that was sent to `url`. The caller must spend the nonce.
    pub fn authenticate_acme<'a>(
        &self,
        jws: &'a Jws,
        url: &str,
        now: Timestamp,
    ) -> Result<AcmeSender<'a>, Problem> {
        let is_unexpired = |account: &&Arc<Account>| now.secs() < account.expiry_secs;
        let (account, key) = match &jws.sender {
            Sender::Key(key) => (self.acme.account_by_key(key.digest()).filter(is_unexpired), key),
            Sender::Account(id) => {
                let account = ObjectId::parse(id).ok().and_then(|id| self.acme.account(id));
                (account, &account.filter(is_unexpired).ok_or_else(no_account)?.key)
            }
        };
        let payload = jws.verify(key, url)?;
        let nonce =
            jws.nonce.as_ref().and_then(|text| Nonce::parse(text, self.acme.salt(), now.nanos()));
        let nonce = nonce.ok_or_else(Problem::bad_nonce)?;
        Ok(AcmeSender { account: account.cloned(), key: key.clone(), nonce, jws, payload })
    }

    /// Plans a request. `new_id` is the ID for a new order, and `open` decrypts an HMAC key.
    pub fn plan_acme(
        &self,
        sender: &AcmeSender<'_>,
        new_id: ObjectId,
        now: Timestamp,
        open: impl FnOnce(ObjectId) -> Option<Plaintext>,
    ) -> Result<AcmePlan, Problem> {
        let operation = Operation::parse(&sender.jws.url, sender.payload)?;
        match (&sender.jws.sender, &sender.account, operation) {
            (Sender::Account(_), Some(account), operation) => {
                self.acme_key_of(account, now)?;
                self.plan_for_account(account, operation, new_id, now)
            }
            (_, Some(account), Operation::NewAccount { .. }) => {
                self.acme_key_of(account, now)?;
                Ok(AcmePlan::Reply(AcmeReply::Account(Arc::clone(account))))
            }
            (_, None, Operation::NewAccount { is_lookup: true, .. }) => Err(no_account()),
            (_, None, Operation::NewAccount { contacts, binding, .. }) => {
                self.plan_registration(sender, contacts, binding, open)
            }
            (_, _, Operation::Revoke { certificate, reason }) => {
                self.plan_revocation(&certificate, reason, &sender.key, None)
            }
            _ => Err(ProblemKind::Malformed.with_detail("this request must be signed with 'kid'")),
        }
    }

    fn plan_registration(
        &self,
        sender: &AcmeSender<'_>,
        contacts: Vec<String>,
        binding: Option<Binding>,
        decrypt: impl FnOnce(ObjectId) -> Option<Plaintext>,
    ) -> Result<AcmePlan, Problem> {
        let binding = binding.ok_or_else(|| {
            ProblemKind::ExternalAccountRequired
                .with_detail("pass the key ID and the HMAC key from 'coffer cert acme create'")
        })?;
        // Look up the ID first, so that a client cannot make the manager decrypt a CA's key.
        let id = ObjectId::parse(&binding.key_id).ok().filter(|id| self.acme.key(*id).is_some());
        let is_bound =
            |secret: Plaintext| binding.binds(secret.expose(), &sender.key, &sender.jws.url);
        let id = id.filter(|id| decrypt(*id).is_some_and(is_bound));
        wipe_stack();
        let external_key = id.ok_or_else(Problem::bad_binding)?;
        let step = ClientStep::Register { external_key, key: sender.key.clone(), contacts };
        Ok(AcmePlan::Register(step, binding.to_compact()))
    }

    /// Plans a request that an existing account has signed with its ID (`kid`). If the request
    /// creates an order, the order gets `new_id`.
    fn plan_for_account(
        &self,
        account: &Arc<Account>,
        operation: Operation<'_>,
        new_id: ObjectId,
        now: Timestamp,
    ) -> Result<AcmePlan, Problem> {
        use AcmePlan::{Change, Reply};

        let find_order = |id| {
            let id = ObjectId::parse(id).map_err(|_| Problem::not_found())?;
            self.acme.order(account.id, id, now.secs())
        };

        Ok(match operation {
            Operation::NewAccount { .. } => {
                return Err(ProblemKind::Malformed.with_detail("this request must contain 'jwk'"));
            }
            // Do not reveal whether another account exists.
            Operation::Account { id, .. } | Operation::Orders { account: id }
                if id != account.id.as_str() =>
            {
                return Err(Problem::not_found());
            }
            Operation::Account { deactivates: true, .. } => Change(ClientStep::Deactivate),
            Operation::Account { contacts: Some(contacts), .. } => {
                Change(ClientStep::SetContacts(contacts))
            }
            Operation::Account { .. } => Reply(AcmeReply::Account(Arc::clone(account))),
            Operation::ChangeKey { account: id, old, new } => {
                if id != account.id.as_str() || old != account.key {
                    let detail = "'account' and 'oldKey' must be those of the outer signature";
                    return Err(ProblemKind::Malformed.with_detail(detail));
                }
                Change(ClientStep::ChangeKey(new))
            }
            Operation::Orders { .. } => {
                let orders =
                    self.acme.orders_of(account.id).filter(|order| now.secs() < order.expiry_secs);
                Reply(AcmeReply::Orders(orders.map(|order| order.id).collect()))
            }
            Operation::NewOrder(contents) => Change(ClientStep::Order(new_id, contents)),
            Operation::Order(id) => Reply(AcmeReply::Order(find_order(id)?)),
            Operation::Authorization { order, position, deactivates } => {
                let order = find_order(order)?;
                if usize::from(position) >= order.contents.identifiers.len() {
                    return Err(Problem::not_found());
                }
                if deactivates {
                    Change(ClientStep::DeactivateAuthorization(order.id, position))
                } else {
                    Reply(AcmeReply::Authorization(order, position))
                }
            }
            Operation::Finalize { order, csr } => {
                self.plan_signing(account, &*find_order(order)?, &csr, now)?
            }
            Operation::Certificate { order } => {
                let chain = find_order(order)?.chain.clone().ok_or_else(Problem::not_found)?;
                Reply(AcmeReply::Chain(chain))
            }
            Operation::Revoke { certificate, reason } => {
                let requester = Requester::Acme { key: account.external_key, account: account.id };
                self.plan_revocation(&certificate, reason, &account.key, Some(&requester))?
            }
        })
    }

    fn plan_signing(
        &self,
        account: &Account,
        order: &Order,
        csr: &[u8],
        now: Timestamp,
    ) -> Result<AcmePlan, Problem> {
        let request = self.final_request(account, order, now)?;
        let invalid = |error: CsrError| ProblemKind::BadCsr.with_detail(error.to_string());
        let csr = Csr::parse(csr).map_err(invalid)?;
        if BTreeSet::from_iter(&csr.names().map_err(invalid)?)
            != BTreeSet::from_iter(&request.names)
        {
            return Err(
                ProblemKind::BadCsr.with_detail("the CSR must have exactly the order's names")
            );
        }
        if self.acme.account_by_key(csr.key.digest()).is_some() {
            return Err(
                ProblemKind::BadCsr.with_detail("a certificate cannot use an account's key")
            );
        }
        Ok(AcmePlan::Sign { order: order.id, request: Box::new(request), key: csr.key })
    }

    /// Plans a revocation. The submitted certificate may be forged, so only its record is trusted.
    fn plan_revocation(
        &self,
        certificate: &[u8],
        reason: Reason,
        signer: &AccountKey,
        requester: Option<&Requester>,
    ) -> Result<AcmePlan, Problem> {
        let record =
            Summary::from_der(certificate).and_then(|summary| self.acme_record(summary.serial?));
        match record.filter(|record| record.key == signer.digest() || requester == Some(&record.request.requester)) {
            None => Err(ProblemKind::Unauthorized.with_detail(
                "sign with the account that ordered this certificate or with the certificate's key, or use: coffer cert revoke",
            )),
            Some(record) if record.revoked.is_some() => {
                Err(ProblemKind::AlreadyRevoked.with_detail("this certificate is already revoked"))
            }
            Some(record) => Ok(AcmePlan::Revoke(record.serial, reason)),
        }
    }
}
