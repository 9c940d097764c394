//! Who is at the other end of a connection to `--api-addr`, and how long they may stay. What they may do is judged with each call.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use coffer_core::access::Rights;
use coffer_core::node::connection_slots::LimitKey;
use coffer_os::error_chain::chain;
use coffer_pki::client::ClientCertificate;
use coffer_pki::public::KeyDigest;
use rustls::pki_types::CertificateDer;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::client::{Client, LOOK_EVERY, Refused};
use super::files::Present;
use crate::api::listener::Proof;
use crate::node::Daemon;

/// A session that was just made on another manager is waited for so long.
const NEWS_PATIENCE: Duration = Duration::from_secs(2);
/// For the last answers of a session that has ended: they say why.
const LAST_WORDS: Duration = Duration::from_millis(500);

/// Somebody who proved a key.
pub(super) enum Visitor {
    /// With a certificate of `--tls-ca`.
    Client(Box<Client>),
    Session(KeyDigest, LimitKey),
    /// May log in, and nothing else.
    Stranger(KeyDigest),
}

impl Visitor {
    /// By the certificates that it showed; nothing if they do not read.
    pub(super) async fn of(
        shown: &[CertificateDer<'_>],
        from: SocketAddr,
        daemon: &Daemon,
        present: watch::Receiver<Option<Arc<Present>>>,
    ) -> Option<Self> {
        let key = ClientCertificate::read(shown.first()?)?.key;
        if let Some(session) = Self::session(daemon, key, from.ip()) {
            return Some(session);
        }
        let mut client = Client::of(shown, present, Arc::clone(daemon.meters())).ok()?;
        match client.judge() {
            Ok(()) => {
                let holder = &client.certificate.holder;
                let (name, serial) = (holder.name(), holder.serial_text());
                tracing::info!(%from, name, serial, "a client of Docker's API connected");
                return Some(Self::Client(Box::new(client)));
            }
            Err(refused @ (Refused::Server | Refused::Node)) => {
                tracing::warn!(%from, reason = chain(&refused), "a client of Docker's API was refused");
            }
            // So is every login.
            Err(refused) => tracing::debug!(%from, reason = chain(&refused), "a key is not known"),
        }
        if let Ok(manager) = daemon.manager() {
            timeout(NEWS_PATIENCE, manager.consensus().read()).await.ok();
        }
        Some(Self::session(daemon, key, from.ip()).unwrap_or(Self::Stranger(key)))
    }

    fn session(daemon: &Daemon, key: KeyDigest, from: IpAddr) -> Option<Self> {
        let rights = rights_of(daemon, &key);
        let identity = rights.identity().filter(|_| rights.require_login_from(from).is_ok())?;
        Some(Self::Session(key, LimitKey::Identity(identity.id)))
    }

    /// What it proved, and whom it is counted for.
    pub(super) fn proof(&self, from: SocketAddr) -> (Proof, LimitKey) {
        match self {
            Self::Client(client) => {
                let ClientCertificate { holder, key, .. } = &client.certificate;
                (Proof::Certificate(Arc::new(holder.clone())), LimitKey::Client(*key.bytes()))
            }
            Self::Session(key, counted_for) => (Proof::Key(*key), *counted_for),
            Self::Stranger(key) => (Proof::Key(*key), from.ip().into()),
        }
    }

    /// Why a key is no session.
    pub(super) fn why_unknown(daemon: &Daemon, key: &KeyDigest, from: IpAddr) -> String {
        rights_of(daemon, key)
            .require_login_from(from)
            .err()
            .map_or_else(String::new, |refused| refused.text)
    }

    /// Done once it may not stay any longer. A stranger has `patience`.
    pub(super) async fn ended(&mut self, daemon: &Daemon, patience: Duration) {
        match self {
            Self::Client(client) => {
                let reason = chain(&client.refused().await);
                let holder = &client.certificate.holder;
                let (name, serial) = (holder.name(), holder.serial_text());
                tracing::info!(name, serial, reason, "a connection of Docker's API was closed");
            }
            Self::Session(key, _) => {
                while rights_of(daemon, key).require_login().is_ok() {
                    sleep(LOOK_EVERY).await;
                }
                sleep(LAST_WORDS).await;
            }
            Self::Stranger(_) => sleep(patience).await,
        }
    }
}

fn rights_of(daemon: &Daemon, key: &KeyDigest) -> Rights {
    let Ok(manager) = daemon.manager() else { return Rights::default() };
    let now = manager.now();
    manager.consensus().with_state(|state| state.policy().rights_of_key(key, now))
}
