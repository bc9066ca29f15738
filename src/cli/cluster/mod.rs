//! `grapevine cluster`: a throw-away cluster of real node processes on this machine.

mod demo;
mod local_node;

use std::io;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{CommandFactory, Parser};
use grapevine_config::Safety;
use grapevine_config::go_flags::{self, Words};
use grapevine_config::values::{count, duration};
use grapevine_process::terminal::{self, EXIT_FAILURE};
use grapevine_protocol::documents::NodesDocument;
use grapevine_replication::REPLICAS_MAX;
use grapevine_tools::command_line::{ended, mistake, stopped};

use self::local_node::LocalNode;

/// Maximum of `-nodes`. More nodes on one machine show nothing new.
const NODES_MAX: u64 = 16;

/// Time for the nodes to find each other. After it, the command fails.
const FORMING_MAX: Duration = Duration::from_secs(30);

/// Flags of `grapevine cluster`.
#[derive(Clone, Debug, Parser)]
#[command(name = "grapevine cluster")]
pub(super) struct ClusterFlags {
    /// number of nodes, 1 to 16
    #[arg(long, value_name = "int", default_value = "3", value_parser = count)]
    nodes: u64,
    /// what an acknowledged message survives: process, machine or power, as for a node
    #[arg(long, value_name = "string", default_value = "process")]
    safety: Safety,
    /// replication factor: number of nodes that store each message; by default as -safety says
    #[arg(long, value_name = "int", value_parser = count)]
    replicas: Option<u64>,
    /// publish and consume a stream while one node is killed and restarted, then exit
    #[arg(long)]
    demo: bool,
    /// how long the demo publishes with all nodes up
    #[arg(long, value_name = "duration", default_value = "9s", value_parser = duration)]
    duration: Duration,
}

impl ClusterFlags {
    /// Reads the flags. The error is the exit code, after help or a bad command line.
    fn read(args: impl IntoIterator<Item = String>) -> Result<Self, ExitCode> {
        let command = Self::command();
        let mistake = mistake(&command);
        let words = Words::split(&command, args).map_err(|e| mistake(&e.to_string()))?;
        let flags: Self = go_flags::values(&words.flags).map_err(|e| mistake(&e.to_string()))?;
        if words.is_help {
            terminal::err(&go_flags::usage(&command));
            return Err(ExitCode::SUCCESS);
        }
        if let Some(word) = words.rest.first() {
            return Err(mistake(&format!("{word:?} is not a flag")));
        }
        if !(1..=NODES_MAX).contains(&flags.nodes) {
            return Err(mistake(&format!("-nodes must be 1 to {NODES_MAX}")));
        }
        let replicas_max = flags.nodes.min(REPLICAS_MAX.into());
        if flags.replicas.is_some_and(|replicas| !(1..=replicas_max).contains(&replicas)) {
            let nodes = flags.nodes;
            return Err(mistake(&format!(
                "-replicas must be 1 to {replicas_max} with -nodes={nodes}"
            )));
        }
        if flags.replicas.is_some_and(|replicas| replicas < flags.safety.replicas_min().into()) {
            return Err(mistake(&format!("-replicas=1 contradicts -safety={}", flags.safety)));
        }
        if flags.demo && flags.nodes < 2 {
            return Err(mistake("-demo kills a node, so it needs at least 2"));
        }
        Ok(flags)
    }

    /// The flags that all nodes have.
    fn of_nodes(&self) -> Vec<String> {
        let replicas = self.replicas.map(|replicas| format!("-replicas={replicas}"));
        std::iter::once(format!("-safety={}", self.safety)).chain(replicas).collect()
    }
}

/// Runs a cluster until Ctrl-C, or the demo until its end. Exit code: 0 after a clean stop, 1 after
/// a failure or a lost message, 2 for bad flags.
pub(super) fn main(args: Vec<String>) -> ExitCode {
    let flags = match ClusterFlags::read(args) {
        Ok(flags) => flags,
        Err(code) => return code,
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.and_then(|runtime| runtime.block_on(run(&flags))) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(EXIT_FAILURE),
        Err(error) => ended("cluster", Err(error.to_string())),
    }
}

