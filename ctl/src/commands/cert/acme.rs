//! `coffer cert acme`: the external account keys of ACME clients.

use coffer_core::acme::KeySpec;
use coffer_core::time::Timestamp;
use coffer_proto::api;
use coffer_proto::v1::{
    AcmeKey, AcmeKeyStatus, CreateAcmeKeyRequest, RemoveAcmeKeyRequest, ResumeAcmeKeyRequest,
};
use serde::Serialize;
use zeroize::Zeroizing;

use super::{format_relative_time, plain_row, timestamp};
use crate::args::cert::{AcmeCommand, CreateAcmeKeyArgs};
use crate::client::Client;
use crate::commands::for_each;
use crate::commands::if_missing::{Existing, is_same_set};
use crate::exit::Failure;
use crate::host::Host;
use crate::listing::{Column, Format, Listing, Row, hidden, shown};
use crate::out;

const COLUMNS: &[Column] = &[
    shown("ID", "ID"),
    shown("Profile", "PROFILE"),
    shown("Allows", "ALLOWS"),
    shown("Uses", "USES"),
    shown("Expires", "EXPIRES").optional(),
    shown("Creator", "CREATOR").optional(),
    shown("Status", "STATUS"),
    hidden("Service", "SERVICE"),
    hidden("ExpiresAt", "EXPIRES AT"),
    hidden("CreatedWith", "CREATED WITH"),
    hidden("From", "FROM"),
];

/// The JSON form of a new key.
#[derive(Serialize)]
struct NewAcmeKey<'a> {
    #[serde(rename = "Directory")]
    directory: &'a str,
    #[serde(rename = "ID")]
    id: &'a str,
    #[serde(rename = "HMACKey")]
    hmac_key: &'a str,
}

/// Runs a `coffer cert acme` subcommand.
pub(super) async fn run(host: &Host, command: AcmeCommand) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    match command {
        AcmeCommand::Create(args) => {
            let what = "an ACME key for these names";
            args.if_missing.ensure(what, || find(&client, &args), || create(&client, &args)).await
        }
        AcmeCommand::Ls { list } => {
            let format = Format::parse(list.format.as_deref(), list.quiet)?;
            let rows = client.acme_keys().await?.into_iter().map(row).collect();
            Listing { columns: COLUMNS, rows }.print(&format)
        }
        AcmeCommand::Resume { ids } => {
            for_each::run_and_print(&ids, async |id| {
                let request = ResumeAcmeKeyRequest { id: id.to_owned() };
                client.call(api::acme_keys::RESUME, request).await
            })
            .await
        }
        AcmeCommand::Rm { ids } => {
            for_each::run_and_print(&ids, async |id| {
                let request = RemoveAcmeKeyRequest { id: id.to_owned() };
                client.call(api::acme_keys::REMOVE, request).await
            })
            .await
        }
    }
}

/// Finds the usable key for the same names that is closest to what the flags ask for.
async fn find(client: &Client, args: &CreateAcmeKeyArgs) -> Result<Option<Existing<()>>, Failure> {
    let service = args.service.as_deref().unwrap_or_default();
    let spec = KeySpec::parse(&args.profile, service, &args.dns, &args.ip, args.uses);
    let names = spec.map_err(Failure::new)?.names();

    let mut keys = client.acme_keys().await?;
    keys.retain(|key| is_usable(key) && is_same_set(&key.names, &names));

    // Any shorter time may be what is left of the requested lifetime.
    let now = Timestamp::from_nanos(client.who_am_i().await?.now.unsigned_abs());
    let latest_expiry = now.secs().saturating_add(args.ttl);

    Ok(Existing::closest(keys.iter().map(|key| {
        let settings = vec![
            ("--profile", key.profile.eq_ignore_ascii_case(&args.profile)),
            ("--service", service.is_empty() || key.service == service),
            ("--uses", key.uses_max == args.uses),
            ("--ttl", key.expires_at <= latest_expiry),
        ];
        Existing { result: (), settings }
    })))
}

/// Returns whether a key accepts new accounts, or has accounts that still work.
fn is_usable(key: &AcmeKey) -> bool {
    match key.status() {
        AcmeKeyStatus::Open => true,
        AcmeKeyStatus::Revoked | AcmeKeyStatus::Suspended => false,
        _ => key.uses > 0,
    }
}

/// Creates a key, and prints what an ACME client needs to register with it.
async fn create(client: &Client, args: &CreateAcmeKeyArgs) -> Result<(), Failure> {
    let CreateAcmeKeyArgs { profile, service, dns, ip, uses, ttl: ttl_secs, format, .. } =
        args.clone();
    let service = service.unwrap_or_default();
    let request = CreateAcmeKeyRequest { profile, service, dns, ip, uses, ttl_secs };
    let created = client.create_acme_key(request).await?;

    let hmac_key = Zeroizing::new(created.hmac_key);
    let directory = created.directory.as_str();
    let id = &created.id;

    // There is no directory URL while the API port is off.
    if directory.is_empty() {
        out::error_line(
            "WARNING: the API port is off, so clients cannot connect yet. To turn it on: \
             coffer cluster update --api-addr 0.0.0.0:2376",
        );
    }

    if format.is_json() {
        return Ok(out::json(&NewAcmeKey { directory, id, hmac_key: hmac_key.as_str() })?);
    }

    let url = if directory.is_empty() { "https://MANAGER:2376/acme/directory" } else { directory };
    Ok(out::line(format_args!(
        "Directory:  {url}\nKey ID:     {id}\nHMAC key:   {}\n\n\
         The HMAC key is shown only once. The client must also trust the API port's CA:\n\n    \
         coffer cluster api --ca > api.pem",
        hmac_key.as_str()
    ))?)
}

fn row(key: AcmeKey) -> Row {
    let status = key.status().to_string();
    plain_row(vec![
        key.id,
        key.profile,
        key.names.join(", "),
        format!("{}/{}", key.uses, key.uses_max),
        format_relative_time(key.expires_at),
        key.creator,
        status,
        key.service,
        timestamp(key.expires_at),
        key.credential,
        key.from.join(", "),
    ])
}
