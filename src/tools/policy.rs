//! `grapevine policy` shows and changes the policies of all nodes.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use bytes::Bytes;
use grapevine_admin::health::{Cause, MissingNodes};
use grapevine_admin::words::{counted, listed, plain};
use grapevine_config::{POLICY_BYTES_MAX, check_new_policies, parse_policies, read_text};
use grapevine_process::terminal;
use grapevine_protocol::VERSION;
use grapevine_protocol::documents::{Member, PolicyDocument};
use grapevine_remote::down::{errors_of, nodes_up, stopping_nodes};
use grapevine_remote::fan_out::{Timeout, split};
use grapevine_remote::policy_effects::{Depths, Effects, depths};
use grapevine_remote::servers::Servers;
use http::Method;

use super::any_node::in_one_line;
use super::command_line::{Started, json_line, no_more, run};
use super::outsiders::Outsiders;
use super::plan::{ChangeFlags, verb};
use super::policy_matches::matches;
use super::view::note_missing;

const DOCUMENT: &str = "/config/policy?format=json";

/// Longest wait for all nodes to have new policies.
const SPREAD_TIME_MAX: Duration = Duration::from_secs(10);

/// Time between two polls during that wait.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The nodes that are up.
struct Nodes {
    servers: Servers,
    names: Vec<String>,
    /// Those of this program's version. An older node cannot explain a setting that it lacks.
    of_own_version: Vec<String>,
    /// The other nodes, which get new policies when they are back.
    missing: MissingNodes,
}

/// What the command does with the policies.
#[derive(Clone, Copy)]
enum Verb {
    Get,
    Set,
    Edit,
    Remove,
}

const VERBS: [(&str, Verb); 4] =
    [("get", Verb::Get), ("set", Verb::Set), ("edit", Verb::Edit), ("remove", Verb::Remove)];

/// Runs the command. Exit code 1 if it fails.
pub fn main(mut change_flags: ChangeFlags, words: &[String]) -> Started {
    let (verb, file) = match verb(words, &VERBS)? {
        (Verb::Set, [file]) => (Verb::Set, if file == "-" { "/dev/stdin" } else { file }),
        (Verb::Set, _) => return Err("name one file with policies; - is stdin".to_owned()),
        (verb, rest) => no_more(rest).map(|()| (verb, ""))?,
    };
    change_flags.node.check()?;
    Ok(run("policy", async {
        let view = change_flags.node.view().await?;
        let servers = view.servers().clone();
        let members = view.members();
        let mut names = nodes_up(members);
        let stopping = stopping_nodes(&servers, &names).await;
        names.retain(|name| !stopping.contains(name));
        let missing = view.missing().await.clone().with(Cause::Stopped, &stopping);

        let of_own_version = members.iter().filter(|member| member.producer.version == VERSION);
        let of_own_version = of_own_version.map(Member::name).collect();
        let nodes = Nodes { servers, names, of_own_version, missing };
        let (_, old) = nodes.newest().await?;
        match verb {
            Verb::Get => {
                terminal::out(&if change_flags.node.json { json_line(&old) } else { old.text })
            }
            Verb::Set => nodes.replace(&change_flags, &old, read(Path::new(file))?).await?,
            Verb::Edit => edit(&nodes, &change_flags, &old).await?,
            Verb::Remove => nodes.replace(&change_flags, &old, String::new()).await?,
        }
        if matches!(verb, Verb::Get) {
            note_missing("this answer leaves out", &nodes.missing);
        } else {
            for node in errors_of(&nodes.missing, "and gets the policies when it is back") {
                terminal::err(&format!("{node}\n"));
            }
        }
        match verb {
            Verb::Set | Verb::Edit => {
                // A node that has joined since the first view is a member, and gets the policies.
                let view = change_flags.node.view().await?;
                Outsiders::of(&view).await?.check_none("the policies do not apply to")
            }
            Verb::Get | Verb::Remove => Ok(()),
        }
    }))
}

fn read(file: &Path) -> Result<String, String> {
    let text = read_text(file, POLICY_BYTES_MAX as u64).and_then(|text| match text.trim() {
        "" => Err("it is empty; `grapevine policy remove` removes all policies".to_owned()),
        _ => check_new_policies(&text).map(|()| text),
    });
    text.map_err(|why| format!("{}: {why}", file.display()))
}

/// Opens the user's editor. A text that is not saved on the nodes stays in its file.
async fn edit(
    nodes: &Nodes,
    change_flags: &ChangeFlags,
    old: &PolicyDocument,
) -> Result<(), String> {
    let made = tempfile::Builder::new()
        .prefix("policies-")
        .suffix(".toml")
        .disable_cleanup(true)
        .tempfile();
    let written =
        made.and_then(|mut it| it.write_all(old.text.as_bytes()).map(|()| it.path().to_owned()));
    let file = written.map_err(|error| format!("a file for the editor: {error}"))?;
    let named = ["VISUAL", "EDITOR"].into_iter().flat_map(std::env::var).find(|it| !it.is_empty());
    let editor = named.unwrap_or_else(|| "vi".to_owned());
    // The variable may have arguments, as for git.
    let ended =
        Command::new("sh").args(["-c", &format!("{editor} \"$1\""), "sh"]).arg(&file).status();
    let saved = async {
        if !ended.is_ok_and(|status| status.success()) {
            return Err(format!("{editor} has failed; EDITOR names another editor"));
        }
        let is_same = std::fs::read(&file).is_ok_and(|text| text == old.text.as_bytes());
        nodes
            .replace(change_flags, old, if is_same { old.text.clone() } else { read(&file)? })
            .await
    };
    saved.await.map_err(|why| format!("{why}; your text is in {}", file.display()))?;
    let _ = std::fs::remove_file(&file); // the nodes have the text
    Ok(())
}

