//! Handles operator requests for root CA rotation, and performs a rotation's final step.

use coffer_core::cluster::root::{BeginRotation, EXTERNAL_MAX, RootRefusal, RotationStep};
use coffer_core::cluster::{Cluster, Signer};
use coffer_core::keys::seal::{Kind, Plaintext, Sealed};
use coffer_core::limits::{CERTIFICATE_LIFETIME_SECS_MAX, ROOT_GRACE_SECS};
use coffer_core::state::command::{Action, ClusterAction, NodeAction, Refusal};
use coffer_os::entropy;
use coffer_pki::cross::{CrossError, CrossPlan, cross_sign};
use coffer_pki::external::{RequestedIdentity, build_cross_sign_request};
use coffer_pki::import::{ImportError, ImportRequest, import};
use coffer_pki::key::{KeyDocument, KeyError, SigningKey};
use coffer_pki::leaf::{LIFETIME_MIN_SECS, Role};
use coffer_pki::root::{RootPlan, issue_printable_root, issue_root};
use coffer_pki::rotation::{Generation, Options, Phase, RotationMode, RotationOutcome};
use coffer_pki::token::TokenSecret;
use coffer_pki::url::{HttpsUrl, UrlError};
use coffer_raft::View;
use zeroize::Zeroizing;

use super::admission::IssueError;
use super::external_ca::{self, ExternalError};
use super::init::create_csr;
use super::{CallError, Changed, Manager, RequestContext, SEAL_ATTEMPTS, ValueError};

/// The options for a root CA rotation.
#[derive(Default)]
pub struct RootRotationOptions {
    /// An operator-supplied root. If `None`, a new one is generated.
    pub supplied: Option<SuppliedRoot>,
    /// The external CAs that sign with the supplied root. Empty if the managers sign.
    pub external: Vec<HttpsUrl>,
    /// The new certificate lifetime, if it changes.
    pub lifetime_secs: Option<u64>,
    /// Whether the rotation must also wait for nodes that are down.
    pub is_for_all: bool,
    /// Whether the old key has been compromised.
    pub is_compromised: bool,
}

/// An operator-supplied root CA, in PEM.
pub struct SuppliedRoot {
    pub certificate: String,
    /// The root's private key, or `None` if only an external CA has it.
    pub key: Option<Zeroizing<String>>,
}

/// An error for an inconsistent set of root CA options. Messages match Swarm's where Swarm has an
/// equivalent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SuppliedRootError {
    #[error("too many external CAs: {0}, the limit is {EXTERNAL_MAX}")]
    TooManyCas(usize),
    #[error(transparent)]
    Url(#[from] UrlError),
    #[error("rotating to an external CA requires the external CA's certificate")]
    NoCertificate,
    #[error("if a signing CA key is provided, the signing CA cert must also be provided")]
    KeyWithoutCertificate,
    #[error(
        "a CA certificate without its key needs an external CA: provide either the key or an external CA"
    )]
    CertificateWithoutKey,
}

impl SuppliedRoot {
    /// Checks that a root comes with its key or an external CA. Returns `None` if no root was
    /// supplied.
    pub fn parse(
        certificate: String,
        key: Zeroizing<String>,
        is_external: bool,
    ) -> Result<Option<Self>, SuppliedRootError> {
        match (certificate.is_empty(), key.is_empty()) {
            (true, true) if is_external => Err(SuppliedRootError::NoCertificate),
            (true, true) => Ok(None),
            (true, false) => Err(SuppliedRootError::KeyWithoutCertificate),
            (false, false) => Ok(Some(Self { certificate, key: Some(key) })),
            (false, true) if is_external => Ok(Some(Self { certificate, key: None })),
            (false, true) => Err(SuppliedRootError::CertificateWithoutKey),
        }
    }
}

/// Parses the URLs of external CAs, which are tried in this order.
pub fn parse_external_cas(urls: &[String]) -> Result<Vec<HttpsUrl>, SuppliedRootError> {
    if urls.len() > EXTERNAL_MAX {
        return Err(SuppliedRootError::TooManyCas(urls.len()));
    }
    Ok(urls.iter().map(|url| HttpsUrl::parse(url)).collect::<Result<_, _>>()?)
}

