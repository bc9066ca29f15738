//! The address at which a client has asked for the gateway, which may be that of a proxy.

use std::net::Ipv6Addr;

use http::HeaderMap;
use http::header::HOST;

/// Longest name in the DNS.
const HOST_BYTES_MAX: usize = 253;

/// An IP address or a name of the DNS, and the port if the request names one.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct AskedAddress<'a> {
    host: &'a str,
    port: Option<u16>,
}

impl<'a> AskedAddress<'a> {
    /// `X-Forwarded-Host`, or else `Host`. Only the sender gets the answer, so a client that makes
    /// them up misleads nobody else.
    pub(super) fn of(headers: &'a HeaderMap) -> Option<Self> {
        // Each further proxy appends its own value.
        let first = |name| Some(headers.get(name)?.to_str().ok()?.split(',').next()?.trim());
        let forwarded = first("x-forwarded-host").and_then(Self::parse);
        let asked = forwarded.or_else(|| Self::parse(headers.get(HOST)?.to_str().ok()?))?;
        let forwarded_port = || first("x-forwarded-port")?.parse().ok().filter(|&port| port > 0);
        Some(Self { port: asked.port.or_else(forwarded_port), ..asked })
    }

    pub(super) const fn host(&self) -> &'a str {
        self.host
    }

    pub(super) const fn port(&self) -> Option<u16> {
        self.port
    }

    fn parse(header: &'a str) -> Option<Self> {
        let (host, port) = match header.rsplit_once(':') {
            Some((host, port)) if !header.ends_with(']') => (host, port),
            Some(_) | None => (header, "0"),
        };
        let port = Some(port.parse::<u16>().ok()?).filter(|&port| port > 0);
        if let Some(ip) = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            return ip.parse::<Ipv6Addr>().ok().map(|_| Self { host: ip, port });
        }
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        let is_name = (1..=HOST_BYTES_MAX).contains(&host.len()) && host.bytes().all(is_plain);
        is_name.then_some(Self { host, port })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_or_an_address_is_repeated() {
        let host_of = |header| AskedAddress::parse(header).map(|it| it.host());
        for (header, host) in [("q.example:1", "q.example"), ("q", "q"), ("[::1]", "::1")] {
            assert_eq!(host_of(header), Some(host));
        }
        assert_eq!(host_of("[2001:db8::7]:4156"), Some("2001:db8::7"));
        for header in ["", "a b", "a\"b", "<a>", "a:b", "::1", "[a]:1", &"a".repeat(254)] {
            assert_eq!(AskedAddress::parse(header), None, "{header}");
        }
    }

    #[test]
    fn the_address_at_the_first_proxy_counts() {
        for (host, port, want) in [
            ("q.example", "", "q.example None"),
            ("q.example:8080, inner:80", "80", "q.example Some(8080)"),
            ("q.example", "443, 80", "q.example Some(443)"),
            ("<script>", "", "upstream Some(4156)"),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(HOST, "upstream:4156".parse().unwrap());
            headers.insert("x-forwarded-host", host.parse().unwrap());
            headers.insert("x-forwarded-port", port.parse().unwrap());
            let asked = AskedAddress::of(&headers).unwrap();
            assert_eq!(format!("{} {:?}", asked.host(), asked.port()), want);
        }
    }
}
