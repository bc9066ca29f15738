//! Makes HTTP requests from messages, and follows redirects.

use bytes::Bytes;
use grapevine_net::url::resolve;
use http::header::{AUTHORIZATION, CONTENT_TYPE, COOKIE, HOST, LOCATION};
use http::uri::{Scheme, Uri};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_encode, utf8_percent_encode};

/// Characters that are escaped in a query, as by Go's `url.QueryEscape`. A blank becomes `+`.
const QUERY: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b' ');
/// Characters that an address can have on the command line, but not in a request.
const UNWIRED: &AsciiSet = &CONTROLS.add(b' ');
/// Headers of the framing of a request, which users cannot set.
const FRAMING: [HeaderName; 3] =
    [http::header::CONTENT_LENGTH, http::header::TRANSFER_ENCODING, http::header::TRAILER];

/// An address for messages, and the way to send them.
#[derive(Clone, Debug)]
pub(super) enum Endpoint {
    /// The message is the body of a POST.
    Post(Uri),
    /// The message is in the URL of a GET, between these two texts.
    Get { before: String, after: String },
}

impl Endpoint {
    /// Reads the value of `-post`.
    ///
    /// # Errors
    ///
    /// The value is not a URL. The reason is one line.
    pub(super) fn post(address: &str) -> Result<Self, String> {
        url(address).map(Self::Post)
    }

