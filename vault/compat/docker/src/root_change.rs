//! What an update of the swarm may change about its root: a rotation, or who signs.

use std::time::Duration;

use coffer_proto::v1;
use coffer_service_spec::given::Given;
use tokio::time::timeout;

use crate::Backend;
use crate::calls::{self, ask};
use crate::refused::Refused;
use crate::swarm_settings::refuse;

/// How long a rotation waits for the end of the one before it: longer than that one waits for a node that is silent, and
/// less than the minute that Docker's library for Python waits for an answer.
const PATIENCE: Duration = Duration::from_secs(45);

pub(crate) enum RootChange {
    Rotate(v1::RotateRootRequest),
    SignBy(v1::SignByRequest),
}

impl RootChange {
    /// A rotation is asked for where a client changed the count of them, or brought a root of its own.
    pub(crate) fn of(
        given: Given<'_>,
        settings: &v1::SwarmSettings,
        root: &v1::RootStatusResponse,
    ) -> Result<Option<Self>, Refused> {
        let (certificate, key) = (given.text("SigningCACert")?, given.text("SigningCAKey")?);
        let is_brought = !certificate.is_empty() || !key.is_empty();
        let signer = if is_brought { &certificate } else { &root.certificate };
        let external = external_cas(given, signer)?;
        if !is_brought && settings.force_rotate.is_none() {
            let is_other = external != root.external;
            return Ok(is_other.then_some(Self::SignBy(v1::SignByRequest { external })));
        }
        // Clients send back who signs by the old root. That says nothing of a new one whose key is here.
        let is_of_old_root = external == root.external && (!is_brought || !key.is_empty());
        Ok(Some(Self::Rotate(v1::RotateRootRequest {
            certificate,
            key: key.into_bytes(),
            lifetime_secs: settings.cert_expiry_secs,
            external: if is_of_old_root { Vec::new() } else { external },
            ..v1::RotateRootRequest::default()
        })))
    }

    pub(crate) async fn ask(self, backend: &Backend) -> Result<(), Refused> {
        match self {
            Self::Rotate(request) => rotate(backend, request).await,
            Self::SignBy(request) => {
                ask(calls::roots(&backend.calls).sign_by(request)).await.map(drop)
            }
        }
    }
}

/// Docker drops a rotation that goes on for the new one. Here nodes may have certificates of its root already, and trust two
/// roots at most: so it comes to its end first.
async fn rotate(backend: &Backend, request: v1::RotateRootRequest) -> Result<(), Refused> {
    let mut roots = calls::roots(&backend.calls);
    let running = coffer_core::cluster::root::RootRefusal::Running.to_string();
    match ask(roots.rotate(request.clone())).await {
        Err(refused) if refused.message.ends_with(&running) => {}
        begun => return begun.map(drop),
    }
    let mut changes = ask(roots.watch(v1::RootStatusRequest {})).await?;
    let ended = async {
        while let Ok(Some(v1::RootStatusResponse { rotation: Some(_), .. })) =
            changes.message().await
        {}
    };
    // If it still goes on, the manager's refusal says what to do.
    timeout(PATIENCE, ended).await.ok();
    ask(roots.rotate(request)).await.map(drop)
}

/// The addresses of external CAs, which have to sign by this root.
fn external_cas(given: Given<'_>, root: &str) -> Result<Vec<String>, Refused> {
    let refused = |field, instead| Err(refuse(Some("--external-ca"), field, instead));
    let url = |one: Given<'_>| {
        if !["", "cfssl"].contains(&one.text("Protocol")?.as_str()) {
            return refused("ExternalCAs.Protocol", "cfssl is the one protocol");
        }
        if one.only(&["Protocol", "URL", "CACert"]).is_err() {
            return refused("ExternalCAs.Options", "name protocol, url and cacert alone");
        }
        if !["", root.trim()].contains(&one.text("CACert")?.trim()) {
            let instead = "it names another root; change to that with 'docker swarm ca --rotate --ca-cert FILE'";
            return refused("ExternalCAs.CACert", instead);
        }
        Ok(one.text("URL")?)
    };
    given.objects("ExternalCAs")?.into_iter().map(url).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_external_ca_of_the_old_root_is_not_one_of_the_new() {
        let external = vec!["https://ca/".to_owned()];
        let root = v1::RootStatusResponse { external, ..v1::RootStatusResponse::default() };
        let shown = json!([{ "Protocol": "cfssl", "URL": "https://ca/" }]);
        for (certificate, key, force_rotate, expected) in [
            ("", "", None, None),
            ("", "", Some(1), Some(0)),
            ("root", "key", None, Some(0)),
            ("root", "", None, Some(1)),
        ] {
            let given =
                json!({ "ExternalCAs": shown, "SigningCACert": certificate, "SigningCAKey": key });
            let settings = v1::SwarmSettings { force_rotate, ..v1::SwarmSettings::default() };
            let change = RootChange::of(Given::of(&given).unwrap(), &settings, &root).unwrap();
            let asked = change.map(|change| match change {
                RootChange::Rotate(request) => request.external.len(),
                RootChange::SignBy(_) => unreachable!("they are the same"),
            });
            assert_eq!(asked, expected, "{given}");
        }
    }
}
