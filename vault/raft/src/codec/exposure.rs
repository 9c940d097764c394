//! Encoding of the history of access, and of cases.

use std::sync::Arc;

use coffer_core::access::{Kind, Role};
use coffer_core::exposure::{
    Case, CaseAction, ClusterKey, Exposure, Fingerprint, Freeze, Item, ItemKind, ItemState, Items,
    Link, Party, Reason, RemovedNode, RestoreGap, Sighting, Signature, Span, Subject, Target,
    Workload,
};
use coffer_core::id::{NodeId, ObjectId, ServiceId, TokenId};
use coffer_core::secret::VersionRef;
use coffer_core::time::Timestamp;
use coffer_proto::stored::exposure_part::Part;
use coffer_proto::stored::{self, Blank, case_action, case_subject, link, party};

use super::access::{decode_identity_name as decode_name, decode_names};
use super::command::decode_all;
use super::{CodecError, required};

/// The case number stored with an action that is not about an existing case. Cases start at 1.
const NO_CASE: u64 = 0;

/// Returns the history of access and the cases as parts of a snapshot.
pub(super) fn snapshot_parts(exposure: &Exposure) -> impl Iterator<Item = stored::ExposurePart> {
    // Each case is followed by its items, which do not name it.
    let cases = exposure.cases.values().flat_map(|case| {
        let items =
            case.items.values().map(|item| stored::CaseItems { items: vec![encode_item(item)] });
        [Part::Case(encode_case(case))].into_iter().chain(items.map(Part::Items))
    });
    // This must follow the cases, because restoring a case overwrites `last_case`.
    let last_case = (exposure.last_case > 0).then_some(Part::LastCase(exposure.last_case));
    let frozen =
        exposure.frozen.iter().map(|(id, freeze)| Part::Freeze(encode_freeze(*id, freeze)));

    let parts = history_parts(exposure).chain(cases).chain(last_case).chain(frozen);
    parts.map(|part| stored::ExposurePart { part: Some(part) })
}

/// Returns the parts that record who had access to what. `snapshot_parts` adds the other fields.
fn history_parts(exposure: &Exposure) -> impl Iterator<Item = Part> {
    // Name every field, so that a new one cannot be left out of snapshots by mistake.
    let Exposure {
        links,
        sightings,
        removed_nodes,
        join_tokens,
        gap,
        replaced_keys,
        cases: _,
        last_case: _,
        frozen: _,
    } = exposure;

    // An open link is not in any team's ledger yet.
    let open =
        links.open.iter().map(|(link, span)| Part::OpenLink(encode_link("", link, &[*span])));
    let ledgers = links.ledgers.iter().flat_map(|(team, ledger)| {
        let team = team.as_str();
        let exact = ledger.exact.iter().map(|(link, spans)| encode_link(team, link, spans));
        let merged = ledger.merged.iter().map(|(link, span)| encode_link(team, link, &[*span]));
        exact.map(Part::ExactLink).chain(merged.map(Part::MergedLink))
    });

    let past = sightings.past.iter().map(|(fingerprint, history)| {
        let sightings = history.iter().map(|sighting| encode_sighting(sighting)).collect();
        Part::Sightings(stored::Sightings { fingerprint: fingerprint.0, sightings })
    });

    let nodes = removed_nodes.iter().map(|(id, node)| {
        Part::RemovedNode(stored::FormerNode {
            id: id.to_string(),
            hostname: node.hostname.clone(),
            at: node.at.nanos(),
            is_suspect: node.is_suspect,
        })
    });
    let joins = join_tokens.iter().flat_map(|(node, tokens)| {
        tokens.iter().map(|token| {
            let token = token.map(|id| id.to_string());
            Part::JoinedWith(stored::JoinedWith { node: node.to_string(), token })
        })
    });

    let gap = gap.iter().map(|gap| {
        let acceptance = gap.acceptance.as_deref().map(encode_signature);
        Part::Gap(stored::RestoreGap { span: Some(encode_span(gap.span)), acceptance })
    });
    let keys = replaced_keys.iter().map(|(key, at)| {
        Part::ReplacedKey(stored::ReplacedKey { key: key.to_string(), at: at.nanos() })
    });

    open.chain(ledgers).chain(past).chain(nodes).chain(gap).chain(keys).chain(joins)
}

