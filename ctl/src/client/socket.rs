//! Connecting to the daemon's Unix socket.

use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::net::UnixStream;
use tokio::time::{Instant, sleep};

/// How long to keep retrying while the socket's backlog is full.
const TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// Connects to the socket, retrying while other clients have filled its backlog.
pub(crate) async fn connect(path: &Path) -> io::Result<UnixStream> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match UnixStream::connect(path).await {
            Err(error)
                if error.kind() == io::ErrorKind::WouldBlock && Instant::now() < deadline =>
            {
                sleep(RETRY_DELAY).await;
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use rustix::net::listen;

    use super::*;

    #[tokio::test]
    async fn connect_retries_while_backlog_is_full() {
        let path = std::env::temp_dir().join(format!("coffer-busy-{}.sock", std::process::id()));
        let listener = UnixListener::bind(&path).unwrap();
        // Allow only one pending connection.
        listen(&listener, 0).unwrap();
        let _first = UnixStream::connect(&path).await.unwrap();
        assert_eq!(UnixStream::connect(&path).await.unwrap_err().kind(), io::ErrorKind::WouldBlock);
        let accepting = async {
            sleep(2 * RETRY_DELAY).await;
            listener.accept().unwrap();
        };
        let (result, ()) = tokio::join!(connect(&path), accepting);
        std::fs::remove_file(&path).unwrap();
        result.unwrap();
    }
}
