//! `grapevine members` lists and forgets members; `grapevine drain` empties a node.

mod forget;

use std::time::Duration;

use clap::Parser;
use grapevine_admin::health::Cause;
use grapevine_admin::words::counted;
use grapevine_config::did_you_mean;
use grapevine_process::node_names::{address_of, with_names};
use grapevine_process::terminal;
use grapevine_protocol::documents::{Member, MemberState, SeekDocument};
use grapevine_remote::down::nodes_up;
use grapevine_remote::servers::Servers;
use grapevine_remote::step::Step;
use serde::Deserialize;

use self::forget::{Target, forget};
use super::any_node::Progress;
use super::command_line::{Started, json_line, run};
use super::outsiders::Outsiders;
use super::plan::{ChangeFlags, Wording, verb};
use super::table::table;
use super::view::{View, note, note_missing};

/// What the refusal `DISK_HANGS` means.
const DISK_HANGS: &str = "its disk hangs; end the drain when the disk answers again";

/// Time between two polls of a node that drains.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, Parser)]
pub struct MembersFlags {
    #[command(flatten)]
    change_flags: ChangeFlags,
    /// with forget: all nodes that are down, in place of one NODE
    #[arg(long)]
    down: bool,
}

#[derive(Clone, Debug, Parser)]
pub struct DrainFlags {
    #[command(flatten)]
    change_flags: ChangeFlags,
    /// end the drain: the node accepts publishes again
    #[arg(long)]
    undo: bool,
    /// wait until the node is empty, and can be stopped
    #[arg(long)]
    wait: bool,
    /// let the node exit when it is empty
    #[arg(long)]
    exit_when_empty: bool,
}

fn one_node(words: &[String]) -> Result<&str, String> {
    match words {
        [name] => Ok(name),
        _ => Err("name one node, as `grapevine members` shows it".to_owned()),
    }
}

/// The member with this id or address, or the only one on this host. Of two with one address, the
/// one that `is_down` or not.
pub(super) fn find<'a>(
    members: &'a [Member],
    name: &str,
    is_down: bool,
) -> Result<&'a Member, String> {
    let address = address_of(name).unwrap_or(name);
    let has_name = |it: &&Member| {
        [&it.node, &it.name(), &it.gossip_address, &it.producer.broadcast_address]
            .iter()
            .any(|it| *it == address)
    };
    let mut named = Vec::from_iter(members.iter().filter(has_name));
    if named.is_empty() {
        // A pod announces its IP address, but its operator knows it by its name.
        named.extend(members.iter().filter(|it| it.producer.hostname == name));
    }
    named.retain(|_| !name.is_empty());
    let fitting = Vec::from_iter(named.iter().filter(|it| it.is_down() == is_down));
    match (&named[..], &fitting[..]) {
        ([], _) => {
            // The names of nodes differ little, so only those that the command accepts are offered.
            let possible = members.iter().filter(|it| it.is_down() == is_down);
            let mut hint = did_you_mean(name, &Vec::from_iter(possible.map(Member::name)));
            if is_down && hint.is_empty() {
                hint =
                    "; a node that was drained, or had no replicas, leaves by itself when it stops"
                        .to_owned();
            }
            Err(format!("there is no member {name:?}{hint}"))
        }
        ([one], []) => Err(format!(
            "{} is {}",
            one.name(),
            if is_down { "not down" } else { "down or unreachable" }
        )),
        (_, [one]) => Ok(one),
        _ => Err(format!("{} members have this name; name one by its id", named.len())),
    }
}

/// The address of the member with this `name`, which must not be down.
pub(super) async fn running_member(view: &View, name: &str) -> Result<String, String> {
    match find(view.members(), name, false) {
        Ok(member) => Ok(member.name()),
        Err(why) => Outsiders::of(view).await?.check_not_named(name).and(Err(why)),
    }
}

/// Lists the members, or forgets some. Exit code 1 if that fails.
pub fn members(flags: MembersFlags, words: &[String]) -> Started {
    let MembersFlags { mut change_flags, down } = flags;
    let forgotten = match words {
        [] if down => return Err("-down goes with forget".to_owned()),
        [] => None,
        _ => match (verb(words, &[("forget", ())])?.1, down) {
            ([], true) => Some(Target::AllDown),
            (_, true) => return Err("name one node or use -down, but not both".to_owned()),
            (names, false) => Some(Target::Named(one_node(names)?)),
        },
    };
    change_flags.node.check()?;
    Ok(run("members", async {
        let view = change_flags.node.view().await?;
        let members = view.members().to_vec();
        if let Some(target) = forgotten {
            return forget(&change_flags, &view, target).await;
        }
        let outsiders = Outsiders::of(&view).await?;
        if change_flags.node.json {
            terminal::out(&json_line(&members));
            if let Err(sentence) = outsiders.check_none("this list leaves out") {
                note(&sentence);
            }
        } else {
            terminal::out(&text(members, &outsiders));
        }
        let missing = view.missing().await;
        let cut_off = missing.only(|it| it.cause() == Cause::CutOff);
        note_missing(&format!("{} does not reach", view.asked()), &cut_off);
        let unlisted =
            missing.only(|it| view.members().iter().all(|member| member.node != it.id()));
        note_missing("this list leaves out", &unlisted);
        Ok(())
    }))
}