/// Adds one part of a snapshot to `exposure`.
pub(super) fn restore(
    part: stored::ExposurePart,
    exposure: &mut Exposure,
) -> Result<(), CodecError> {
    let links = &mut exposure.links;
    match required("part", part.part)? {
        // An open or merged link has exactly one span. An exact link has a list of them.
        Part::OpenLink(link) => {
            let (link, mut spans) = decode_link(link)?;
            links.open.insert(link, required("span", spans.pop())?);
        }
        Part::ExactLink(link) => {
            let ledger = links.ledgers.entry(decode_names(&link.team)?).or_default();
            let (link, spans) = decode_link(link)?;
            ledger.exact.insert(link, spans);
        }
        Part::MergedLink(link) => {
            let ledger = links.ledgers.entry(decode_names(&link.team)?).or_default();
            let (link, mut spans) = decode_link(link)?;
            ledger.merged.insert(link, required("span", spans.pop())?);
        }
        Part::Sightings(stored::Sightings { fingerprint, sightings }) => {
            let sightings = decode_all(sightings, decode_sighting)?;
            exposure.sightings.past.insert(Fingerprint(fingerprint), sightings);
        }
        Part::RemovedNode(stored::FormerNode { id, hostname, at, is_suspect }) => {
            let node = RemovedNode { hostname, at: Timestamp::from_nanos(at), is_suspect };
            exposure.removed_nodes.insert(NodeId::parse(&id)?, node);
        }
        Part::JoinedWith(stored::JoinedWith { node, token }) => {
            let token = token.as_deref().map(TokenId::parse).transpose()?;
            exposure.join_tokens.entry(NodeId::parse(&node)?).or_default().insert(token);
        }
        Part::Gap(gap) => {
            let span = decode_span(required("span", gap.span)?);
            let acceptance = gap.acceptance.map(decode_signature);
            exposure.gap = Some(Arc::new(RestoreGap { span, acceptance }));
        }
        Part::ReplacedKey(stored::ReplacedKey { key, at }) => {
            let key = required("key", ClusterKey::parse(&key).ok())?;
            exposure.replaced_keys.insert(key, Timestamp::from_nanos(at));
        }
        Part::Case(case) => {
            // Until `Part::LastCase` arrives, this tells which case the next items belong to.
            exposure.last_case = case.number;
            exposure.cases.insert(case.number, decode_case(case)?);
        }
        Part::Items(stored::CaseItems { items }) => {
            let case = required("case", exposure.cases.get_mut(&exposure.last_case))?;
            for item in decode_all(items, decode_item)? {
                case.items.insert(Arc::clone(&item.key), Arc::new(item));
            }
        }
        Part::LastCase(number) => exposure.last_case = number,
        Part::Freeze(record) => {
            let freeze = decode_freeze(&record)?;
            exposure.frozen.insert(ServiceId::parse(&record.service)?, Arc::new(freeze));
        }
    }
    Ok(())
}

pub(super) fn encode_action(action: &CaseAction) -> stored::CaseAction {
    use case_action::Action;
    let (case, action) = match action.clone() {
        CaseAction::Open { subject, since, note } => {
            let subject = Some(encode_subject(&subject));
            (NO_CASE, Action::Open(stored::OpenCase { subject, since: since.nanos(), note }))
        }
        CaseAction::Record(case, items) => {
            let items = items.iter().map(encode_item).collect();
            (case, Action::Record(stored::CaseItems { items }))
        }
        CaseAction::Settle { case, keys, is_accepted, note } => {
            (case, Action::Settle(stored::SettleItems { keys, is_accepted, note }))
        }
        CaseAction::Adopt(case, key) => (case, Action::Adopt(key)),
        CaseAction::Rotate { case, key, is_forced: false } => (case, Action::Rotate(key)),
        CaseAction::Rotate { case, key, is_forced: true } => (case, Action::Force(key)),
        CaseAction::StartRound(case, key) => (case, Action::StartRound(key)),
        CaseAction::Reopen(case, key) => (case, Action::Reopen(key)),
        CaseAction::Close(case) => (case, Action::Close(Blank {})),
        CaseAction::Remove(case) => (case, Action::Remove(Blank {})),
        CaseAction::AcceptGap(note) => (NO_CASE, Action::AcceptGap(note)),
    };
    stored::CaseAction { case, action: Some(action) }
}

