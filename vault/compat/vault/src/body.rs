//! Reads request bodies, and enforces their limits before any parser runs.

use axum::body::Body;
use axum::http::StatusCode;
use futures_util::StreamExt as _;
use zeroize::Zeroizing;

use crate::failure::Failure;

/// The maximum size of a request body. It is twice the largest value, to allow for escapes.
pub const BODY_BYTES_MAX: usize = 1 << 20;
/// The maximum size of a request body that needs no token.
const PUBLIC_BYTES_MAX: usize = 64 << 10;
/// The maximum nesting of objects and arrays: the limit for a value, plus the request around it.
const DEPTH_MAX: usize = 33;
/// The maximum number of strings: the limit for a value, plus the request around it.
const STRINGS_MAX: usize = 10_100;

/// The state of a scan over JSON text.
#[derive(Default)]
struct Scanner {
    depth: usize,
    strings: usize,
    is_in_string: bool,
    is_escaped: bool,
}

/// Reads a body, and stops at the first chunk that exceeds a limit.
pub(crate) async fn read(body: Body, is_public: bool) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let limit = if is_public { PUBLIC_BYTES_MAX } else { BODY_BYTES_MAX };
    let mut bytes = Zeroizing::new(Vec::new());
    let mut scanner = Scanner::default();
    let mut chunks = body.into_data_stream();
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|_| Failure::invalid("the request body is incomplete"))?;
        if bytes.len() + chunk.len() > limit {
            let message = format!("http: request body too large: the limit is {limit} bytes");
            return Err(Failure::new(StatusCode::PAYLOAD_TOO_LARGE, message));
        }
        scanner.scan(&chunk)?;
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

impl Scanner {
    /// Checks the next chunk of a JSON body against the limits on strings and nesting.
    fn scan(&mut self, chunk: &[u8]) -> Result<(), Failure> {
        for &byte in chunk {
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' if self.is_in_string => self.is_escaped = true,
                _ if self.is_in_string => self.is_in_string = byte != b'"',
                b'"' if self.strings == STRINGS_MAX => return Err(exceeds(STRINGS_MAX, "strings")),
                b'"' => {
                    self.is_in_string = true;
                    self.strings += 1;
                }
                b'{' | b'[' if self.depth == DEPTH_MAX => {
                    return Err(exceeds(DEPTH_MAX, "levels of nesting"));
                }
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' => self.depth = self.depth.saturating_sub(1),
                _ => {}
            }
        }
        Ok(())
    }
}

fn exceeds(limit: usize, unit: &str) -> Failure {
    Failure::invalid(format!("failed to parse JSON input: more than {limit} {unit}"))
}
