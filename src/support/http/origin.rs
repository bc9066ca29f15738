//! Protection against pages of other sites that use a visitor's browser to change something here.

use http::header::{HOST, ORIGIN};
use http::{HeaderMap, HeaderName, StatusCode};

use crate::answer::ApiError;

/// The refusal of such a request.
pub const CROSS_SITE_REQUEST: ApiError =
    ApiError { status: StatusCode::FORBIDDEN, code: "CROSS_SITE_REQUEST" };

/// Whether a page of this site sent the request. Browsers send it over HTTPS and to localhost.
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
/// The host name that a proxy was asked for. Each further proxy appends its own.
const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");

/// Whether a page of another site made the browser send this request.
///
/// Browsers name the origin of every form and script that changes something, and pages cannot forge
/// it. Other programs name none.
pub fn is_cross_site(headers: &HeaderMap) -> bool {
    let text = |name: &HeaderName| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
    match text(&SEC_FETCH_SITE) {
        Some("same-origin" | "none") => return false,
        Some(_) => return true,
        None => {}
    }
    let Some(origin) = text(&ORIGIN) else { return false };
    let Some((scheme, origin)) = origin.split_once("://") else { return true };
    // Browsers leave out the default port, and proxies may add it.
    let port = if scheme == "https" { ":443" } else { ":80" };
    let is_own = |host: &str| host.strip_suffix(port).unwrap_or(host).eq_ignore_ascii_case(origin);
    let proxied = text(&X_FORWARDED_HOST).and_then(|hosts| hosts.split(',').next());
    !text(&HOST).into_iter().chain(proxied.map(str::trim)).any(is_own)
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn check(headers: &[(&HeaderName, &'static str)]) -> bool {
        let headers = headers.iter();
        is_cross_site(
            &headers
                .map(|(name, value)| ((*name).clone(), HeaderValue::from_static(value)))
                .collect(),
        )
    }

    #[test]
    fn pages_of_other_sites_are_known_and_programs_are_let_in() {
        let host = (&HOST, "admin:4171");
        assert!(!check(&[host]), "a program");
        assert!(!check(&[host, (&ORIGIN, "http://admin:4171")]));
        assert!(!check(&[host, (&SEC_FETCH_SITE, "same-origin"), (&ORIGIN, "https://proxy")]));
        let proxied = (&X_FORWARDED_HOST, "nsq.example");
        assert!(!check(&[host, proxied, (&ORIGIN, "https://nsq.example")]));
        let proxies = (&X_FORWARDED_HOST, "nsq.example:443, inner:80");
        assert!(!check(&[host, proxies, (&ORIGIN, "https://nsq.example")]));
        assert!(check(&[host, proxies, (&ORIGIN, "http://nsq.example")]), "another port");
        for other in ["http://evil.example", "http://admin:80", "null", "http://"] {
            assert!(check(&[host, (&ORIGIN, other)]), "{other}");
        }
        for site in ["cross-site", "same-site"] {
            assert!(check(&[host, (&SEC_FETCH_SITE, site), (&ORIGIN, "http://admin:4171")]));
        }
    }
}
