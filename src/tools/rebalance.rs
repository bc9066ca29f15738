//! `grapevine rebalance` spreads the homes of topics evenly over the nodes, one at a time.

use std::time::Duration;

use grapevine_admin::health::{
    Health, HomeMove, Kind, MissingNode, MissingNodes, Selection, SurveyedNode,
};
use grapevine_admin::words::{counted, plain};
use grapevine_process::terminal;
use grapevine_remote::fan_out::Timeout;
use grapevine_remote::servers::{Servers, query_of};
use grapevine_remote::survey;
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::any_node::{Progress, check_admitted, in_one_line};
use super::command_line::{Started, json_line, run};
use super::plan::ChangeFlags;

/// Time between two looks at a move.
const POLL_PERIOD: Duration = Duration::from_millis(50);

/// How long a home may refuse its move. A node that has just joined needs a moment for its streams.
const REFUSAL_TIME_MAX: Duration = Duration::from_secs(5);

/// With these troubles, a plan would miss some nodes or homes.
const OBSTACLES: [Kind; 6] =
    [Kind::Split, Kind::Down, Kind::NoAnswer, Kind::HomeWaits, Kind::Starting, Kind::Restart];

#[derive(Deserialize)]
struct MoveDocument {
    moved: bool,
}

/// Runs the command. Exit code 1 if a home cannot move.
pub fn main(mut flags: ChangeFlags, words: &[String]) -> Started {
    if let Some(word) = words.first() {
        return Err(format!("rebalance is about all topics, and takes no word such as {word:?}"));
    }
    flags.node.check()?;
    Ok(run("rebalance", async {
        let mut made = Vec::new();
        let result = rebalance(&flags, &mut made).await;
        if flags.node.json {
            terminal::out(&json_line(&made));
        }
        result
    }))
}

async fn rebalance(flags: &ChangeFlags, made: &mut Vec<HomeMove>) -> Result<(), String> {
    let (servers, members) = flags.node.members().await?;
    let mut heard = survey::all_nodes(Vec::new(), &members);
    survey::ask(&servers, &mut heard, &Selection::Troubled, Timeout::Full).await;
    check_admitted(&heard).map_err(|refused| in_one_line(&refused))?;
    let missing = MissingNodes::of(&heard);
    // A dead node whose messages have their replicas again has nothing that a plan could miss.
    let rebuilt = missing.only(MissingNode::is_rebuilt);
    heard.retain(|it| rebuilt.nodes().iter().all(|node| node.id() != it.id));
    let health = Health::of(&heard, &survey::clock());
    if let Some(trouble) = health.troubles.iter().find(|it| OBSTACLES.contains(&it.kind)) {
        return Err(format!("all nodes must be running and in reach. {}", plain(&trouble.text)));
    }

    super::view::note_missing("this leaves out", &missing);

    let plan = HomeMove::plan(&heard);
    let count = plan.len();
    let verb = if flags.dry_run { "would move" } else { "moved" };
    for (number, step) in (1..).zip(plan) {
        let topic = plain(step.topic());
        let way = plain(&format!("from {} to {} ({number} of {count})", step.from(), step.to()));
        if !flags.dry_run {
            let moved = make(&servers, &heard, &step, &format!("{topic}: moving {way}")).await;
            moved.map_err(|why| format!("{topic} has not moved {way}: {why}"))?;
        }
        flags.say(&format!("{topic}: {verb} {way}\n"));
        made.push(step);
    }
    if count == 0 {
        let homes = counted(health.homes.len() as u64, "home");
        flags.say(&format!("Nothing needs to move. The cluster has {homes}.\n"));
    }
    Ok(())
}

/// Returns when the next home delivers the topic. That takes as long as the copy of its backlog.
async fn make(
    servers: &Servers,
    heard: &[SurveyedNode],
    step: &HomeMove,
    what: &str,
) -> Result<(), String> {
    let to = heard.iter().find(|it| it.row.address == step.to()).expect("the plan names members");
    let path = format!("/topic/home?{}", query_of(&[("topic", step.topic()), ("node", &to.id)]));
    let mut progress = Progress::new();
    let mut accepted_at = Instant::now();
    loop {
        match servers.post_for::<MoveDocument>(step.from(), &path).await {
            Ok(_) => accepted_at = Instant::now(),
            Err(_) if accepted_at.elapsed() < REFUSAL_TIME_MAX => {}
            Err(error) => return Err(in_one_line(&[error])),
        }
        sleep(POLL_PERIOD).await;
        match servers.post_for::<MoveDocument>(step.to(), &path).await {
            Ok(answer) if answer.moved => return Ok(()),
            Ok(_) | Err(_) => progress.report(what),
        }
    }
}