pub(super) fn decode_action(action: stored::CaseAction) -> Result<CaseAction, CodecError> {
    use case_action::Action;
    let case = action.case;
    Ok(match action.action.ok_or(CodecError::UnknownAction)? {
        Action::Open(stored::OpenCase { subject, since, note }) => CaseAction::Open {
            subject: decode_subject(subject)?,
            since: Timestamp::from_nanos(since),
            note,
        },
        Action::Record(record) => CaseAction::Record(case, decode_all(record.items, decode_item)?),
        Action::Settle(stored::SettleItems { keys, is_accepted, note }) => {
            CaseAction::Settle { case, keys, is_accepted, note }
        }
        Action::Adopt(key) => CaseAction::Adopt(case, key),
        Action::Rotate(key) => CaseAction::Rotate { case, key, is_forced: false },
        Action::Force(key) => CaseAction::Rotate { case, key, is_forced: true },
        Action::StartRound(key) => CaseAction::StartRound(case, key),
        Action::Reopen(key) => CaseAction::Reopen(case, key),
        Action::Close(_) => CaseAction::Close(case),
        Action::Remove(_) => CaseAction::Remove(case),
        Action::AcceptGap(note) => CaseAction::AcceptGap(note),
    })
}

pub(super) fn encode_span(span: Span) -> stored::Span {
    stored::Span { from: span.from.nanos(), until: span.until.nanos(), is_merged: span.is_merged }
}

pub(super) fn decode_span(stored::Span { from, until, is_merged }: stored::Span) -> Span {
    Span { from: Timestamp::from_nanos(from), until: Timestamp::from_nanos(until), is_merged }
}

pub(super) fn encode_fingerprints(fingerprints: &[Fingerprint]) -> Vec<u8> {
    fingerprints.iter().flat_map(|fingerprint| fingerprint.0.to_be_bytes()).collect()
}

pub(super) fn decode_fingerprints(
    bytes: &[u8],
) -> Result<impl Iterator<Item = Fingerprint>, CodecError> {
    let (chunks, []) = bytes.as_chunks() else {
        return Err(CodecError::Range { field: "fingerprints" });
    };
    Ok(chunks.iter().map(|chunk| Fingerprint(u64::from_be_bytes(*chunk))))
}

/// Encodes a link and the spans of time in which it existed. `team` is empty for an open link.
fn encode_link(team: &str, (from, target): &Link, spans: &[Span]) -> stored::Link {
    // `detail` holds the role for a link to names, and the version for a link to a secret.
    let (target, detail) = match target {
        Target::Gift(holder, gift) => {
            // A gift is stored as a link to what was given, with the holder added.
            let link = encode_link(team, &(from.clone(), Target::clone(gift)), spans);
            return stored::Link { gift_holder: Some(holder.to_string()), ..link };
        }
        Target::Cluster => (link::Target::Cluster(Blank {}), None),
        Target::Names(names, role) => {
            (link::Target::Names(names.to_string()), role.map(|role| role.to_string()))
        }
        Target::Secret(id, version) => {
            (link::Target::Secret(id.to_string()), version.as_ref().map(ToString::to_string))
        }
        Target::Through(party) => (link::Target::Through(encode_party(party)), None),
        Target::Created(party) => (link::Target::Created(encode_party(party)), None),
    };

    stored::Link {
        team: team.to_owned(),
        from: Some(encode_party(from)),
        target: Some(target),
        detail,
        spans: spans.iter().copied().map(encode_span).collect(),
        gift_holder: None,
    }
}

