//! `grapevine retry` and `grapevine cancel` change the jobs of a channel on all nodes.

use std::sync::Arc;

use clap::Parser;
use grapevine_admin::words::{counted, counted_are, listed};
use grapevine_broker::{JobAction, LISTED_JOBS_MAX};
use grapevine_process::terminal;
use grapevine_protocol::MessageId;
use grapevine_remote::down::nodes_up;
use grapevine_remote::jobs::{JobsDocument, JobsRequest, JobsResult};
use grapevine_remote::servers::query_of;

use super::any_node::in_one_line;
use super::command_line::{Started, both, json_line};
use super::outsiders::Outsiders;
use super::peek::{single_value, with_progress};
use super::plan::ChangeFlags;
use super::queue::Queue;

/// Most ids that a sentence names.
const NAMED_MAX: usize = 5;

#[derive(Clone, Debug, Parser)]
// The last answer of a node waits for its disk and its replicas.
#[command(mut_arg("http_client_request_timeout", |arg| arg.default_value("30s")))]
pub struct JobFlags {
    #[command(flatten)]
    change_flags: ChangeFlags,
    /// only the message with this id, as `grapevine peek` shows it (may be given multiple times)
    #[arg(long = "id", value_name = "string")]
    ids: Vec<String>,
    /// only jobs whose body has this text
    #[arg(long, value_name = "string")]
    contains: Vec<String>,
}

/// Runs `grapevine retry`. Exit code 1 if it may have missed jobs.
pub fn retry(flags: JobFlags, words: &[String]) -> Started {
    start(JobAction::Retry, flags, words)
}

/// Runs `grapevine cancel`. Exit code 1 if it may have missed jobs.
pub fn cancel(flags: JobFlags, words: &[String]) -> Started {
    start(JobAction::Cancel, flags, words)
}

fn start(action: JobAction, flags: JobFlags, words: &[String]) -> Started {
    let JobFlags { change_flags: mut flags, ids, contains } = flags;
    let queue = Queue::channel(words)?;
    let contains = single_value("contains", contains)?;
    // An empty variable of a script must not select all jobs.
    if contains.as_deref() == Some("") {
        return Err("-contains is empty".to_owned());
    }
    if action == JobAction::Cancel && ids.is_empty() && contains.is_none() {
        return Err("give -id or -contains; `grapevine empty` drops all messages".to_owned());
    }
    if ids.len() > LISTED_JOBS_MAX {
        return Err(format!("-id may be given {LISTED_JOBS_MAX} times"));
    }
    let is_id =
        |id: &str| MessageId::from_bytes(id.as_bytes()).and_then(|it| it.as_u64()).is_some();
    if let Some(bad) = ids.iter().find(|id| !is_id(id)) {
        return Err(format!("-id={bad:?}: an id has 16 hexadecimal digits"));
    }
    flags.node.check()?;

    let filter = query_of(&[("contains", &contains.unwrap_or_default())]);
    let command = Command { action, flags, query: format!("{}&{filter}", queue.query()), ids };
    Ok(queue.run(action.name(), &command.flags.node, async {
        let outsiders = Outsiders::of(&command.flags.node.view().await?).await?;
        let is_covered = outsiders.with_topic(&queue.topic).check_none("this leaves out");
        both(command.run().await, is_covered)
    }))
}

struct Command {
    action: JobAction,
    flags: ChangeFlags,
    /// The queue, and the text to look for.
    query: String,
    ids: Vec<String>,
}

impl Command {
    async fn run(&self) -> Result<(), String> {
        let progress = Arc::default();
        let request = self.request(&self.ids.join(",")).await?;
        // Jobs may begin to run during a count. With `-yes`, only ids need to be checked first.
        let is_confirmed = self.flags.yes && !self.flags.dry_run && self.ids.is_empty();
        let mut result = match is_confirmed {
            true => with_progress(&progress, request.make(&progress)).await,
            false => with_progress(&progress, request.count(&progress)).await,
        };
        if result.nodes().is_empty() {
            return Err(match result.failures() {
                [] => "no node has this channel".to_owned(),
                failures => in_one_line(failures),
            });
        }

        let cancels_by_id = self.action == JobAction::Cancel && !self.ids.is_empty();
        if let Some(failure) = result.ambiguous_id().filter(|_| cancels_by_id) {
            return Err(format!("{}, with -contains", failure.reason));
        }

        if !self.flags.dry_run && !is_confirmed {
            result = self.confirm_and_make(result).await?;
        }
        self.report(&result)
    }

