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

use super::common::{
    decode_pin, decode_sealed, encode_sealed, parse_all, variant_from_number, variant_to_number,
};
use super::{CodecError, required};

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
pub(super) fn decode_generation(stored: u32) -> Generation {
    Generation(stored.max(1))
}

/// Encodes a root CA's generation number. Generation 1 is encoded as 0, which takes no space in
/// protobuf.
pub(super) fn encode_generation(Generation(generation): Generation) -> u32 {
    if generation == 1 { 0 } else { generation }
}

fn encode_external(external_cas: &[HttpsUrl]) -> Vec<String> {
    external_cas.iter().map(|url| url.as_str().to_owned()).collect()
}

fn decode_external(external_cas: &[String]) -> Result<Vec<HttpsUrl>, CodecError> {
    parse_all("url", external_cas, HttpsUrl::parse)
}

/// Decodes a root CA's key, which may be absent only if an external CA is configured.
pub(super) fn decode_key(
    key: Option<stored::Sealed>,
    external_cas: &[HttpsUrl],
) -> Result<Option<Sealed>, CodecError> {
    if key.is_none() && !external_cas.is_empty() {
        return Ok(None);
    }
    decode_sealed(key).map(Some)
}

fn encode_ack(Ack { rotation, turn }: Ack) -> stored::RootAck {
    stored::RootAck { rotation, turn }
}

fn decode_ack(stored::RootAck { rotation, turn }: stored::RootAck) -> Ack {
    Ack { rotation, turn }
}

/// Encodes a node's root CA trust state. Returns `None` if all its fields have their default
/// values.
pub(super) fn encode_trust(trust: NodeTrust) -> Option<stored::NodeTrust> {
    (trust != NodeTrust::default()).then(|| stored::NodeTrust {
        issuer: encode_generation(trust.issuer),
        renewal_requested_secs: trust.renewal_requested_secs,
        ack: trust.ack.map(encode_ack),
        last_seen_secs: trust.last_seen_secs,
        rejoin_deadline_secs: trust.rejoin_deadline_secs,
    })
}

pub(super) fn decode_trust(trust: stored::NodeTrust) -> NodeTrust {
    NodeTrust {
        issuer: decode_generation(trust.issuer),
        renewal_requested_secs: trust.renewal_requested_secs,
        ack: trust.ack.map(decode_ack),
        last_seen_secs: trust.last_seen_secs,
        rejoin_deadline_secs: trust.rejoin_deadline_secs,
    }
}

fn encode_change(change: &RootChange) -> stored::RootChange {
    let Rotation { id, from, to, mode, phase, since_secs } = change.rotation;
    stored::RootChange {
        id,
        from: from.0,
        to: to.0,
        mode: variant_to_number(&MODES, mode),
        phase: variant_to_number(&PHASES, phase),
        since_secs,
        grace_secs: change.options.grace_secs,
        for_all: change.options.waits_for_all,
        generation: change.generation.0,
        certificate: change.certificate.clone(),
        key: change.key.as_ref().map(encode_sealed),
        link: change.link.clone(),
        back_link: change.back_link.clone(),
        external: encode_external(&change.external),
    }
}

fn decode_change(change: stored::RootChange) -> Result<RootChange, CodecError> {
    let rotation = Rotation {
        id: change.id,
        from: Generation(change.from),
        to: Generation(change.to),
        mode: variant_from_number("mode", &MODES, change.mode)?,
        phase: variant_from_number("phase", &PHASES, change.phase)?,
        since_secs: change.since_secs,
    };
    let external_cas = decode_external(&change.external)?;
    Ok(RootChange {
        rotation,
        options: Options { grace_secs: change.grace_secs, waits_for_all: change.for_all },
        generation: Generation(change.generation),
        certificate: change.certificate,
        key: decode_key(change.key, &external_cas)?,
        link: change.link,
        back_link: change.back_link,
        external: external_cas,
    })
}

/// Encodes the root CA state. Returns `None` if the root CA was never changed, so that the field is
/// omitted from the cluster record.
pub(super) fn encode_roots(roots: &Roots) -> Option<stored::Roots> {
    (*roots != Roots::default()).then(|| stored::Roots {
        generation: roots.generation.0,
        last_used: roots.last_used.0,
        last_rotation: roots.last_rotation,
        change: roots.change.as_deref().map(encode_change),
        links: roots.links.clone(),
        denied: roots.denied.iter().map(|pin| pin.0.to_vec()).collect(),
        lifetime_secs: roots.lifetime_secs,
        resumed_at_secs: roots.resumed_at_secs,
        external: encode_external(&roots.external),
    })
}

pub(super) fn decode_roots(roots: stored::Roots) -> Result<Roots, CodecError> {
    let denied = roots.denied.iter().map(|pin| decode_pin(pin));
    Ok(Roots {
        generation: decode_generation(roots.generation),
        last_used: decode_generation(roots.last_used),
        last_rotation: roots.last_rotation,
        change: roots.change.map(decode_change).transpose()?.map(Box::new),
        links: roots.links,
        denied: denied.collect::<Result<_, _>>()?,
        lifetime_secs: roots.lifetime_secs,
        resumed_at_secs: roots.resumed_at_secs,
        external: decode_external(&roots.external)?,
    })
}

