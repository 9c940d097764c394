//! `coffer webhook`: the receiver of the cluster's notifications.

use std::io::{self, IsTerminal as _};
use std::path::Path;

use coffer_core::webhook::CA_BYTES_MAX;
use coffer_proto::api;
use coffer_proto::v1::{SetWebhookRequest, WebhookRequest};
use serde_json::json;
use zeroize::Zeroizing;

use crate::args::webhook::{SetWebhookArgs, WebhookCommand};
use crate::client::Client;
use crate::exit::Failure;
use crate::host::Host;
use crate::inspect::InspectFormat;
use crate::{human, out, plaintext, prompt};

const URL_FILE_REQUIRED: &str = "pass a file that contains the URL, or - for standard input. The \
    URL itself is not accepted as an argument, because other users could see it";

pub(super) async fn run(host: &Host, command: WebhookCommand) -> Result<(), Failure> {
    match command {
        WebhookCommand::Set(args) => set(host, args).await,
        WebhookCommand::Inspect { format } => inspect(host, format.as_deref()).await,
        WebhookCommand::Test => {
            Client::connect(host).await?.call(api::webhook::TEST, WebhookRequest {}).await?;
            Ok(out::line("The receiver accepted the test message.")?)
        }
        WebhookCommand::Rm => {
            Client::connect(host).await?.call(api::webhook::REMOVE, WebhookRequest {}).await?;
            Ok(out::line("The cluster now has no webhook.")?)
        }
    }
}

/// Sets the webhook, and prints its signing key if the cluster generated one.
async fn set(host: &Host, args: SetWebhookArgs) -> Result<(), Failure> {
    let key = args.key_file.map(|path| read(&path, "--key-file")).transpose()?;
    let ca = args.ca.map(|path| read(&path, "--ca")).transpose()?.unwrap_or_default();

    // The URL may contain a token. Refuse one that was passed in place of a file's name.
    let url = match args.url_file {
        Some(path) if !path.to_string_lossy().contains("://") => read(&path, "the URL's file")?,
        None if io::stdin().is_terminal() => trimmed(&prompt::ask_once("Webhook URL: ")?),
        _ => return Err(Failure::new(URL_FILE_REQUIRED)),
    };

    let client = Client::connect(host).await?;
    let response = client.call(api::webhook::SET, SetWebhookRequest { url, key, ca }).await?;
    out::line("The webhook is set. To try it, run: coffer webhook test")?;

    if let Some(key) = response.generated_key.map(Zeroizing::new) {
        let heading = "A receiver that verifies signatures needs this key. It is shown only once:";
        out::line(format_args!("\n{heading}\n\n    {}", key.as_str()))?;
    }
    Ok(())
}

/// Reads a file. Errors leave out its path, which may be a credential that was passed by mistake.
fn read(path: &Path, label: &str) -> Result<String, Failure> {
    let bytes = plaintext::read_file(path, CA_BYTES_MAX + 1).map_err(|error| {
        Failure::new(format_args!("cannot read {label}: {}", human::os_error(&error)))
    })?;
    if bytes.trim_ascii().is_empty() || bytes.len() > CA_BYTES_MAX {
        return Err(Failure::new(format_args!("{label} must contain 1 to {CA_BYTES_MAX} bytes")));
    }
    Ok(trimmed(&bytes))
}

fn trimmed(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes.trim_ascii()).into_owned()
}

async fn inspect(host: &Host, format: Option<&str>) -> Result<(), Failure> {
    let format = InspectFormat::parse(format)?;
    let client = Client::connect(host).await?;
    let webhook = client.call(api::webhook::INSPECT, WebhookRequest {}).await?;
    let object = json!({
        "Origin": webhook.origin,
        "PrivateCA": webhook.has_ca,
        "Queued": webhook.queued,
        "Delivered": webhook.delivered,
        "Dropped": webhook.dropped,
        "Failure": webhook.failure,
        "Warnings": webhook.warnings,
    });
    Ok(out::text(format.render(vec![object])?)?)
}
