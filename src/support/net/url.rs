//! URLs in redirections, and in texts for people.

use std::borrow::Cow;

use http::Uri;
use http::uri::PathAndQuery;

/// Most redirections in a row, as in Go's client.
pub const REDIRECTIONS_MAX: usize = 10;

/// Resolves the `location` of a redirection on the page `base`. `None`: it is not a web address.
pub fn resolve(base: &Uri, location: &str) -> Option<Uri> {
    let whole = |url: &str| {
        url.parse::<Uri>().ok().filter(|uri| {
            matches!(uri.scheme_str(), Some("http" | "https"))
                && uri.host().is_some_and(|host| !host.is_empty())
        })
    };
    let path = base.path();
    let folder = &path[..=path.rfind('/').unwrap_or(0)];
    let wanted = match location.as_bytes() {
        [b'/', b'/', ..] => return whole(&format!("{}:{location}", base.scheme_str()?)),
        [b'/', ..] => location.to_owned(),
        [b'?', ..] => format!("{path}{location}"),
        _ if location.contains("://") => return whole(location),
        _ => format!("{folder}{location}"),
    };
    let mut parts = base.clone().into_parts();
    parts.path_and_query = Some(PathAndQuery::try_from(wanted).ok()?);
    Uri::from_parts(parts).ok()
}

/// `text` with `***` for the password of each `user:password@host` in it.
pub fn without_passwords(text: &str) -> Cow<'_, str> {
    if !text.contains('@') {
        return text.into();
    }
    let words = text.split_inclusive(|c: char| c.is_whitespace() || matches!(c, '/' | '"'));
    let hide = |word: &str| {
        let (credentials, host) = word.rsplit_once('@')?;
        Some(format!("{}:***@{host}", credentials.split_once(':')?.0))
    };
    words.map(|word| hide(word).unwrap_or_else(|| word.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_hidden_and_nothing_else() {
        let text = r#"(http://ann:s@cret@mq:4161/lookup) "bob:x@mq:1" ann@example.org"#;
        let hidden = r#"(http://ann:***@mq:4161/lookup) "bob:***@mq:1" ann@example.org"#;
        assert_eq!(without_passwords(text), hidden);
    }
}
