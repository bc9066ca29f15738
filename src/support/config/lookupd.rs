//! The options of nsqlookupd.

use std::sync::Arc;
use std::time::Duration;

use clap::Parser;

use super::options::os_hostname;
use super::validate::{auth_file_without_effect, validate_http_auth, validate_network_only};
use super::values::duration;
use super::{Address, Basics, GossipOptions, Live, LogFormat, ServerOptions};

/// Options of a member that stores no messages: nsqlookupd's flags, then those of gossip.
///
/// As with [`Options`](super::Options), a doc comment is the flag's line in the usage text.
/// Source: apps/nsqlookupd/main.go (nsq 1.3.0).
#[derive(Clone, Debug, Parser)]
#[command(name = "nsqlookupd", mut_arg("log_prefix", |arg| arg.default_value("[nsqlookupd] ")))]
pub struct LookupdOptions {
    /// The flags that all servers have.
    #[command(flatten)]
    pub basics: Basics,
    /// host:port where nsqds register; empty disables it
    #[arg(long, value_name = "string", default_value = "0.0.0.0:4160")]
    pub tcp_address: Address,
    /// host:port of the HTTP API; empty disables it
    #[arg(long, value_name = "string", default_value = "0.0.0.0:4161")]
    pub http_address: Address,
    /// host name or IP address that this nsqlookupd advertises to nsqds
    #[arg(long, value_name = "string", default_value_t = os_hostname())]
    pub broadcast_address: String,
    /// how long an nsqd is listed after its last PING
    #[arg(long, value_name = "duration", default_value = "5m0s", value_parser = duration)]
    pub inactive_producer_timeout: Duration,
    /// how long a tombstone hides a producer of a topic
    #[arg(long, value_name = "duration", default_value = "45s", value_parser = duration)]
    pub tombstone_lifetime: Duration,
    /// How it joins the others.
    #[command(flatten)]
    pub gossip: GossipOptions,

    /// log format: text (as nsqd) or json (one object per line)
    #[arg(long, value_name = "string", default_value = "text")]
    log_format: LogFormat,

    /// path to a TOML file of clients and their permissions, for -http-auth
    #[arg(long, value_name = "string", default_value = "")]
    pub auth_file: String,
    /// require a secret for HTTP requests too; http = [...] in -auth-file grants the roles
    #[arg(long)]
    pub http_auth: bool,

    /// The level of the log.
    #[arg(skip)]
    pub live: Arc<Live>,
}

impl ServerOptions for LookupdOptions {
    fn log_format(&self) -> LogFormat {
        self.log_format
    }

    fn basics(&mut self) -> &mut Basics {
        &mut self.basics
    }

    fn live(&self) -> &Arc<Live> {
        &self.live
    }

    fn warnings(&self) -> Vec<&'static str> {
        let auth = auth_file_without_effect(&self.auth_file, self.http_auth);
        let gossip = self.gossip.without_effect(&self.basics.given);
        self.basics.warning().into_iter().chain(auth).chain(gossip).collect()
    }

    fn check(&mut self) -> Result<(), String> {
        let listeners = [("tcp-address", &self.tcp_address), ("http-address", &self.http_address)];
        validate_network_only(&listeners)?;
        validate_http_auth(&self.auth_file, self.http_auth)?;
        if self.broadcast_address.trim().is_empty() {
            self.broadcast_address = os_hostname();
        }
        self.gossip.validate()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LogLevel;
    use crate::{Invocation, OptionsError};

    fn parse(line: &str) -> Result<Invocation<LookupdOptions>, OptionsError> {
        LookupdOptions::parse_like_go(shlex::split(line).unwrap())
    }

    #[test]
    fn flags_win_over_the_file_and_defaults_are_those_of_nsqlookupd() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("nsqlookupd.cfg");
        std::fs::write(
            &file,
            "tcp_address = \"a:1\"\nhttp_address = \"a:2\"\nlog_level = \"warn\"",
        )
        .unwrap();
        let line = format!("-config {file:?} --tcp-address=b:1 ignored");
        let Ok(Invocation::Run(options, _)) = parse(&line) else { panic!("{line}") };
        assert_eq!(options.tcp_address.to_string(), "b:1");
        assert_eq!(options.http_address.to_string(), "a:2");
        assert_eq!(options.live.log_level(), LogLevel::Warn);
        assert_eq!(options.inactive_producer_timeout, Duration::from_secs(300));
        assert_eq!(options.basics.log_prefix, "[nsqlookupd] ");
        assert_eq!(options.basics.given.len(), 4, "{:?}", options.basics.given);
    }

    #[test]
    fn what_cannot_start_is_one_line_that_names_the_flag() {
        for (line, flag) in [
            ("-tcp-address=/run/x.sock", "--tcp-address"),
            ("-http-address=4161", "--http-address"),
            ("-gossip-seed-address=a:b", "--gossip-seed-address"),
            ("-http-auth", "--http-auth needs --auth-file"),
            ("-config=/no/such/file", "/no/such/file"),
        ] {
            let Err(OptionsError::Fatal { reason, .. }) = parse(line) else { panic!("{line}") };
            assert!(reason.contains(flag), "{reason}");
        }
        assert!(matches!(parse("-data-path=x"), Err(OptionsError::Usage(_))));
    }
}
