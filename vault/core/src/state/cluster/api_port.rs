//! The rules for the secrets that hold the API port's certificate and key.

use crate::access::{Kind, RequiredPermission, Verb};
use crate::cluster::api_port::ApiCertificate;
use crate::id::ObjectId;
use crate::secret::{Class, Secret};
use crate::state::command::Refusal;
use crate::state::{State, invalid};

impl State {
    /// Returns a log index that increases whenever the API port's settings or secrets change.
    pub fn api_revision(&self) -> u64 {
        let secrets = self.api_secrets().filter_map(|id| self.secrets().get(id));
        let settings = self.cluster().map_or(0, |cluster| cluster.meta.version_index);
        secrets.map(|secret| secret.meta.version_index).fold(settings, u64::max)
    }

    fn api_secrets(&self) -> impl Iterator<Item = ObjectId> {
        let secrets = self.cluster().and_then(|cluster| cluster.settings.api.certificate.secrets());
        secrets.into_iter().flatten()
    }

    /// Returns the extra permission that is required to change one of the API port's secrets. A
    /// caller who replaces the pair decides which CA clients are told to trust, or can lock them
    /// all out. The same goes for an OIDC provider's client secret, without which no one can log
    /// in.
    pub(in crate::state) fn need_for_api_secret(&self, id: ObjectId) -> Option<RequiredPermission> {
        let purpose = if self.api_secrets().any(|api_secret| api_secret == id) {
            "change the API port's certificate or key: that needs root or an admin over '*'"
        } else {
            self.issuer_using(id)?;
            "change an OIDC provider's client secret: that needs root or an admin over '*'"
        };
        Some(RequiredPermission::on_all(Verb::Write, Kind::Cluster).with_action(purpose))
    }

    /// Rejects the removal of a secret that the API port or an issuer uses.
    pub(in crate::state) fn refuse_api_secret(&self, secret: &Secret) -> Result<(), Refusal> {
        if self.api_secrets().all(|api_secret| api_secret != secret.id) {
            return self.refuse_client_secret(secret);
        }
        Err(invalid(format!(
            "secret '{}' is in use by the API port. First run: coffer cluster update --api-cert none",
            secret.name
        )))
    }

    /// Rejects a certificate whose secrets were removed after they were looked up.
    pub(in crate::state) fn require_api_secrets(
        &self,
        certificate: ApiCertificate,
    ) -> Result<(), Refusal> {
        let mut ids = certificate.secrets().into_iter().flatten();
        ids.try_for_each(|id| {
            let secret = self.values(Class::Secret).get(id)?;
            self.refuse_deleted(secret, secret.current(), self.clock)
        })
    }
}