impl Nodes {
    /// The newest policies, and a node that has them.
    async fn newest(&self) -> Result<(String, PolicyDocument), String> {
        let answers = self.servers.get_all::<PolicyDocument>(&self.names, DOCUMENT, Timeout::Full);
        let (found, refused) = split(answers.await);
        let newest = found
            .into_iter()
            .max_by_key(|(node, it)| (it.version, self.of_own_version.contains(node)));
        newest.ok_or_else(|| match refused.is_empty() {
            true => "no node is up".to_owned(),
            false => in_one_line(&refused),
        })
    }

    /// Shows what changes, and asks if that can drop or move messages, or takes a setting away.
    fn review(
        &self,
        change_flags: &ChangeFlags,
        old: &str,
        new: &str,
        depths: &Depths,
    ) -> Result<(), String> {
        let gone = lacking(old, new);
        let come = lacking(new, old);
        for (sign, lines) in [('-', &gone), ('+', &come)] {
            for line in lines {
                change_flags.quote(&format!("{sign} {}\n", plain(line)));
            }
        }
        let effects = Effects::of(old, new, depths);
        // The lines above do not say which queues a setting reaches: order and patterns decide.
        for line in effects.lines() {
            change_flags.say(&format!("~ {line}\n"));
        }
        if effects.is_empty() {
            change_flags.say("No queue gets other settings.\n");
        }
        change_flags.say(&matches(new, depths));
        // Without `-yes`, the question says this.
        if let Some(note) = effects.move_to_homes().filter(|_| change_flags.yes) {
            change_flags.say(&format!("Note: {note}\n"));
        }
        let of_ttl = parse_policies(new).ok().and_then(|policies| policies.short_ttl_warning());
        for warning in effects.client_warning().into_iter().chain(of_ttl) {
            terminal::err(&format!("Warning: {warning}\n"));
        }
        let nodes = counted(self.names.len(), "node");
        match effects.risk() {
            Some(risk) => change_flags.confirm("", &format!("on {nodes}, {risk}")),
            None if effects.weakens() && !gone.is_empty() => {
                let lines = counted(gone.len(), "line");
                change_flags.confirm("", &format!("this takes away {lines} on {nodes}"))
            }
            None if effects.weakens() => {
                change_flags.confirm("", &format!("this takes away or lowers a setting on {nodes}"))
            }
            None => Ok(()),
        }
    }

    /// Replaces the policies after a review, and waits until all nodes have `new`.
    async fn replace(
        &self,
        change_flags: &ChangeFlags,
        old: &PolicyDocument,
        new: String,
    ) -> Result<(), String> {
        let (depths, silent) = depths(&self.servers, &self.names).await;
        let uncounted = self.missing.clone().with(Cause::NoAnswer, &silent);
        note_missing("the queues and counts below leave out", &uncounted);
        if new == old.text {
            change_flags.say(&matches(&new, &depths));
            change_flags.say("The nodes have these policies already.\n");
            return change_flags.end(&[], &[]);
        }

        self.review(change_flags, &old.text, &new, &depths)?;
        let nodes = counted(self.names.len(), "node");
        if change_flags.dry_run {
            change_flags.say(&format!("would be saved on {nodes}\n"));
            return change_flags.end(&Vec::from_iter(&self.names), &[]);
        }
        let (node, now) = self.newest().await?;
        if now.version != old.version {
            return Err(format!("not saved: {} has changed the policies meanwhile", now.origin));
        }
        let method = if new.is_empty() { Method::DELETE } else { Method::PUT };
        let sent = self.servers.send(method, &node, "/config/policy", Bytes::from(new)).await;
        sent.map_err(|error| error.to_string())?;
        let late = self.late(old.version).await;
        let saved = Vec::from_iter(self.names.iter().filter(|node| !late.contains(node)));
        change_flags.say(&format!("saved on {}\n", counted(saved.len(), "node")));
        change_flags.end(&saved, &[])?;
        if late.is_empty() { Ok(()) } else { Err(format!("not yet on {}", listed(&late, 5))) }
    }

    /// Waits for all nodes to have a version after `old`. Returns those that do not get it in time.
    async fn late(&self, old: u64) -> Vec<String> {
        let end = Instant::now() + SPREAD_TIME_MAX;
        let mut late = self.names.clone();
        loop {
            let answers = self.servers.get_all::<PolicyDocument>(&late, DOCUMENT, Timeout::Full);
            let (found, _) = split(answers.await);
            late.retain(|node| !found.iter().any(|(at, it)| at == node && it.version > old));
            if late.is_empty() || Instant::now() >= end {
                return late;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// The lines of `text` that `other` does not have as often.
fn lacking<'a>(text: &'a str, other: &str) -> Vec<&'a str> {
    let mut others = BTreeMap::<&str, usize>::new();
    for line in other.lines() {
        *others.entry(line.trim()).or_default() += 1;
    }
    let mut is_there = |line: &str| {
        others.get_mut(line).filter(|left| **left > 0).map(|left| *left -= 1).is_some()
    };
    text.lines().map(str::trim).filter(|line| !line.is_empty() && !is_there(line)).collect()
}
