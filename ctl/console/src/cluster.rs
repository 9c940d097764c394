//! The console's access to the cluster.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use tokio::sync::Mutex;
use tokio::time::timeout;
pub use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::changes::Changes;
use crate::error::ConsoleError;
use crate::monitor::Monitor;

const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// The services that the console needs from the program that runs it.
pub trait Environment: Send + Sync + 'static {
    /// Returns the name of the context, for display.
    fn name(&self) -> String;
    /// Opens a new connection with the newest login. An error is `Unauthenticated` if the user must
    /// log in again, and its message says what to do.
    fn connect(&self) -> BoxFuture<'_, Result<Channel, Status>>;
    /// Returns when the user last logged in, or `None` if there is no stored login.
    fn logged_in_at(&self) -> Option<SystemTime>;
    /// Returns the Unix time in nanoseconds.
    fn now(&self) -> i64;
    fn random(&self) -> [u8; 32];
}

/// The state that all handlers share.
#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) environment: Arc<dyn Environment>,
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) changes: Arc<Changes>,
    connection: Arc<Mutex<Option<Connection>>>,
}

struct Connection {
    channel: Channel,
    logged_in_at: Option<SystemTime>,
}

impl Cluster {
    pub(crate) fn new(environment: Arc<dyn Environment>) -> Self {
        Self {
            environment,
            monitor: Arc::default(),
            changes: Arc::default(),
            connection: Arc::default(),
        }
    }

    /// Makes one call with a time limit.
    pub(crate) async fn call<T, F>(
        &self,
        call: impl FnOnce(Channel) -> F,
    ) -> Result<T, ConsoleError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let response = timeout(CALL_TIMEOUT, async { call(self.channel().await?).await }).await;
        let response = response.unwrap_or_else(|_| Err(no_response())).map_err(ConsoleError::from);
        if response.as_ref().is_err_and(ConsoleError::is_temporary) {
            self.disconnect();
        }
        Ok(response?.into_inner())
    }

    /// Returns the shared connection, and first opens one if there is none for the current login.
    pub(crate) async fn channel(&self) -> Result<Channel, Status> {
        let mut shared = self.connection.lock().await;
        let logged_in_at = self.environment.logged_in_at();
        let channel =
            match shared.take().filter(|connection| connection.logged_in_at == logged_in_at) {
                Some(connection) => connection.channel,
                None => self.environment.connect().await?,
            };
        *shared = Some(Connection { channel: channel.clone(), logged_in_at });
        Ok(channel)
    }

    /// Makes the next call use a new connection, unless one is being opened already.
    pub(crate) fn disconnect(&self) {
        if let Ok(mut shared) = self.connection.try_lock() {
            *shared = None;
        }
    }

    pub(crate) fn now(&self) -> i64 {
        self.environment.now()
    }
}

pub(crate) fn no_response() -> Status {
    Status::unavailable("The manager is not responding. Check cofferd and the network.")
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
