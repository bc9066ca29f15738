//! Flags, errors, log lines and signals that all tools share.

use std::fmt::Display;
use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Arg, ArgAction, Command, CommandFactory, Parser};
use grapevine_client::{Delivery, Options, Subscription};
use grapevine_config::go_flags::{self, FlagError, Words};
use grapevine_config::one_kind;
use grapevine_config::values::{boolean, duration, integer};
use grapevine_process::logging;
use grapevine_process::node_names::with_names;
use grapevine_process::terminal::{self, EXIT_FAILURE, EXIT_USAGE};
use grapevine_protocol::{ChannelName, TopicName, VERSION};
use jiff::ZonedDateTime;
use tokio::signal::unix::{SignalKind, signal};

use super::client_flags::{ClientFlags, with_advice};

/// Exit code that a shell reports after SIGPIPE: 128 plus the signal's number.
pub(super) const EXIT_PIPE: u8 = 141;

/// The flags of one of NSQ's tools.
pub trait NsqTool: Parser {
    /// Checks all flags together, and `rest`, the words after them. Most tools of NSQ ignore
    /// `rest`.
    ///
    /// # Errors
    ///
    /// Why the tool cannot start, in one line with the flag's name.
    fn check(&mut self, rest: Vec<String>) -> Result<(), String>;

    /// Runs the tool, after the check.
    fn run(self) -> ExitCode;
}

/// The exit code of one of Grapevine's own tools, or the mistake in its command line, in one line.
pub type Started = Result<ExitCode, String>;

/// The flags of a tool that takes words only.
#[derive(Parser)]
pub struct NoFlags;

/// The flags of one of NSQ's tools, `-version` among them.
pub fn command_of_nsq<T: CommandFactory>() -> Command {
    let version = Arg::new("version").long("version").value_name("bool").action(ArgAction::Set);
    T::command().arg(version.help("print the version and exit"))
}

/// Reads the flags of one of NSQ's tools as Go's `flag` package does, `-version` too.
///
/// # Errors
///
/// The exit code, after a message was printed: 0 for `-h` and `-version`, 2 for a wrong flag or
/// value, 1 for flags that do not fit together. A bad value wins over `-version`.
pub fn read<T: NsqTool>(args: Vec<String>) -> Result<T, ExitCode> {
    let command = command_of_nsq::<T>();
    let mistake = mistake(&command);
    let words = Words::split(&command, args).map_err(|error| mistake(&error.0))?;
    let (version, values): (Vec<_>, Vec<_>) =
        words.flags.into_iter().partition(|(name, _)| name == "version");
    let mut flags: T = go_flags::values(&values).map_err(|error| mistake(&error.0))?;
    if words.is_help {
        terminal::err(&go_flags::usage(&command));
        return Err(ExitCode::SUCCESS);
    }
    for (_, value) in version {
        let is_version = boolean(&value).map_err(|reason| {
            mistake(&format!("invalid boolean value {value:?} for -version: {reason}"))
        })?;
        if is_version {
            terminal::out(&format!("{} v{VERSION}\n", command.get_name()));
            return Err(ExitCode::SUCCESS);
        }
    }
    let unread = words.rest.first().filter(|_| words.rest.iter().any(|it| it.starts_with('-')));
    let hint = unread.map(|word| format!("; flags after the word {word:?} are not read"));
    flags.check(words.rest).map_err(|why| fail(&(why + &hint.unwrap_or_default())))?;
    Ok(flags)
}

/// Runs a tool that NSQ does not have: `main` gets its flags and its other words.
pub fn start<T: Parser>(
    command: &Command,
    args: Vec<String>,
    main: fn(T, &[String]) -> Started,
) -> ExitCode {
    match read_own(command, args) {
        Ok((flags, words)) => main(flags, &words).unwrap_or_else(|why| mistake(command)(&why)),
        Err(code) => code,
    }
}

