//! What can be done to a temporary cluster, and the commands for it.

use grapevine_simulations::plan::Partition;

/// Longest command. A partition of all nodes with long names is far shorter.
pub(super) const COMMAND_BYTES_MAX: usize = 8 * 1024;

pub(super) const HELP: &str =
    "  kill n2              kill -9 a node; several nodes may follow each of these six commands
  stop n2              stop a node cleanly
  start n2             start it again, with the files that it had
  restart n2           kill it, and start it again at once
  freeze n2            pause its process
  resume n2            let it go on
  rolling_restart      stop and start each node in turn, or only those that follow
  partition n1 n2,n3   split the nodes into groups; those that you leave out form one more
  cut n1 n3            cut the link between two nodes
  cut n1 -> n3         lose only what n1 sends to n3
  heal                 restore all links
  lookup [TOPIC]       show each node's answer, and change nothing
  quit                 at the prompt: stop the nodes, and remove their files
";

/// Other names that scenario files have for some verbs.
const SYNONYMS: [(&str, &str); 4] =
    [("crash", "kill"), ("leave", "stop"), ("pause", "freeze"), ("join", "start")];

/// A fault or its repair. Numbers are indexes of nodes.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Action {
    Kill(usize),
    /// Kills a node, and removes its files.
    LoseDisk(usize),
    Stop(usize),
    /// Waits for the end of a node that stops, and removes its files.
    Discard(usize),
    Start(usize),
    Freeze(usize),
    Resume(usize),
    /// Cuts links, in addition to those that are cut.
    Cut(Partition),
    /// Restores all links.
    Heal,
}

/// A line from the prompt or the control port.
#[derive(Debug, PartialEq)]
pub(super) enum Command {
    Apply(Vec<Action>),
    /// Stops and starts these nodes, one after the other.
    RollingRestart(Vec<usize>),
    /// Shows one topic, or else the first ones.
    Lookup(Option<String>),
}

impl Command {
    /// `names` are those of the nodes. The error says what is accepted.
    pub(super) fn parse(line: &str, names: &[&str]) -> Result<Self, String> {
        let spaced = line.replace("->", " -> ");
        let mut words = Vec::from_iter(spaced.split_whitespace());
        if let Some((_, verb)) = SYNONYMS.iter().find(|(other, _)| words.first() == Some(other)) {
            words[0] = verb;
        }
        let each = |action: fn(usize) -> Action| {
            let nodes = nodes_of(&words[1..].join(","), names)?;
            Ok::<_, String>(Vec::from_iter(nodes.into_iter().map(action)))
        };
        let actions = match words[..] {
            ["kill", _, ..] => each(Action::Kill)?,
            ["stop", _, ..] => each(Action::Stop)?,
            ["start", _, ..] => each(Action::Start)?,
            ["restart", _, ..] => [each(Action::Kill)?, each(Action::Start)?].concat(),
            ["rolling_restart"] => return Ok(Self::RollingRestart((0..names.len()).collect())),
            ["rolling_restart", ..] => {
                return nodes_of(&words[1..].join(","), names).map(Self::RollingRestart);
            }
            ["freeze", _, ..] => each(Action::Freeze)?,
            ["resume", _, ..] => each(Action::Resume)?,
            // The groups describe the whole network, so they replace earlier cuts.
            ["partition", _, ..] => vec![Action::Heal, Action::Cut(split(&words[1..], names)?)],
            ["cut", from, "->", to] => {
                let (from, to) = link(from, to, names)?;
                vec![Action::Cut(Partition::Oneway { from: vec![from], to: vec![to] })]
            }
            ["cut", one, other] => {
                vec![Action::Cut(Partition::Links(vec![link(one, other, names)?]))]
            }
            ["heal"] => vec![Action::Heal],
            ["lookup"] => return Ok(Self::Lookup(None)),
            ["lookup", topic] => return Ok(Self::Lookup(Some(topic.to_owned()))),
            ["kill" | "stop" | "start" | "restart" | "freeze" | "resume" | "partition"] => {
                return Err(format!("name the nodes, as in: {} {}", words[0], names[0]));
            }
            ["cut", ..] => return Err("cut takes two nodes, as in: cut n1 n3".to_owned()),
            ["heal", ..] => return Err("heal takes no nodes, and restores all links".to_owned()),
            _ => return Err(format!("{:?} is none of these commands:\n{HELP}", line.trim())),
        };
        Ok(Self::Apply(actions))
    }
}

fn node_of(name: &str, names: &[&str]) -> Result<usize, String> {
    let node = names.iter().position(|known| *known == name);
    node.ok_or_else(|| format!("there is no node {name:?}; the nodes are {}", names.join(", ")))
}

fn nodes_of(list: &str, names: &[&str]) -> Result<Vec<usize>, String> {
    list.split(',').filter(|name| !name.is_empty()).map(|name| node_of(name, names)).collect()
}

fn link(one: &str, other: &str, names: &[&str]) -> Result<(usize, usize), String> {
    if one == other {
        return Err("a link has two different nodes, as in: cut n1 n3".to_owned());
    }
    Ok((node_of(one, names)?, node_of(other, names)?))
}

fn split(words: &[&str], names: &[&str]) -> Result<Partition, String> {
    const EXAMPLE: &str = "as in: partition n1 n2,n3";
    let mut groups: Vec<Vec<usize>> = Vec::new();
    for word in words {
        // In "n1, n2", the comma and the space contradict each other.
        if word.split(',').any(|name| name.is_empty() || name == "|") {
            return Err(format!("commas join a group and spaces separate groups, {EXAMPLE}"));
        }
        groups.push(nodes_of(word, names)?);
    }

    let mut listed = groups.concat();
    listed.sort_unstable();
    if let Some(twice) = listed.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(format!("{} is named twice; a node is in one group", names[twice[0]]));
    }
    if groups[0].len() == names.len() {
        return Err(format!("a partition needs at least two groups, {EXAMPLE}"));
    }
    Ok(Partition::Split(groups))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Command, String> {
        Command::parse(line, &["n1", "n2", "n3"])
    }

    #[test]
    fn commands_name_nodes_groups_and_directions() {
        let split = Partition::Split(vec![vec![0], vec![1, 2]]);
        let one_way = Partition::Oneway { from: vec![2], to: vec![0] };
        for (line, actions) in [
            (" kill n1, n3\r\n", vec![Action::Kill(0), Action::Kill(2)]),
            ("partition n1 n2,n3", vec![Action::Heal, Action::Cut(split)]),
            ("crash n2", vec![Action::Kill(1)]),
            ("leave n2", vec![Action::Stop(1)]),
            ("pause n2", vec![Action::Freeze(1)]),
            ("restart n2", vec![Action::Kill(1), Action::Start(1)]),
            ("cut n3->n1", vec![Action::Cut(one_way)]),
            ("cut n1 n2", vec![Action::Cut(Partition::Links(vec![(0, 1)]))]),
        ] {
            assert_eq!(parse(line), Ok(Command::Apply(actions)), "{line}");
        }
    }

    #[test]
    fn a_wrong_command_is_told_what_is_accepted() {
        for (line, part) in [
            ("kill", "name the nodes"),
            ("undo", "none of these commands"),
            ("kill n1 2", "the nodes are n1, n2, n3"),
            ("cut n1 n1", "two different nodes"),
            ("partition n1, n2", "commas join a group"),
            ("partition n1,n2 n2", "n2 is named twice"),
            ("partition n1,n2,n3", "at least two groups"),
        ] {
            let error = parse(line).unwrap_err();
            assert!(error.contains(part), "{line}: {error}");
        }
    }
}