    /// Reads the value of `-get`. As in Go's `Printf`, `%s` is the message and `%%` a percent sign.
    /// Escapes such as `%20` mean the same as in any URL.
    ///
    /// # Errors
    ///
    /// There is not exactly one `%s`, a percent sign has no meaning, or the value is not a URL.
    pub(super) fn get(address: &str) -> Result<Self, String> {
        let bad = |what: &str| format!("invalid GET address {address:?} - {what}");
        let one = "must be a printf string with one %s for the message";
        let mut before = None;
        let mut part = String::new();
        let mut rest = address;
        while let Some((plain, after)) = rest.split_once('%') {
            part.push_str(plain);
            rest = match after.as_bytes() {
                [b's', ..] if before.is_none() => {
                    before = Some(std::mem::take(&mut part));
                    &after[1..]
                }
                [b's', ..] => return Err(bad(one)),
                [b'%', ..] => {
                    part.push('%');
                    &after[1..]
                }
                [high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {
                    part.push('%');
                    after
                }
                _ => return Err(bad("a percent sign must be written as %%")),
            };
        }
        let after = part + rest;
        let before = before.ok_or_else(|| bad(one))?;
        url(&format!("{before}{after}"))?;
        Ok(Self::Get { before, after })
    }

    /// The request that carries `message`.
    ///
    /// # Errors
    ///
    /// The message is too long for a URL.
    pub(super) fn request(
        &self,
        message: &Bytes,
        headers: &HeaderMap,
    ) -> Result<Request<Bytes>, String> {
        let (method, uri, body) = match self {
            Self::Post(uri) => (Method::POST, uri.clone(), message.clone()),
            Self::Get { before, after } => {
                let escaped = percent_encode(message, QUERY).to_string().replace(' ', "+");
                let uri = url(&format!("{before}{escaped}{after}"))
                    .map_err(|_| format!("{} bytes are too long for a URL", message.len()))?;
                (Method::GET, uri, Bytes::new())
            }
        };
        let mut request = Request::new(body);
        *request.method_mut() = method;
        *request.uri_mut() = uri;
        *request.headers_mut() = headers.clone();
        Ok(request)
    }

    /// Whether `status` means that the message has arrived.
    pub(super) fn is_success(&self, status: StatusCode) -> bool {
        match self {
            Self::Post(_) => status.is_success(),
            Self::Get { .. } => status == StatusCode::OK,
        }
    }
}

/// `address` without its password, for the log.
pub(super) fn without_password(address: &str) -> String {
    let start = address.find("://").map_or(0, |scheme| scheme + 3);
    let (scheme, rest) = address.split_at(start);
    let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    let (authority, path) = rest.split_at(end);
    match authority.rsplit_once('@').map(|(user, host)| (user.split_once(':'), host)) {
        Some((Some((name, _)), host)) => format!("{scheme}{name}:xxxxx@{host}{path}"),
        _ => address.to_owned(),
    }
}

/// Reads the values of `-header`. If a name repeats, its last value counts.
///
/// # Errors
///
/// A value that is not `Name: value`.
pub(super) fn headers(texts: &[String]) -> Result<HeaderMap, String> {
    let mut headers = HeaderMap::new();
    for text in texts {
        let read = text.split_once(':').and_then(|(name, value)| {
            let name = name.trim();
            let value = value.trim();
            let value = HeaderValue::from_bytes(value.as_bytes()).ok();
            HeaderName::from_bytes(name.as_bytes()).ok().zip(value.filter(|it| !it.is_empty()))
        });
        let Some((name, value)) = read else {
            return Err(format!("--header value format should be 'Name: value', not {text:?}"));
        };
        if !FRAMING.contains(&name) {
            headers.insert(name, value);
        }
    }
    Ok(headers)
}

/// The next request, if `answer` is a redirect.
///
/// Go's client follows a 301 or 302 with a GET without a body, and takes that for success. Here the
/// message keeps its body, except after a 303, or a 302 to another page.
pub(super) fn redirected(
    request: &Request<Bytes>,
    answer: &Response<()>,
) -> Option<Request<Bytes>> {
    let location = answer.headers().get(LOCATION)?.as_bytes();
    let location = percent_encode(location, UNWIRED).to_string();
    let uri = resolve(request.uri(), &location)?;
    let is_same_page = uri.path_and_query() == request.uri().path_and_query();
    let is_same_request = match answer.status().as_u16() {
        301 | 307 | 308 => true,
        302 => is_same_page,
        303 => false,
        _ => return None,
    };
    let mut next = request.clone();
    if !is_same_request {
        *next.method_mut() = Method::GET;
        *next.body_mut() = Bytes::new();
        next.headers_mut().remove(CONTENT_TYPE);
    }
    if uri.host() != request.uri().host() {
        for name in [AUTHORIZATION, COOKIE, HOST] {
            next.headers_mut().remove(name);
        }
    }
    *next.uri_mut() = uri;
    Some(next)
}

/// # Errors
///
/// `text` is not the URL of a web server.
fn url(text: &str) -> Result<Uri, String> {
    let uri = utf8_percent_encode(text, UNWIRED).to_string().parse::<Uri>();
    uri.ok()
        .filter(|uri| uri.scheme().is_some_and(|it| *it == Scheme::HTTP || *it == Scheme::HTTPS))
        .filter(|uri| uri.host().is_some_and(|host| !host.is_empty()))
        .ok_or_else(|| format!("{:?} is not an http:// or https:// URL", without_password(text)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get(address: &str, message: &[u8]) -> String {
        let request = Endpoint::get(address)
            .and_then(|to| to.request(&Bytes::copy_from_slice(message), &HeaderMap::new()))
            .unwrap();
        assert_eq!((request.method(), request.body().len()), (&Method::GET, 0));
        request.uri().to_string()
    }

    #[test]
    fn a_get_has_the_message_in_its_url() {
        assert_eq!(get("http://a/?m=%s&x=1", "a b&c=d/é?%~".as_bytes()), {
            "http://a/?m=a+b%26c%3Dd%2F%C3%A9%3F%25~&x=1"
        });
        assert_eq!(get("http://a/%s", b"\xff\0+"), "http://a/%FF%00%2B");
        assert_eq!(get("http://a/%%41%20%s%%", b"x"), "http://a/%41%20x%");
    }

    #[test]
    fn a_get_needs_exactly_one_place_for_the_message() {
        for address in
            ["http://a/", "http://a/%s%s", "http://a/%%s", "http://a/%d%s", "http://a/%s%", "%s"]
        {
            let error = Endpoint::get(address).unwrap_err();
            assert!(error.contains(&format!("{address:?}")) || address == "%s", "{error}");
        }
        let endpoint = Endpoint::get("http://a/%s").unwrap();
        let error = endpoint.request(&vec![b'x'; 70_000].into(), &HeaderMap::new()).unwrap_err();
        assert_eq!(error, "70000 bytes are too long for a URL");
    }

    #[test]
    fn a_post_has_the_message_as_its_body() {
        let headers = headers(&["X-Key: a:b".into(), "x-key:c".into()]).unwrap();
        let endpoint = Endpoint::post("http://me:pw@a/in put?é").unwrap();
        let request = endpoint.request(&Bytes::from("%s"), &headers).unwrap();
        assert_eq!((request.method(), &request.body()[..]), (&Method::POST, &b"%s"[..]));
        assert_eq!(request.uri().path_and_query().unwrap(), "/in%20put?%C3%A9");
        assert_eq!(request.headers()["x-key"], "c");
    }

    #[test]
    fn what_cannot_be_sent_is_refused_at_once() {
        for address in ["", "a", "a:80", "ftp://a/", "http://", "http:///x", "https://:80/"] {
            let error = Endpoint::post(address).unwrap_err();
            assert!(error.contains("not an http:// or https:// URL"), "{address}: {error}");
        }
        for header in ["nothing", ": x", "x:", "a b: c", "a: b\nc"] {
            assert!(headers(&[header.to_owned()]).is_err(), "{header}");
        }
        assert!(headers(&["Content-Length: 7".into()]).unwrap().is_empty());
    }

    #[test]
    fn passwords_are_not_shown() {
        for (address, shown) in [
            ("http://me:se:cret@a/b@c", "http://me:xxxxx@a/b@c"),
            ("http://me@a/", "http://me@a/"),
            ("http://a/x:y@z?%s", "http://a/x:y@z?%s"),
        ] {
            assert_eq!(without_password(address), shown);
        }
    }

    /// The request after a POST to `http://me:pw@a/in/x?q`: method, URL, body, number of headers.
    fn after(status: u16, location: &str) -> Option<String> {
        let headers = headers(&["Authorization: me".into(), "Content-Type: a/b".into()]).unwrap();
        let endpoint = Endpoint::post("http://me:pw@a/in/x?q").unwrap();
        let request = endpoint.request(&Bytes::from("body"), &headers).unwrap();
        let answer =
            Response::builder().status(status).header(LOCATION, location).body(()).unwrap();
        let next = redirected(&request, &answer)?;
        let uri = next.uri();
        let body = String::from_utf8_lossy(next.body());
        Some(format!("{} {uri} {body} {}", next.method(), next.headers().len()))
    }

    #[test]
    fn a_message_that_is_sent_elsewhere_keeps_its_body() {
        for status in [301, 307, 308] {
            let next = after(status, "https://b/new").unwrap();
            assert_eq!(next, "POST https://b/new body 1", "{status}");
        }
        assert_eq!(after(302, "https://a/in/x?q").unwrap(), "POST https://a/in/x?q body 2");
        assert_eq!(after(302, "/thanks").unwrap(), "GET http://me:pw@a/thanks  1");
        assert_eq!(after(303, "/in/x?q").unwrap(), "GET http://me:pw@a/in/x?q  1");
        for (status, location) in [(200, "/"), (304, "/"), (500, "/"), (301, "ftp://b/")] {
            assert_eq!(after(status, location), None);
        }
    }

    #[test]
    fn a_location_may_be_relative() {
        let base: Uri = "http://me:pw@a:1/in/x?q".parse().unwrap();
        for (location, want) in [
            ("//b/y", "http://b/y"),
            ("/y", "http://me:pw@a:1/y"),
            ("y z", "http://me:pw@a:1/in/y%20z"),
            ("?r", "http://me:pw@a:1/in/x?r"),
        ] {
            let location = utf8_percent_encode(location, UNWIRED).to_string();
            assert_eq!(resolve(&base, &location).unwrap(), want);
        }
    }
}
