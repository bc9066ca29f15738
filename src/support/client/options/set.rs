//! Options as text: `name`, which means true, or `name,value`.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::str::FromStr;
use std::time::Duration;

use grapevine_net::tls::{CaCertificates, Identity, PemFile, Versions};
use grapevine_protocol::{go_duration, parse_duration};

use super::{BackoffStrategy, Options};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

/// The longest duration in Go.
const FOR_EVER_MS: u64 = i64::MAX as u64 / 1_000_000;

/// All names, for the error after an unknown one.
const NAMES: &str = "auth_secret, backoff_multiplier, backoff_strategy, client_id, \
    default_requeue_delay, deflate, deflate_level, dial_timeout, heartbeat_interval, hostname, \
    local_addr, lookupd_poll_interval, lookupd_poll_jitter, lookupd_poll_timeout, \
    low_rdy_idle_timeout, low_rdy_timeout, max_attempts, max_backoff_duration, max_in_flight, \
    max_requeue_delay, msg_timeout, output_buffer_size, output_buffer_timeout, \
    rdy_redistribute_interval, read_timeout, sample_rate, skip_lookupd_authorization, snappy, \
    tls_cert, tls_insecure_skip_verify, tls_key, tls_min_version, tls_root_ca_file, tls_v1, \
    user_agent, write_timeout";

/// Why an option was refused.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum OptionError {
    /// There is no such option.
    #[error("unknown option {0:?}; the options are {NAMES}")]
    Unknown(String),
    /// The option does not have this value.
    #[error("{name}: {why}")]
    Value {
        /// The option.
        name: String,
        /// What is wrong, and what is accepted.
        why: String,
    },
}

impl Options {
    /// Sets an option as `-consumer-opt` and `-producer-opt` do: `name`, which means true, or
    /// `name,value`. `-` and `_` in names are the same. Files are read at once.
    ///
    /// # Errors
    ///
    /// [`OptionError`], which names the accepted values. The option is unchanged.
    pub fn set(&mut self, text: &str) -> Result<(), OptionError> {
        let (name, value) = text.split_once(',').unwrap_or((text, "true"));
        let name = name.replace('-', "_");
        let known = self.set_simple(&name, value).or_else(|| self.set_special(&name, value));
        match known {
            Some(Ok(())) => Ok(()),
            Some(Err(why)) => Err(OptionError::Value { name, why }),
            None => Err(OptionError::Unknown(name)),
        }
    }

    /// Sets durations, switches and texts. `None`: the option is none of these.
    fn set_simple(&mut self, name: &str, value: &str) -> Option<Result<(), String>> {
        let (field, min_ms, max_ms) = match name {
            "dial_timeout" => (&mut self.dial_timeout, 0, FOR_EVER_MS),
            "read_timeout" => (&mut self.read_timeout, 100, 5 * MINUTE_MS),
            "write_timeout" => (&mut self.write_timeout, 100, 5 * MINUTE_MS),
            "lookupd_poll_interval" => (&mut self.lookupd_poll_interval, 10, 5 * MINUTE_MS),
            "lookupd_poll_timeout" => (&mut self.lookupd_poll_timeout, 0, FOR_EVER_MS),
            "max_requeue_delay" => (&mut self.max_requeue_delay, 0, HOUR_MS),
            "default_requeue_delay" => (&mut self.default_requeue_delay, 0, HOUR_MS),
            "max_backoff_duration" => (&mut self.max_backoff_duration, 0, HOUR_MS),
            "backoff_multiplier" => (&mut self.backoff_multiplier, 0, HOUR_MS),
            "low_rdy_idle_timeout" => (&mut self.low_rdy_idle_timeout, 1_000, 5 * MINUTE_MS),
            "low_rdy_timeout" => (&mut self.low_rdy_timeout, 1_000, 5 * MINUTE_MS),
            "rdy_redistribute_interval" => (&mut self.rdy_redistribute_interval, 1, 5_000),
            "msg_timeout" => (&mut self.msg_timeout, 0, FOR_EVER_MS),
            _ => return self.set_text(name, value),
        };
        Some(duration(value, min_ms, max_ms).map(|value| *field = value))
    }