/// An error from starting or finishing a rotation.
#[derive(Debug, thiserror::Error)]
pub enum RootError {
    #[error(
        "invalid certificate lifetime of {asked_secs} s: expected {LIFETIME_MIN_SECS} s to {CERTIFICATE_LIFETIME_SECS_MAX} s"
    )]
    Lifetime { asked_secs: u64 },
    #[error(transparent)]
    Import(#[from] ImportError),
    /// Swarm's message, followed by the cause.
    #[error("unable to generate a cross-signed certificate for root rotation: {0}")]
    Cross(#[from] CrossError),
    #[error("cannot parse the root key")]
    Key(#[from] KeyError),
    #[error(transparent)]
    Root(#[from] coffer_pki::root::RootError),
    #[error(transparent)]
    External(#[from] ExternalError),
    #[error(transparent)]
    Issue(#[from] IssueError),
    #[error(transparent)]
    Value(#[from] ValueError),
    #[error(transparent)]
    Call(#[from] CallError),
}

impl From<Refusal> for RootError {
    fn from(refusal: Refusal) -> Self {
        Self::Call(refusal.into())
    }
}

/// A new root CA that has not been added to the cluster state yet.
struct NewRoot {
    certificate: String,
    key: Option<KeyDocument>,
}

/// The certificates that connect the old and the new root, in PEM. Either may be empty.
#[derive(Default)]
struct CrossCertificates {
    /// The new root, signed by the old one.
    link: String,
    /// The old root, signed by the new one.
    back_link: String,
}

impl Manager {
    /// Asks a node to rotate its key and certificate. Returns once the request is committed; the
    /// node has a new certificate when `State::should_renew` is false for it again.
    pub async fn request_renewal(
        &self,
        context: RequestContext,
        reference: &str,
    ) -> Result<Changed, CallError> {
        let id = self.read().await?.state.find_node(reference)?.id;
        self.act_for(context, Action::Node(NodeAction::RequestRenewal(id))).await
    }

    /// Starts a root rotation and returns its ID. The leader performs the remaining steps.
    pub async fn rotate_root(
        &self,
        context: RequestContext,
        options: &RootRotationOptions,
    ) -> Result<u64, RootError> {
        self.check_settings(options).await?;

        let mut tries_left = SEAL_ATTEMPTS;
        loop {
            let begin = self.plan_root(&self.read().await?, options).await?;
            let id = begin.id;
            let step = RotationStep::Begin(Box::new(begin));

            tries_left -= 1;
            match self.act_for(context.clone(), Action::Cluster(ClusterAction::Root(step))).await {
                Err(CallError::Refused(
                    Refusal::OldKey | Refusal::Root(RootRefusal::OutOfStep),
                )) if tries_left > 0 => {}
                Err(error) => return Err(error.into()),
                Ok(_) => return Ok(id),
            }
        }
    }

    /// Checks whether `rotate_root` would currently accept this request, without changing anything.
    pub async fn check_rotation(&self, options: &RootRotationOptions) -> Result<(), RootError> {
        self.check_settings(options).await?;
        self.plan_root(&self.read().await?, options).await.map(drop)
    }

    async fn check_settings(&self, options: &RootRotationOptions) -> Result<(), RootError> {
        let lifetimes = LIFETIME_MIN_SECS..=CERTIFICATE_LIFETIME_SECS_MAX;
        if let Some(requested_secs) = options.lifetime_secs.filter(|secs| !lifetimes.contains(secs))
        {
            return Err(RootError::Lifetime { asked_secs: requested_secs });
        }
        if let Some(supplied) = options.supplied.as_ref().filter(|_| !options.external.is_empty()) {
            self.try_external(&supplied.certificate, &options.external).await?;
        }
        Ok(())
    }

    /// Prepares the first step of a rotation, with the new root and its sealed key.
    async fn plan_root(
        &self,
        view: &View,
        options: &RootRotationOptions,
    ) -> Result<BeginRotation, RootError> {
        let cluster = view.state.cluster().ok_or(Refusal::NoCluster)?;
        let roots = &cluster.roots;
        if roots.change.is_some() {
            return Err(Refusal::from(RootRefusal::Running).into());
        }

        let next = roots.last_used.0.checked_add(1);
        let generation = Generation(next.ok_or_else(|| Refusal::from(RootRefusal::Exhausted))?);
        let new = new_root(cluster, generation, options, self.wall_time().secs())?;

        // A compromised key must neither vouch for the new root nor be vouched for by it.
        let mut cross = CrossCertificates::default();
        if !options.is_compromised {
            cross = self.cross_sign(cluster, &new)?;
            // The link is empty if only an external CA has the old root's key.
            if cross.link.is_empty() {
                cross.link = self.cross_sign_externally(cluster, &new).await?;
            }
        }

        let seal_context = Cluster::root_seal_context(cluster.id, generation);
        let key = new.key.map(|key| {
            self.seal_value(&view.state, &seal_context, &Plaintext::new(key.expose().to_vec()))
        });
        let mode =
            if options.is_compromised { RotationMode::Compromised } else { RotationMode::Careful };
        Ok(BeginRotation {
            id: roots.last_rotation.saturating_add(1),
            to: generation,
            mode,
            options: Options { grace_secs: ROOT_GRACE_SECS, waits_for_all: options.is_for_all },
            certificate: new.certificate,
            key,
            link: cross.link,
            back_link: cross.back_link,
            lifetime_secs: options.lifetime_secs,
            external: options.external.clone(),
        })
    }

    /// Signs the new root with the old root's key, and the old root with the new root's key. Either
    /// certificate is an empty string if only an external CA has the key needed to sign it.
    fn cross_sign(&self, cluster: &Cluster, new: &NewRoot) -> Result<CrossCertificates, RootError> {
        let random = entropy::source();
        let old_pem = cluster.root_certificate.as_str();
        let new_pem = new.certificate.as_str();
        let old_key = match cluster.root_key {
            Some(_) => Some(self.open_root(cluster, cluster.roots.generation)?),
            None => None,
        };
        let now_secs = self.wall_time().secs();

        let sign = |subject_pem, issuer_pem, key: Option<&[u8]>| -> Result<String, RootError> {
            let Some(key) = key else { return Ok(String::new()) };
            let key = SigningKey::parse(key, &random)?;
            let serial = entropy::random();
            Ok(cross_sign(&CrossPlan { subject_pem, issuer_pem, now_secs, serial }, &key)?)
        };
        let link = sign(new_pem, old_pem, old_key.as_ref().map(|key| key.expose()))?;
        let back_link = sign(old_pem, new_pem, new.key.as_ref().map(|key| key.expose()))?;
        Ok(CrossCertificates { link, back_link })
    }

    /// Asks the outgoing root's external CA to cross-sign the new root. Returns an empty string if
    /// that fails, in which case nodes must receive the new root before the old one is retired.
    async fn cross_sign_externally(
        &self,
        cluster: &Cluster,
        new: &NewRoot,
    ) -> Result<String, RootError> {
        let signer = Signer { external: &cluster.roots.external, ..cluster.signer() };
        let Some(key) = &new.key else { return Ok(String::new()) };
        let random = entropy::source();
        let body =
            build_cross_sign_request(&new.certificate, &SigningKey::parse(key.expose(), &random)?);
        let Some(body) = body.filter(|_| !signer.external.is_empty()) else {
            return Ok(String::new());
        };

        let cross_certificate =
            external_ca::cross_sign(&signer, self.tls.as_ref(), &body, &new.certificate).await;
        Ok(cross_certificate.unwrap_or_default())
    }

    /// Sets the external CAs that issue certificates for the current root. With an empty list, the
    /// managers issue certificates themselves again, provided that they have the root key.
    pub async fn set_external_cas(
        &self,
        context: RequestContext,
        external_cas: Vec<HttpsUrl>,
    ) -> Result<Changed, RootError> {
        let view = self.read().await?;
        let cluster = view.state.cluster().ok_or(Refusal::NoCluster)?;
        if !external_cas.is_empty() {
            self.try_external(&cluster.root_certificate, &external_cas).await?;
        }

        let step = RotationStep::SignBy(external_cas);
        Ok(self.act_for(context, Action::Cluster(ClusterAction::Root(step))).await?)
    }

    /// Tests an external CA before anything depends on it, by having it sign a certificate for a
    /// throwaway key.
    async fn try_external(
        &self,
        certificate: &str,
        external_cas: &[HttpsUrl],
    ) -> Result<(), RootError> {
        let view = self.read().await?;
        let cluster = view.state.cluster().ok_or(Refusal::NoCluster)?;
        let signer = Signer { certificate, key: None, external: external_cas, ..cluster.signer() };
        let document = KeyDocument::generate(&entropy::source())?;
        let (request, public_key) = create_csr(&document)?;

        let node = self.node_id();
        let identity = RequestedIdentity {
            cluster: cluster.id.as_str(),
            node: node.as_str(),
            role: Role::Worker,
        };
        let tls = Some(self.tls.as_ref());
        external_ca::sign(&signer, tls, &identity, request.as_bytes(), &public_key).await?;
        Ok(())
    }

    /// Aborts the rotation in progress and returns its ID.
    pub async fn abort_root_rotation(&self, context: RequestContext) -> Result<u64, CallError> {
        let view = self.read().await?;
        let cluster = view.state.cluster().ok_or(Refusal::NoCluster)?;
        let change = cluster.roots.change.as_ref();
        let id = change.ok_or_else(|| Refusal::from(RootRefusal::NoRotation))?.rotation.id;
        self.act_for(context, Action::Cluster(ClusterAction::Root(RotationStep::Abort(id))))
            .await?;
        Ok(id)
    }

    /// Finishes a rotation by removing the old key from the state. If the root changed, the join
    /// tokens are rotated too.
    pub(crate) async fn finish_root_rotation(
        &self,
        id: u64,
        phase: Phase,
        finish: RotationOutcome,
    ) -> Result<(), CallError> {
        let mut tries_left = SEAL_ATTEMPTS;
        loop {
            let view = self.read().await?;
            let cluster = view.state.cluster().ok_or(Refusal::NoCluster)?;
            let is_changed = finish.signer != cluster.roots.generation;
            let tokens = is_changed.then(|| Box::new(self.new_tokens(&view, cluster)));
            let step = RotationStep::Finish(id, phase, tokens);

            tries_left -= 1;
            match self.act(Action::Cluster(ClusterAction::Root(step))).await {
                Err(CallError::Refused(Refusal::OldKey)) if tries_left > 0 => {}
                other => return other.map(drop),
            }
        }
    }

    /// Generates the default worker and manager tokens for the new root.
    fn new_tokens(&self, view: &View, cluster: &Cluster) -> [Sealed; 2] {
        [Kind::WorkerToken, Kind::ManagerToken].map(|kind| {
            let secret = TokenSecret::new(entropy::random());
            let value = Plaintext::new(secret.expose().to_vec());
            self.seal_value(&view.state, &Cluster::seal_context(cluster.id, kind), &value)
        })
    }
}

/// Imports the operator's root, or generates one.
fn new_root(
    cluster: &Cluster,
    generation: Generation,
    options: &RootRotationOptions,
    now_secs: u64,
) -> Result<NewRoot, RootError> {
    let random = entropy::source();
    if let Some(SuppliedRoot { certificate, key }) = &options.supplied {
        let current_pem = cluster.root_certificate.as_str();
        let key_pem = key.as_ref().map(|key| key.as_str());
        let params = ImportRequest { certificate_pem: certificate, key_pem, current_pem, now_secs };
        let key = import(&params, &random)?;
        return Ok(NewRoot { certificate: certificate.clone(), key });
    }

    let document = KeyDocument::generate(&random)?;
    let key = SigningKey::parse(document.expose(), &random)?;
    let plan = RootPlan {
        cluster: cluster.id.as_str(),
        generation: generation.0,
        now_secs,
        serial: entropy::random(),
    };

    // An external CA can only cross-sign a root whose subject is encoded as CFSSL encodes it.
    let has_external_signer = cluster.root_key.is_none();
    let issue = if has_external_signer { issue_printable_root } else { issue_root };
    let certificate = issue(&plan, &key)?;
    Ok(NewRoot { certificate, key: Some(document) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn supplied_root_needs_its_key_or_an_external_ca() {
        for (certificate, key, is_external, expected) in [
            ("", "", false, Ok(None)),
            ("", "", true, Err(SuppliedRootError::NoCertificate)),
            ("", "key", false, Err(SuppliedRootError::KeyWithoutCertificate)),
            ("", "key", true, Err(SuppliedRootError::KeyWithoutCertificate)),
            ("root", "", false, Err(SuppliedRootError::CertificateWithoutKey)),
            ("root", "", true, Ok(Some(false))),
            ("root", "key", false, Ok(Some(true))),
            ("root", "key", true, Ok(Some(true))),
        ] {
            let key = Zeroizing::new(key.to_owned());
            let supplied = SuppliedRoot::parse(certificate.to_owned(), key, is_external);
            let has_key = supplied.map(|supplied| supplied.map(|root| root.key.is_some()));
            assert_eq!(has_key, expected, "{certificate:?}, external: {is_external}");
        }
    }

    #[test]
    fn external_cas_are_limited_and_require_https() {
        let url = |text: &str| text.to_owned();
        for (urls, expected) in [
            (vec![], Ok(0)),
            (vec![url("https://ca/"); EXTERNAL_MAX], Ok(EXTERNAL_MAX)),
            (vec![url("https://ca/"); 5], Err(SuppliedRootError::TooManyCas(5))),
            (vec![url("http://ca/")], Err(UrlError::Scheme.into())),
        ] {
            assert_eq!(parse_external_cas(&urls).map(|cas| cas.len()), expected, "{urls:?}");
        }
    }
}