fn encode_begin(begin: &BeginRotation) -> stored::BeginRoot {
    stored::BeginRoot {
        id: begin.id,
        to: begin.to.0,
        mode: variant_to_number(&MODES, begin.mode),
        grace_secs: begin.options.grace_secs,
        for_all: begin.options.waits_for_all,
        certificate: begin.certificate.clone(),
        key: begin.key.as_ref().map(encode_sealed),
        link: begin.link.clone(),
        back_link: begin.back_link.clone(),
        lifetime_secs: begin.lifetime_secs,
        external: encode_external(&begin.external),
    }
}

pub(super) fn decode_step(stored: stored::RootStep) -> Result<RotationStep, CodecError> {
    match stored.step.ok_or(CodecError::UnknownAction)? {
        Stored::Begin(begin) => decode_begin(begin),
        Stored::Enter(enter) => {
            Ok(RotationStep::Enter(enter.id, variant_from_number("phase", &PHASES, enter.phase)?))
        }
        Stored::RequestRenewal(request) => decode_renewal_request(&request),
        Stored::Acknowledge(acknowledgment) => decode_acknowledge(acknowledgment),
        Stored::Abort(id) => Ok(RotationStep::Abort(id)),
        Stored::Finish(finish) => decode_finish(finish),
        Stored::SignBy(external_cas) => {
            Ok(RotationStep::SignBy(decode_external(&external_cas.urls)?))
        }
    }
}

fn decode_begin(begin: stored::BeginRoot) -> Result<RotationStep, CodecError> {
    let external_cas = decode_external(&begin.external)?;
    Ok(RotationStep::Begin(Box::new(BeginRotation {
        id: begin.id,
        to: Generation(begin.to),
        mode: variant_from_number("mode", &MODES, begin.mode)?,
        options: Options { grace_secs: begin.grace_secs, waits_for_all: begin.for_all },
        certificate: begin.certificate,
        key: decode_key(begin.key, &external_cas)?,
        link: begin.link,
        back_link: begin.back_link,
        lifetime_secs: begin.lifetime_secs,
        external: external_cas,
    })))
}

pub(super) fn encode_step(step: &RotationStep) -> stored::RootStep {
    let step = match step {
        RotationStep::Begin(begin) => Stored::Begin(encode_begin(begin)),
        RotationStep::Enter(id, phase) => {
            Stored::Enter(stored::EnterRoot { id: *id, phase: variant_to_number(&PHASES, *phase) })
        }
        RotationStep::RequestRenewal(id, nodes) => {
            let nodes = nodes.iter().map(NodeId::to_string).collect();
            Stored::RequestRenewal(stored::RequestRootRenewal { id: *id, nodes })
        }
        RotationStep::Acknowledge(node, ack) => {
            let node = node.to_string();
            let ack = Some(encode_ack(*ack));
            Stored::Acknowledge(stored::AcknowledgeRoot { node, ack })
        }
        RotationStep::Abort(id) => Stored::Abort(*id),
        // There are new join tokens only if the root CA changes.
        RotationStep::Finish(id, phase, tokens) => Stored::Finish(stored::FinishRoot {
            id: *id,
            phase: variant_to_number(&PHASES, *phase),
            worker_token: tokens.as_deref().map(|[worker, _]| encode_sealed(worker)),
            manager_token: tokens.as_deref().map(|[_, manager]| encode_sealed(manager)),
        }),
        RotationStep::SignBy(external_cas) => {
            Stored::SignBy(stored::ExternalRoot { urls: encode_external(external_cas) })
        }
    };
    stored::RootStep { step: Some(step) }
}

fn decode_renewal_request(
    request: &stored::RequestRootRenewal,
) -> Result<RotationStep, CodecError> {
    let nodes: Result<_, _> = request.nodes.iter().map(|id| NodeId::parse(id)).collect();
    Ok(RotationStep::RequestRenewal(request.id, nodes?))
}

fn decode_acknowledge(acknowledgment: stored::AcknowledgeRoot) -> Result<RotationStep, CodecError> {
    let ack = decode_ack(required("acknowledgement", acknowledgment.ack)?);
    Ok(RotationStep::Acknowledge(NodeId::parse(&acknowledgment.node)?, ack))
}

fn decode_finish(finish: stored::FinishRoot) -> Result<RotationStep, CodecError> {
    let tokens = match (finish.worker_token, finish.manager_token) {
        (None, None) => None,
        (worker, manager) => Some(Box::new([decode_sealed(worker)?, decode_sealed(manager)?])),
    };
    let phase = variant_from_number("phase", &PHASES, finish.phase)?;
    Ok(RotationStep::Finish(finish.id, phase, tokens))
}

pub(super) fn encode_refusal(refusal: RootRefusal) -> u32 {
    variant_to_number(&REFUSALS, refusal)
}

pub(super) fn decode_refusal(number: u32) -> Result<Refusal, CodecError> {
    Ok(Refusal::Root(variant_from_number("refusal", &REFUSALS, number)?))
}
