//! Paths: patterns, and how Go's httprouter corrects paths that are almost right.

use axum::body::Body;
use axum::response::Response;
use http::header::{CONTENT_TYPE, LOCATION};
use http::{HeaderValue, Method, StatusCode, Uri};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use crate::query::unescape;

/// A path in which `{name}` stands for any one segment that is not empty.
#[derive(Clone, Debug)]
pub(crate) struct Pattern(pub(crate) &'static str);

impl Pattern {
    /// Whether `path` matches exactly.
    pub(crate) fn matches(&self, path: &str) -> bool {
        // Each request passes many patterns, and few of them have a name.
        self.0 == path || self.0.contains('{') && self.zip(path, str::eq).is_some()
    }

    /// Corrects `path` if only letter case or a slash at the end is wrong.
    pub(crate) fn correct(&self, path: &str) -> Option<String> {
        let toggled = match path.strip_suffix('/') {
            Some(shorter) => shorter.to_owned(),
            None => format!("{path}/"),
        };
        [path, &toggled].iter().find_map(|path| self.zip(path, str::eq_ignore_ascii_case))
    }

    fn zip(&self, path: &str, same: impl Fn(&str, &str) -> bool) -> Option<String> {
        let mut corrected = Vec::new();
        let mut want = self.0.split('/');
        let mut have = path.split('/');
        loop {
            match (want.next(), have.next()) {
                (None, None) => return Some(corrected.join("/")),
                (Some(want), Some(have)) if want.starts_with('{') && !have.is_empty() => {
                    corrected.push(have);
                }
                (Some(want), Some(have)) if same(want, have) => corrected.push(want),
                (Some(_) | None, Some(_) | None) => return None,
            }
        }
    }
}

/// Removes empty segments, `.` and `..`, as httprouter's `CleanPath`. Keeps a slash at the end.
pub(crate) fn clean(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => {
                segments.pop();
            }
            other => segments.push(other),
        }
    }
    let slash = path.ends_with('/') || path.ends_with("/.") || path.ends_with("/..");
    let end = if slash && !segments.is_empty() { "/" } else { "" };
    format!("/{}{end}", segments.join("/"))
}

/// The decoded path, as Go's `URL.Path`; `None` if an escape is broken.
pub(crate) fn decoded_path(uri: &Uri) -> Option<String> {
    let path = unescape(uri.path(), false)?;
    Some(String::from_utf8_lossy(&path).into_owned())
}

/// Everything that must be escaped in a path segment.
const PATH: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'%')
    .add(b'<')
    .add(b'>')
    .add(b'?')
    .add(b'[')
    .add(b'\\')
    .add(b']')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

/// Writes `path` with only the necessary escapes, because axum compares paths byte by byte.
pub(crate) fn canonical_uri(uri: &mut Uri, path: &str) {
    if uri.path() != path {
        let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let text = format!("{}{query}", utf8_percent_encode(path, PATH));
        *uri = text.parse().unwrap_or_else(|_| uri.clone());
    }
}

/// 301 for GET, 307 for everything else; the query stays.
pub(crate) fn redirect(method: &Method, path: &str, query: Option<&str>) -> Response {
    let query = query.map(|query| format!("?{query}")).unwrap_or_default();
    let location = format!("{}{query}", utf8_percent_encode(path, PATH));
    let mut response = Response::default();
    *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
    if method == Method::GET {
        *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
        let shown = location.replace('&', "&amp;").replace('"', "&#34;").replace('\'', "&#39;");
        let page = format!("<a href=\"{shown}\">Moved Permanently</a>.\n\n");
        *response.body_mut() = Body::from(page);
        let html = HeaderValue::from_static("text/html; charset=utf-8");
        response.headers_mut().insert(CONTENT_TYPE, html);
    }
    if let Ok(location) = HeaderValue::try_from(location) {
        response.headers_mut().insert(LOCATION, location);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_placeholder_takes_one_segment_that_is_not_empty() {
        let config = Pattern("/config/{opt}");
        assert!(config.matches("/config/log_level"));
        assert!(config.matches("/config/a b"));
        for other in ["/config", "/config/", "/config/a/b", "/Config/a", "/"] {
            assert!(!config.matches(other), "{other}");
        }
        assert_eq!(config.correct("/CONFIG/Log/").as_deref(), Some("/config/Log"));
    }

    #[test]
    fn paths_are_cleaned_as_httprouter_does() {
        for (dirty, clean_path) in [
            ("/", "/"),
            ("//", "/"),
            ("/..", "/"),
            ("/topics//", "/topics/"),
            ("/a/../b", "/b"),
            ("/a/./b/..", "/a/"),
            ("//a///b", "/a/b"),
            ("", "/"),
        ] {
            assert_eq!(clean(dirty), clean_path, "{dirty}");
        }
    }
}
