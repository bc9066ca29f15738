//! Reads the options of a server from its command line and file.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use clap::Parser;

use super::file::CONFIG_FILE_BYTES_MAX;
use super::go_flags::{self, FlagError, Words};
use super::{Live, LogFormat, LogLevel, LogStyle, Options, file, lints, read_text};

/// The action that a valid command line asks for.
#[derive(Debug)]
pub enum Invocation<T = Options> {
    /// Run the server, and log these warnings about its flags and its file.
    Run(Box<T>, Vec<String>),
    /// Check the files that the options name, report these warnings, and do not start.
    Check(Box<T>, Vec<String>),
    /// Print the text of [`ServerOptions::usage`].
    Help,
    /// Print the version.
    Version,
}

/// Why a command line does not start a server.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum OptionsError {
    /// The command line is wrong. Its message and the usage text are printed. Exit code 2.
    #[error(transparent)]
    Usage(#[from] FlagError),
    /// The server cannot start with these options. One line in the log says why. Exit code 1.
    #[error("{reason}")]
    Fatal {
        /// The format of that line, as far as the options were read.
        log_style: LogStyle,
        /// Names the flag, file or key and what is wrong with it.
        reason: String,
    },
}

/// The values of all flags that the command line or the file sets, by name.
pub type GivenFlags = BTreeMap<String, Vec<String>>;

/// The flags that all of NSQ's servers have.
#[derive(clap::Args, Clone, Debug)]
pub struct Basics {
    /// print the version and exit
    #[arg(long)]
    version: bool,
    /// check the flags, the config file and the files that they name, and exit without starting
    #[arg(long)]
    check_config: bool,
    /// path to a TOML file with any of these options; flags take precedence over it
    #[arg(long, value_name = "string", default_value = "")]
    config: String,
    #[allow(rustdoc::broken_intra_doc_links, reason = "the comment is the help text")]
    /// [deprecated] has no effect; use -log-level
    #[arg(long)]
    verbose: bool,
    /// log level: debug, info, warn, error, or fatal
    #[arg(long, value_name = "string", default_value = "info")]
    log_level: LogLevel,
    /// prefix of each log line
    #[arg(long, value_name = "string", default_value = "")]
    pub log_prefix: String,
    /// The flags that the command line or the config file has set.
    #[arg(skip)]
    pub given: GivenFlags,
}

impl Basics {
    /// The warning about a flag without an effect.
    pub fn warning(&self) -> Option<&'static str> {
        self.verbose.then_some("-verbose has no effect; use -log-level")
    }
}

/// Options of one of NSQ's servers: flags, and the file that `-config` names.
pub trait ServerOptions: Parser {
    /// The flags that all servers have.
    fn basics(&mut self) -> &mut Basics;

    /// `-log-format`, for servers that have the flag.
    fn log_format(&self) -> LogFormat {
        LogFormat::Text
    }

    /// `-log-prefix` and `-log-format` together.
    fn log_style(&mut self) -> LogStyle {
        LogStyle { prefix: self.basics().log_prefix.clone(), format: self.log_format() }
    }

    /// The options that can change while the server runs, such as the log level.
    fn live(&self) -> &Arc<Live>;

    /// Warnings for the log about options with which the server still starts.
    fn warnings(&self) -> Vec<&'static str>;

    /// Checks the options together and fills in those that depend on others.
    ///
    /// # Errors
    ///
    /// Why the server cannot start, in one line that names the flag. Exit code 1.
    fn check(&mut self) -> Result<(), String>;

    /// Reads a command line, without the program's name, and the file named by `-config`.
    ///
    /// A flag wins over the file, the file over the default. A list given by flag replaces the
    /// file's. Words after the flags are ignored, as by nsqd.
    ///
    /// # Errors
    ///
    /// Bad flags, an unreadable or bad file, and options the server cannot start with.
    fn parse_like_go(
        args: impl IntoIterator<Item = String>,
    ) -> Result<Invocation<Self>, OptionsError> {
        let command = Self::command();
        let words = Words::split(&command, args)?;
        let mut options: Self = go_flags::values(&words.flags)?;
        if words.is_help {
            return Ok(Invocation::Help);
        }
        if options.basics().version {
            return Ok(Invocation::Version);
        }
        let log_style = options.log_style();
        let path = options.basics().config.clone();
        let mut flags = words.flags;
        let mut lints = Vec::new();
        if !path.is_empty() {
            (options, flags, lints) = with_file(&path, flags).map_err(|reason| {
                let reason = format!("failed to load config file {path:?} - {reason}");
                OptionsError::Fatal { log_style, reason }
            })?;
        }
        lints.extend(lints::of_flags(&flags));
        let basics = options.basics();
        for (name, value) in flags {
            basics.given.entry(name).or_default().push(value);
        }
        let log_level = basics.log_level;
        options.live().set_log_level(log_level);
        options.check().map_err(|reason| OptionsError::Fatal {
            log_style: options.log_style(),
            reason: format!("failed to instantiate {} - {reason}", command.get_name()),
        })?;
        if options.basics().check_config {
            return Ok(Invocation::Check(Box::new(options), lints));
        }
        Ok(Invocation::Run(Box::new(options), lints))
    }

    /// The words that [`parse_like_go`](Self::parse_like_go) ignores. Pairs end at the first word
    /// that is no flag, such as the second one of `-snappy false`.
    fn ignored(args: Vec<String>) -> Vec<String> {
        Words::split(&Self::command(), args).map_or(Vec::new(), |words| words.rest)
    }

    /// The flags as the help presents them.
    fn described() -> clap::Command {
        Self::command()
    }

    /// The text of `-help`: every flag, its type, its meaning and its default.
    fn usage() -> String {
        go_flags::usage(&Self::described())
    }
}

/// Flags, as [`Words`] has them.
type Pairs = Vec<(String, String)>;

/// Merges `flags` with those of the file. Returns the options, all flags, and warnings.
fn with_file<T: Parser>(path: &str, flags: Pairs) -> Result<(T, Pairs, Vec<String>), String> {
    let text = read_text(Path::new(path), CONFIG_FILE_BYTES_MAX)?;
    let mut all = file::flags(&T::command(), &text)?;
    all.retain(|(name, _)| flags.iter().all(|(given, _)| given != name));
    all.extend(flags);
    let options = go_flags::values(&all)
        .map_err(|error| wrong_key::<T>(&all).unwrap_or_else(|| error.to_string()))?;
    Ok((options, all, lints::of_file(&T::command(), &text)))
}

/// Describes the first value that is not accepted, by its key in the file instead of its flag.
fn wrong_key<T: Parser>(flags: &Pairs) -> Option<String> {
    flags.iter().find_map(|(name, value)| {
        let reason = go_flags::refusal::<T>(name, value)?;
        Some(format!("{} = {value:?}: {reason}", file::key(name)?))
    })
}
