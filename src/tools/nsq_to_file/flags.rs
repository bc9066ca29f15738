//! The command line, and the settings made from it.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use grapevine_config::LogLevel;
use grapevine_config::values::{duration, integer, signed_size};
use grapevine_protocol::{ChannelName, TopicName};
use regex::Regex;

use super::archive::FileFlags;
use super::datetime::DateTimeFormat;
use super::folders;
use super::names::{FileNames, NameFlags};
use super::rotation::Rotation;
use crate::command_line::{NsqTool, Sources, fail, positive};

/// Flags with the official names, defaults and descriptions.
/// Source: apps/nsq_to_file/nsq_to_file.go (nsq v1.3.0).
#[derive(Debug, Parser)]
#[command(name = "nsq_to_file")]
#[allow(rustdoc::invalid_html_tags, reason = "the comments are the help text")]
pub struct ToFileFlags {
    /// nsq topic (may be given multiple times)
    #[arg(long = "topic")]
    topics: Vec<String>,
    /// only log topics matching the following pattern
    #[arg(long, value_name = "string", default_value = "")]
    topic_pattern: String,
    /// how frequently the topic list should be refreshed
    #[arg(long, value_name = "duration", default_value = "1m0s", value_parser = positive)]
    pub(super) topic_refresh: Duration,
    /// nsq channel
    #[arg(long, value_name = "string", default_value = "nsq_to_file")]
    channel: String,
    #[command(flatten)]
    pub(super) sources: Sources,
    /// timeout for HTTP connect
    #[arg(long, value_name = "duration", default_value = "2s", value_parser = positive)]
    pub(super) http_client_connect_timeout: Duration,
    /// timeout for HTTP request
    #[arg(long, value_name = "duration", default_value = "5s", value_parser = positive)]
    pub(super) http_client_request_timeout: Duration,
    /// directory to write output files to
    #[arg(long, value_name = "string", default_value = "/tmp")]
    output_dir: String,
    /// directory for in-progress files before moving to output-dir
    #[arg(long, value_name = "string", default_value = "")]
    work_dir: String,
    /// strftime compatible format for <DATETIME> in filename format
    #[arg(long, value_name = "string", default_value = "%Y-%m-%d_%H")]
    datetime_format: String,
    /// output filename format (<TOPIC>, <HOST>, <PID>, <DATETIME>, <REV> are replaced. <REV> is
    /// increased when file already exists)
    #[arg(long, value_name = "string", default_value = "<TOPIC>.<HOST><REV>.<DATETIME>.log")]
    filename_format: String,
    /// value to output in log filename in place of hostname. <SHORT_HOST> and <HOSTNAME> are valid
    /// replacement tokens
    #[arg(long, value_name = "string", default_value = "")]
    host_identifier: String,
    /// gzip output files.
    #[arg(long)]
    gzip: bool,
    /// gzip compression level (1-9, 1=BestSpeed, 9=BestCompression)
    #[arg(long, value_name = "int", default_value = "6", value_parser = integer)]
    gzip_level: i64,
    /// skip writing empty files
    #[arg(long)]
    skip_empty_files: bool,
    /// rotate the file when it grows bigger than this many bytes
    #[arg(long, value_name = "rotate-size", default_value = "0", value_parser = signed_size)]
    rotate_size: i64,
    /// rotate the file every duration
    #[arg(long, value_name = "duration", default_value = "0s", value_parser = duration)]
    rotate_interval: Duration,
    /// sync file to disk every duration
    #[arg(long, value_name = "duration", default_value = "30s", value_parser = positive)]
    pub(super) sync_interval: Duration,
    /// set log verbosity: debug, info, warn, error, or fatal
    #[arg(long, value_name = "string", default_value = "info")]
    log_level: String,
    /// log message prefix
    #[arg(long, value_name = "string", default_value = "[nsq_to_file] ")]
    pub(super) log_prefix: String,
}

/// The flags, and what was read from their texts.
#[derive(Debug)]
pub(super) struct Settings {
    pub(super) flags: ToFileFlags,
    /// If empty, all topics that the lookups know and the pattern matches.
    pub(super) topics: Vec<TopicName>,
    pub(super) pattern: Option<Regex>,
    pub(super) channel: ChannelName,
    pub(super) files: Arc<FileFlags>,
    pub(super) log_level: LogLevel,
}

impl NsqTool for ToFileFlags {
    fn check(&mut self, rest: Vec<String>) -> Result<(), String> {
        match rest.is_empty() {
            true => Ok(()),
            false => Err(format!("unknown arguments: [{}]", rest.join(" "))),
        }
    }

    fn run(self) -> ExitCode {
        self.settings().map_or_else(|why| fail(&why), super::main)
    }
}