/// Reads the flags of such a tool, before and after its words.
///
/// # Errors
///
/// The exit code, after a message was printed: 0 for `-h`, 2 for every mistake.
fn read_own<T: Parser>(command: &Command, args: Vec<String>) -> Result<(T, Vec<String>), ExitCode> {
    let mistake = mistake(command);
    if args == ["-version"] || args == ["--version"] {
        terminal::out(&format!("grapevine v{}\n", env!("CARGO_PKG_VERSION")));
        return Err(ExitCode::SUCCESS);
    }
    let mut flags = Vec::new();
    let mut words = Vec::new();
    let mut rest = args;
    loop {
        let split = Words::split(command, rest).map_err(|error| mistake(&error.0))?;
        if split.is_help {
            terminal::err(&go_flags::usage(command));
            return Err(ExitCode::SUCCESS);
        }
        flags.extend(split.flags);
        rest = split.rest;
        if rest.is_empty() {
            break;
        }
        words.push(rest.remove(0));
    }
    Ok((go_flags::values(&flags).map_err(|error| mistake(&error.0))?, words))
}

/// The only word of a tool, which names a folder for `purpose`.
pub fn one_folder<'a>(words: &'a [String], purpose: &str) -> Result<&'a Path, String> {
    match words {
        [folder] if !folder.is_empty() => Ok(Path::new(folder)),
        _ => Err(format!("name one directory for {purpose}")),
    }
}

/// Refuses `words` that a tool has no use for.
pub(super) fn no_more(words: &[String]) -> Result<(), String> {
    words.first().map_or(Ok(()), |word| Err(format!("there is nothing to do with {word:?}")))
}

/// Prints what is wrong with a command line.
pub fn mistake(command: &Command) -> impl Fn(&str) -> ExitCode {
    move |what| {
        terminal::err(&FlagError(what.to_owned()).with_hint(command));
        ExitCode::from(EXIT_USAGE)
    }
}

/// Logs why the tool cannot start or go on, as Go's `log.Fatal` does. Exit code 1.
pub(super) fn fail(why: &dyn Display) -> ExitCode {
    log(&with_advice(&why.to_string()));
    ExitCode::from(EXIT_FAILURE)
}

/// A line on stderr, as Go's `log` package writes it: `2026/12/19 18:00:00 text`.
pub(super) fn log(text: &str) {
    terminal::err(&format!("{} {text}\n", ZonedDateTime::now().strftime("%Y/%m/%d %H:%M:%S")));
}

/// Writes to stdout and flushes.
///
/// # Errors
///
/// The exit code. There is no message if the reader has ended, as `head` does.
pub(super) fn print(bytes: &[u8]) -> Result<(), ExitCode> {
    let mut stdout = std::io::stdout().lock();
    stdout.write_all(bytes).and_then(|()| stdout.flush()).map_err(|error| match error.kind() {
        std::io::ErrorKind::BrokenPipe => ExitCode::from(EXIT_PIPE),
        _ => fail(&format!("cannot write to standard output: {error}")),
    })
}

/// Where a consuming tool finds its messages, and how it asks for them.
#[derive(clap::Args, Clone, Debug)]
pub(super) struct Sources {
    /// nsqd TCP address (may be given multiple times)
    #[arg(long = "nsqd-tcp-address")]
    pub(super) nsqd_tcp_addresses: Vec<String>,
    /// lookupd HTTP address (may be given multiple times)
    #[arg(long = "lookupd-http-address")]
    pub(super) lookupd_http_addresses: Vec<String>,
    /// option to passthrough to nsq.Consumer (may be given multiple times)
    #[arg(long = "consumer-opt")]
    #[arg(value_parser = client_option)]
    consumer_options: Vec<String>,
    /// max number of messages to allow in flight
    #[arg(long, value_name = "int", default_value = "200", value_parser = integer)]
    pub(super) max_in_flight: i64,
    #[command(flatten)]
    pub(super) client: ClientFlags,
    /// What `consumer_options` say together.
    #[arg(skip)]
    options: Options,
}

impl Sources {
    /// Checks that either nodes or lookups are given, and that the options fit together. Call this
    /// before [`subscription`](Self::subscription).
    ///
    /// # Errors
    ///
    /// One line, with the text of the official tools if they have one.
    pub(super) fn check(&mut self) -> Result<(), String> {
        one_kind("nsqd-tcp-address", &self.nsqd_tcp_addresses, &self.lookupd_http_addresses)?;
        self.client.check()?;
        self.options = self.client.options("consumer-opt", &self.consumer_options)?;
        match self.max_in_flight {
            1.. => Ok(()),
            _ => Err("--max-in-flight should be positive".to_owned()),
        }
    }

