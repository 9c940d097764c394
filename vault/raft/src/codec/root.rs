//! Encoding of the root CA and its rotation.

use coffer_core::cluster::root::{
    BeginRotation, NodeTrust, RootChange, RootRefusal, Roots, RotationStep,
};
use coffer_core::id::NodeId;
use coffer_core::keys::seal::Sealed;
use coffer_core::state::command::Refusal;
use coffer_pki::rotation::{Ack, Generation, Options, Phase, Rotation, RotationMode};
use coffer_pki::url::HttpsUrl;
use coffer_proto::stored;
use coffer_proto::stored::root_step::Step as Stored;

use super::common::{pin_from, sealed_from, sealed_to};
use super::{CodecError, required};

/// Looks up the on-disk number of a variant.
fn number_of<T: Copy + PartialEq>(table: &[(T, u32)], variant: T) -> u32 {
    let row = table.iter().find(|(candidate, _)| *candidate == variant);
    row.expect("every variant has a number").1
}

fn variant_of<T: Copy>(
    field: &'static str,
    table: &[(T, u32)],
    number: u32,
) -> Result<T, CodecError> {
    let row = table.iter().find(|(_, candidate)| *candidate == number);
    row.map(|(variant, _)| *variant).ok_or(CodecError::Range { field })
}

const MODES: [(RotationMode, u32); 3] =
    [(RotationMode::Careful, 0), (RotationMode::Compromised, 1), (RotationMode::Reversed, 2)];
const PHASES: [(Phase, u32); 5] = [
    (Phase::Prepared, 0),
    (Phase::Trusting, 1),
    (Phase::Reissuing, 2),
    (Phase::Retiring, 3),
    (Phase::Withdrawing, 4),
];
const REFUSALS: [(RootRefusal, u32); 9] = [
    (RootRefusal::Running, 1),
    (RootRefusal::Exhausted, 2),
    (RootRefusal::NoRotation, 3),
    (RootRefusal::OutOfStep, 4),
    (RootRefusal::TooLate, 5),
    (RootRefusal::AlreadyAborted, 6),
    (RootRefusal::Compromised, 7),
    (RootRefusal::Signer, 8),
    (RootRefusal::NoKey, 9),
];

/// Decodes a root CA's generation number. An absent field means generation 1.
pub(super) fn generation_from(stored: u32) -> Generation {
    Generation(stored.max(1))
}

/// Encodes a root CA's generation number. Generation 1 is encoded as 0, which takes no space in
/// protobuf.
pub(super) fn generation_to(Generation(generation): Generation) -> u32 {
    if generation == 1 { 0 } else { generation }
}

fn external_to(external: &[HttpsUrl]) -> Vec<String> {
    external.iter().map(|url| url.as_str().to_owned()).collect()
}

fn external_from(external: &[String]) -> Result<Vec<HttpsUrl>, CodecError> {
    let urls = external.iter().map(|url| HttpsUrl::parse(url));
    urls.collect::<Result<_, _>>().map_err(|_| CodecError::Range { field: "url" })
}

/// Decodes a root CA's key, which may be absent only if an external CA is configured.
pub(super) fn key_from(
    key: Option<stored::Sealed>,
    external: &[HttpsUrl],
) -> Result<Option<Sealed>, CodecError> {
    if key.is_none() && !external.is_empty() {
        return Ok(None);
    }
    sealed_from(key).map(Some)
}

fn ack_to(Ack { rotation, turn }: Ack) -> stored::RootAck {
    stored::RootAck { rotation, turn }
}

fn ack_from(stored::RootAck { rotation, turn }: stored::RootAck) -> Ack {
    Ack { rotation, turn }
}

/// Encodes a node's root CA trust state. Returns `None` if all its fields have their default
/// values.
pub(super) fn trust_to(trust: NodeTrust) -> Option<stored::NodeTrust> {
    let NodeTrust { issuer, renewal_requested_secs, ack, last_seen_secs, rejoin_deadline_secs } =
        trust;
    let ack = ack.map(ack_to);
    let issuer = generation_to(issuer);
    (trust != NodeTrust::default()).then_some(stored::NodeTrust {
        issuer,
        renewal_requested_secs,
        ack,
        last_seen_secs,
        rejoin_deadline_secs,
    })
}

