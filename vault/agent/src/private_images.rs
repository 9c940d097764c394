//! Keeps one team from running another team's private image out of the engine's cache.
//!
//! For each image that was pulled with a credential there is a directory, named by the image's ID.
//! It has an empty file for each secret that the registry accepted. A task with none of these
//! secrets has to pull the image itself.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use coffer_core::id::ObjectId;
use coffer_http::unix::LocalError;
use coffer_runner::{Engine, IMAGE_PULL_MAX};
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
pub(super) async fn authorize(
    engine: &Engine,
    dir: &Path,
    (repository, tag): &(String, String),
    credential: Option<&Credential>,
) -> Result<(), ImageError> {
    if credential.is_none() && !dir.exists() {
        return Ok(());
    }
    let is_allowed = match engine.image_id(repository, tag).await?.map(|id| dir.join(id)) {
        Some(image_dir) => {
            !image_dir.exists()
                || credential
                    .is_some_and(|credential| image_dir.join(credential.secret.as_str()).exists())
        }
        None => credential.is_none(),
    };
    if is_allowed {
        return Ok(());
    }
    let name = format!("{repository}:{tag}");
    let header = credential.map_or("", |credential| &credential.header);
    match timeout(IMAGE_PULL_MAX, engine.pull(repository, tag, header)).await {
        Ok(result) => result.map_err(|error| ImageError::Pull(name, error))?,
        Err(_) => return Err(ImageError::Timeout(name)),
    }
    let id = engine.image_id(repository, tag).await?.ok_or(LocalError::Missing("the image"))?;
    let image_dir = dir.join(id);
    let Some(Credential { secret, .. }) = credential else {
        // The image is public. Another task may already have removed the record.
        fs::remove_dir_all(image_dir).ok();
        return Ok(());
    };
    fs::create_dir_all(&image_dir)?;
    File::create(image_dir.join(secret.as_str()))?;
    Ok(File::open(dir)?.sync_all()?)
}