fn decode_link(link: stored::Link) -> Result<(Link, Vec<Span>), CodecError> {
    let detail = link.detail.as_deref();
    let target = match required("target", link.target)? {
        link::Target::Cluster(_) => Target::Cluster,
        link::Target::Names(names) => {
            let role = required("role", detail.map(Role::parse).transpose().ok())?;
            Target::Names(decode_names(&names)?, role)
        }
        link::Target::Secret(id) => {
            Target::Secret(ObjectId::parse(&id)?, detail.map(VersionRef::parse).transpose()?)
        }
        link::Target::Through(party) => Target::Through(decode_party(party)?),
        link::Target::Created(party) => Target::Created(decode_party(party)?),
    };
    let target = match link.gift_holder {
        Some(holder) => Target::Gift(decode_name(&holder)?, Box::new(target)),
        None => target,
    };
    let from = decode_party(required("party", link.from)?)?;
    Ok(((from, target), link.spans.into_iter().map(decode_span).collect()))
}

fn encode_party(party: &Party) -> stored::Party {
    let kind = match party {
        Party::Anyone => party::Kind::Anyone(Blank {}),
        Party::Identity(name) => party::Kind::Subject(name.to_string()),
        Party::Token(id) => party::Kind::Token(id.to_string()),
        Party::Node(id) => party::Kind::Node(id.to_string()),
        Party::Workload(workload) => party::Kind::Workload(stored::LinkedWorkload {
            team: workload.team.to_string(),
            id: workload.id.map(|id| id.to_string()),
            title: workload.title.clone(),
        }),
    };
    stored::Party { kind: Some(kind) }
}

fn decode_party(party: stored::Party) -> Result<Party, CodecError> {
    Ok(match required("party", party.kind)? {
        party::Kind::Anyone(_) => Party::Anyone,
        party::Kind::Subject(name) => Party::Identity(decode_name(&name)?),
        party::Kind::Token(id) => Party::Token(id.into()),
        party::Kind::Node(id) => Party::Node(NodeId::parse(&id)?),
        party::Kind::Workload(workload) => Party::Workload(Arc::new(Workload {
            team: decode_names(&workload.team)?,
            id: workload.id.as_deref().map(ServiceId::parse).transpose()?,
            title: workload.title,
        })),
    })
}

fn encode_sighting(sighting: &Sighting) -> stored::Sighting {
    stored::Sighting {
        secret: sighting.secret.map(|id| id.to_string()),
        name: sighting.name.to_string(),
        first_version: *sighting.versions.start(),
        last_version: *sighting.versions.end(),
        span: Some(encode_span(sighting.span)),
        current: sighting.current.map(encode_span),
    }
}

fn decode_sighting(sighting: stored::Sighting) -> Result<Arc<Sighting>, CodecError> {
    Ok(Arc::new(Sighting {
        secret: sighting.secret.as_deref().map(ObjectId::parse).transpose()?,
        name: sighting.name.into(),
        versions: sighting.first_version..=sighting.last_version,
        span: decode_span(required("span", sighting.span)?),
        current: sighting.current.map(decode_span),
    }))
}

fn encode_freeze(service: ServiceId, freeze: &Freeze) -> stored::Freeze {
    let versions =
        freeze.versions.iter().map(|((secret, granted), number)| stored::FrozenVersion {
            secret: secret.to_string(),
            granted: granted.to_string(),
            number: *number,
        });
    stored::Freeze {
        service: service.to_string(),
        cases: freeze.cases.iter().copied().collect(),
        versions: versions.collect(),
    }
}

fn decode_freeze(stored: &stored::Freeze) -> Result<Freeze, CodecError> {
    let versions = stored.versions.iter().map(|version| {
        let grant = (ObjectId::parse(&version.secret)?, VersionRef::parse(&version.granted)?);
        Ok((grant, version.number))
    });
    let versions = versions.collect::<Result<_, CodecError>>()?;
    Ok(Freeze { cases: stored.cases.iter().copied().collect(), versions })
}

fn encode_signature(signature: &Signature) -> stored::CaseSignature {
    let Signature { by, at, note } = signature.clone();
    stored::CaseSignature { by, at: at.nanos(), note }
}

