//! What belongs to the Docker Engine of this machine goes on to it as it came: bodies, streams, and connections that
//! become a terminal's.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use coffer_http::unix::{JSON, Local};
use http_body_util::BodyExt;
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::UPGRADE;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::io::copy_bidirectional;
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::answer::{Answer, Body, whole};
use crate::refused::Refused;
use crate::version::Versions;

/// For a question that the engine knows the answer to.
const DEADLINE: Duration = Duration::from_secs(20);

/// For what an engine speaks: clients wait for it before their first call.
const VERSION_DEADLINE: Duration = Duration::from_secs(2);
/// It is asked again after that: it may have been upgraded.
const VERSION_KNOWN_FOR: Duration = Duration::from_secs(2);

/// The Docker Engine of this machine. It may come and go, and be another one then.
pub struct Engine {
    socket: PathBuf,
    spoken: Mutex<Spoken>,
}

/// What it said that it speaks.
#[derive(Clone, Copy, Default)]
struct Spoken {
    versions: Option<Versions>,
    asked_at: Option<Instant>,
}

impl Engine {
    pub fn at(socket: PathBuf) -> Self {
        Self { socket, spoken: Mutex::default() }
    }

    /// One question of our own.
    pub(crate) async fn ask(&self, path: &str) -> Result<Value, Refused> {
        let (local, body) = (Local::at(self.socket.clone()), (JSON, String::new()));
        let bytes = local.answer(Method::GET, path, body, DEADLINE).await;
        serde_json::from_slice(&bytes.map_err(|error| broken(&error))?)
            .map_err(|error| broken(&error))
    }

    /// Hands a request on.
    pub(crate) async fn pass<B>(&self, mut request: Request<B>) -> Answer
    where
        B: hyper::body::Body<Data = Bytes, Error: std::error::Error + Send + Sync> + Send + 'static,
    {
        let mut sender = connect(&self.socket).await?;
        let taken_over =
            request.headers().contains_key(UPGRADE).then(|| hyper::upgrade::on(&mut request));
        let mut answer = sender.send_request(request).await.map_err(|error| broken(&error))?;
        let Some(client) =
            taken_over.filter(|_| answer.status() == StatusCode::SWITCHING_PROTOCOLS)
        else {
            return Ok(answer.map(|body| body.map_err(Into::into).boxed_unsync()));
        };
        let engine = hyper::upgrade::on(&mut answer);
        tokio::spawn(async move {
            // Whoever hung up meanwhile needs no terminal.
            let (Ok(client), Ok(engine)) = tokio::join!(client, engine) else { return };
            let (mut client, mut engine) = (TokioIo::new(client), TokioIo::new(engine));
            if let Err(error) = copy_bidirectional(&mut client, &mut engine).await {
                tracing::debug!(%error, "a terminal's connection broke");
            }
        });
        let (head, _) = answer.into_parts();
        Ok(Response::<Body>::from_parts(head, whole(Bytes::new())))
    }

    /// The versions that it and this swarm answer to, as it said last.
    pub(crate) fn known_versions(&self) -> Versions {
        self.spoken.lock().versions.unwrap_or(Versions::OWN)
    }

    /// The same, asked now unless it was just asked. While it does not answer, what it said last holds.
    pub(crate) async fn versions(&self) -> Versions {
        let is_known = |at: Instant| at.elapsed() < VERSION_KNOWN_FOR;
        if !self.spoken.lock().asked_at.is_some_and(is_known) {
            let answer = timeout(VERSION_DEADLINE, self.ask("/version")).await;
            let said = answer.ok().and_then(Result::ok).and_then(|said| Versions::shared(&said));
            let mut spoken = self.spoken.lock();
            spoken.versions = said.or(spoken.versions);
            spoken.asked_at = Some(Instant::now());
        }
        self.known_versions()
    }
}

fn broken(error: &dyn std::error::Error) -> Refused {
    let text = format!("the Docker Engine of this machine does not answer: {error}");
    Refused::new(StatusCode::BAD_GATEWAY, text)
}

async fn connect<B>(engine: &Path) -> Result<http1::SendRequest<B>, Refused>
where
    B: hyper::body::Body<Data = Bytes, Error: std::error::Error + Send + Sync> + Send + 'static,
{
    let stream = UnixStream::connect(engine).await.map_err(|error| broken(&error))?;
    let (sender, connection) =
        http1::handshake(TokioIo::new(stream)).await.map_err(|error| broken(&error))?;
    // Ends with the sender and the answer.
    drop(tokio::spawn(connection.with_upgrades()));
    Ok(sender)
}