/// Returns whether everything worked and every node stopped cleanly.
async fn run(flags: &ClusterFlags) -> io::Result<bool> {
    let stopped = stopped();
    let folder = tempfile::Builder::new().prefix("grapevine-cluster-").tempdir()?;
    let node_count = usize::try_from(flags.nodes).expect("at most NODES_MAX");
    let mut nodes = LocalNode::reserve(folder.path(), node_count, &flags.of_nodes(), !flags.demo)?;

    let work = async {
        for node in &mut nodes {
            node.start()?;
        }
        let formed_after = wait_until_formed(&mut nodes).await?;
        terminal::out(&format!(
            "{node_count} nodes are up; each knew all others after {:.1} s. \
             Their files are in {}\n",
            formed_after.as_secs_f64(),
            folder.path().display()
        ));
        terminal::out(&format!("\n{}", table(&nodes)));
        if flags.demo {
            return demo::run(&mut nodes, flags.duration).await;
        }
        terminal::out(&hints(&nodes, flags));
        std::future::pending().await
    };
    let outcome = tokio::select! {
        outcome = work => outcome,
        () = stopped => Ok(!flags.demo),
    };

    for node in &nodes {
        node.ask_to_stop();
    }
    let mut is_clean = true;
    for node in &mut nodes {
        is_clean &= node.stopped().await;
    }
    if outcome.is_err() {
        for node in nodes.iter() {
            node.show_log();
        }
    }
    Ok(outcome? && is_clean)
}

/// Waits until every node lists all nodes. Returns the time this took.
///
/// # Errors
///
/// A node ended, or the nodes did not find each other in time.
async fn wait_until_formed(nodes: &mut [LocalNode]) -> io::Result<Duration> {
    let started = Instant::now();
    let expected = nodes.len();
    for index in 0..expected {
        loop {
            let known = nodes[index].get::<NodesDocument>("/nodes").await;
            let known = known.map_or(0, |known| known.producers.len());
            if known == expected {
                break;
            }
            for node in nodes.iter_mut() {
                node.check_running()?;
            }
            if started.elapsed() > FORMING_MAX {
                let name = &nodes[index].name;
                let what =
                    format!("{name} knows {known} of {expected} nodes after {FORMING_MAX:?}");
                return Err(io::Error::other(what));
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
    Ok(started.elapsed())
}

fn table(nodes: &[LocalNode]) -> String {
    let mut text = format!(
        "  {:<5} {:<15} {:<15} {:<15} {:<15} {:<15} {}\n",
        "node", "clients (TCP)", "HTTP", "lookupd HTTP", "lookupd TCP", "gossip", "gateway lookup"
    );
    for node in nodes {
        let ports = &node.ports;
        let columns = [
            ports.tcp,
            ports.http,
            ports.lookup_http,
            ports.lookup_tcp,
            ports.gossip,
            ports.gateway_http,
        ];
        let columns = columns.map(|port| format!("{:<15}", format!("127.0.0.1:{port}")));
        text.push_str(format!("  {:<5} {}", node.name, columns.join(" ")).trim_end());
        text.push('\n');
    }
    text
}

fn hints(nodes: &[LocalNode], flags: &ClusterFlags) -> String {
    let gateway = nodes.first().map_or(0, |node| node.ports.gateway_http);
    let advice = match flags.safety {
        Safety::Process => "With -safety=machine, messages also survive the loss of a node.\n",
        Safety::Machine | Safety::Power => "",
    };
    let first = nodes.first().map_or(0, |node| node.ports.http);
    let last = nodes.last().map_or(0, |node| node.ports.http);
    format!(
        "
Try, in another terminal:
  curl -d 'hello' 'http://127.0.0.1:{first}/pub?topic=demo'   publish on the first node
  curl 'http://127.0.0.1:{last}/lookup?topic=demo'           ask any node who has the topic
  curl 'http://127.0.0.1:{last}/nodes'                       ask any node who is alive
  curl 'http://127.0.0.1:{first}/stats'                       one node's topics and channels

Give consumers 127.0.0.1:{gateway} as their lookup address. That gateway follows all nodes at once,
whereas a consumer looks for new ones only once a minute.
{advice}The web admin is at http://127.0.0.1:{first}/
Ctrl-C stops the nodes and removes their files.
"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use grapevine_process::terminal::EXIT_USAGE;

    fn read(line: &str) -> Result<ClusterFlags, ExitCode> {
        ClusterFlags::read(line.split_whitespace().map(ToOwned::to_owned))
    }

    #[test]
    fn the_flags_are_written_as_those_of_nsqd() {
        let flags = read("--nodes 5 -demo -duration=3s").expect("a good line");
        assert_eq!((flags.nodes, flags.demo), (5, true));
        assert_eq!(flags.duration, Duration::from_secs(3));
    }

    #[test]
    fn a_command_line_that_makes_no_sense_ends_with_the_usage_text() {
        for line in [
            "-nodes=0",
            "-nodes=17",
            "-nodes=1 -demo",
            "-nodes=x",
            "-replicas=4",
            "-replicas=0",
            "3",
            "-no-such",
        ] {
            assert_eq!(read(line).err(), Some(ExitCode::from(EXIT_USAGE)), "{line}");
        }
        assert_eq!(read("-help").err(), Some(ExitCode::SUCCESS));
    }
}
