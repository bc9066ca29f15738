//! The servers: `grapevine nsqd`, `nsqlookupd`, `gateway` and `nsqadmin`.

use std::fmt::Display;
use std::process::ExitCode;
use std::sync::Arc;

use grapevine_config::{
    GatewayOptions, Invocation, LookupdOptions, Options, OptionsError, ServerOptions,
};
use grapevine_node::{StartError, preflight};
use grapevine_process::logging;
use grapevine_process::terminal::{self, EXIT_FAILURE, EXIT_USAGE};
use grapevine_process::{raise_file_limit, refuse_huge_pages, systemd};
use grapevine_protocol::VERSION;
use grapevine_tools::command_line::stopped;
use tracing::info;

/// The exit code of a node whose `-drain-on-stop` has left messages on its disk.
const EXIT_MESSAGES_LEFT: u8 = 3;

const WHY_IGNORED: &str = "flags end at the first word that is no flag; write -flag=value";

/// Runs a node until SIGINT or SIGTERM; `args` are the flags.
pub(super) fn nsqd(args: Vec<String>) -> ExitCode {
    let check_files = |options: &Options| {
        if let Some(warning) = preflight::policy_warning(&options.policy_file) {
            terminal::err(&format!("Warning: {warning}\n"));
        }
        preflight::node(options)
    };
    main(args, check_files, |options: Options| {
        let id = options.node_id;
        let cluster = &options.gossip.cluster_name;
        info!(version = VERSION, id, %cluster, "nsqd starting");
        grapevine_node::run(Arc::new(options))
    })
}

/// Runs a member that stores no messages, until SIGINT or SIGTERM.
pub(super) fn nsqlookupd(args: Vec<String>) -> ExitCode {
    main(args, preflight::lookupd, |options: LookupdOptions| {
        let cluster = &options.gossip.cluster_name;
        info!(version = VERSION, %cluster, "nsqlookupd starting");
        async move { grapevine_node::run_lookupd(&options).await }
    })
}

/// Runs a gateway without a node, until SIGINT or SIGTERM.
pub(super) fn gateway(args: Vec<String>) -> ExitCode {
    main(args, preflight::gateway, |options: GatewayOptions| {
        info!(version = VERSION, "gateway starting");
        grapevine_node::run_gateway(options)
    })
}

/// Serves the web admin until SIGINT or SIGTERM.
pub(super) fn nsqadmin(args: Vec<String>) -> ExitCode {
    main(args, grapevine_admin_server::check_files, |options| async {
        grapevine_admin_server::serve(options, stopped()).await
    })
}

/// Reads a server's flags and file, then runs the server until it ends. With `-check-config`,
/// `check_files` runs instead of `serve`.
fn main<T: ServerOptions, F, E>(
    args: Vec<String>,
    check_files: fn(&T) -> Result<(), String>,
    serve: impl FnOnce(T) -> F,
) -> ExitCode
where
    F: Future<Output = Result<(), E>>,
    E: Failure,
{
    let command = T::command();
    let name = command.get_name();
    let ignored = T::ignored(args.clone());
    let (mut options, lints) = match T::parse_like_go(args) {
        Ok(Invocation::Run(options, lints)) => (*options, lints),
        Ok(Invocation::Check(options, mut lints)) => {
            if !ignored.is_empty() {
                lints.push(format!("ignored: {ignored:?}: {WHY_IGNORED}"));
            }
            return report_check(check_files(&options), &lints, &options.warnings());
        }
        Ok(Invocation::Help) => {
            terminal::err(&T::usage());
            return ExitCode::SUCCESS;
        }
        Ok(Invocation::Version) => {
            terminal::out(&version(name));
            return ExitCode::SUCCESS;
        }
        Err(OptionsError::Usage(error)) => {
            terminal::err(&error.with_hint(&command));
            return ExitCode::from(EXIT_USAGE);
        }
        Err(OptionsError::Fatal { log_style, reason }) => {
            logging::fatal(&log_style, &reason);
            return exit_code_of_mistake();
        }
    };
    let log_style = options.log_style();
    logging::install(log_style.clone(), Arc::clone(options.live()));
    let _flush = logging::write_in_background(log_style.clone());
    let warnings = options.warnings();
    let serving = serve(options);
    for warning in lints.iter().map(String::as_str).chain(warnings) {
        tracing::warn!("{warning}");
    }
    if !ignored.is_empty() {
        tracing::warn!(words = ?ignored, "ignored: {WHY_IGNORED}");
    }
    let failed = |reason: &dyn Failure| {
        logging::fatal(&log_style, &format!("failed to instantiate {name} - {reason}"));
        if reason.is_mistake() { exit_code_of_mistake() } else { ExitCode::from(EXIT_FAILURE) }
    };
    raise_file_limit();
    refuse_huge_pages();
    let runtime = match grapevine_node::runtime() {
        Ok(runtime) => runtime,
        Err(error) => return failed(&error.to_string()),
    };
    let served = runtime.block_on(serving);
    // The lookup of a name cannot be cancelled, and may take half a minute.
    runtime.shutdown_timeout(std::time::Duration::from_secs(2));
    match served {
        Ok(()) => ExitCode::SUCCESS,
        // The node has logged that itself.
        Err(error) if error.has_left_messages() => ExitCode::from(EXIT_MESSAGES_LEFT),
        Err(error) => failed(&error),
    }
}

/// Why a server cannot start.
trait Failure: Display {
    /// Whether the operator must correct a file, so that a restart would fail in the same way.
    fn is_mistake(&self) -> bool {
        false
    }

    /// Whether the server has run, and its disk must be kept.
    fn has_left_messages(&self) -> bool {
        false
    }
}

impl Failure for String {}

impl Failure for StartError {
    fn is_mistake(&self) -> bool {
        matches!(self, Self::InvalidFile(_) | Self::Copy(_))
    }

    fn has_left_messages(&self) -> bool {
        matches!(self, Self::MessagesLeft(_))
    }
}

/// nsqd exits with 1 after a mistake in its settings. But systemd must tell that from failures that
/// a restart can fix, such as a port that is still in use.
fn exit_code_of_mistake() -> ExitCode {
    ExitCode::from(if systemd::is_waiting() { EXIT_USAGE } else { EXIT_FAILURE })
}

/// The answer to `-version`. Test setups parse its first line, which therefore has NSQ's form.
fn version(name: &str) -> String {
    // Like NSQ's other tools, nsqadmin answers with one line.
    if name == "nsqadmin" {
        return format!("{name} v{VERSION} (built w/rust)\n");
    }
    let of_nsq = VERSION.split('+').next().unwrap_or(VERSION);
    format!("{name} v{of_nsq} (built w/rust)\ngrapevine v{}\n", env!("CARGO_PKG_VERSION"))
}

/// Prints the result of `-check-config`. A server starts despite `lints`, such as a misspelt key,
/// but to find them is the purpose of the check, so they make it fail.
fn report_check(files: Result<(), String>, lints: &[String], warnings: &[&str]) -> ExitCode {
    for warning in lints.iter().map(String::as_str).chain(warnings.iter().copied()) {
        terminal::err(&format!("warning: {warning}\n"));
    }
    match files {
        Err(reason) => terminal::err(&format!("error: {reason}\n")),
        Ok(()) if lints.is_empty() => {
            terminal::out("The configuration is valid.\n");
            return ExitCode::SUCCESS;
        }
        Ok(()) => terminal::err("The server would start, but probably not as you intend.\n"),
    }
    ExitCode::from(EXIT_FAILURE)
}
