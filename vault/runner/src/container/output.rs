//! Copies a container's output from the engine to the process that stores it.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use coffer_http::next;
use coffer_http::unix::{JSON, LocalError};
use hyper::Method;
use hyper::body::Incoming;
use tokio::io::AsyncWriteExt as _;
use tokio::net::unix::pipe;
use tokio::time::sleep;

use super::engine::{Engine, RETRY_DELAY};
use super::frames::FrameDecoder;

/// This process's standard output and error, which the daemon or a supervisor reads.
struct Pipes {
    out: pipe::Sender,
    err: pipe::Sender,
}

/// Copies the output until it ends, resuming after an engine restart.
pub(super) async fn copy(engine: Engine, container: String, has_tty: bool) {
    let Ok(mut pipes) = Pipes::from_stdio() else { return };
    let mut since = 0;
    loop {
        let path = format!("/containers/{container}/logs?follow=1&stdout=1&stderr=1&since={since}");
        match engine.local.open(Method::GET, &path, (JSON, String::new())).await {
            Ok(response) => {
                if pipes.copy_response(response, has_tty).await {
                    return;
                }
                since = coffer_os::clock::now().secs();
            }
            // The container is gone, or its log driver does not support reading.
            Err(LocalError::Refused { .. }) => return,
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}

impl Pipes {
    fn from_stdio() -> io::Result<Self> {
        let pipe = |descriptor: io::Result<OwnedFd>| pipe::Sender::from_owned_fd(descriptor?);
        Ok(Self {
            out: pipe(io::stdout().as_fd().try_clone_to_owned())?,
            err: pipe(io::stderr().as_fd().try_clone_to_owned())?,
        })
    }

    /// Copies one response. Returns `true` if the output has ended or the reader is gone.
    async fn copy_response(&mut self, mut response: Incoming, has_tty: bool) -> bool {
        let mut frames =
            if has_tty { FrameDecoder::for_terminal() } else { FrameDecoder::default() };
        loop {
            match next(&mut response).await {
                Ok(Some(data)) if self.write(&mut frames, &data).await.is_err() => return true,
                Ok(Some(_)) => {}
                Ok(None) => return true,
                Err(_) => return false,
            }
        }
    }

    async fn write(&mut self, frames: &mut FrameDecoder, mut bytes: &[u8]) -> io::Result<()> {
        while let Some((is_stderr, part)) = frames.next(&mut bytes) {
            let sink = if is_stderr { &mut self.err } else { &mut self.out };
            sink.write_all(part).await?;
        }
        Ok(())
    }
}
