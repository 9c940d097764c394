//! Clients that write new versions of their secrets as fast as the leader accepts them.

use std::time::{Duration, Instant};

use super::Setup;
use crate::Failure;
use crate::engine::Engine;
use crate::load::{Client, run_load};
use crate::openbao::Timeouts;
use crate::vault::{Servers, secret_body};

const CLIENTS: usize = 64;
/// The number of secrets that each client overwrites in turn.
const SECRETS_PER_CLIENT: usize = 16;
/// How long a client keeps its connection, since Coffer closes an old one.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(30);

pub async fn measure(setup: &Setup) -> Result<(), Failure> {
    measure_system(setup, "coffer", &setup.start_coffer().await?.servers).await?;
    measure_system(setup, "openbao", &setup.start_openbao(Timeouts::Default).await?.servers).await
}

async fn measure_system(setup: &Setup, system: &str, servers: &Servers) -> Result<(), Failure> {
    servers.fill(CLIENTS, SECRETS_PER_CLIENT).await?;

    let mut writers = Vec::new();
    for folder in 0..CLIENTS {
        writers.push(Writer {
            servers: servers.clone(),
            connection: servers.connect(0).await?,
            connected_at: Instant::now(),
            folder,
            sent: 0,
        });
    }
    setup.report_rate("writes", system, &run_load(writers, setup.duration()).await?);
    Ok(())
}

struct Writer {
    servers: Servers,
    connection: Engine,
    connected_at: Instant,
    folder: usize,
    sent: usize,
}

impl Client for Writer {
    async fn request(&mut self) -> Result<(), Failure> {
        if self.connected_at.elapsed() > CONNECTION_LIFETIME {
            self.connection = self.servers.connect(0).await?;
            self.connected_at = Instant::now();
        }

        self.sent += 1;
        let path = format!("/secret/data/{}/{}", self.folder, self.sent % SECRETS_PER_CLIENT);
        self.connection.call("POST", &path, &secret_body(self.sent)).await?;
        Ok(())
    }
}
