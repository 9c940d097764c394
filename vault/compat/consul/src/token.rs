//! Finds a request's token.

use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Uri};
use percent_encoding::percent_decode_str;
use zeroize::Zeroizing;

/// Moves a token from `?token=` or `X-Consul-Token` to the `Authorization` header. If there are
/// several, they take precedence in that order, as in Consul.
pub fn normalize_token(head: &mut Parts) {
    // The daemon shares its token check with Vault's API, which would prefer this header.
    head.headers.remove("x-vault-token");
    let header = head.headers.remove("x-consul-token").filter(|value| !value.is_empty());
    let from_header = || header.map(|value| Zeroizing::new(value.as_bytes().to_vec()));
    if let Some(token) = take_from_query(&mut head.uri).or_else(from_header) {
        let bearer = Zeroizing::new([b"Bearer ", token.as_slice()].concat());
        let mut value = HeaderValue::from_bytes(&bearer).unwrap_or(HeaderValue::from_static(""));
        value.set_sensitive(true);
        head.headers.insert(AUTHORIZATION, value);
    }
}

fn take_from_query(uri: &mut Uri) -> Option<Zeroizing<Vec<u8>>> {
    let pairs = uri.query()?.split('&');
    let token = pairs.clone().find_map(|pair| pair.strip_prefix("token="))?;
    let token = Zeroizing::new(percent_decode_str(token).collect::<Vec<_>>());
    let others: Vec<_> = pairs.filter(|pair| !pair.starts_with("token=")).collect();
    *uri = format!("{}?{}", uri.path(), others.join("&")).parse().unwrap_or_default();
    Some(token).filter(|token| !token.is_empty())
}
