//! The project file, which names the folders for `coffer exec`.
//!
//! A pull request can change it, so it can name nothing else, and the user approves each change.
//! Approvals are kept in the user's configuration.

use std::fs;
use std::io::{self, IsTerminal as _};
use std::path::PathBuf;

use coffer_core::access::Names;
use coffer_core::environment::{FOLDERS_MAX, Folder};
use coffer_core::words::quoted;
use coffer_shared::private_file;
use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};
use serde::Deserialize;

use crate::commands::secret::confirm;
use crate::exit::Failure;
use crate::host::Host;
use crate::{context, out, plaintext};

const FILE: &str = ".coffer.yml";
const FILE_BYTES_MAX: usize = 64 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Project {
    folders: Vec<String>,
}

fn parse(bytes: &[u8]) -> Option<Vec<Names>> {
    let Project { folders } = serde_saphyr::from_slice(bytes).ok()?;
    let patterns =
        folders.iter().map(|text| Names::parse(&format!("{}*", Folder::parse(text).ok()?)).ok());
    patterns.collect::<Option<_>>().filter(|_| (1..=FOLDERS_MAX).contains(&folders.len()))
}

fn find_file() -> Result<PathBuf, Failure> {
    let dir = std::env::current_dir().map_err(Failure::startup)?;
    dir.ancestors().map(|dir| dir.join(FILE)).find(|path| path.is_file()).ok_or_else(|| {
        Failure::new(format_args!("pass --folder or --secret, or name this project's folders: echo 'folders: [dev/shop/]' >{FILE}"))
    })
}

/// Returns the folders of the nearest project file, once the user has approved them.
pub(super) fn approved_folders(host: &Host) -> Result<Vec<Names>, Failure> {
    let path = find_file()?;
    let file = out::printable(&path.to_string_lossy());
    // The file may be a link to a private one, so errors do not quote it.
    let bytes = plaintext::read_file(&path, FILE_BYTES_MAX).ok();
    let Some(folders) = bytes.and_then(|bytes| parse(&bytes)) else {
        return Err(Failure::new(format_args!(
            "{file} must contain only a list of 1 to {FOLDERS_MAX} folders, such as: \
             folders: [dev/shop/]"
        )));
    };

    let names: Vec<_> = folders.iter().map(|folder| quoted(folder.prefix())).collect();
    let request = format!("{file} asks for the secrets in {} from {host}", names.join(" and "));
    // Approve the cluster's root too, because a context's name can be reused for another cluster.
    let approval = format!("{request}\n{}", host.context().map_or("", |context| &context.root));

    // Each project file has one record, which is named after the digest of its path.
    let approvals_dir = context::create_contexts_dir()?.with_file_name("projects");
    let path_digest = digest(&SHA256, path.as_os_str().as_encoded_bytes());
    let record = approvals_dir.join(HEXLOWER.encode(path_digest.as_ref()));
    if fs::read_to_string(&record).is_ok_and(|stored| stored == approval) {
        return Ok(folders);
    }

    if !io::stdin().is_terminal() {
        return Err(Failure::new(format_args!(
            "{request}. Approve that once in a terminal, or pass --folder {}",
            names.join(" --folder ")
        )));
    }
    out::error_line(format_args!("{request}."));
    // There is no `--yes` to skip this question. The text for scripts is empty, because they were
    // rejected above.
    confirm::proceed(host, false, "")?;

    private_file::create_dir(&approvals_dir)?;
    context::write(&record, &approval)?;
    Ok(folders)
}
