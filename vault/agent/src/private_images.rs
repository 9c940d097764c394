//! Keeps one team from running another team's private image out of the engine's cache.
//!
//! For each image that was pulled with a credential there is a directory, named by the image's ID.
//! It has an empty file for each secret that the registry accepted, and for each name under which
//! the image is public. Any other task has to pull the image itself.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use coffer_core::id::ObjectId;
use coffer_http::unix::LocalError;
use coffer_pki::pem::encode_url;
use coffer_runner::{Engine, IMAGE_PULL_MAX};
use ring::digest::{SHA256, digest};
use tokio::time::timeout;

/// The credential for pulling a task's image. It deliberately does not implement `Debug`.
pub(super) struct Credential {
    pub secret: ObjectId,
    /// The value of the `X-Registry-Auth` header.
    pub header: String,
}

/// An error from checking a task's access to its image.
#[derive(Debug, thiserror::Error)]
pub(super) enum ImageError {
    #[error("the Docker Engine request failed")]
    Engine(#[from] LocalError),
    #[error(
        "cannot fetch image {0} (a private image needs --registry-secret, even if this node has it)"
    )]
    Pull(String, #[source] LocalError),
    #[error("timed out fetching image {0}")]
    Timeout(String),
    #[error("cannot record that the image is private")]
    Record(#[from] io::Error),
}

/// Checks that a task with this credential may run the image, pulling it if only the registry can
/// tell.
///
/// `dir` has a subdirectory for each private image, named after the image's ID. The marker files in
/// it say who may run the image. An image without a subdirectory is public.
pub(super) async fn authorize(
    engine: &Engine,
    dir: &Path,
    (repository, tag): &(String, String),
    credential: Option<&Credential>,
) -> Result<(), ImageError> {
    // Without the directory, no image on this node is private.
    if credential.is_none() && !dir.exists() {
        return Ok(());
    }

    // A marker is named after the secret that the registry accepted. For a pull without a secret,
    // it is named after a hash of the image's name.
    let name = format!("{repository}:{tag}");
    let marker = match credential {
        Some(credential) => credential.secret.to_string(),
        None => encode_url(digest(&SHA256, name.as_bytes()).as_ref()),
    };
    let is_allowed = |id: &str| !dir.join(id).exists() || dir.join(id).join(&marker).exists();
    if engine.image_id(repository, tag).await?.is_some_and(|id| is_allowed(&id)) {
        return Ok(());
    }

    // The image is missing or has no marker for this task, so let the registry decide.
    let header = credential.map_or("", |credential| &credential.header);
    let pull = async {
        engine.pull(repository, tag, header).await?;
        let id = engine.image_id(repository, tag).await?.ok_or(LocalError::Missing("the image"))?;
        // An engine may serve a pull by digest from its cache, without asking the registry.
        let is_digest = tag.contains(':');
        if is_digest && !is_allowed(&id) {
            engine.fetch_manifest(repository, tag, header).await?;
        }
        Ok(dir.join(id))
    };
    let image_dir = match timeout(IMAGE_PULL_MAX, pull).await {
        Ok(result) => result.map_err(|error| ImageError::Pull(name, error))?,
        Err(_) => return Err(ImageError::Timeout(name)),
    };

    // A public image needs a marker only if another task has pulled it with a credential.
    if credential.is_none() && !image_dir.exists() {
        return Ok(());
    }
    fs::create_dir_all(&image_dir)?;
    File::create(image_dir.join(marker))?;
    // Flush the new subdirectory's name, or the image would look public after a crash.
    Ok(File::open(dir)?.sync_all()?)
}