    fn set_text(&mut self, name: &str, value: &str) -> Option<Result<(), String>> {
        let field = match name {
            "client_id" => &mut self.client_id,
            "hostname" => &mut self.hostname,
            "user_agent" => &mut self.user_agent,
            "auth_secret" => &mut self.auth_secret,
            _ => {
                let field = match name {
                    "tls_insecure_skip_verify" => &mut self.tls.insecure_skip_verify,
                    "deflate" => &mut self.deflate,
                    "snappy" => &mut self.snappy,
                    "skip_lookupd_authorization" => &mut self.skip_lookupd_authorization,
                    _ => return None,
                };
                return Some(boolean(value).map(|value| *field = value));
            }
        };
        value.clone_into(field);
        Some(Ok(()))
    }

    fn set_special(&mut self, name: &str, value: &str) -> Option<Result<(), String>> {
        Some(match name {
            "lookupd_poll_jitter" => {
                number(value, 0.0, 1.0).map(|value| self.lookupd_poll_jitter = value)
            }
            "max_attempts" => number(value, 0, u16::MAX).map(|value| self.max_attempts = value),
            "sample_rate" => number(value, 0, 99).map(|value| self.sample_rate = value),
            "deflate_level" => number(value, 1, 9).map(|value| self.deflate_level = value),
            "max_in_flight" => {
                number(value, 0, i32::MAX as usize).map(|value| self.max_in_flight = value)
            }
            "output_buffer_size" => {
                number(value, -1, i64::MAX).map(|value| self.output_buffer_size = value)
            }
            "heartbeat_interval" => interval(value).map(|value| self.heartbeat_interval = value),
            "output_buffer_timeout" => {
                interval(value).map(|value| self.output_buffer_timeout = value)
            }
            "local_addr" => address(value).map(|value| self.local_addr = Some(value)),
            "tls_v1" => boolean(value).map(|value| {
                self.tls_v1 = value;
                // The CAs alone would demand TLS.
                self.tls.authorities.take_if(|_| !value);
            }),
            "backoff_strategy" => match value {
                "" | "exponential" => Ok(BackoffStrategy::Exponential),
                "full_jitter" => Ok(BackoffStrategy::FullJitter),
                _ => Err(format!("{value:?} is neither exponential nor full_jitter")),
            }
            .map(|value| self.backoff_strategy = value),
            "tls_min_version" => match value {
                "ssl3.0" | "tls1.0" | "tls1.1" | "tls1.2" => Ok(Versions::Both),
                "tls1.3" => Ok(Versions::Newest),
                _ => Err(format!("{value:?} is not one of tls1.0, tls1.1, tls1.2, tls1.3")),
            }
            .map(|value| self.tls.versions = value),
            "tls_root_ca_file" => CaCertificates::read(PemFile { flag: "file", path: value })
                .map(|value| self.tls.authorities = Some(value)),
            "tls_cert" => self.set_identity(value, &self.tls.key.clone()),
            "tls_key" => self.set_identity(&self.tls.cert.clone(), value),
            _ => return None,
        })
    }

    /// Sets a certificate and its key. These are two options: the second one reads both files.
    fn set_identity(&mut self, cert: &str, key: &str) -> Result<(), String> {
        if !cert.is_empty() && !key.is_empty() {
            let certificate = PemFile { flag: "tls_cert", path: cert };
            let key = PemFile { flag: "tls_key", path: key };
            self.tls.identity = Some(Identity::read(certificate, key)?);
        }
        cert.clone_into(&mut self.tls.cert);
        key.clone_into(&mut self.tls.key);
        Ok(())
    }
}

fn duration(text: &str, min_ms: u64, max_ms: u64) -> Result<Duration, String> {
    let range = || {
        let show = |ms: u64| go_duration(i64::try_from(ms * 1_000_000).unwrap_or(i64::MAX));
        match max_ms {
            FOR_EVER_MS => "expected a duration such as 1m30s".to_owned(),
            _ => format!("expected a duration from {} to {}", show(min_ms), show(max_ms)),
        }
    };
    let nanos = parse_duration(text).map_err(|error| format!("{error}; {}", range()))?;
    let value = u64::try_from(nanos).map(Duration::from_nanos).ok();
    let bounds = Duration::from_millis(min_ms)..=Duration::from_millis(max_ms);
    value.filter(|value| bounds.contains(value)).ok_or_else(|| format!("not {text}; {}", range()))
}

