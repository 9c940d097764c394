//! `coffer cert profile`. The daemon validates profiles.

use coffer_core::time::format_duration;
use coffer_core::workload::limits::{MAX_TTL_DEFAULT_SECS, PER_HOUR_DEFAULT, TTL_DEFAULT_SECS};
use coffer_proto::api;
use coffer_proto::v1::{CertProfile, PutCertProfileRequest, RemoveCertProfileRequest};
use serde::Serialize;

use super::plain_row;
use crate::args::cert::{ProfileCommand, ProfileSettings, UpdateProfileArgs};
use crate::client::Client;
use crate::commands::for_each;
use crate::commands::if_missing::{Existing, is_same_set};
use crate::exit::{self, Failure};
use crate::host::Host;
use crate::inspect::InspectFormat;
use crate::listing::{Column, Format, Listing, Row, shown};
use crate::out;

const COLUMNS: &[Column] = &[
    shown("Name", "NAME"),
    shown("Allows", "ALLOWS"),
    shown("Use", "USE"),
    shown("TTL", "TTL"),
    shown("MaxTTL", "MAX TTL").optional(),
];

#[derive(Debug, thiserror::Error)]
enum ProfileError {
    #[error("certificate profile {0} not found; see 'coffer cert profile ls'")]
    NotFound(String),
    #[error("cannot remove {entry}: the profile has only [{}]", .entries.join(", "))]
    NoEntry { entry: String, entries: Vec<String> },
}

/// The JSON form of a profile.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ProfileDetails {
    name: String,
    #[serde(rename = "DNS")]
    dns: Vec<String>,
    #[serde(rename = "IP")]
    ip: Vec<String>,
    wildcards: bool,
    r#use: String,
    #[serde(rename = "TTL")]
    ttl: String,
    #[serde(rename = "MaxTTL")]
    max_ttl: String,
    common_name: String,
    trust_domain: String,
    per_hour: u32,
    version: u64,
}

impl From<CertProfile> for ProfileDetails {
    fn from(profile: CertProfile) -> Self {
        let [ttl, max] =
            [profile.ttl_secs, profile.max_ttl_secs].map(|secs| (secs > 0).then_some(secs));
        Self {
            name: profile.name,
            dns: profile.dns,
            ip: profile.ip,
            wildcards: profile.allows_wildcards,
            r#use: profile.usage,
            ttl: lifetime(ttl, TTL_DEFAULT_SECS.min(max.unwrap_or(u64::MAX))),
            max_ttl: lifetime(max, MAX_TTL_DEFAULT_SECS.max(profile.ttl_secs)),
            common_name: profile.common_name,
            trust_domain: profile.trust_domain,
            per_hour: profile.per_hour,
            version: profile.version,
        }
    }
}

/// Runs a `coffer cert profile` subcommand.
pub(super) async fn run(host: &Host, command: ProfileCommand) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    match command {
        ProfileCommand::Create { dns, ip, settings, if_missing, name } => {
            let profile = CertProfile { name: name.clone(), dns, ip, ..CertProfile::default() };
            let profile = with_settings(profile, settings);
            let what = format!("profile {name}");
            if_missing
                .ensure(what, || compare(&client, &profile), || create(&client, &profile))
                .await?;
            Ok(out::progress(name)?)
        }
        ProfileCommand::Update(args) => update(&client, args).await,
        ProfileCommand::Ls { list } => {
            let format = Format::parse(list.format.as_deref(), list.quiet)?;
            let rows = client.cert_profiles().await?.into_iter().map(row).collect();
            Listing { columns: COLUMNS, rows }.print(&format)
        }
        ProfileCommand::Inspect { format, names } => {
            inspect(&client, format.as_deref(), &names).await
        }
        ProfileCommand::Rm { names } => {
            for_each::run_and_print(&names, async |name| {
                let request = RemoveCertProfileRequest { name: name.to_owned() };
                client.call(api::cert_profiles::REMOVE, request).await
            })
            .await
        }
    }
}

async fn create(client: &Client, profile: &CertProfile) -> Result<(), Failure> {
    let request = PutCertProfileRequest { profile: Some(profile.clone()), expected: None };
    client.call(api::cert_profiles::PUT, request).await?;
    Ok(())
}

