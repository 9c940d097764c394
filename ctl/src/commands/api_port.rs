//! `coffer swarm api`: shows the API port's settings, where each manager listens, and its CA.

use coffer_proto::v1::{ApiPortManager, ApiPortResponse};
use serde::Serialize;

use super::swarm::SwarmError;
use crate::args::JsonArgs;
use crate::client::Client;
use crate::exit::Failure;
use crate::host::Host;
use crate::{out, table};

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct PortJson<'a> {
    addr: &'a str,
    names: &'a [String],
    cert: Option<&'a str>,
    key: Option<&'a str>,
    managers: Vec<ManagerRow<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ManagerRow<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    hostname: &'a str,
    addr: &'a str,
    #[serde(rename = "URL")]
    url: &'a str,
    status: &'a str,
}

impl<'a> ManagerRow<'a> {
    fn of(manager: &'a ApiPortManager) -> Self {
        let listener = manager.listener.as_ref();
        let status = match listener {
            None => "unknown: no response",
            Some(listener) if !listener.problem.is_empty() => &listener.problem,
            Some(listener) if listener.addr.is_empty() => "off",
            Some(_) => "listening",
        };
        let (addr, url) = listener.map_or(("", ""), |one| (&one.addr, &one.url));
        Self { id: &manager.node_id, hostname: &manager.hostname, addr, url, status }
    }
}

/// Prints the settings and the managers, or only the CA certificate.
pub(crate) async fn show(host: &Host, only_ca: bool, format: JsonArgs) -> Result<(), Failure> {
    let port = Client::connect(host).await?.api_port().await?;
    if only_ca {
        return match port.ca.trim_end() {
            "" => Err(SwarmError::ApiPortOff.into()),
            ca => Ok(out::line(ca)?),
        };
    }
    let (cert, key) = port.secrets.as_ref().map(|one| (&*one.chain, &*one.key)).unzip();
    if format.is_json() {
        let managers = port.managers.iter().map(ManagerRow::of).collect();
        return Ok(out::json(&PortJson {
            addr: &port.addr,
            names: &port.names,
            cert,
            key,
            managers,
        })?);
    }
    let names = if port.names.is_empty() { "none".to_owned() } else { port.names.join(", ") };
    let certificate = match cert.zip(key) {
        Some((cert, key)) => format!("secret {cert}, with the key in secret {key}"),
        None => "issued by the cluster".to_owned(),
    };
    let (addr, managers) = (&port.addr, manager_table(&port));
    Ok(out::line(format_args!(
        "Address:      {addr}\nNames:        {names}\nCertificate:  {certificate}\n\n{managers}"
    ))?)
}

/// Shows the result of a change to the settings, and fails if a manager could not apply it.
pub(crate) async fn confirm(client: &Client) -> Result<(), Failure> {
    let port = client.api_port().await?;
    out::progress(format_args!("\n{}", manager_table(&port)))?;
    let listeners = || port.managers.iter().filter_map(|one| one.listener.as_ref());
    if let Some(failed) = listeners().find(|one| !one.problem.is_empty()) {
        return Err(SwarmError::ApiPortFailed(failed.problem.clone()).into());
    }
    if listeners().any(|one| !one.addr.is_empty()) {
        out::progress("\nTo get the CA that HTTPS clients must trust, run: coffer swarm api --ca")?;
    }
    Ok(())
}

fn manager_table(port: &ApiPortResponse) -> String {
    let managers = port.managers.iter().map(ManagerRow::of);
    let mut rows: Vec<_> =
        managers.map(|one| [one.hostname, one.addr, one.url, one.status]).collect();
    rows.sort_unstable();
    rows.insert(0, ["MANAGER", "API ADDRESS", "URL", "STATUS"]);
    let rows: Vec<_> = rows.iter().map(|row| row.map(str::to_owned).to_vec()).collect();
    table::layout(&rows).trim_end().to_owned()
}
