//! The console's access to the cluster.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
pub use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::error::ConsoleError;

const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// The services that the console needs from the program that runs it.
pub trait Environment: Send + Sync + 'static {
    /// Returns the name of the context, for display.
    fn name(&self) -> String;
    /// Opens a new connection with the newest login. An error is `Unauthenticated` if the user must
    /// log in again, and its message says what to do.
    fn connect(&self) -> BoxFuture<'_, Result<Channel, Status>>;
    /// Returns the Unix time in nanoseconds.
    fn now(&self) -> i64;
    fn random(&self) -> [u8; 32];
}

/// The state that all handlers share.
#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) environment: Arc<dyn Environment>,
}

impl Cluster {
    pub(crate) fn new(environment: Arc<dyn Environment>) -> Self {
        Self { environment }
    }

    /// Makes one call with a time limit.
    pub(crate) async fn call<T, F>(
        &self,
        call: impl FnOnce(Channel) -> F,
    ) -> Result<T, ConsoleError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let response = tokio::time::timeout(CALL_TIMEOUT, call(self.environment.connect().await?));
        let late = |_| Status::deadline_exceeded("the manager did not respond in time");
        Ok(response.await.map_err(late)??.into_inner())
    }

    pub(crate) fn now(&self) -> i64 {
        self.environment.now()
    }
}

/// Returns the future of a call: `call!(cluster, SecretsClient::list(request)).await`.
macro_rules! call {
    ($cluster:expr, $client:ident::$method:ident($request:expr)) => {{
        let request = $request;
        Box::pin(
            $cluster
                .call(move |channel| async move { $client::new(channel).$method(request).await }),
        )
    }};
}
pub(crate) use call;
