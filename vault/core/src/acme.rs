//! ACME (RFC 8555) without challenges. An external account key says which names its accounts may
//! get, so every order is ready as soon as it is created.
//!
//! A manager verifies a client's signature and proposes a [`ClientChange`]. Everything else is
//! checked both before the proposal and when it is applied.

mod key;
pub mod limits;
mod store;

use std::collections::BTreeSet;
use std::sync::Arc;

use coffer_pki::acme::{AccountKey, NewOrder, Nonce};
use coffer_pki::public::KeyDigest;
use coffer_pki::workload::{Reason, Serial};

use crate::id::ObjectId;
use crate::keys::seal::Sealed;
use crate::time::Timestamp;
use crate::workload::Record;
pub use key::{Creator, ExternalKey, KeyBlock, KeyOrigin, KeySpec, KeyStatus};
pub use store::{Acme, SpentNonces};

/// A change to external account keys, accounts or orders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AcmeAction {
    /// Creates a key. Only the first key's `salt` is used; see [`Acme::salt`].
    CreateKey {
        key: Box<ExternalKey>,
        secret: Sealed,
        salt: ObjectId,
    },
    RemoveKey(ObjectId),
    /// Lets the accounts of a revoked or restored key work again.
    ResumeKey(ObjectId),
    Client(Box<ClientChange>),
    /// Revokes a certificate for a client. The string describes the client in the audit log.
    Revoke(Serial, Reason, String),
}

/// A change that a client has signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientChange {
    pub account: ObjectId,
    /// The key that signed the request. It must still be the account's when the change is applied.
    pub signer: KeyDigest,
    pub nonce: Nonce,
    /// The manager's wall clock. The cluster's clock never goes back, so one wrong reading of it
    /// would expire every account.
    pub at: Timestamp,
    /// The account and address for the audit log.
    pub client: String,
    pub step: ClientStep,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientStep {
    Register { external_key: ObjectId, key: AccountKey, contacts: Vec<String> },
    SetContacts(Vec<String>),
    Deactivate,
    ChangeKey(AccountKey),
    Order(ObjectId, NewOrder),
    DeactivateAuthorization(ObjectId, u8),
    Finalize { order: ObjectId, record: Box<Record>, chain: String },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    pub id: ObjectId,
    pub external_key: ObjectId,
    pub key: AccountKey,
    pub contacts: Vec<String>,
    pub is_deactivated: bool,
    /// When the account expires. Each new certificate extends this time.
    pub expiry_secs: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Order {
    pub id: ObjectId,
    pub account: ObjectId,
    pub contents: NewOrder,
    pub expiry_secs: u64,
    /// The positions of the identifiers whose authorizations the client has deactivated.
    pub deactivated: BTreeSet<u8>,
    /// The certificate and its chain, once the order is finalized.
    pub chain: Option<String>,
}

impl Order {
    pub fn is_ready(&self) -> bool {
        self.chain.is_none() && self.deactivated.is_empty()
    }

    pub fn status(&self) -> &'static str {
        match self.chain {
            Some(_) => "valid",
            None if self.is_ready() => "ready",
            None => "invalid",
        }
    }
}

/// The response to a successful request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AcmeReply {
    /// A new account, and the binding that created it in compact serialization.
    NewAccount(Arc<Account>, String),
    Account(Arc<Account>),
    Orders(Vec<ObjectId>),
    NewOrder(Arc<Order>),
    Order(Arc<Order>),
    Authorization(Arc<Order>, u8),
    Chain(String),
    Revoked,
}
