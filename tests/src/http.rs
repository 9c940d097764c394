//! A plain HTTP client that queries a daemon as a metrics scraper would.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::wait::WAIT_TIMEOUT;

/// An HTTP response.
#[derive(Debug, PartialEq, Eq)]
pub struct HttpResponse {
    pub status: u16,
    pub body: String,
}

/// Sends raw bytes, and returns everything received until the server closes the connection.
pub fn exchange(addr: &str, bytes: &[u8]) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(addr)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    stream.write_all(bytes)?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response)?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}

/// Fetches a page, or returns `None` if the server is not listening.
pub fn try_http_get(addr: &str, path: &str) -> Option<HttpResponse> {
    let request =
        format!("GET {path} HTTP/1.1\r\nHost: {addr}\r\nAccept: */*\r\nConnection: close\r\n\r\n");
    let response = exchange(addr, request.as_bytes()).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    let head = head.to_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "))?;
    assert_eq!(length.parse(), Ok(body.len()), "{head}");
    Some(HttpResponse { status, body: body.to_owned() })
}

/// Fetches a page.
#[track_caller]
pub fn http_get(addr: &str, path: &str) -> HttpResponse {
    try_http_get(addr, path).expect("the server should respond")
}