pub(super) fn trust_from(trust: stored::NodeTrust) -> NodeTrust {
    let stored::NodeTrust {
        issuer,
        renewal_requested_secs,
        ack,
        last_seen_secs,
        rejoin_deadline_secs,
    } = trust;
    let issuer = generation_from(issuer);
    let ack = ack.map(ack_from);
    NodeTrust { issuer, renewal_requested_secs, ack, last_seen_secs, rejoin_deadline_secs }
}

fn change_to(change: &RootChange) -> stored::RootChange {
    let Rotation { id, from, to, mode, phase, since_secs } = change.rotation;
    stored::RootChange {
        id,
        from: from.0,
        to: to.0,
        mode: number_of(&MODES, mode),
        phase: number_of(&PHASES, phase),
        since_secs,
        grace_secs: change.options.grace_secs,
        for_all: change.options.waits_for_all,
        generation: change.generation.0,
        certificate: change.certificate.clone(),
        key: change.key.as_ref().map(sealed_to),
        link: change.link.clone(),
        back_link: change.back_link.clone(),
        external: external_to(&change.external),
    }
}

fn change_from(change: stored::RootChange) -> Result<RootChange, CodecError> {
    let rotation = Rotation {
        id: change.id,
        from: Generation(change.from),
        to: Generation(change.to),
        mode: variant_of("mode", &MODES, change.mode)?,
        phase: variant_of("phase", &PHASES, change.phase)?,
        since_secs: change.since_secs,
    };
    let external = external_from(&change.external)?;
    Ok(RootChange {
        rotation,
        options: Options { grace_secs: change.grace_secs, waits_for_all: change.for_all },
        generation: Generation(change.generation),
        certificate: change.certificate,
        key: key_from(change.key, &external)?,
        link: change.link,
        back_link: change.back_link,
        external,
    })
}

/// Encodes the root CA state. Returns `None` if the root CA was never changed, so that the field is
/// omitted from the cluster record.
pub(super) fn roots_to(roots: &Roots) -> Option<stored::Roots> {
    (*roots != Roots::default()).then(|| stored::Roots {
        generation: roots.generation.0,
        last_used: roots.last_used.0,
        last_rotation: roots.last_rotation,
        change: roots.change.as_deref().map(change_to),
        links: roots.links.clone(),
        denied: roots.denied.iter().map(|pin| pin.0.to_vec()).collect(),
        lifetime_secs: roots.lifetime_secs,
        resumed_at_secs: roots.resumed_at_secs,
        external: external_to(&roots.external),
    })
}

pub(super) fn roots_from(roots: stored::Roots) -> Result<Roots, CodecError> {
    let denied = roots.denied.iter().map(|pin| pin_from(pin));
    Ok(Roots {
        generation: generation_from(roots.generation),
        last_used: generation_from(roots.last_used),
        last_rotation: roots.last_rotation,
        change: roots.change.map(change_from).transpose()?.map(Box::new),
        links: roots.links,
        denied: denied.collect::<Result<_, _>>()?,
        lifetime_secs: roots.lifetime_secs,
        resumed_at_secs: roots.resumed_at_secs,
        external: external_from(&roots.external)?,
    })
}

fn begin_to(begin: &BeginRotation) -> stored::BeginRoot {
    stored::BeginRoot {
        id: begin.id,
        to: begin.to.0,
        mode: number_of(&MODES, begin.mode),
        grace_secs: begin.options.grace_secs,
        for_all: begin.options.waits_for_all,
        certificate: begin.certificate.clone(),
        key: begin.key.as_ref().map(sealed_to),
        link: begin.link.clone(),
        back_link: begin.back_link.clone(),
        lifetime_secs: begin.lifetime_secs,
        external: external_to(&begin.external),
    }
}

