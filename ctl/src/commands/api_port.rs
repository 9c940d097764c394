//! `coffer cluster api`: shows the API port's settings, where each manager listens, and its CA.

use coffer_proto::api;
use coffer_proto::v1::{ApiPortManager, ApiPortRequest, ApiPortResponse};
use serde::Serialize;

use super::cluster::ClusterError;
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
    consul_addr: &'a str,
    #[serde(rename = "DNSAddr")]
    dns_addr: &'a str,
    load_balancers: &'a [String],
    #[serde(rename = "MinTLS")]
    min_tls: &'a str,
    managers: Vec<ManagerRow<'a>>,
}

impl<'a> PortJson<'a> {
    fn of(port: &'a ApiPortResponse) -> Self {
        Self {
            addr: &port.addr,
            names: &port.names,
            cert: port.secrets.as_ref().map(|secrets| secrets.chain.as_str()),
            key: port.secrets.as_ref().map(|secrets| secrets.key.as_str()),
            consul_addr: &port.consul_addr,
            dns_addr: &port.dns_addr,
            load_balancers: &port.balancers,
            min_tls: &port.min_tls,
            managers: port.managers.iter().map(|manager| ManagerRow::of(manager, port)).collect(),
        }
    }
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
    #[serde(rename = "ConsulURL")]
    consul_url: &'a str,
    status: &'a str,
}

impl<'a> ManagerRow<'a> {
    fn of(manager: &'a ApiPortManager, port: &ApiPortResponse) -> Self {
        let listener = manager.listener.as_ref();
        let consul_url = listener.map_or("", |listener| &listener.consul_url);
        let has_discovery = !consul_url.is_empty() || port.dns_addr != "none";
        let status = match listener {
            None => "unknown: no response",
            Some(listener) if !listener.problem.is_empty() => &listener.problem,
            Some(listener) if listener.addr.is_empty() && !has_discovery => "off",
            Some(_) => "listening",
        };
        let (addr, url) = listener.map_or(("", ""), |listener| (&listener.addr, &listener.url));
        Self { id: &manager.node_id, hostname: &manager.hostname, addr, url, consul_url, status }
    }
}

/// Prints the settings and the managers, or only the CA certificate.
pub(crate) async fn show(host: &Host, only_ca: bool, format: JsonArgs) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let port = client.call(api::cluster::API_PORT, ApiPortRequest {}).await?;

    let text = match port.ca.trim_end() {
        "" if only_ca => return Err(ClusterError::ApiPortOff.into()),
        ca if only_ca => ca.to_owned(),
        _ if format.is_json() => return Ok(out::json(&PortJson::of(&port))?),
        _ => format!("{}\n\n{}", settings_text(&port), manager_table(&port)),
    };
    Ok(out::line(text)?)
}

fn settings_text(port: &ApiPortResponse) -> String {
    let ApiPortResponse { addr, min_tls, consul_addr, dns_addr, .. } = port;
    let [names, balancers] = [&port.names, &port.balancers]
        .map(|list| if list.is_empty() { "none".to_owned() } else { list.join(", ") });
    let certificate = match &port.secrets {
        Some(secrets) => {
            format!("secret {}, with the key in secret {}", secrets.chain, secrets.key)
        }
        None => "issued by the cluster".to_owned(),
    };
    format!(
        "Address:      {addr}\nNames:        {names}\nCertificate:  {certificate}\nMinimum TLS:  {min_tls}\nBalancers:    {balancers}\nConsul API:   {consul_addr}\nDNS:          {dns_addr}"
    )
}

/// Shows the result of a change to the settings, and fails if a manager could not apply it.
pub(crate) async fn confirm(client: &Client) -> Result<(), Failure> {
    let port = client.call(api::cluster::API_PORT, ApiPortRequest {}).await?;
    out::progress(format_args!("\n{}", manager_table(&port)))?;
    let listeners = || port.managers.iter().filter_map(|manager| manager.listener.as_ref());
    if let Some(failed) = listeners().find(|listener| !listener.problem.is_empty()) {
        return Err(ClusterError::ApiPortFailed(failed.problem.clone()).into());
    }
    if listeners()
        .any(|listener| !listener.addr.is_empty() || listener.consul_url.starts_with("https:"))
    {
        out::progress(
            "\nTo get the CA that HTTPS clients must trust, run: coffer cluster api --ca",
        )?;
    }
    Ok(())
}

fn manager_table(port: &ApiPortResponse) -> String {
    let managers = port.managers.iter().map(|manager| ManagerRow::of(manager, port));
    let mut rows: Vec<_> =
        managers.map(|row| [row.hostname, row.addr, row.url, row.consul_url, row.status]).collect();
    rows.sort_unstable();
    rows.insert(0, ["MANAGER", "API ADDRESS", "URL", "CONSUL URL", "STATUS"]);

    let mut rows: Vec<_> = rows.into_iter().map(|row| row.map(str::to_owned).to_vec()).collect();
    if port.consul_addr == "none" {
        table::remove_column(&mut rows, "CONSUL URL");
    }
    table::layout(&rows).trim_end().to_owned()
}