/// A duration, or `None` for -1, which Go's clients write as -1ns.
fn interval(text: &str) -> Result<Option<Duration>, String> {
    match text {
        "-1" | "-1ns" => Ok(None),
        _ => duration(text, 0, FOR_EVER_MS).map(Some),
    }
}

fn number<T>(text: &str, min: T, max: T) -> Result<T, String>
where
    T: FromStr + PartialOrd + std::fmt::Display,
{
    let value = text.parse().ok().filter(|value| (&min..=&max).contains(&value));
    value.ok_or_else(|| format!("{text:?} is not a number from {min} to {max}"))
}

/// Source: `ParseBool`, strconv/atob.go (Go 1.21).
fn boolean(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(format!("{text:?} is neither true nor false")),
    }
}

fn address(text: &str) -> Result<SocketAddr, String> {
    let whole = if text.starts_with(':') { format!("0.0.0.0{text}") } else { text.to_owned() };
    let found = whole.to_socket_addrs().ok().and_then(|mut found| found.next());
    found.ok_or_else(|| format!("{text:?} is not an address such as 192.0.2.1:0"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(text: &str) -> Result<Options, String> {
        let mut options = Options::default();
        options.set(text).map(|()| options).map_err(|error| error.to_string())
    }

    #[test]
    fn every_option_is_listed_and_understood() {
        for name in NAMES.split(", ") {
            let values = ["true", "1", "0.5", "1s", "full_jitter", "tls1.2", "127.0.0.1:0"];
            let is_file = ["tls_root_ca_file", "tls_cert", "tls_key"].contains(&name);
            let is_taken = |value| set(&format!("{name},{value}")).is_ok();
            assert!(is_file || values.into_iter().any(is_taken), "{name}");
        }
    }

    #[test]
    fn a_name_alone_means_true_and_a_value_may_have_commas() {
        assert!(set("tls-v1").unwrap().tls_v1);
        assert!(!set("skip_lookupd-authorization,F").unwrap().skip_lookupd_authorization);
        assert_eq!(set("auth_secret,a,b").unwrap().auth_secret, "a,b");
        assert_eq!(set("default_requeue_delay,0").unwrap().default_requeue_delay, Duration::ZERO);
        assert_eq!(set("heartbeat_interval,-1ns").unwrap().heartbeat_interval, None);
    }

    #[test]
    fn what_is_wrong_is_named_with_what_is_accepted() {
        for (text, says) in [
            ("no_such", "unknown option \"no_such\"; the options are auth_secret,"),
            ("max_attempts,many", "max_attempts: \"many\" is not a number from 0 to 65535"),
            ("max_attempts,65536", "from 0 to 65535"),
            ("lookupd_poll_interval,1", "missing unit in duration \"1\"; expected"),
            ("lookupd_poll_interval,6m", "not 6m; expected a duration from 10ms to 5m0s"),
            ("write_timeout,-1s", "not -1s; expected"),
            ("lookupd_poll_jitter,NaN", "from 0 to 1"),
            ("snappy,perhaps", "neither true nor false"),
            ("read_timeout", "invalid duration \"true\""),
            ("tls_root_ca_file,/no/such", "tls_root_ca_file: file \"/no/such\": No such file"),
            ("local_addr,x", "not an address"),
        ] {
            let error = set(text).unwrap_err();
            assert!(error.contains(says), "{text}: {error}");
        }
    }

    #[test]
    fn options_that_exclude_each_other_are_refused() {
        let check = |texts: &[&str]| {
            let mut options = Options::default();
            for text in texts.iter() {
                options.set(text).unwrap();
            }
            options.check().map_err(|error| error.to_string())
        };
        assert_eq!(check(&[]), Ok(()));
        assert!(check(&["read_timeout,20s"]).unwrap_err().contains("heartbeat_interval"));
        assert!(check(&["snappy", "deflate"]).unwrap_err().contains("cannot both be set"));
        assert!(check(&["tls_key,x"]).unwrap_err().contains("tls_cert"));
    }
}
