//! A real OpenBao server to compare Coffer with.

use std::process::{Child, Stdio};

use super::Client;
use crate::node::unique_address;
use crate::{programs, wait_until};

/// An in-memory OpenBao with KV v2 at `secret/`. It is killed on drop.
pub struct OpenBao {
    /// A client with the root token.
    pub client: Client,
    child: Child,
}

impl OpenBao {
    /// Starts a server and waits until it is ready.
    pub fn for_test() -> Self {
        let addr = unique_address();
        let client = Client::plain(addr.clone()).with_token("root");
        let mut command = client.command(programs::bao());
        command.args(["server", "-dev", "-dev-no-store-token", "-dev-root-token-id=root"]);
        command.arg(format!("-dev-listen-address={addr}"));
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let server = Self { client, child };
        wait_until("OpenBao is ready", || {
            let reply = server.client.try_send("GET", "secret/config", b"");
            reply.is_some_and(|reply| reply.status == 200)
        });
        server
    }
}

impl Drop for OpenBao {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
