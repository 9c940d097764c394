//! Lists the words and numbers that stand for variants in a backup, by asking the codec what it
//! decodes each of them to. A field that stores a new set of them needs an entry here.

use std::fmt::{Debug, Display};

use coffer_core::access::{Kind, Role};
use coffer_core::acme::Acme;
use coffer_core::audit::Log;
use coffer_core::exposure::{ClusterKey, Exposure, Item, ItemKind, ItemState};
use coffer_core::id::ObjectId;
use coffer_core::keys::seal;
use coffer_core::service::{Keyword, ServiceSpec, Usage};
use coffer_core::state::command::{Outcome, Refusal};
use coffer_core::workload::Record;
use coffer_pki::acme::Algorithm;
use coffer_proto::stored::exposure_part::Part;
use coffer_proto::{spec, stored};
use coffer_service_spec::{instance, message, volume_report};

use super::Lines;
use crate::codec::tests::{create_cluster, sealed, spec as sample_spec};
use crate::codec::{
    access, acme, audit, common, exposure, node, outcome, raft_peer, root, settings, token,
    workload,
};

/// The highest number to try. Task states go up to 832.
const NUMBER_MAX: u32 = 1_024;

struct Listing<'a> {
    frozen: &'a Lines,
    lines: Lines,
}

impl Listing<'_> {
    /// Adds each number that `decode` accepts.
    fn numbers<T: Debug>(&mut self, field: &str, decode: impl Fn(u32) -> Option<T>) {
        for number in 0..=NUMBER_MAX {
            self.add(field, number, decode(number));
        }
    }

    /// Adds each word that `decode` accepts, of those that are frozen and of `candidates`.
    fn words<T: Debug>(
        &mut self,
        field: &str,
        candidates: impl IntoIterator<Item = impl Display>,
        decode: impl Fn(String) -> Option<T>,
    ) {
        let prefix = format!("value {field} ");
        let frozen = self.frozen.iter().filter_map(|line| line.strip_prefix(&prefix));
        let frozen = frozen.map(|rest| rest.split(" = ").next().unwrap().to_owned());

        for word in frozen.chain(candidates.into_iter().map(|word| word.to_string())) {
            self.add(field, &word, decode(word.clone()));
        }
    }

    fn add(&mut self, field: &str, stored: impl Display, decoded: Option<impl Debug>) {
        if let Some(decoded) = decoded {
            let meaning = format!("{decoded:?}").replace('"', "");
            self.lines.insert(format!("value {field} {stored} = {meaning}"));
        }
    }
}

/// Returns a line for each stored word and number, with the variant that it is decoded to.
pub(super) fn describe(frozen: &Lines) -> Lines {
    let mut listing = Listing { frozen, lines: Lines::new() };
    add_access(&mut listing);
    add_exposure(&mut listing);
    add_nodes(&mut listing);
    add_cluster(&mut listing);
    add_certificates(&mut listing);
    add_services(&mut listing);
    add_tasks(&mut listing);
    add_refusals(&mut listing);
    listing.lines
}

fn id() -> String {
    ObjectId::from_entropy([1; 17]).to_string()
}

/// Returns a variant's name without its fields.
fn variant(value: &impl Debug) -> String {
    format!("{value:?}").chars().take_while(char::is_ascii_alphanumeric).collect()
}

fn add_access(listing: &mut Listing<'_>) {
    listing.words("Binding.role", Role::ALL, |role| {
        let binding = stored::Binding { identity: "a".into(), role, names: "*".into(), until: 0 };
        Some(access::decode_binding(binding).ok()?.role)
    });
    listing.words("RequestedGrant.role", Role::ALL, |role| {
        Some(access::request_from(access_request(role, 1)).ok()?.grant.role)
    });
    listing.numbers("Decision.verdict", |verdict| {
        Some(access::request_from(access_request("admin".into(), verdict)).ok()?.decision?.verdict)
    });

    listing.words("Issuer.line", ["github", "gitlab", "kubernetes", "jwt", "oidc"], |kind| {
        let client = if kind == "oidc" { " client-id=a" } else { "" };
        let line = format!("issuer a {kind} https://a.example{client}");
        Some(access::decode_issuer(&stored::Issuer { line }).ok()?.kind)
    });
}

fn access_request(role: String, verdict: u32) -> stored::AccessRequest {
    let grant = stored::RequestedGrant {
        identity: "a".into(),
        role,
        names: "*".into(),
        ..Default::default()
    };
    let decision = Some(stored::Decision { verdict, by: None });
    stored::AccessRequest { id: id(), requester: id(), grant: Some(grant), until: 0, decision }
}

