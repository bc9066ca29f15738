//! Carries out the commands of the prompt and the control port, one after the other.

use std::io::IsTerminal as _;
use std::time::Duration;

use grapevine_process::terminal;
use grapevine_protocol::TopicName;
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use super::action::{Action, Command, HELP};
use super::local_cluster::{LocalCluster, SETTLING_MAX};
use super::local_node::{LocalNode, State};
use super::prompt;
use super::report::Report;

/// Time between two looks for nodes that have ended by themselves.
const WATCH_INTERVAL: Duration = Duration::from_millis(200);

pub(super) enum Input {
    /// A line from the prompt.
    Typed(String),
    /// A request to the control port. `waits`: whether it waits until the lookups settle.
    Posted { line: String, waits: bool, answer: oneshot::Sender<Result<Value, String>> },
}

/// Runs until somebody types `quit`. Returns `false` if a script has sent a wrong command.
pub(super) async fn serve(
    cluster: &mut LocalCluster,
    mut inputs: mpsc::Receiver<Input>,
    is_json: bool,
) -> bool {
    let mut has_failed = false;
    prompt::show();
    loop {
        let input = timeout(WATCH_INTERVAL, inputs.recv()).await;
        cluster.note_exits();
        match input {
            Ok(Some(Input::Typed(line))) => {
                // Some editors begin a file of commands with a byte order mark.
                match line.trim_start_matches('\u{feff}').trim() {
                    "" => {}
                    "quit" | "exit" => return !has_failed || std::io::stdin().is_terminal(),
                    "help" if !is_json => terminal::out(HELP),
                    line => has_failed |= !run_and_print(cluster, line, is_json).await,
                }
                prompt::show();
            }
            // Nothing is printed, because a test reads only the first line and the pipe would fill.
            Ok(Some(Input::Posted { line, waits, answer })) => {
                let report = run(cluster, line.trim(), waits).await;
                let _ = answer.send(report.map(|report| report.json()));
            }
            Ok(None) => return true,
            Err(_) => {}
        }
    }
}

/// Returns whether the command was accepted.
async fn run_and_print(cluster: &mut LocalCluster, line: &str, is_json: bool) -> bool {
    let outcome = run(cluster, line, true).await;
    match &outcome {
        Ok(report) => report.print(is_json),
        Err(why) if is_json => terminal::out(&format!("{}\n", json!({ "error": why }))),
        Err(why) => terminal::err(&format!("{}\n", why.trim_end())),
    }
    outcome.is_ok()
}

async fn run<'a>(
    cluster: &'a mut LocalCluster,
    line: &'a str,
    waits: bool,
) -> Result<Report<'a>, String> {
    let names = Vec::from_iter(cluster.nodes().iter().map(LocalNode::name));
    let (steps, topic) = match Command::parse(line, &names)? {
        Command::Apply(actions) => (vec![actions], None),
        Command::RollingRestart(nodes) => {
            (nodes.into_iter().map(|it| vec![Action::Stop(it), Action::Start(it)]).collect(), None)
        }
        Command::Lookup(topic) => (Vec::new(), topic),
    };
    if let Some(topic) = &topic {
        TopicName::new(topic).map_err(|why| format!("{topic:?}: {why}"))?;
    }
    for actions in &steps {
        // A restart ends its nodes first, so it works in any state.
        for action in
            actions.iter().take_while(|it| !matches!(it, Action::Kill(_) | Action::Stop(_)))
        {
            check_state(action, cluster.nodes())?;
        }
    }

    let began = Instant::now();
    for (index, actions) in steps.iter().enumerate() {
        if index > 0 {
            cluster.settle(None, Instant::now() + SETTLING_MAX).await;
        }
        cluster.apply(actions).await.map_err(|error| error.to_string())?;
    }
    let deadline = if waits { Instant::now() + SETTLING_MAX } else { began };
    let lookups = cluster.settle(topic.as_deref(), deadline).await;
    Ok(Report::new(cluster, line, lookups, began.elapsed()))
}

/// Refuses an action that would not bring its node into the state that the user expects. One that
/// finds the node in that state is accepted, so that a test can clean up without asking first.
fn check_state(action: &Action, nodes: &[LocalNode]) -> Result<(), String> {
    let (Action::Start(node) | Action::Freeze(node) | Action::Resume(node)) = action else {
        return Ok(());
    };
    let node = &nodes[*node];
    let remedy = match (action, node.state()) {
        (Action::Start(_), State::Frozen) => "resume",
        (Action::Freeze(_) | Action::Resume(_), State::Stopping | State::Down) => "start",
        _ => return Ok(()),
    };
    let name = node.name();
    Err(format!("{name} is {}; \"{remedy} {name}\" makes it run", node.state().name()))
}
