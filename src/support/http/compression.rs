//! Answers in gzip or deflate, for clients that ask for it.

use std::io::{self, Write as _};

use axum::body::Body;
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::{DeflateEncoder, GzEncoder};
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, VARY};
use http::{HeaderMap, HeaderValue};
use http_body_util::BodyExt as _;

use crate::answer::ApiError;
use crate::events::EVENT_STREAM;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Coding {
    Gzip,
    Deflate,
}

impl Coding {
    /// The first coding in the client's list that this server supports, as in nsqadmin.
    fn wanted(headers: &HeaderMap) -> Option<Self> {
        let accepted = headers.get(ACCEPT_ENCODING)?.to_str().ok()?;
        accepted.split(',').find_map(|coding| match coding.trim() {
            "gzip" => Some(Self::Gzip),
            "deflate" => Some(Self::Deflate),
            _ => None,
        })
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Deflate => "deflate",
        }
    }

    fn pack(self, body: &[u8]) -> io::Result<Vec<u8>> {
        let buffer = Vec::with_capacity(body.len() / 4);
        let level = Compression::fast();
        match self {
            Self::Gzip => {
                let mut encoder = GzEncoder::new(buffer, level);
                encoder.write_all(body)?;
                encoder.finish()
            }
            Self::Deflate => {
                let mut encoder = DeflateEncoder::new(buffer, level);
                encoder.write_all(body)?;
                encoder.finish()
            }
        }
    }
}

/// Runs a handler and compresses its answer. Event streams stay as they are, because compression
/// would delay their events.
pub(crate) async fn compress(request: Request, next: Next) -> Response {
    let wanted = Coding::wanted(request.headers());
    let mut response = next.run(request).await;
    response.headers_mut().append(VARY, HeaderValue::from_static("Accept-Encoding"));
    let headers = response.headers();
    let is_stream = headers.get(CONTENT_TYPE).is_some_and(|kind| kind == EVENT_STREAM);
    let is_left = is_stream || headers.contains_key(CONTENT_ENCODING);
    let Some(coding) = wanted.filter(|_| !is_left) else {
        return response;
    };
    let (mut head, body) = response.into_parts();
    let Ok(body) = body.collect().await.map(http_body_util::Collected::to_bytes) else {
        return axum::response::IntoResponse::into_response(ApiError::INTERNAL_ERROR);
    };
    match coding.pack(&body) {
        Ok(packed) if !body.is_empty() => {
            head.headers.remove(CONTENT_LENGTH);
            head.headers.insert(CONTENT_ENCODING, HeaderValue::from_static(coding.name()));
            Response::from_parts(head, Body::from(Bytes::from(packed)))
        }
        Ok(_) | Err(_) => Response::from_parts(head, Body::from(body)),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn the_first_coding_that_is_known_is_taken() {
        let wanted = |text: &'static str| {
            let headers = HeaderMap::from_iter([(ACCEPT_ENCODING, HeaderValue::from_static(text))]);
            Coding::wanted(&headers)
        };
        assert_eq!(wanted("br, deflate, gzip"), Some(Coding::Deflate));
        assert_eq!(wanted("gzip"), Some(Coding::Gzip));
        assert_eq!(wanted("identity"), None);
        assert_eq!(Coding::wanted(&HeaderMap::new()), None);
    }

    #[test]
    fn what_is_packed_can_be_read() {
        let text = "a topic ".repeat(1_000);
        let mut gzip = String::new();
        let mut deflate = String::new();
        let packed = Coding::Gzip.pack(text.as_bytes()).unwrap();
        flate2::read::GzDecoder::new(&packed[..]).read_to_string(&mut gzip).unwrap();
        let packed = Coding::Deflate.pack(text.as_bytes()).unwrap();
        flate2::read::DeflateDecoder::new(&packed[..]).read_to_string(&mut deflate).unwrap();
        assert!(packed.len() < 200 && gzip == text && deflate == text);
    }
}