impl ToFileFlags {
    /// Checks the flags and creates the folders.
    ///
    /// # Errors
    ///
    /// A flag is wrong, or a folder cannot be written to. The text is official if there is one.
    pub(super) fn settings(mut self) -> Result<Settings, String> {
        let log_level = self.log_level.parse().map_err(|_| "--log-level is invalid")?;
        if self.channel.is_empty() {
            return Err("--channel is required".to_owned());
        }
        for (flag, value) in [
            ("http-client-connect-timeout", self.http_client_connect_timeout),
            ("http-client-request-timeout", self.http_client_request_timeout),
            ("sync-interval", self.sync_interval),
            ("topic-refresh", self.topic_refresh),
        ] {
            if value.is_zero() {
                return Err(format!("--{flag} should be positive"));
            }
        }
        self.sources.check()?;
        if !(1..=9).contains(&self.gzip_level) {
            let level = self.gzip_level;
            return Err(format!("invalid --gzip-level value ({level}), should be 1-9"));
        }
        if self.topics.is_empty() && self.topic_pattern.is_empty() {
            return Err("--topic or --topic-pattern required".to_owned());
        }
        if self.topics.is_empty() && self.sources.lookupd_http_addresses.is_empty() {
            let what = "--lookupd-http-address must be specified when no --topic specified";
            return Err(what.to_owned());
        }
        Ok(Settings {
            topics: self.topics.iter().map(|name| topic(name)).collect::<Result<_, _>>()?,
            pattern: self.pattern()?,
            channel: ChannelName::new(&self.channel)
                .map_err(|error| format!("--channel={}: {error}", self.channel))?,
            files: Arc::new(self.files()?),
            log_level,
            flags: self,
        })
    }

    fn pattern(&self) -> Result<Option<Regex>, String> {
        if self.topic_pattern.is_empty() {
            return Ok(None);
        }
        let pattern = grapevine_config::pattern(&self.topic_pattern);
        pattern.map(Some).map_err(|error| format!("--topic-pattern: {error}"))
    }

    fn files(&self) -> Result<FileFlags, String> {
        for folder in [&self.output_dir, &self.work_dir] {
            grapevine_config::values::local_path(folder)?;
        }
        let (output, work) = folders::prepare(&self.output_dir, &self.work_dir)?;
        let rotation = Rotation {
            size: u64::try_from(self.rotate_size).ok().filter(|size| *size > 0),
            interval: Some(self.rotate_interval).filter(|interval| !interval.is_zero()),
        };
        let is_rotated = rotation.size.is_some() || rotation.interval.is_some();
        let names = NameFlags {
            format: self.filename_format.clone(),
            datetime: DateTimeFormat::new(&self.datetime_format),
            host: host(&self.host_identifier),
            pid: std::process::id(),
            is_gzip: self.gzip,
            has_revisions: self.gzip || is_rotated || work.is_some(),
        };
        // Names differ only by their topics, so one check is enough for all.
        FileNames::of_all_topics(&names).map_err(|error| error.to_string())?;
        let gzip = u32::try_from(self.gzip_level).ok().filter(|_| self.gzip);
        let skip_empty = self.skip_empty_files;
        Ok(FileFlags { output, work, names, rotation, gzip, skip_empty })
    }
}

fn topic(name: &str) -> Result<TopicName, String> {
    TopicName::new(name).map_err(|error| format!("--topic={name}: {error}"))
}

/// The text for `<HOST>`.
fn host(identifier: &str) -> String {
    let name = gethostname::gethostname().to_string_lossy().into_owned();
    let short = name.split('.').next().unwrap_or_default();
    match identifier {
        "" => short.to_owned(),
        _ => identifier.replace("<SHORT_HOST>", short).replace("<HOSTNAME>", &name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line::read;

    fn settings(line: &str) -> Result<Settings, String> {
        let folder = tempfile::tempdir().unwrap();
        let mut words = vec![format!("-output-dir={}", folder.path().join("out").display())];
        words.extend(line.split_whitespace().map(str::to_owned));
        read::<ToFileFlags>(words).expect("good flags").settings()
    }

    #[test]
    fn what_makes_no_sense_is_refused_by_name() {
        let lookup = "-lookupd-http-address=a:1";
        for (line, says) in [
            ("-topic=t", "--nsqd-tcp-address or --lookupd-http-address required"),
            (lookup, "--topic or --topic-pattern required"),
            ("-topic-pattern=x -nsqd-tcp-address=a:1", "--lookupd-http-address must be"),
            (&format!("-topic=t$ {lookup}"), "--topic=t$: "),
            (&format!("-topic=t -channel= {lookup}"), "--channel is required"),
            (&format!("-topic=t -log-level=loud {lookup}"), "--log-level is invalid"),
            (&format!("-topic=t -gzip-level=0 {lookup}"), "invalid --gzip-level value (0)"),
            (&format!("-topic=t -sync-interval=0s {lookup}"), "--sync-interval should be"),
            (&format!("-topic=t -max-in-flight=0 {lookup}"), "--max-in-flight should be"),
            (&format!("-topic-pattern=( {lookup}"), "--topic-pattern: "),
            (&format!("-topic=t -gzip -filename-format=x {lookup}"), "missing <REV>"),
        ] {
            let error = settings(line).unwrap_err();
            assert!(error.starts_with(says), "{line}: {error}");
        }
    }

    #[test]
    fn revisions_are_in_names_only_where_one_time_can_have_several_files() {
        let revisions = |flags: &str| {
            let line = format!("-topic=t -nsqd-tcp-address=a:1 {flags}");
            settings(&line).unwrap().files.names.has_revisions
        };
        assert!(!revisions("") && !revisions("-rotate-size=0"));
        for flags in ["-gzip", "-rotate-size=1", "-rotate-interval=1s", "-work-dir=/tmp"] {
            assert!(revisions(flags), "{flags}");
        }
    }
}
