//! Connects the web console to the daemon.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::SystemTime;

use coffer_console::{Channel, Environment};
use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tonic::Status;
use tonic::transport::{Endpoint, Uri};

use super::{CallError, Stream, dial, transport_error};
use crate::context::{Context, LOCAL};
use crate::host::Host;
use crate::{clock, random, session};

#[derive(Clone)]
pub(crate) struct ConsoleEnvironment {
    host: Host,
    attempts: Arc<AtomicUsize>,
}

impl ConsoleEnvironment {
    pub(crate) fn new(host: Host) -> Self {
        Self { host, attempts: Arc::default() }
    }

    /// Reloads the context, which a login may have changed. Each attempt starts with a different
    /// manager, because one that is frozen or has no majority still accepts connections.
    fn next_host(&self) -> Host {
        let Some(initial) = self.host.context() else { return self.host.clone() };
        let Ok(mut context) = Context::load(&initial.name) else { return self.host.clone() };
        let attempt = self.attempts.fetch_add(1, Ordering::Relaxed);
        let start = attempt.checked_rem(context.addrs.len()).unwrap_or(0);
        context.addrs.rotate_left(start);
        Host::from_context(context)
    }

    async fn dial(&self) -> Result<Box<dyn Stream>, Status> {
        Box::pin(dial(&self.next_host())).await.map_err(|error| status(&error))
    }

    async fn reuse_or_dial(
        self,
        existing: Option<Box<dyn Stream>>,
    ) -> Result<TokioIo<Box<dyn Stream>>, Status> {
        match existing {
            Some(stream) => Ok(TokioIo::new(stream)),
            None => self.dial().await.map(TokioIo::new),
        }
    }
}

impl Environment for ConsoleEnvironment {
    fn name(&self) -> String {
        self.host.context().map_or(LOCAL, |context| context.name.as_str()).to_owned()
    }

    fn connect(&self) -> BoxFuture<'_, Result<Channel, Status>> {
        Box::pin(async {
            let mut first = Some(self.dial().await?);
            let environment = self.clone();
            // The channel calls this again if the manager closed the connection while it was idle.
            let connector =
                tower::service_fn(move |_: Uri| environment.clone().reuse_or_dial(first.take()));
            let endpoint = Endpoint::from_static("http://coffer.sock");
            let channel = endpoint.connect_with_connector(connector).await;
            channel.map_err(|error| status(&transport_error(&self.host, &error)))
        })
    }

    fn logged_in_at(&self) -> Option<SystemTime> {
        session::stored_at(&self.host.context()?.name)
    }

    fn now(&self) -> i64 {
        clock::now_ns()
    }

    fn random(&self) -> [u8; 32] {
        random::bytes()
    }
}

fn status(error: &CallError) -> Status {
    if matches!(error, CallError::LoggedOut(_)) {
        Status::unauthenticated(error.to_string())
    } else {
        Status::unavailable(error.to_string())
    }
}