    /// Asks, and then changes the `counted` jobs.
    async fn confirm_and_make(&self, mut counted: JobsResult) -> Result<JobsResult, String> {
        let progress = &Arc::default();
        let mut ids = self.ids.join(",");
        let mut is_confirmed = self.flags.yes;
        while !is_confirmed {
            let count = counted.sum().count;
            if count == 0 {
                return Ok(counted);
            }
            self.flags.confirm(&self.lines(&counted, "would be "), &self.risk(count))?;
            if let Some(of_counted) = counted.counted_ids() {
                ids = of_counted;
                break;
            }
            // They are too many to name them, so the question is repeated if more have come.
            counted = with_progress(progress, self.request(&ids).await?.count(progress)).await;
            is_confirmed = counted.sum().count <= count;
        }
        let progress = &Arc::default();
        // The members may have changed while the question was open.
        Ok(with_progress(progress, self.request(&ids).await?.make(progress)).await)
    }

    async fn request(&self, ids: &str) -> Result<JobsRequest, String> {
        let (servers, members) = self.flags.node.members().await?;
        let query = format!("{}&{}", self.query, query_of(&[("id", ids)]));
        Ok(JobsRequest::new(servers, nodes_up(&members), self.action, &query))
    }

    fn risk(&self, count: u64) -> String {
        let jobs = counted(count, "job");
        match self.action {
            JobAction::Retry => format!("this runs {jobs} now"),
            JobAction::Cancel => format!("this cancels {jobs} permanently"),
        }
    }

    fn lines(&self, result: &JobsResult, would: &str) -> String {
        let done = if self.action == JobAction::Retry { "retried" } else { "cancelled" };
        let mut lines = String::new();
        for (node, document) in result.nodes().iter().filter(|(_, it)| it.count > 0) {
            lines += &format!("{node}: {would}{done}: {}\n", counted(document.count, "job"));
        }
        lines
    }

    fn report(&self, result: &JobsResult) -> Result<(), String> {
        let sum = result.sum();
        self.flags.say(&self.lines(result, if self.flags.dry_run { "would be " } else { "" }));
        if sum.count == 0 && sum.complete {
            self.flags.say(match self.action {
                JobAction::Retry => "No such job waits after a failure.\n",
                JobAction::Cancel => "No such job is waiting or deferred.\n",
            });
        }
        if sum.running > 0 {
            self.flags.say(&format!(
                "{} running, and not cancelled. Repeat the command for those that fail.\n",
                counted_are(sum.running, "job")
            ));
        }
        if self.flags.node.json {
            terminal::out(&json_line(&sum));
        }

        if !sum.complete {
            return Err(in_one_line(result.failures()));
        }
        if sum.held_back > 0 {
            return Err(format!(
                "the paused topic holds back {}; pause the channel, resume the topic, and repeat \
                 the command",
                counted(sum.held_back, "such job")
            ));
        }
        self.check_named(&sum)
    }

    /// Fails if a job that `-id` names has not been changed.
    fn check_named(&self, sum: &JobsDocument) -> Result<(), String> {
        let mut running = Vec::new();
        let mut missing = Vec::new();
        for id in &self.ids {
            match sum.jobs.iter().find(|job| job.id == *id) {
                Some(job) if job.state == "in_flight" => running.push(id.clone()),
                Some(_) => {}
                None => missing.push(id.clone()),
            }
        }
        let why_missing = match self.action {
            JobAction::Retry => "not waiting after a failure",
            JobAction::Cancel => "already finished, or not in this channel",
        };
        let lists = [("already running", running), (why_missing, missing)];
        let errors = lists.iter().filter(|(_, ids)| !ids.is_empty());
        let errors =
            Vec::from_iter(errors.map(|(why, ids)| format!("{why}: {}", listed(ids, NAMED_MAX))));
        if errors.is_empty() { Ok(()) } else { Err(errors.join("; ")) }
    }
}