fn add_exposure(listing: &mut Listing<'_>) {
    listing.words("CaseItem.kind", ItemKind::ALL, |kind| {
        Some(decode_item(|item| item.kind = kind)?.kind)
    });
    listing.words("CaseItem.state", ItemState::ALL, |state| {
        Some(decode_item(|item| item.state = state)?.state)
    });
    listing.words("CaseItem.mentions", Kind::ALL, |kind| {
        Some(decode_item(|item| item.mentions.push(kind + " a"))?.reason.mentions.first()?.0)
    });

    listing.words("ReplacedKey.key", ClusterKey::ALL, |key| {
        let exposure = decode_exposure([Part::ReplacedKey(stored::ReplacedKey { key, at: 0 })])?;
        exposure.replaced_keys.keys().next().copied()
    });
    listing.words("Link.detail", Role::ALL, |role| {
        let link = stored::Link {
            from: Some(stored::Party { kind: Some(stored::party::Kind::Subject("a".into())) }),
            target: Some(stored::link::Target::Names("*".into())),
            detail: Some(role),
            spans: vec![stored::Span::default()],
            ..Default::default()
        };
        let exposure = decode_exposure([Part::OpenLink(link)])?;
        let (_, target) = exposure.links.open.keys().next()?;
        let coffer_core::exposure::Target::Names(_, role) = target else { return None };
        *role
    });
}

fn decode_exposure(parts: impl IntoIterator<Item = Part>) -> Option<Exposure> {
    let mut exposure = Exposure::default();
    for part in parts {
        exposure::restore(stored::ExposurePart { part: Some(part) }, &mut exposure).ok()?;
    }
    Some(exposure)
}

fn decode_item(change: impl FnOnce(&mut stored::CaseItem)) -> Option<Item> {
    let subject = stored::case_subject::Kind::Identity("a".into());
    let case = stored::Case {
        subject: Some(stored::CaseSubject { kind: Some(subject), token: None }),
        opened: Some(stored::CaseSignature::default()),
        ..Default::default()
    };
    let mut item =
        stored::CaseItem { kind: "secret".into(), state: "exposed".into(), ..Default::default() };
    change(&mut item);

    let items = stored::CaseItems { items: vec![item] };
    let exposure = decode_exposure([Part::Case(case), Part::Items(items)])?;
    Some(Item::clone(exposure.cases.values().next()?.items.values().next()?))
}

fn add_nodes(listing: &mut Listing<'_>) {
    let sample = node::encode_node(&create_cluster().node);
    listing.numbers("Node.role", |role| {
        Some(node::decode_node(stored::Node { role, ..sample.clone() }).ok()?.role)
    });
    listing.numbers("Node.availability", |availability| {
        Some(node::decode_node(stored::Node { availability, ..sample.clone() }).ok()?.availability)
    });
    listing.numbers("Node.status", |status| {
        Some(node::decode_node(stored::Node { status, ..sample.clone() }).ok()?.status)
    });
    listing.numbers("RaftPeer.demotion", |demotion| {
        let peer = stored::RaftPeer { demotion, ..Default::default() };
        Some(raft_peer::decode_raft_peer(Some(peer)).ok()?.demotion)
    });
    listing.numbers("Token.role", |role| {
        let token = stored::Token { id: id(), role, digest: vec![0; 32], ..Default::default() };
        Some(token::decode_token(token).ok()?.role)
    });
}

