//! A proxy that shows this server below a path of its own.

use axum::response::Response;
use http::header::LOCATION;
use http::{HeaderMap, HeaderValue};

/// Longest prefix, in bytes.
const PREFIX_BYTES_MAX: usize = 256;

/// The path that a proxy has taken from the start of the request's, without a slash at its end.
/// Empty if `X-Forwarded-Prefix` is missing, or is no plain path.
pub fn forwarded_prefix(headers: &HeaderMap) -> &str {
    let text = headers.get("x-forwarded-prefix").and_then(|value| value.to_str().ok());
    let prefix = text.unwrap_or_default().trim_end_matches('/');
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~".contains(&byte);
    // Browsers take `//host` for another server.
    let is_path = prefix.starts_with('/') && !prefix.contains("//");
    if is_path && prefix.len() <= PREFIX_BYTES_MAX && prefix.bytes().all(is_plain) {
        prefix
    } else {
        ""
    }
}

/// Puts `prefix` before the path that a redirect leads to.
pub(crate) fn lead_below(prefix: &str, response: &mut Response) {
    if !prefix.is_empty()
        && let Some(to) = response.headers_mut().get_mut(LOCATION)
        && let Ok(longer) = HeaderValue::from_bytes(&[prefix.as_bytes(), to.as_bytes()].concat())
    {
        *to = longer;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_path_is_a_prefix() {
        let good = [("/queues", "/queues"), ("/a/b/", "/a/b")];
        let bad = ["/", "queues", "//evil.example", "/\\evil", "/a;b", "/a\"", "http://x"];
        for (sent, taken) in good.into_iter().chain(bad.map(|sent| (sent, ""))) {
            let mut headers = HeaderMap::new();
            headers.insert("x-forwarded-prefix", HeaderValue::from_static(sent));
            assert_eq!(forwarded_prefix(&headers), taken, "{sent}");
        }
    }
}
