//! Settings that nsqd accepts without a word, although they are hardly meant.

use clap::{Arg, Command};
use toml::Value;

use super::address::{is_host, is_host_port};
use super::did_you_mean;
use super::file::key;
use super::go_flags::kind;
use super::gossip::flag_for_seeds;

/// One warning for each key of a config file that is unknown, or has a time without a unit.
pub fn of_file(command: &Command, text: &str) -> Vec<String> {
    let key_of = |arg: &Arg| key(arg.get_long()?);
    let keys: Vec<String> = command.get_arguments().filter_map(key_of).collect();
    let table: toml::Table = text.parse().unwrap_or_default();
    let lints = table.iter().filter_map(|(name, value)| {
        let arg = command.get_arguments().find(|arg| key_of(arg).as_ref() == Some(name));
        match (arg, value) {
            (Some(arg), Value::Integer(ms @ 1..)) if kind(arg) == "duration" => Some(format!(
                "config file: {name} = {ms} means {ms} ms; write a unit, as in \"{ms}s\""
            )),
            (Some(_), _) => None,
            (None, Value::Table(inner)) => {
                let inner = Vec::from_iter(inner.keys().map(String::as_str)).join(", ");
                Some(format!("config file: keys below [{name}] have no effect: {inner}"))
            }
            (None, _) => {
                // Some keys differ much from their flags, such as `id` for `-node-id`.
                let meant = flag_for_seeds(command, name).unwrap_or(name);
                let of_flag = key(&meant.replace('_', "-")).unwrap_or_default();
                let hint = did_you_mean(&of_flag, &keys);
                Some(format!("config file: unknown key {name} has no effect{hint}"))
            }
        }
    });
    lints.collect()
}

/// One warning for each listener that has only a part of `host:port`, and for each advertised host
/// that has more than a host.
pub(super) fn of_flags(flags: &[(String, String)]) -> Vec<String> {
    let lints = flags.iter().filter_map(|(name, value)| {
        let is_listener = matches!(name.as_str(), "tcp-address" | "http-address" | "https-address");
        let lacks_port = value == "localhost" || value.parse::<std::net::IpAddr>().is_ok();
        let what = match name.as_str() {
            _ if is_listener && value.parse::<u16>().is_ok() => {
                format!("is a unix socket of that name; a port is written :{value}")
            }
            _ if is_listener && lacks_port => {
                "is a unix socket of that name; add a port".to_owned()
            }
            // The hostname stands in for a blank one.
            "broadcast-address" if value.trim().is_empty() => return None,
            "broadcast-address" => of_advertised_host(value, "broadcast-tcp-port")?,
            "gateway-broadcast-address" => of_advertised_host(value, "gateway-broadcast-tcp-port")?,
            _ => return None,
        };
        Some(format!("-{name}={value} {what}"))
    });
    lints.collect()
}

/// Why clients cannot dial this host. They append a port to it, which `port_flag` sets.
fn of_advertised_host(host: &str, port_flag: &str) -> Option<String> {
    // An empty value asks for the default.
    if host.is_empty() || is_host(host) {
        return None;
    }
    if is_host_port(host) {
        return Some(format!("has a port, so no client can connect; see -{port_flag}"));
    }
    let what = if host.contains("://") {
        "is a URL"
    } else if host.starts_with('[') {
        "has brackets"
    } else {
        "is not a host"
    };
    Some(format!("{what}, so no client can connect; write only a host name or an IP address"))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::Options;

    #[test]
    fn each_likely_mistake_in_a_file_is_named() {
        for (text, said) in [
            ("http-auth = true", "http-auth has no effect; did you mean http_auth?"),
            ("gossip_keyfile = 'k'", "did you mean gossip_key_file?"),
            ("node_id = 1", "did you mean id?"),
            ("seeds = ['n1']", "did you mean gossip_seed_addresses?"),
            ("zebra = 1", "zebra has no effect"),
            ("[nsqd]\nreplicas = 2", "[nsqd] have no effect: replicas"),
            ("msg_timeout = 60", "60 ms; write a unit, as in \"60s\""),
        ] {
            let lints = of_file(&Options::command(), text);
            assert!(lints.len() == 1 && lints[0].ends_with(said), "{lints:?}");
        }
        assert_eq!(of_file(&Options::command(), "msg_timeout = '60s'\nid = 3"), [""; 0]);
    }

    #[test]
    fn half_an_address_is_named() {
        let count = |value: &str| of_flags(&[("tcp-address".to_owned(), value.to_owned())]).len();
        assert_eq!(["5150", "10.0.0.1", ":5150", "nsqd.sock"].map(count), [1, 1, 0, 0]);
    }

    #[test]
    fn an_advertised_host_is_nothing_but_a_host() {
        for flag in ["broadcast-address", "gateway-broadcast-address"] {
            let count = |value: &str| of_flags(&[(flag.to_owned(), value.to_owned())]).len();
            for good in ["", "n1", "app_nsqd_1", "n-1.example.", "10.0.0.1", "::1", "fe80::1%eth0"]
            {
                assert_eq!(count(good), 0, "{good}");
            }
            for bad in [
                "n1:4150",
                "n1:",
                "4150",
                "http://n1",
                "n1/nsq",
                "10.0.0.1/8",
                "[::1]",
                "[::1]:1",
                "me@n1",
                "n1,n2",
                "n1 ",
                "$(POD_IP)",
                "-gateway",
            ] {
                assert_eq!(count(bad), 1, "{bad}");
            }
        }
    }
}
