//! `coffer secret edit FOLDER/`: edits a folder as a `.env` file, and saves it as one change.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _};

use coffer_core::environment::{Folder, parse_value};
use coffer_core::name::SecretName;
use coffer_core::secret::Class;
use coffer_shared::dotenv;
use zeroize::Zeroizing;

use super::{Draft, run_editor, secret};
use crate::args::folders::ChangeWaitArgs;
use crate::client::{Client, ReadSecret};
use crate::commands::secret::batch::Batch;
use crate::commands::secret::{confirm, folder};
use crate::exit::Failure;
use crate::host::Host;
use crate::out;

/// Opens a folder in the editor until the result is acceptable or the user gives up, and saves it.
pub(crate) async fn edit(
    host: &Host,
    folder: &Folder,
    yes: bool,
    wait: ChangeWaitArgs,
) -> Result<(), Failure> {
    let memory_dir = secret::memory_dir()?;
    let mut secrets = folder::read(&Client::connect(host).await?, folder).await?;

    let text = render(folder, &mut secrets);
    let draft = Draft::create(&memory_dir, ".env", text.as_bytes())?;

    let is_interactive = io::stdin().is_terminal();
    let (client, batch) = loop {
        run_editor(&draft, Class::Secret)?;
        let failure = match compare(folder, &secrets, &Zeroizing::new(draft.read()?)) {
            Ok(batch) if batch.is_empty() => return Ok(out::line("Nothing was changed.")?),
            Ok(batch) => match preview(host, &batch).await {
                Ok(client) => break (client, batch),
                Err(failure) => failure,
            },
            Err(reason) => Failure::new(format_args!("{reason}; nothing was changed")),
        };

        if !is_interactive {
            return Err(failure);
        }
        // Offer to correct the file, because the edits would be lost with the draft.
        let reported = failure.print();
        if !confirm::is_confirmed(host, "Edit again?") {
            return Err(reported);
        }
    };
    // Delete the plaintext file before waiting for a confirmation.
    drop(draft);

    // A script may change values without `--yes`, but not remove them.
    let needs_confirmation = is_interactive || batch.removes();
    confirm::proceed(host, yes || !needs_confirmation, "this removes secrets")?;
    batch.apply(&client, Some(wait)).await
}

/// Writes the secrets as a `.env` file, and drops those that such a file cannot hold.
fn render(folder: &Folder, secrets: &mut BTreeMap<String, ReadSecret>) -> Zeroizing<String> {
    let mut text = Zeroizing::new(format!(
        "# {folder} (delete a line to remove its secret; comments are not saved)\n"
    ));

    secrets.retain(|name, secret| match parse_value(secret.value.expose()) {
        Ok(value) if dotenv::is_name(name) && !secret.is_object => {
            dotenv::append(&mut text, name, value);
            true
        }
        _ => {
            text.extend(["# ", name, " cannot be shown here, and stays as it is\n"]);
            false
        }
    });
    text
}

async fn preview(host: &Host, batch: &Batch) -> Result<Client, Failure> {
    // Reconnect, since the connection may have closed while the editor was open.
    let client = Client::connect(host).await?;
    batch.preview(&client).await?;
    Ok(client)
}

/// Returns the batch that turns `before` into the edited file, or why the file is invalid.
fn compare(
    folder: &Folder,
    before: &BTreeMap<String, ReadSecret>,
    edited: &[u8],
) -> Result<Batch, String> {
    let text = str::from_utf8(edited).map_err(|_| "the file is not UTF-8 text")?;
    let variables = dotenv::parse(text).map_err(|error| error.to_string())?;

    let mut after = BTreeMap::new();
    for dotenv::Variable { name, line, value } in variables {
        // A line without '=' may be part of a secret value, so the error does not quote it.
        let content = value.ok_or_else(|| format!("line {line}: expected NAME=value"))?;
        SecretName::parse(&format!("{folder}{name}"))
            .map_err(|error| format!("line {line}: {error}"))?;
        parse_value(content.text.as_bytes())
            .map_err(|reason| format!("line {line}: cannot set {name}: {reason}"))?;

        if content.has_variable {
            let warning = format!("the '$' in {name} is stored as it is, and not expanded");
            out::notice("warning: ", &warning);
        }
        after.insert(name, content.text);
    }

    // An emptied file is not taken as a request to remove every secret.
    if after.is_empty() && !before.is_empty() {
        return Err("the file is empty (to remove a whole folder, use 'coffer secret rm')".into());
    }

    let mut batch = Batch::new(folder.as_str());
    for (name, value) in &after {
        batch.set(name, value.as_bytes(), before.get(name));
    }
    for (name, secret) in before.iter().filter(|(name, _)| !after.contains_key(*name)) {
        batch.remove(name, secret.number, secret.version_index);
    }
    Ok(batch)
}
