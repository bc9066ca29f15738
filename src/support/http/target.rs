//! The target of a request line, as Go's `url.ParseRequestURI` accepts it.
//!
//! Plain HTTP clients send paths unescaped, such as `topic=orders#ephemeral`, and Go accepts them.
//! `http::Uri` drops the text after a `#` and refuses some characters. So these are escaped before
//! hyper reads them. All readers of a path or query decode them again.

use std::borrow::Cow;

use http::uri::Authority;
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

/// Characters that `http::Uri` does not accept. All bytes above 127 are escaped too.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'"').add(b'#').add(b'<').add(b'>').add(b'`');

/// `target` as a path with its query, or `*`, in characters that `http::Uri` accepts.
///
/// The host of an absolute target (`http://host/ping`) is left out, since every host is served.
/// `None` if Go refuses it: for a control character, or if it is neither a path nor has a scheme.
pub(crate) fn normal_target<'a>(method: &[u8], target: &'a [u8]) -> Option<Cow<'a, str>> {
    if target.iter().any(|byte| *byte <= b' ' || *byte == 0x7f) {
        return None;
    }
    let local = match target {
        [b'/', ..] | b"*" => target,
        _ if method == b"CONNECT" => b"/", // `host:port`; there is no proxy here
        _ => without_host(target)?,
    };
    Some(percent_encode(local, ESCAPED).into())
}

/// The part after the host in a target that begins with a scheme.
fn without_host(target: &[u8]) -> Option<&[u8]> {
    let scheme_bytes = target.iter().position(|byte| *byte == b':')?;
    let scheme = &target[..scheme_bytes];
    let rest = &target[scheme_bytes + 1..];
    let is_scheme = scheme.first().is_some_and(u8::is_ascii_alphabetic)
        && scheme.iter().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte));
    if !is_scheme {
        return None;
    }
    let Some(host_and_path) = rest.strip_prefix(b"//") else {
        return Some(if rest.starts_with(b"/") { rest } else { b"/" });
    };
    let host_bytes = host_and_path.iter().position(|byte| matches!(byte, b'/' | b'?'));
    let (host, path) = host_and_path.split_at(host_bytes.unwrap_or(host_and_path.len()));
    if !host.is_empty() && Authority::try_from(host).is_err() {
        return None;
    }
    Some(if path.starts_with(b"/") { path } else { b"/" })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn normal(target: &str) -> Option<String> {
        normal_target(b"GET", target.as_bytes()).map(Cow::into_owned)
    }

    #[test]
    fn what_a_uri_cannot_hold_is_escaped_and_nothing_else_changed() {
        for (target, want) in [
            ("/pub?topic=a#ephemeral", "/pub?topic=a%23ephemeral"),
            ("/a#b?c#d", "/a%23b?c%23d"),
            ("/?x=\"<`>\"", "/?x=%22%3C%60%3E%22"),
            ("/caf\u{e9}", "/caf%C3%A9"),
        ] {
            assert_eq!(normal(target).as_deref(), Some(want), "{target}");
        }
        assert_eq!(normal_target(b"GET", b"/\xff").as_deref(), Some("/%FF"), "not UTF-8");
        for same in ["*", "/", "//x/y", "/%zz%23?a=b+c;d&e[]={|}~'^\\!$(),@:?/"] {
            assert!(matches!(
                normal_target(b"GET", same.as_bytes()),
                Some(Cow::Borrowed(text)) if text == same
            ));
        }
    }

    #[test]
    fn an_absolute_target_is_its_path() {
        for (target, want) in [
            ("http://host/ping", "/ping"),
            ("HTTP://u:p@[::1]:4151/pub?topic=a#b", "/pub?topic=a%23b"),
            ("http:/ping", "/ping"),
            ("http:///ping", "/ping"),
            ("http://host", "/"),
            ("http://host?x=/ping", "/"),
            ("localhost:4151", "/"),
        ] {
            assert_eq!(normal(target).as_deref(), Some(want), "{target}");
        }
        assert_eq!(normal_target(b"CONNECT", b"10.0.0.1:80").as_deref(), Some("/"));
    }

    #[test]
    fn what_go_refuses_is_refused() {
        for target in ["ping", "?a", "#", "1a:/b", ":/a", "http://a#b/c", "/\u{7f}", "/a\tb", ""] {
            assert_eq!(normal(target), None, "{target:?}");
        }
    }
}
