//! `coffer version`: the versions of this client and of the daemon that it connects to.

use std::time::Duration;

use coffer_http::unix::UnixClient;
use hyper::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::timeout;

use crate::args::JsonArgs;
use crate::client::Client;
use crate::exit::Failure;
use crate::host::{DaemonAddr, HostSelection};
use crate::out;
use crate::page::{Page, Tone};

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Component {
    version: String,
}

/// Prints both versions. An unreachable daemon is a failure only with `check`, because scripts run
/// this command to check that the client is installed.
pub(crate) async fn show(
    selection: &HostSelection,
    check: bool,
    format: JsonArgs,
) -> Result<(), Failure> {
    let client = Component { version: env!("CARGO_PKG_VERSION").to_owned() };
    let response = timeout(TIMEOUT, Box::pin(server_version(selection))).await;
    let server = response.unwrap_or_else(|_| Err("cofferd did not respond".to_owned()));

    if check && let Err(error) = server {
        return Err(Failure::new(error));
    }

    if format.is_json() {
        let error = server.as_ref().err();
        let server = server.as_ref().ok();
        return Ok(out::line(json!({ "Client": client, "Server": server, "ServerError": error }))?);
    }

    out::line(format_args!("Client:\n Version:  {}\n\nServer:", client.version))?;
    match server {
        Ok(server) => Ok(out::line(format_args!(" Version:  {}", server.version))?),
        Err(error) => {
            // A page wraps a long error under its label.
            let mut page = Page::for_stdout();
            page.entry(Tone::Warning, " Error:    ", &error);
            Ok(page.print()?)
        }
    }
}

async fn server_version(selection: &HostSelection) -> Result<Component, String> {
    let host = selection.host().map_err(|error| error.to_string())?;
    let client = Client::connect(&host).await.map_err(|error| error.to_string())?;
    match host.addr() {
        // Use the Docker-compatible `/version` endpoint. Unlike the `Status` call, it also works on
        // a node that is not in a cluster.
        DaemonAddr::Socket(path) => {
            let response =
                UnixClient::at(path.clone()).call_as(Method::GET, "/version", None).await;
            response.map_err(|error| error.to_string())
        }
        DaemonAddr::Context(_) => {
            // `Status` works without a quorum, but not every role may call it.
            let version = match client.status().await {
                Ok(status) => status.version,
                Err(_) => client.who_am_i().await.map_err(|error| error.to_string())?.version,
            };
            Ok(Component { version })
        }
    }
}