/// Compares a requested profile with the one of its name, whose defaults are filled in.
async fn compare(client: &Client, new: &CertProfile) -> Result<Option<Existing<()>>, Failure> {
    let Ok(old) = find(&client.cert_profiles().await?, &new.name) else { return Ok(None) };

    let usage = if new.usage.is_empty() { "server" } else { &new.usage };
    let per_hour = if new.per_hour == 0 { PER_HOUR_DEFAULT } else { new.per_hour };
    let settings = vec![
        ("--dns", is_same_set(&old.dns, &new.dns)),
        ("--ip", is_same_set(&old.ip, &new.ip)),
        ("--wildcards", old.allows_wildcards == new.allows_wildcards),
        ("--use", old.usage == usage),
        ("--ttl", old.ttl_secs == new.ttl_secs),
        ("--max-ttl", old.max_ttl_secs == new.max_ttl_secs),
        ("--cn", old.common_name == new.common_name),
        ("--trust-domain", old.trust_domain == new.trust_domain),
        ("--per-hour", old.per_hour == per_hour),
    ];
    Ok(Some(Existing { result: (), settings }))
}

async fn update(client: &Client, args: UpdateProfileArgs) -> Result<(), Failure> {
    let mut profile = find(&client.cert_profiles().await?, &args.name)?;
    profile.dns = edit_entries(profile.dns, &args.dns_rm, args.dns_add)?;
    profile.ip = edit_entries(profile.ip, &args.ip_rm, args.ip_add)?;
    let expected = Some(profile.version);
    let profile = Some(with_settings(profile, args.settings));
    client.call(api::cert_profiles::PUT, PutCertProfileRequest { profile, expected }).await?;
    Ok(out::progress(args.name)?)
}

async fn inspect(client: &Client, format: Option<&str>, names: &[String]) -> Result<(), Failure> {
    let format = InspectFormat::parse(format)?;
    let profiles = client.cert_profiles().await?;
    let mut objects = Vec::new();
    let mut errors = Vec::new();
    for name in names {
        match find(&profiles, name) {
            Ok(profile) => objects.push(serde_json::to_value(ProfileDetails::from(profile))?),
            Err(error) => errors.push(error),
        }
    }
    out::text(format.render(objects)?)?;
    exit::combine_errors(errors)
}

fn find(profiles: &[CertProfile], name: &str) -> Result<CertProfile, ProfileError> {
    let profile = profiles.iter().find(|profile| profile.name.eq_ignore_ascii_case(name));
    profile.cloned().ok_or_else(|| ProfileError::NotFound(name.to_owned()))
}

/// Removes and then adds entries. Removing an unknown one fails, so that a typo cannot leave a name
/// allowed.
fn edit_entries(
    mut entries: Vec<String>,
    removed: &[String],
    added: Vec<String>,
) -> Result<Vec<String>, ProfileError> {
    if let Some(entry) = removed.iter().find(|entry| !entries.contains(entry)) {
        return Err(ProfileError::NoEntry { entry: entry.clone(), entries });
    }
    entries.retain(|entry| !removed.contains(entry));
    for entry in added {
        if !entries.contains(&entry) {
            entries.push(entry);
        }
    }
    Ok(entries)
}

fn with_settings(profile: CertProfile, settings: ProfileSettings) -> CertProfile {
    CertProfile {
        allows_wildcards: settings.wildcards.unwrap_or(profile.allows_wildcards),
        usage: settings.usage.unwrap_or(profile.usage),
        ttl_secs: settings.ttl.unwrap_or(profile.ttl_secs),
        max_ttl_secs: settings.max_ttl.unwrap_or(profile.max_ttl_secs),
        common_name: settings.common_name.unwrap_or(profile.common_name),
        trust_domain: settings.trust_domain.unwrap_or(profile.trust_domain),
        per_hour: settings.per_hour.unwrap_or(profile.per_hour),
        ..profile
    }
}

fn row(profile: CertProfile) -> Row {
    let profile = ProfileDetails::from(profile);
    let wildcards = if profile.wildcards { " (with wildcards)" } else { "" };
    let allows = [profile.dns, profile.ip].concat().join(", ") + wildcards;
    plain_row(vec![profile.name, allows, profile.r#use, profile.ttl, profile.max_ttl])
}

/// Formats a lifetime exactly, in the syntax of `--ttl`. Default values are marked, because ACME
/// has different defaults.
fn lifetime(configured: Option<u64>, default_secs: u64) -> String {
    let (secs, mark) = configured.map_or((default_secs, " (default)"), |secs| (secs, ""));
    format!("{}{mark}", format_duration(secs))
}
