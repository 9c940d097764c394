//! `coffer export`: writes secret values to a tar archive that is encrypted locally with age.
//! Plaintext is never written to disk.

#![expect(deprecated, reason = "the `age` of LTS distributions has only X25519 keys")]

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, IsTerminal as _, Write};

use age::{Encryptor, Recipient, x25519};
use coffer_core::environment::Folder;
use coffer_core::name::Folded;
use coffer_core::secret::Class;
use coffer_shared::private_file;

use crate::args::{ExportArgs, ExportCommand};
use crate::client::{Client, ReadSecret};
use crate::exit::Failure;
use crate::host::Host;
use crate::{clock, human, out};

/// The tar block size. Entries are padded to whole blocks, and two empty blocks end the archive.
const BLOCK_BYTES: usize = 512;
/// The size of the name field in a tar header. A longer name goes into an entry of its own.
const HEADER_NAME_BYTES: usize = 100;

/// An error from `coffer export`.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum ExportError {
    /// A recipient is invalid. This holds its position in the list rather than its text, because
    /// the user may have passed a private key by mistake.
    #[error(
        "recipient {0} is not an age public key (age1...); generate one with 'age-keygen' or 'coffer backup keygen'"
    )]
    Recipient(usize),
    #[error(
        "refusing to write an archive to the terminal; pass -o FILE or redirect standard output"
    )]
    Terminal,
    #[error("no secrets to export; 'coffer secret ls' lists the ones you can see")]
    Nothing,
    #[error("secret {0} is listed more than once")]
    Twice(String),
}

/// Exports the secrets, and deletes the output file on failure.
pub(crate) async fn run(host: &Host, args: ExportArgs) -> Result<(), Failure> {
    if let Some(ExportCommand::Compose(args)) = &args.command {
        return Box::pin(super::import::compose::export(host, args)).await;
    }

    let mut recipients: Vec<x25519::Recipient> = Vec::new();
    for (number, text) in (1..).zip(&args.recipients) {
        recipients.push(text.trim().parse().map_err(|_| ExportError::Recipient(number))?);
    }
    if args.output.is_none() && io::stdout().is_terminal() {
        return Err(ExportError::Terminal.into());
    }

    let client = Client::connect(host).await?;
    let names = select(&client, args.names, args.filters).await?;
    if names.is_empty() {
        return Err(ExportError::Nothing.into());
    }

    let Some(path) = &args.output else {
        return seal(&client, &names, &recipients, &out::unbuffered()?).await;
    };
    let file = private_file::create(path)?;
    let result = seal(&client, &names, &recipients, &file).await;
    if let Err(failure) = result.and_then(|()| Ok(file.sync_all()?)) {
        // Report why the export failed, even if its partial file cannot be removed.
        fs::remove_file(path).ok();
        return Err(failure);
    }

    let plural = if names.len() == 1 { "" } else { "s" };
    Ok(out::line(format_args!("Exported {} secret{plural} to {}.", names.len(), path.display()))?)
}

/// Expands the folders among `names`. Without any names, lists the secrets that match `filters`.
async fn select(
    client: &Client,
    names: Vec<String>,
    filters: Vec<(String, String)>,
) -> Result<Vec<String>, Failure> {
    let (folders, mut names): (Vec<_>, Vec<_>) =
        names.into_iter().partition(|name| Folder::parse(name).is_ok());
    let mut selections: Vec<_> =
        folders.into_iter().map(|folder| vec![("name".to_owned(), folder)]).collect();
    if selections.is_empty() && names.is_empty() {
        selections.push(filters);
    }

    for filters in selections {
        let secrets = client.list_secrets(Class::Secret, filters.clone()).await?;
        names.extend(super::read::current_versions(&secrets));
        super::read::warn_about_configs(client, filters).await;
    }
    Ok(names)
}

