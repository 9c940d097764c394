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
    let to_stored = |labels: &Labels| stored::Labels { labels: labels.as_map().clone() };
    stored::ChangeSettings {
        task_history: change.task_history,
        keep_deleted_secs: change.keep_deleted_secs,
        cert_expiry_secs: change.cert_expiry_secs,
        labels: change.labels.as_ref().map(to_stored),
        force_rotate: change.force_rotate,
        api: encode_api(&change.api),
    }
}

pub(super) fn decode_change(stored: stored::ChangeSettings) -> Result<SettingsChange, CodecError> {
    let stored::ChangeSettings {
        task_history,
        keep_deleted_secs,
        cert_expiry_secs,
        labels,
        force_rotate,
        api,
    } = stored;
    let labels = labels.map(|labels| Labels::parse(labels.labels)).transpose()?;
    let api = decode_api(&api.unwrap_or_default())?;
    Ok(SettingsChange {
        task_history,
        keep_deleted_secs,
        cert_expiry_secs,
        labels,
        force_rotate,
        api,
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

fn decode_api(stored: &stored::ChangeApiPort) -> Result<ApiChange, CodecError> {
    let invalid = |_| CodecError::Range { field: "api" };
    let certificate = match stored.secrets.as_slice() {
        [] => ApiCertificate::Issued,
        [chain, key] => {
            ApiCertificate::Secrets { chain: ObjectId::parse(chain)?, key: ObjectId::parse(key)? }
        }
        _ => return Err(CodecError::Range { field: "api.secrets" }),
    };

    let balancers = Balancers::parse(&stored.balancers);
    let balancers = balancers.map_err(|_| CodecError::Range { field: "api.balancers" })?;

    Ok(ApiChange {
        balancers: stored.sets_balancers.then_some(balancers),
        min_tls: stored.min_tls.as_deref().map(TlsVersion::parse).transpose().map_err(invalid)?,
        addr: stored.addr.as_deref().map(ApiAddr::parse).transpose().map_err(invalid)?,
        consul: stored
            .consul_addr
            .as_deref()
            .map(ConsulAddr::parse)
            .transpose()
            .map_err(invalid)?,
        dns: stored.dns_addr.as_deref().map(ApiAddr::parse).transpose().map_err(invalid)?,
        names: stored.sets_names.then_some(ApiNames::parse(&stored.names).map_err(invalid)?),
        certificate: stored.sets_secrets.then_some(certificate),
    })
}