fn add_cluster(listing: &mut Listing<'_>) {
    listing.numbers("Secret.class", |class| common::decode_class(class).ok());

    // These numbers are not in a field, but a sealed value decrypts only with the right one.
    for kind in [
        seal::Kind::SecretValue,
        seal::Kind::RootKey,
        seal::Kind::WorkerToken,
        seal::Kind::ManagerToken,
        seal::Kind::ConfigValue,
        seal::Kind::UnlockKey,
        seal::Kind::ApiRootKey,
        seal::Kind::AuditKey,
        seal::Kind::PendingUnlockKey,
        seal::Kind::WorkloadKey,
        seal::Kind::Webhook,
        seal::Kind::FingerprintKey,
    ] {
        listing.add("Sealed", kind.number(), Some(kind));
    }

    let change =
        stored::RootChange { key: Some(common::encode_sealed(&sealed(1))), ..Default::default() };
    listing.numbers("RootChange.mode", |mode| {
        let change = Some(stored::RootChange { mode, ..change.clone() });
        let roots = root::decode_roots(stored::Roots { change, ..Default::default() }).ok()?;
        Some(roots.change?.rotation.mode)
    });
    listing.numbers("RootChange.phase", |phase| {
        let change = Some(stored::RootChange { phase, ..change.clone() });
        let roots = root::decode_roots(stored::Roots { change, ..Default::default() }).ok()?;
        Some(roots.change?.rotation.phase)
    });

    listing.words("AuditFinding.log", Log::ALL.map(Log::name), |log| {
        Some(decode_finding(log, 1)?.log)
    });
    listing.numbers("AuditFinding.loss", |loss| {
        Some(variant(&decode_finding("reads".into(), loss)?.loss))
    });

    listing.words("ChangeApiPort.min_tls", ["1.2", "1.3"], |version| {
        let api = Some(stored::ChangeApiPort { min_tls: Some(version), ..Default::default() });
        let settings = settings::decode_settings(stored::Settings { api, ..Default::default() });
        Some(settings.ok()?.api.min_tls)
    });
    listing.words("ChangeApiPort.balancers", ["proxy-protocol", "x-forwarded-for"], |word| {
        let balancers = vec![format!("10.0.0.0/8={word}")];
        let api =
            Some(stored::ChangeApiPort { sets_balancers: true, balancers, ..Default::default() });
        let settings = settings::decode_settings(stored::Settings { api, ..Default::default() });
        let has_header = settings.ok()?.api.balancers.sends_proxy_header([10, 0, 0, 1].into());
        Some(if has_header { "ProxyProtocol" } else { "ForwardedFor" })
    });
}

fn decode_finding(log: String, loss: u32) -> Option<coffer_core::audit::Finding> {
    let heads = stored::AuditHeads {
        key: Some(common::encode_sealed(&sealed(1))),
        managers: Vec::new(),
        findings: vec![stored::AuditFinding { node: id(), log, loss, ..Default::default() }],
    };
    audit::decode_heads(heads).ok()?.findings.pop()
}

fn add_certificates(listing: &mut Listing<'_>) {
    let usages = Usage::ALL.iter().map(|(_, word)| word);
    listing.words("CertRecord.usage", usages, |usage| {
        decode_certificate(|record| record.usage = Some(usage))?.request.usage
    });
    listing.numbers("CertRecord.requester_kind", |kind| {
        (0..=4).find_map(|id_count| {
            let record = decode_certificate(|record| {
                record.requester_kind = kind;
                record.requester = vec![id(); id_count];
            })?;
            Some(variant(&record.request.requester))
        })
    });
    listing.numbers("CertRevocation.reason", |reason| {
        let record = decode_certificate(|record| {
            let serial = record.serial.clone();
            record.revoked = Some(stored::CertRevocation { serial, at_secs: 0, reason });
        })?;
        Some(record.revoked?.reason)
    });

    listing.words("AcmePublicKey.algorithm", Algorithm::ALL.map(Algorithm::as_str), |algorithm| {
        let key = Some(stored::AcmePublicKey { algorithm, key: Vec::new() });
        let account =
            stored::AcmeAccount { id: id(), external_key: id(), key, ..Default::default() };
        let part = Some(stored::acme_part::Part::Account(account));

        let mut state = Acme::default();
        acme::restore(stored::AcmePart { part }, &mut state).ok()?;
        state.accounts().next().map(|account| account.key.algorithm)
    });
}

fn decode_certificate(change: impl FnOnce(&mut stored::CertRecord)) -> Option<Record> {
    let mut record = stored::CertRecord {
        serial: vec![0x41; 20],
        issuer: id(),
        key: vec![0; 32],
        ..Default::default()
    };
    change(&mut record);
    workload::decode_record(record).ok()
}

