//! Identifies the peer of an API port connection, and decides how long it may stay connected.
//! Permissions are checked separately on each call.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::access::Permissions;
use coffer_core::cluster::balancer::Source;
use coffer_core::node::connection_slots::LimitKey;
use coffer_manager::PROVIDER_TIMEOUT;
use coffer_os::error_chain::chain;
use coffer_pki::client::ClientCertificate;
use coffer_pki::public::KeyDigest;
use rustls::pki_types::CertificateDer;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::client::{Client, ClientRejection, RECHECK_INTERVAL};
use super::files::ClientTrust;
use crate::api::admission::permissions_of_key;
use crate::api::listener::Proof;
use crate::node::Daemon;

/// How long to wait for a session that was just created on another manager.
const SESSION_SYNC_TIMEOUT: Duration = Duration::from_secs(2);
/// The grace period after a session ends, so that the errors explaining why can be delivered.
const CLOSE_GRACE: Duration = Duration::from_millis(500);

/// A peer that has proved possession of a key.
pub(super) enum RemoteCaller {
    /// A client with a certificate issued by `--tls-ca`.
    Client(Box<Client>),
    Session(KeyDigest, LimitKey),
    /// An unknown key, which may only log in.
    Stranger(KeyDigest),
}

impl RemoteCaller {
    /// Identifies a peer from its certificates. Returns `None` if they cannot be parsed.
    pub(super) async fn identify(
        peer_chain: &[CertificateDer<'_>],
        from: Source,
        daemon: &Arc<Daemon>,
        trust: watch::Receiver<Option<Arc<ClientTrust>>>,
    ) -> Option<Self> {
        let key = ClientCertificate::read(peer_chain.first()?)?.key;
        if let Some(session) = Self::session(daemon, key, from.address) {
            return Some(session);
        }

        let mut client = Client::authenticate(peer_chain, trust, Arc::clone(daemon)).ok()?;

        // Another manager may have just created a session for this key, or issued its certificate
        // from the workload CA. If either is possible, catch up with the leader before deciding.
        if let Ok(manager) = daemon.manager()
            && (client.verify().is_err()
                || manager.consensus().with_state(|state| state.workload().authority.is_some()))
        {
            timeout(SESSION_SYNC_TIMEOUT, manager.consensus().read()).await.ok();
        }

        match client.verify() {
            Ok(()) => {
                let name = client.certificate.name.name();
                let serial = client.certificate.name.serial_text();
                tracing::info!(%from, name, serial, "a Docker API client connected");
                return Some(Self::Client(Box::new(client)));
            }
            // `--tls-ca` trusts these certificates, but they are not meant for clients.
            Err(
                rejection @ (ClientRejection::Server
                | ClientRejection::Node
                | ClientRejection::Workload),
            ) => {
                let reason = chain(&rejection);
                tracing::warn!(%from, reason, "a Docker API client was refused");
            }
            // Every login starts with an unknown key, so this is normal.
            Err(rejection) => {
                tracing::debug!(%from, reason = chain(&rejection), "unknown client key");
            }
        }

        // Look for a session again, because one may have arrived in the meantime.
        Some(Self::session(daemon, key, from.address).unwrap_or(Self::Stranger(key)))
    }

    fn session(daemon: &Daemon, key: KeyDigest, from: IpAddr) -> Option<Self> {
        let permissions = permissions_of(daemon, &key);
        let identity =
            permissions.identity().filter(|_| permissions.require_login_from(from).is_ok())?;
        Some(Self::Session(key, LimitKey::Identity(identity.id)))
    }

    /// Returns the peer's credential, and the key that its usage is charged to.
    pub(super) fn proof(&self, from: Source) -> (Proof, LimitKey) {
        match self {
            Self::Client(client) => {
                let ClientCertificate { name, key, .. } = &client.certificate;
                (Proof::Certificate(Arc::new(name.clone())), LimitKey::Client(*key.bytes()))
            }
            Self::Session(key, limit_key) => (Proof::Key(*key), *limit_key),
            Self::Stranger(key) => (Proof::Key(*key), from.address.into()),
        }
    }

    /// Returns the reason that a key has no valid session.
    pub(super) fn rejection_reason(daemon: &Daemon, key: &KeyDigest, from: IpAddr) -> String {
        permissions_of(daemon, key)
            .require_login_from(from)
            .err()
            .map_or_default(|refusal| refusal.text)
    }

    /// Completes when the connection must close. A peer with an unknown key has `login_timeout` to
    /// log in, and more while its login waits for an OIDC provider.
    pub(super) async fn wait_until_expired(&mut self, daemon: &Daemon, login_timeout: Duration) {
        match self {
            Self::Client(client) => {
                let reason = chain(&client.wait_for_rejection().await);
                let name = client.certificate.name.name();
                let serial = client.certificate.name.serial_text();
                tracing::info!(name, serial, reason, "a Docker API connection was closed");
            }
            Self::Session(key, _) => {
                while permissions_of(daemon, key).require_login().is_ok() {
                    sleep(RECHECK_INTERVAL).await;
                }
                sleep(CLOSE_GRACE).await;
            }
            Self::Stranger(key) => {
                sleep(login_timeout).await;
                wait_for_provider(daemon, key).await;
            }
        }
    }
}

/// Waits while a key's login is calling an OIDC provider, and then for its response to be
/// delivered.
async fn wait_for_provider(daemon: &Daemon, key: &KeyDigest) {
    let deadline = Instant::now() + PROVIDER_TIMEOUT;
    let mut grace = Duration::ZERO;
    while daemon.manager().is_ok_and(|manager| manager.is_calling_provider(key))
        && Instant::now() < deadline
    {
        sleep(CLOSE_GRACE).await;
        grace = CLOSE_GRACE;
    }
    sleep(grace).await;
}

fn permissions_of(daemon: &Daemon, key: &KeyDigest) -> Permissions {
    daemon.manager().map_or_default(|manager| permissions_of_key(&manager, key))
}