    /// The subscription of a topic's consumer. Nodes show `tool` as its name.
    pub(super) fn subscription(
        &self,
        topic: TopicName,
        channel: ChannelName,
        tool: &str,
    ) -> Subscription {
        let mut options = self.options.clone();
        options.user_agent = user_agent(tool);
        options.max_in_flight = usize::try_from(self.max_in_flight).unwrap_or(0);
        Subscription {
            topic,
            channel,
            nodes: self.nsqd_tcp_addresses.clone(),
            lookups: self.lookupd_http_addresses.clone(),
            options,
            // The official nsq_to_file waits for nodes for ever; the other tools end.
            must_reach_nodes: tool != "nsq_to_file",
        }
    }
}

/// The user agent of a tool, which `-consumer-opt=user_agent,...` does not change.
pub(super) fn user_agent(tool: &str) -> String {
    format!("{tool}/{VERSION}")
}

/// Checks one value of `-consumer-opt` or `-producer-opt`, for clap. A bad value ends the tool with
/// exit code 2.
///
/// # Errors
///
/// The value is wrong; the text says what is accepted.
pub(super) fn client_option(text: &str) -> Result<String, String> {
    let checked = Options::default().set(text);
    checked.map(|()| text.to_owned()).map_err(|error| error.to_string())
}

/// Reads a duration that must be positive. A negative one becomes 0, and the tool's own check
/// refuses 0 with the official exit code.
///
/// # Errors
///
/// As [`duration`].
pub(super) fn positive(text: &str) -> Result<Duration, String> {
    duration(text.strip_prefix('-').unwrap_or(text))
        .map(|value| if text.starts_with('-') { Duration::ZERO } else { value })
}

/// Resolves at the first SIGTERM or SIGINT after this call, which must be made within a runtime.
pub fn stopped() -> impl Future<Output = ()> {
    let caught = |kind| signal(kind).expect("the runtime listens for signals");
    let mut terminated = caught(SignalKind::terminate());
    let mut interrupted = caught(SignalKind::interrupt());
    async move {
        tokio::select! {
            _ = terminated.recv() => {}
            _ = interrupted.recv() => {}
        }
    }
}

/// Prints the error of a command, if there is one. Returns its exit code.
pub fn ended(command: &str, result: Result<(), String>) -> ExitCode {
    let Err(why) = result else { return ExitCode::SUCCESS };
    terminal::err(&format!("grapevine {command}: {}\n", with_names(&with_advice(&why))));
    ExitCode::from(EXIT_FAILURE)
}

/// Runs the `work` of a command of Grapevine's own to its [end](ended).
pub(crate) fn run(command: &str, work: impl Future<Output = Result<(), String>>) -> ExitCode {
    block_on(async { ended(command, work.await) })
}

/// Runs the `work` of one of NSQ's tools, which [`fail`]s with an error.
pub(super) fn run_or_fail(work: impl Future<Output = Result<(), String>>) -> ExitCode {
    block_on(async { work.await.map_or_else(|why| fail(&why), |()| ExitCode::SUCCESS) })
}

/// Requeues a message at once.
pub(super) fn give_back(delivery: Delivery) {
    delivery.requeue_after(Duration::ZERO);
}

/// The output of `-json`.
pub(super) fn json_line(document: &impl serde::Serialize) -> String {
    String::from_utf8_lossy(&grapevine_protocol::go_json(document)).into_owned() + "\n"
}

/// Runs a tool. Its libraries log to stderr, unless the tool has set up its own log.
///
/// All tasks share one thread, which costs the least for each message. Work that blocks or computes
/// for long belongs to `spawn_blocking`. The end does not wait for such work, which may hang in a
/// read of stdin.
pub(super) fn block_on(work: impl Future<Output = ExitCode>) -> ExitCode {
    logging::install("", std::sync::Arc::default());
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(&error),
    };
    let code = runtime.block_on(work);
    runtime.shutdown_background();
    code
}

