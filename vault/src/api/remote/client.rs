//! One client of Docker's API over TLS, and how long it may stay: as long as the files that are there now let it in, and none
//! of its certificates has ended.

use std::sync::Arc;
use std::time::Duration;

use coffer_manager::meters::Meters;
use coffer_os::clock;
use coffer_pki::client::ClientCertificate;
use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::sync::watch;
use tokio::time::timeout;

use super::files::Present;

/// Between two looks at the files, and at the time.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Why a client is not let in, or not any more.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refused {
    #[error("it showed no certificate that reads")]
    Unreadable,
    #[error("--tls-ca lets nobody in")]
    Closed,
    #[error("--tls-ca does not let its certificate in")]
    Certificate(#[source] rustls::Error),
    #[error("a manager serves with its key, and that is no client's")]
    Server,
    #[error("its certificate is a node's, and no client's")]
    Node,
    #[error("this daemon ends")]
    Ending,
}

/// A client that proved its key.
pub(super) struct Client {
    chain: Vec<CertificateDer<'static>>,
    pub(super) certificate: ClientCertificate,
    present: watch::Receiver<Option<Arc<Present>>>,
    meters: Arc<Meters>,
    /// Until then nothing ends of what it showed.
    good_until_secs: u64,
}

impl Client {
    pub(super) fn of(
        chain: &[CertificateDer<'_>],
        present: watch::Receiver<Option<Arc<Present>>>,
        meters: Arc<Meters>,
    ) -> Result<Self, Refused> {
        let chain: Vec<_> = chain.iter().map(|one| one.clone().into_owned()).collect();
        let certificate = chain.first().and_then(|own| ClientCertificate::read(own));
        let certificate = certificate.ok_or(Refused::Unreadable)?;
        Ok(Self { chain, certificate, present, meters, good_until_secs: 0 })
    }

    /// Judges it by the files that are there now, if these or the time may say something new.
    pub(super) fn judge(&mut self) -> Result<(), Refused> {
        let now_secs = clock::now().secs();
        // First: anybody can show a certificate, and none but the CA's are worth a warning.
        if now_secs > self.good_until_secs {
            let present = self.present.borrow_and_update().clone().ok_or(Refused::Closed)?;
            let (own, others) = self.chain.split_first().ok_or(Refused::Unreadable)?;
            let now = UnixTime::since_unix_epoch(Duration::from_secs(now_secs));
            let judged = present.verifier.verify_client_cert(own, others, now);
            judged.map_err(Refused::Certificate)?;
            self.good_until_secs = self.next_end_secs(now_secs);
        }
        let certificate = &self.certificate;
        if self.meters.clients.is_servers(&certificate.key) {
            return Err(Refused::Server);
        }
        // Those of a swarm have both purposes: its root in --tls-ca would let every worker in.
        if certificate.is_of_node {
            return Err(Refused::Node);
        }
        if !certificate.has_purpose {
            self.meters.clients.came_without_purpose(&certificate.holder);
        }
        Ok(())
    }

    fn next_end_secs(&self, now_secs: u64) -> u64 {
        let read = self.chain.iter().filter_map(|one| ClientCertificate::read(one));
        let ends = read.map(|one| one.not_after_secs).filter(|end| *end >= now_secs);
        ends.min().unwrap_or(now_secs)
    }

    /// Done once it may not stay any longer.
    pub(super) async fn refused(&mut self) -> Refused {
        loop {
            if let Err(refused) = self.judge() {
                return refused;
            }
            match timeout(LOOK_EVERY, self.present.changed()).await {
                Ok(Ok(())) => self.good_until_secs = 0,
                Ok(Err(_)) => return Refused::Ending,
                Err(_) => {}
            }
        }
    }
}