fn decode_signature(
    stored::CaseSignature { by, at, note }: stored::CaseSignature,
) -> Arc<Signature> {
    Arc::new(Signature { by, at: Timestamp::from_nanos(at), note })
}

fn encode_subject(subject: &Subject) -> stored::CaseSubject {
    let kind = match subject {
        Subject::Identity(name) | Subject::Token(_, name) => {
            case_subject::Kind::Identity(name.to_string())
        }
        Subject::Node(id) => case_subject::Kind::Node(id.to_string()),
        Subject::Version(id, number) => {
            case_subject::Kind::Version(stored::RotatedOne { id: id.to_string(), number: *number })
        }
    };
    let token = if let Subject::Token(id, _) = subject { Some(id.to_string()) } else { None };
    stored::CaseSubject { kind: Some(kind), token }
}

fn decode_subject(subject: Option<stored::CaseSubject>) -> Result<Subject, CodecError> {
    let stored::CaseSubject { kind, token } = required("subject", subject)?;
    Ok(match (required("subject", kind)?, token) {
        (case_subject::Kind::Identity(name), None) => Subject::Identity(decode_name(&name)?),
        (case_subject::Kind::Identity(name), Some(id)) => {
            Subject::Token(id.into(), decode_name(&name)?)
        }
        (case_subject::Kind::Node(id), _) => Subject::Node(NodeId::parse(&id)?),
        (case_subject::Kind::Version(version), _) => {
            Subject::Version(ObjectId::parse(&version.id)?, version.number)
        }
    })
}

fn encode_case(case: &Case) -> stored::Case {
    stored::Case {
        number: case.number,
        subject: Some(encode_subject(&case.subject)),
        title: case.title.clone(),
        since: case.since.nanos(),
        opened: Some(encode_signature(&case.opened)),
        index: case.index,
        is_by_team: case.is_by_team,
        closed_at: case.closed_at.map(Timestamp::nanos),
    }
}

fn decode_case(case: stored::Case) -> Result<Case, CodecError> {
    Ok(Case {
        number: case.number,
        subject: decode_subject(case.subject)?,
        title: case.title,
        since: Timestamp::from_nanos(case.since),
        opened: decode_signature(required("signature", case.opened)?),
        index: case.index,
        is_by_team: case.is_by_team,
        closed_at: case.closed_at.map(Timestamp::from_nanos),
        items: Items::new(),
    })
}

fn encode_item(item: &Item) -> stored::CaseItem {
    let mentions = item.reason.mentions.iter();
    stored::CaseItem {
        key: item.key.to_string(),
        kind: item.kind.to_string(),
        scope: item.scope.to_string(),
        reason: item.reason.text.clone(),
        mentions: mentions.map(|(kind, name)| format!("{kind} {name}")).collect(),
        is_gap: item.reason.is_gap,
        is_unsure: item.reason.is_unsure,
        versions: item.versions.clone(),
        fingerprints: encode_fingerprints(&item.fingerprints),
        state: item.state.to_string(),
        closed: item.closed.as_deref().map(encode_signature),
        rounds_left: item.rounds_left,
        is_forced: item.is_forced,
        index: item.index,
    }
}

fn decode_item(item: stored::CaseItem) -> Result<Item, CodecError> {
    // A mention is stored as its kind and its name, separated by a space.
    let mentions = decode_all(item.mentions, |mention| {
        let (kind, name) = required("mention", mention.split_once(' '))?;
        Ok((required("kind", Kind::parse(kind).ok())?, name.to_owned()))
    })?;

    Ok(Item {
        key: item.key.into(),
        kind: required("kind", ItemKind::parse(&item.kind).ok())?,
        scope: item.scope.into(),
        reason: Arc::new(Reason {
            text: item.reason,
            mentions,
            is_gap: item.is_gap,
            is_unsure: item.is_unsure,
        }),
        versions: item.versions,
        fingerprints: decode_fingerprints(&item.fingerprints)?.collect(),
        state: required("state", ItemState::parse(&item.state).ok())?,
        closed: item.closed.map(decode_signature),
        rounds_left: item.rounds_left,
        is_forced: item.is_forced,
        index: item.index,
    })
}