/// The result of two steps, with the errors of both in one line.
pub(super) fn both(first: Result<(), String>, second: Result<(), String>) -> Result<(), String> {
    match (first, second) {
        (Err(first), Err(second)) => Err(format!("{first}; {second}")),
        (first, second) => first.and(second),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Parser)]
    #[command(name = "tool")]
    struct Flags {
        /// how many
        #[arg(long, value_name = "int", default_value = "3", value_parser = integer)]
        count: i64,
        #[command(flatten)]
        sources: Sources,
    }

    impl NsqTool for Flags {
        fn check(&mut self, rest: Vec<String>) -> Result<(), String> {
            self.count += i64::try_from(rest.len()).unwrap();
            self.sources.check()
        }

        fn run(self) -> ExitCode {
            ExitCode::SUCCESS
        }
    }

    fn code(line: &str) -> Option<ExitCode> {
        read::<Flags>(line.split_whitespace().map(str::to_owned).collect()).err()
    }

    #[test]
    fn flags_and_the_words_after_them_are_read() {
        let line = "-nsqd-tcp-address=a:1 --nsqd-tcp-address b:1 -consumer-opt=user-agent,x \
            -consumer-opt snappy -count=5 word";
        let flags: Flags = read(line.split_whitespace().map(str::to_owned).collect()).unwrap();
        assert_eq!(flags.count, 6);
        let subscription = flags.sources.subscription(
            TopicName::new("t").unwrap(),
            ChannelName::new("c").unwrap(),
            "nsq_tail",
        );
        assert_eq!(subscription.nodes, ["a:1", "b:1"]);
        assert!(subscription.options.snappy && subscription.must_reach_nodes);
        assert_eq!(subscription.options.max_in_flight, 200);
        assert_eq!(subscription.options.user_agent, user_agent("nsq_tail"));
    }

    #[test]
    fn our_own_tools_take_flags_behind_their_words_too() {
        let args = ["a", "-count=5", "b", "-nsqd-tcp-address=a:1"].map(str::to_owned);
        let (flags, words) = read_own::<Flags>(&Flags::command(), args.to_vec()).unwrap();
        assert_eq!((flags.count, &*flags.sources.nsqd_tcp_addresses), (5, &["a:1".to_owned()][..]));
        assert_eq!(words, ["a", "b"]);
        for (word, code) in [
            ("-h", ExitCode::SUCCESS),
            ("-version", ExitCode::SUCCESS),
            ("-x", ExitCode::from(EXIT_USAGE)),
        ] {
            let read = read_own::<Flags>(&Flags::command(), vec![word.to_owned()]);
            assert_eq!(read.err(), Some(code), "{word}");
        }
        let words = vec!["a".to_owned()];
        let refused = start::<NoFlags>(&NoFlags::command(), words, |_, _| Err("no".to_owned()));
        assert_eq!(refused, ExitCode::from(EXIT_USAGE));
    }

    #[test]
    fn exit_codes_are_those_of_the_official_tools() {
        let usage = ExitCode::from(EXIT_USAGE);
        let failure = ExitCode::from(EXIT_FAILURE);
        for line in ["-h", "-version", "--version=T", "-version -nsqd-tcp-address=a:1"] {
            assert_eq!(code(line), Some(ExitCode::SUCCESS), "{line}");
        }
        let bad_option = "-consumer-opt=no_such_option,1";
        for line in
            [bad_option, "-no-such", "-count=x", "-version=maybe", "-version -count=x", "-count"]
        {
            assert_eq!(code(line), Some(usage), "{line}");
        }
        let both = "-nsqd-tcp-address=a:1 -lookupd-http-address=b:1";
        let no_messages = "-nsqd-tcp-address=a:1 -max-in-flight=0";
        for line in ["", "-version=false", both, no_messages] {
            assert_eq!(code(line), Some(failure), "{line}");
        }
    }

    #[test]
    fn nodes_or_lookups_are_required_and_not_both() {
        let some = ["a:1".to_owned()];
        assert_eq!(one_kind("x", &some, &[]), Ok(()));
        assert_eq!(one_kind("x", &[], &some), Ok(()));
        let none = "--x or --lookupd-http-address required";
        assert_eq!(one_kind("x", &[], &[]), Err(none.to_owned()));
        let both = "use --x or --lookupd-http-address not both";
        assert_eq!(one_kind("x", &some, &some), Err(both.to_owned()));
    }
}