fn text(mut members: Vec<Member>, outsiders: &Outsiders) -> String {
    members.sort_by_key(Member::name);
    let mut rows = vec![["node", "state", "id", "gossip", "version"].map(str::to_owned).to_vec()];
    rows.extend(members.into_iter().map(|it| {
        let is_draining = it.draining && it.state() == MemberState::Alive;
        let state = if is_draining { "draining" } else { &it.state };
        vec![it.name(), state.to_owned(), it.node, it.gossip_address, it.producer.version]
    }));
    for nsqd in outsiders.nsqds().iter().map(|it| &it.producer) {
        let cells = [&nsqd.http_address(), "registered", "-", "-", &nsqd.version];
        rows.push(cells.map(str::to_owned).to_vec());
    }
    table(&rows, |_| false)
}

/// `GET /drain`
#[derive(Deserialize)]
struct Drain {
    draining: bool,
    drained: bool,
    unfinished: u64,
    #[serde(default)]
    awaiting_replicas: u64,
    warning: Option<String>,
    #[serde(default)]
    waits_for: Vec<String>,
    #[serde(default)]
    retained: Vec<Retained>,
}

#[derive(Deserialize)]
struct Retained {
    topic: String,
    messages: u64,
}

impl Drain {
    /// What the drain waits for.
    fn progress(&self) -> String {
        let left = format!("The node has {} left.", counted(self.unfinished, "message"));
        match self.waits_for.is_empty() {
            true => left,
            false => format!("{left} The drain waits because {}.", self.waits_for.join(", and ")),
        }
    }

    /// The warning that too few nodes remain.
    fn too_few(&self) -> Option<String> {
        self.warning.as_ref().map(|warning| format!("after this drain, {warning}"))
    }

    /// What the removal of the node costs, once it is empty.
    fn warnings(&self) -> Vec<String> {
        let retained = self.retained.iter().map(|Retained { topic, messages }| {
            let messages = counted(*messages, "finished message");
            format!(
                "topic {topic} retains {messages} for replays at this node, which the drain \
                 could not move"
            )
        });
        self.too_few().into_iter().chain(retained).collect()
    }
}

/// Begins or ends a drain. Exit code 1 if that fails.
pub fn drain(mut flags: DrainFlags, words: &[String]) -> Started {
    if flags.undo && (flags.wait || flags.exit_when_empty) {
        return Err("-undo goes with neither -wait nor -exit-when-empty".to_owned());
    }
    let name = one_node(words)?;
    let change_flags = &mut flags.change_flags;
    change_flags.node.check()?;
    Ok(run("drain", async {
        let view = change_flags.node.view().await?;
        let servers = view.servers();
        let members = view.members();
        let node = running_member(&view, name).await?;
        if !flags.undo {
            note_missing("the drain can move no messages to", view.missing().await);
        }
        let open = Vec::from_iter(members.iter().filter(|it| !it.draining).cloned());
        if !flags.undo && nodes_up(&open) == [&*node] {
            change_flags
                .confirm("", "no other node accepts messages, so all publishers will be refused")?;
        }
        let (path, wording) = match (flags.undo, flags.exit_when_empty) {
            (true, _) => ("/undrain", "accepting messages again"),
            (false, true) => ("/drain?exit_when_empty=true", "draining"),
            (false, false) => ("/drain", "draining"),
        };
        let preview = servers.get::<Drain>(&node, "/drain").await;
        let first_warnings = Vec::from_iter(preview.as_ref().ok().and_then(Drain::too_few));
        if !flags.undo {
            warn(&first_warnings);
        }
        let preview = preview.map(|it| SeekDocument {
            waiting: it.unfinished.max(it.awaiting_replicas),
            ..SeekDocument::default()
        });
        let step = Step { node: node.clone(), path: path.to_owned(), preview };
        let made = change_flags.make(servers, &[step], Wording::Keeping(wording)).await;
        made.map_err(|why| why.replace("DISK_HANGS", DISK_HANGS))?;
        if flags.wait && !change_flags.dry_run {
            // Another node may have been forgotten meanwhile, and consumers finish messages.
            let mut warnings = wait_until_empty(servers, &node).await?.warnings();
            warnings.retain(|warning| !first_warnings.contains(warning));
            warn(&warnings);
            change_flags.say(&format!("{node} is empty, and can be stopped.\n"));
        }
        Ok(())
    }))
}

fn warn(warnings: &[String]) {
    for warning in warnings {
        terminal::err(&format!("warning: {}\n", with_names(warning.as_str())));
    }
}

/// Waits until a node says that it is empty. One that exits then says so for a second first, so a
/// node that no longer answers may have crashed.
async fn wait_until_empty(servers: &Servers, node: &str) -> Result<Drain, String> {
    let mut progress = Progress::new();
    loop {
        match servers.get::<Drain>(node, "/drain").await {
            Ok(Drain { draining: false, .. }) => {
                return Err(format!("{node}: the drain was ended"));
            }
            Ok(drain) if drain.drained => return Ok(drain),
            Ok(drain) => progress.report(&drain.progress()),
            Err(error) => {
                return Err(format!("{error}; it was not seen to be empty, so keep its disk"));
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use grapevine_protocol::documents::Producer;

    use super::*;

    fn member(id: &str, hostname: &str, broadcast_address: &str) -> Member {
        let producer = Producer {
            hostname: hostname.to_owned(),
            broadcast_address: broadcast_address.to_owned(),
            http_port: 4151,
            ..Producer::default()
        };
        Member { node: id.to_owned(), state: "alive".to_owned(), producer, ..Member::default() }
    }

    #[test]
    fn a_hostname_names_a_member_unless_it_is_the_address_of_one() {
        let members =
            [member("a", "pod", "10.0.0.1"), member("b", "n2", "n2"), member("c", "n2", "n3")];
        let found = |name| find(&members, name, false).ok().map(|it| it.node.as_str());
        assert_eq!(found("pod"), Some("a"));
        assert_eq!(found("n2"), Some("b"));
        assert_eq!(found(""), None);
    }
}