pub(super) fn step_from(stored: stored::RootStep) -> Result<RotationStep, CodecError> {
    match stored.step.ok_or(CodecError::UnknownAction)? {
        Stored::Begin(begin) => begin_from(begin),
        Stored::Enter(enter) => {
            Ok(RotationStep::Enter(enter.id, variant_of("phase", &PHASES, enter.phase)?))
        }
        Stored::RequestRenewal(request) => renewal_request_from(&request),
        Stored::Acknowledge(acknowledgment) => acknowledge_from(acknowledgment),
        Stored::Abort(id) => Ok(RotationStep::Abort(id)),
        Stored::Finish(finish) => finish_from(finish),
        Stored::SignBy(external) => Ok(RotationStep::SignBy(external_from(&external.urls)?)),
    }
}

fn begin_from(begin: stored::BeginRoot) -> Result<RotationStep, CodecError> {
    let external = external_from(&begin.external)?;
    Ok(RotationStep::Begin(Box::new(BeginRotation {
        id: begin.id,
        to: Generation(begin.to),
        mode: variant_of("mode", &MODES, begin.mode)?,
        options: Options { grace_secs: begin.grace_secs, waits_for_all: begin.for_all },
        certificate: begin.certificate,
        key: key_from(begin.key, &external)?,
        link: begin.link,
        back_link: begin.back_link,
        lifetime_secs: begin.lifetime_secs,
        external,
    })))
}

pub(super) fn step_to(step: &RotationStep) -> stored::RootStep {
    let step = match step {
        RotationStep::Begin(begin) => Stored::Begin(begin_to(begin)),
        RotationStep::Enter(id, phase) => {
            let id = *id;
            let phase = number_of(&PHASES, *phase);
            Stored::Enter(stored::EnterRoot { id, phase })
        }
        RotationStep::RequestRenewal(id, nodes) => {
            let nodes = nodes.iter().map(NodeId::to_string).collect();
            Stored::RequestRenewal(stored::RequestRootRenewal { id: *id, nodes })
        }
        RotationStep::Acknowledge(node, ack) => {
            let node = node.to_string();
            let ack = Some(ack_to(*ack));
            Stored::Acknowledge(stored::AcknowledgeRoot { node, ack })
        }
        RotationStep::Abort(id) => Stored::Abort(*id),
        RotationStep::Finish(id, phase, tokens) => {
            let id = *id;
            let phase = number_of(&PHASES, *phase);
            let token_at = |index: usize| tokens.as_ref().map(|tokens| sealed_to(&tokens[index]));
            let worker_token = token_at(0);
            let manager_token = token_at(1);
            Stored::Finish(stored::FinishRoot { id, phase, worker_token, manager_token })
        }
        RotationStep::SignBy(external) => {
            Stored::SignBy(stored::ExternalRoot { urls: external_to(external) })
        }
    };
    stored::RootStep { step: Some(step) }
}

fn renewal_request_from(request: &stored::RequestRootRenewal) -> Result<RotationStep, CodecError> {
    let nodes: Result<_, _> = request.nodes.iter().map(|id| NodeId::parse(id)).collect();
    Ok(RotationStep::RequestRenewal(request.id, nodes?))
}

fn acknowledge_from(acknowledgment: stored::AcknowledgeRoot) -> Result<RotationStep, CodecError> {
    let ack = ack_from(required("acknowledgement", acknowledgment.ack)?);
    Ok(RotationStep::Acknowledge(NodeId::parse(&acknowledgment.node)?, ack))
}

fn finish_from(finish: stored::FinishRoot) -> Result<RotationStep, CodecError> {
    let tokens = match (finish.worker_token, finish.manager_token) {
        (None, None) => None,
        (worker, manager) => Some(Box::new([sealed_from(worker)?, sealed_from(manager)?])),
    };
    let phase = variant_of("phase", &PHASES, finish.phase)?;
    Ok(RotationStep::Finish(finish.id, phase, tokens))
}

pub(super) fn refusal_to(refusal: RootRefusal) -> u32 {
    number_of(&REFUSALS, refusal)
}

pub(super) fn refusal_from(number: u32) -> Result<Refusal, CodecError> {
    Ok(Refusal::Root(variant_of("refusal", &REFUSALS, number)?))
}
