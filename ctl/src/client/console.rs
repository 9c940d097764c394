//! Connects the web console to the daemon.

use coffer_console::{Channel, Environment};
use futures_util::future::BoxFuture;
use tonic::Status;

use super::{CallError, dial, open_channel};
use crate::context::LOCAL;
use crate::host::Host;
use crate::{clock, random};

pub(crate) struct ConsoleEnvironment(Host);

impl ConsoleEnvironment {
    pub(crate) fn new(host: Host) -> Self {
        Self(host)
    }
}

impl Environment for ConsoleEnvironment {
    fn name(&self) -> String {
        self.0.context().map_or(LOCAL, |context| context.name.as_str()).to_owned()
    }

    fn connect(&self) -> BoxFuture<'_, Result<Channel, Status>> {
        Box::pin(async {
            let opened = async { open_channel(&self.0, dial(&self.0).await?).await };
            opened.await.map_err(|error| match error {
                CallError::LoggedOut(_) => Status::unauthenticated(error.to_string()),
                error => Status::unavailable(error.to_string()),
            })
        })
    }

    fn now(&self) -> i64 {
        clock::now_ns()
    }

    fn random(&self) -> [u8; 32] {
        random::bytes()
    }
}