/// Writes the encrypted archive. An interrupted archive lacks its final chunk, which age detects
/// when decrypting.
async fn seal(
    client: &Client,
    names: &[String],
    recipients: &[x25519::Recipient],
    file: &File,
) -> Result<(), Failure> {
    let recipients = recipients.iter().map(|recipient| -> &dyn Recipient { recipient });
    let mut archive = Encryptor::with_recipients(recipients)?.wrap_output(file)?;

    let mut exported = BTreeSet::new();
    let mut has_fields = false;
    // Each batch has as many of the remaining secrets as fit in one response, in order. A duplicate
    // is an error, so the size of `exported` is also the index of the next name.
    while exported.len() < names.len() {
        for secret in client.read_batch(&names[exported.len()..]).await? {
            if !exported.insert(secret.name.folded()) {
                return Err(ExportError::Twice(secret.name.as_str().to_owned()).into());
            }
            has_fields |= secret.is_object;
            append(&mut archive, &secret)?;
        }
    }

    // Two empty blocks end a tar archive.
    archive.write_all(&[0; 2 * BLOCK_BYTES])?;
    archive.finish()?;

    warn_about_name_clashes(&exported);
    if has_fields {
        let text = "secrets with fields were exported as JSON; \
                    restore them with 'coffer secret create --json'";
        out::error_line(text);
    }
    Ok(())
}

/// Warns about each name that is also a folder, because `tar` cannot extract both.
fn warn_about_name_clashes(names: &BTreeSet<Folded>) {
    for name in names {
        let folder = Folded::of(&format!("{name}/"));
        if names.range(&folder..).next().is_some_and(|next| next.starts_with(&folder)) {
            out::error_line(format_args!(
                "{name} is both a secret and a folder, so extract it separately with 'tar -xO --no-recursion'"
            ));
        }
    }
}

/// Appends one secret to the archive. This avoids `tar::Builder`, which copies values into its own
/// buffer and writes the end-of-archive marker on drop, making a failed export look complete.
fn append(archive: &mut impl Write, secret: &ReadSecret) -> io::Result<()> {
    let name = secret.name.as_str();
    if name.len() > HEADER_NAME_BYTES {
        let long_name = format!("{name}\0");
        append_entry(archive, tar::EntryType::GNULongName, "././@LongLink", long_name.as_bytes())?;
    }
    append_entry(archive, tar::EntryType::Regular, name, secret.value.expose())
}

fn append_entry(
    archive: &mut impl Write,
    kind: tar::EntryType,
    name: &str,
    value: &[u8],
) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    for (slot, byte) in header.as_old_mut().name.iter_mut().zip(name.bytes()) {
        *slot = byte;
    }
    header.set_entry_type(kind);
    header.set_size(u64::try_from(value.len()).map_err(io::Error::other)?);
    header.set_mode(0o600);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(human::whole_secs(clock::now_ns()));
    header.set_cksum();
    archive.write_all(header.as_bytes())?;
    archive.write_all(value)?;
    archive.write_all(&vec![0; value.len().next_multiple_of(BLOCK_BYTES) - value.len()])
}

#[cfg(test)]
mod tests {
    use coffer_core::name::SecretName;

    use super::*;
    use crate::plaintext::Plaintext;

    #[test]
    fn archive_keeps_paths_of_any_length() {
        let names = ["a/".repeat(49) + "bb", "a/".repeat(50) + "b", "\u{e4}/".repeat(341) + "b"];
        let mut bytes = Vec::new();
        for name in &names {
            let name = SecretName::parse(name).unwrap();
            let value = Plaintext::sample("x");
            append(
                &mut bytes,
                &ReadSecret { number: 1, name, version_index: 0, value, is_object: false },
            )
            .unwrap();
        }
        let mut archive = tar::Archive::new(bytes.as_slice());
        let paths =
            archive.entries().unwrap().map(|entry| entry.unwrap().path_bytes().into_owned());
        assert!(paths.eq(names.map(String::into_bytes)));
    }
}
