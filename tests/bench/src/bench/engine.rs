//! A minimal HTTP/1.1 client for Docker's and Vault's APIs.

use std::io;
use std::path::Path;

use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufStream};
use tokio::net::UnixStream;

trait Stream: AsyncRead + AsyncWrite + Unpin + Send + Sync {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send + Sync> Stream for T {}

/// A connection that handles one request at a time.
pub struct Engine {
    stream: BufStream<Box<dyn Stream>>,
    prefix: &'static str,
    headers: String,
}

fn invalid_response(part: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the engine's response has no valid {part}"))
}

impl Engine {
    pub async fn connect(socket: &Path) -> io::Result<Self> {
        Ok(Self::from_stream(UnixStream::connect(socket).await?))
    }

    pub fn from_stream(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + Sync + 'static,
    ) -> Self {
        Self { stream: BufStream::new(Box::new(stream)), prefix: "/v1.41", headers: String::new() }
    }

    /// Sets another API's path prefix, and header lines to send with each request.
    pub fn for_api(self, prefix: &'static str, headers: String) -> Self {
        Self { prefix, headers, ..self }
    }

    /// Sends a JSON request and returns the response. A non-2xx status becomes an error that
    /// includes the body.
    pub async fn call(&mut self, method: &str, path: &str, body: &str) -> io::Result<Value> {
        self.send(method, path, "application/json", body.as_bytes()).await
    }

    /// Like `call`, but accepts any content type.
    pub async fn send(
        &mut self,
        method: &str,
        path: &str,
        content_type: &str,
        body: &[u8],
    ) -> io::Result<Value> {
        let length = body.len();
        let Self { prefix, headers, .. } = &self;
        let head = format!(
            "{method} {prefix}{path} HTTP/1.1\r\nHost: docker\r\n{headers}Content-Type: {content_type}\r\nContent-Length: {length}\r\n\r\n"
        );
        self.stream.write_all(head.as_bytes()).await?;
        self.stream.write_all(body).await?;
        self.stream.flush().await?;
        let (status, response) = self.read_response().await?;
        if !(200..300).contains(&status) {
            let text = String::from_utf8_lossy(&response).into_owned();
            return Err(io::Error::other(format!("{method} {path}: {status} {text}")));
        }
        Ok(serde_json::from_slice(&response).unwrap_or(Value::Null))
    }

    async fn read_line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        if self.stream.read_line(&mut line).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(line.trim_end().to_owned())
    }

    async fn read_response(&mut self) -> io::Result<(u16, Vec<u8>)> {
        let status_line = self.read_line().await?;
        let status = status_line.split(' ').nth(1).and_then(|status| status.parse().ok());
        let status = status.ok_or_else(|| invalid_response("status"))?;
        let mut length = 0;
        let mut is_chunked = false;
        loop {
            let line = self.read_line().await?.to_ascii_lowercase();
            let Some((name, value)) = line.split_once(':') else { break };
            match name {
                "content-length" => {
                    length = value.trim().parse().map_err(|_| invalid_response("length"))?;
                }
                "transfer-encoding" => is_chunked = value.contains("chunked"),
                _ => {}
            }
        }
        if is_chunked {
            return Ok((status, self.read_chunked_body().await?));
        }
        let mut body = vec![0; length];
        self.stream.read_exact(&mut body).await?;
        Ok((status, body))
    }

    async fn read_chunked_body(&mut self) -> io::Result<Vec<u8>> {
        let mut body = Vec::new();
        loop {
            let size = usize::from_str_radix(&self.read_line().await?, 16);
            let size = size.map_err(|_| invalid_response("chunk size"))?;
            let start = body.len();
            body.resize(start + size, 0);
            self.stream.read_exact(&mut body[start..]).await?;
            self.read_line().await?;
            if size == 0 {
                return Ok(body);
            }
        }
    }
}
