//! Encoding of the cluster settings.

use coffer_core::cluster::api_port::{
    ApiAddr, ApiCertificate, ApiChange, ApiNames, ApiSettings, ConsulAddr, TlsVersion,
};
use coffer_core::cluster::balancer::Balancers;
use coffer_core::cluster::settings::{Settings, SettingsChange};
use coffer_core::id::ObjectId;
use coffer_core::labels::Labels;
use coffer_proto::stored;

use super::CodecError;
use super::common::{encode_labels, parse_optional};

/// Encodes the settings. Returns `None` for the defaults, so that the field is omitted from the
/// cluster record.
pub(super) fn encode_settings(settings: &Settings) -> Option<stored::Settings> {
    let ApiSettings { addr, names, certificate, consul, dns, balancers, min_tls } =
        settings.api.clone();
    let api = ApiChange {
        addr: Some(addr),
        names: Some(names),
        certificate: Some(certificate),
        consul: Some(consul).filter(|consul| consul.addr != ApiAddr::Off),
        dns: Some(dns).filter(|addr| *addr != ApiAddr::Off),
        balancers: Some(balancers).filter(|balancers| *balancers != Balancers::default()),
        min_tls: Some(min_tls).filter(|version| *version != TlsVersion::default()),
    };
    (*settings != Settings::default()).then(|| stored::Settings {
        task_history: settings.task_history,
        keep_deleted_secs: settings.keep_deleted_secs,
        labels: settings.labels.as_map().clone(),
        force_rotate: settings.force_rotate,
        api: encode_api(&api).filter(|_| settings.api != ApiSettings::default()),
    })
}

pub(super) fn decode_settings(stored: stored::Settings) -> Result<Settings, CodecError> {
    let stored::Settings { task_history, keep_deleted_secs, labels, force_rotate, api: change } =
        stored;
    let mut api = ApiSettings::default();
    api.apply(decode_api(&change.unwrap_or_default())?);
    Ok(Settings {
        task_history,
        keep_deleted_secs,
        labels: Labels::parse(labels)?,
        force_rotate,
        api,
    })
}

pub(super) fn encode_change(change: &SettingsChange) -> stored::ChangeSettings {
    stored::ChangeSettings {
        task_history: change.task_history,
        keep_deleted_secs: change.keep_deleted_secs,
        cert_expiry_secs: change.cert_expiry_secs,
        labels: change.labels.as_ref().map(encode_labels),
        force_rotate: change.force_rotate,
        api: encode_api(&change.api),
    }
}

pub(super) fn decode_change(stored: stored::ChangeSettings) -> Result<SettingsChange, CodecError> {
    Ok(SettingsChange {
        task_history: stored.task_history,
        keep_deleted_secs: stored.keep_deleted_secs,
        cert_expiry_secs: stored.cert_expiry_secs,
        labels: stored.labels.map(|labels| Labels::parse(labels.labels)).transpose()?,
        force_rotate: stored.force_rotate,
        api: decode_api(&stored.api.unwrap_or_default())?,
    })
}

fn encode_api(change: &ApiChange) -> Option<stored::ChangeApiPort> {
    let secrets = change.certificate.and_then(ApiCertificate::secrets);
    (*change != ApiChange::default()).then(|| stored::ChangeApiPort {
        addr: change.addr.map(|addr| addr.to_string()),
        consul_addr: change.consul.map(|addr| addr.to_string()),
        dns_addr: change.dns.map(|addr| addr.to_string()),
        sets_balancers: change.balancers.is_some(),
        balancers: change.balancers.iter().flat_map(Balancers::to_strings).collect(),
        min_tls: change.min_tls.map(|version| version.as_str().to_owned()),
        sets_names: change.names.is_some(),
        names: change.names.iter().flat_map(ApiNames::as_slice).cloned().collect(),
        sets_secrets: change.certificate.is_some(),
        secrets: secrets.iter().flatten().map(ToString::to_string).collect(),
    })
}

/// Decodes a change to the API's settings. A field that is `None` in the result stays unchanged.
fn decode_api(stored: &stored::ChangeApiPort) -> Result<ApiChange, CodecError> {
    let certificate = match stored.secrets.as_slice() {
        [] => ApiCertificate::Issued,
        [chain, key] => {
            ApiCertificate::Secrets { chain: ObjectId::parse(chain)?, key: ObjectId::parse(key)? }
        }
        _ => return Err(CodecError::Range { field: "api.secrets" }),
    };

    let balancers = Balancers::parse(&stored.balancers);
    let balancers = balancers.map_err(|_| CodecError::Range { field: "api.balancers" })?;
    let names = ApiNames::parse(&stored.names).map_err(|_| CodecError::Range { field: "api" })?;

    // A repeated field cannot tell "empty" from "unchanged", so each has a `sets_` flag.
    Ok(ApiChange {
        balancers: stored.sets_balancers.then_some(balancers),
        min_tls: parse_optional("api", stored.min_tls.as_deref(), TlsVersion::parse)?,
        addr: parse_optional("api", stored.addr.as_deref(), ApiAddr::parse)?,
        consul: parse_optional("api", stored.consul_addr.as_deref(), ConsulAddr::parse)?,
        dns: parse_optional("api", stored.dns_addr.as_deref(), ApiAddr::parse)?,
        names: stored.sets_names.then_some(names),
        certificate: stored.sets_secrets.then_some(certificate),
    })
}