fn add_services(listing: &mut Listing<'_>) {
    listing.numbers("Grant.class", |class| {
        Some(decode_spec(|spec| spec.grants[0].class = class)?.task.grants[0].class)
    });
    listing.words("Grant.version", ["current", "previous", "pending", "standby"], |version| {
        Some(decode_spec(|spec| spec.grants[0].version = version)?.task.grants[0].version.clone())
    });
    listing.numbers("ServiceSpec.delivery", |delivery| {
        Some(decode_spec(|spec| spec.delivery = delivery)?.task.delivery)
    });
    listing.numbers("Follow.how", |how| {
        let spec = decode_spec(|spec| spec.follow = Some(spec::Follow { how, signal: 0 }))?;
        Some(variant(&spec.task.follow))
    });
    listing.numbers("Restart.condition", |condition| {
        let spec = decode_spec(|spec| spec.restart.get_or_insert_default().condition = condition)?;
        Some(spec.restart.condition)
    });
    listing.numbers("UpdateRules.on_failure", |action| {
        let spec = decode_spec(|spec| spec.update.get_or_insert_default().on_failure = action)?;
        Some(spec.update.on_failure)
    });
    listing.numbers("ContainerOptions.network", |network| {
        let options = Some(spec::ContainerOptions { network, ..Default::default() });
        let image = spec::Image { reference: "nginx".into(), options, ..Default::default() };
        let spec = decode_spec(|spec| spec.image = Some(Box::new(image)))?;
        Some(spec.task.image.as_ref()?.options.network)
    });
    listing.numbers("Port.protocol", |protocol| {
        let port = spec::Port { protocol, ..Default::default() };
        Some(message::port_from_message(&port).ok()?.protocol)
    });

    listing.numbers("CertificateGrant.usage", |usage| {
        let grant = spec::CertificateGrant { usage: Some(usage), ..Default::default() };
        decode_spec(|spec| spec.certificates = vec![grant])?.task.certificates[0].usage
    });
    listing.numbers("CertificateGrant.key_type", |key_type| {
        let grant = spec::CertificateGrant { key_type, ..Default::default() };
        Some(decode_spec(|spec| spec.certificates = vec![grant])?.task.certificates[0].key_type)
    });
    listing.numbers("CertificateGrant.per", |per| {
        let grant = spec::CertificateGrant { per, ..Default::default() };
        Some(decode_spec(|spec| spec.certificates = vec![grant])?.task.certificates[0].per)
    });
    listing.words("CertificateGrant.addresses", ["node"], |address| {
        let grant = spec::CertificateGrant { addresses: vec![address], ..Default::default() };
        let spec = decode_spec(|spec| spec.certificates = vec![grant])?;
        spec.task.certificates[0].addresses.first().map(variant)
    });
}

fn decode_spec(change: impl FnOnce(&mut spec::ServiceSpec)) -> Option<ServiceSpec> {
    let mut spec = message::encode_spec(&sample_spec());
    change(&mut spec);
    message::decode_spec(spec).ok()
}

fn add_tasks(listing: &mut Listing<'_>) {
    listing.numbers("TaskStatus.state", |state| common::decode_state(state.cast_signed()).ok());
    listing.numbers("UpdateStatus.cause", |cause| {
        let status = spec::UpdateStatus { cause, ..Default::default() };
        Some(message::decode_status(status).ok()?.cause)
    });
    listing.numbers("UpdateStatus.progress", |progress| {
        let status = spec::UpdateStatus { progress, ..Default::default() };
        Some(message::decode_status(status).ok()?.progress)
    });
    listing.numbers("Consumer.on_rotation", |on_rotation| {
        let consumers = vec![stored::Consumer { on_rotation, ..Default::default() }];
        let volumes = vec![stored::VolumeUse { consumers, ..Default::default() }];
        let report = stored::VolumeReport { volumes, ..Default::default() };
        Some(volume_report::decode_report(report).ok()?.volumes[0].holders[0].on_rotation)
    });

    listing.words("InstanceCheck.status", ["passing", "warning", "critical"], |status| {
        instance::parse_status(&status).ok()
    });
    listing.words("InstanceCheck.kind", ["ttl", "http", "tcp"], |kind| {
        let target = if kind == "http" { "http://10.0.0.1:80/" } else { "10.0.0.1:80" }.to_owned();
        let check = spec::InstanceCheck {
            id: id(),
            kind,
            target,
            period_ms: 10_000,
            status: "passing".into(),
            ..Default::default()
        };
        let checks = vec![check];
        let spec = spec::InstanceSpec { id: id(), service: id(), checks, ..Default::default() };

        Some(match &instance::from_message(spec).ok()?.checks[0].probe {
            None => "Ttl",
            Some(probe) if probe.path.is_some() => "Http",
            Some(_) => "Tcp",
        })
    });
}

/// Adds the numbers in the cached outcomes of requests.
fn add_refusals(listing: &mut Listing<'_>) {
    listing.numbers("Refusal.root", |number| root::decode_refusal(number).ok());
    listing.numbers("TokenRefusal.status", |status| token::decode_token_status(status).ok());
    listing.numbers("AccessRefusal.kind", |kind| {
        Some(access::decode_refusal(stored::AccessRefusal { kind, text: String::new() }).ok()?.kind)
    });
    listing.numbers("ObjectRefusal.kind", |kind| {
        let details = stored::ObjectRefusal { kind, ..Default::default() };
        let refusal = Some(stored::refusal::Refusal::NotFound(details));
        let outcome = Some(stored::outcome::Outcome::Refused(stored::Refusal { refusal }));

        let outcome = outcome::decode_outcome(Some(stored::Outcome { outcome })).ok()?;
        let Outcome::Refused(Refusal::NotFound { kind, .. }) = outcome else { return None };
        Some(kind)
    });
}
