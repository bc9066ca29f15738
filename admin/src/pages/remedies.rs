//! The advice on troubles that the admin can carry out, with a button in place of a command.

use maud::{Html, html};

use super::form::{Question, button};
use super::frame::Frame;
use super::jobs::retry_button;
use super::nodes::forgetting;
use crate::health::{Kind, NodeState, Trouble};
use crate::words::{counted, escaped};

/// What a visitor can do about a trouble.
pub(super) struct Remedy {
    pub(super) advice: &'static str,
    pub(super) buttons: Html,
}

/// The remedy for a trouble, if the visitor can apply one here.
/// `is_subject`: the page is about that trouble, and does not only name it as the worst.
pub(super) fn remedy(frame: &Frame, trouble: &Trouble, is_subject: bool) -> Option<Remedy> {
    // On the page of another queue, the button would be taken for that one's.
    if trouble.kind == Kind::NoConsumer && !is_subject {
        return None;
    }
    if !frame.may_change {
        return None;
    }
    if frame.is_partitioned() && trouble.kind.may_follow_from_partition() {
        return None;
    }
    match trouble.topic.is_empty() {
        true => for_node(frame, trouble),
        false => for_queue(frame, trouble),
    }
}

fn link(to: &str, label: &str) -> Html {
    html! { a class="button" href=(to) { (label) } }
}

fn for_node(frame: &Frame, trouble: &Trouble) -> Option<Remedy> {
    let name = trouble.nodes.first()?;
    let to = &frame.link(&["nodes", name]);
    let (advice, buttons) = match trouble.kind {
        // Several nodes may be the other side of a network partition, so they get no button here.
        Kind::Down if trouble.details.is_empty() => {
            // A new node may have the address of the one that is down.
            let mut nodes = frame.health.iter().flat_map(|health| &health.nodes);
            let node = nodes.find(|it| it.row.address == *name && it.state == NodeState::Down)?;
            let question = Question {
                to,
                fields: &[("action", "forget")],
                label: "Forget this node",
                of: name,
                consequence: &forgetting(node),
                yes: "Forget it",
            };
            let advice = "If the node is still running, repair the network. Otherwise start it, or \
                a new one at the same address. If nothing will take its place, forget it.";
            (advice, question.ask())
        }
        Kind::AllDraining => {
            let label = format!("End the drain of {name}");
            ("Add a node, or end a drain.", button(to, "undrain", &label))
        }
        _ => return None,
    };
    Some(Remedy { advice, buttons })
}

fn for_queue(frame: &Frame, trouble: &Trouble) -> Option<Remedy> {
    let Trouble { topic, channel, message_id, .. } = trouble;
    let (to, name) = match channel.is_empty() {
        true => (frame.link(&["topics", topic]), topic.clone()),
        false => (frame.link(&["topics", topic, channel]), format!("{topic}/{channel}")),
    };
    let policies = link(&frame.link(&["policies"]), "Edit the policies");
    let letters = link(&format!("{to}/dead"), "Open the dead letters");
    let message = link(&format!("{to}/messages?id={}", escaped(message_id)), "Show the message");

    let (advice, buttons) = match trouble.kind {
        Kind::Full | Kind::Overflow => ("Add consumers, or raise the limit.", policies),
        Kind::Expiring => ("Add consumers, or raise message_ttl.", policies),
        Kind::Throttled | Kind::LimitTooLow => ("To speed it up, raise the limit.", policies),
        Kind::Paused => ("", button(&to, "unpause", &format!("Resume {name}"))),
        Kind::AttemptsFail => ("Fix the consumers, and then retry the jobs.", retry_button(&to)),
        Kind::DeadLetters | Kind::Rejections | Kind::OldDeadLetters => {
            ("Read the reasons, and then return or drop the dead letters.", letters)
        }
        Kind::AllFailing => ("Fix the consumers, and then return the dead letters.", letters),
        Kind::Failing => (
            "Inspect the message. To limit retries, set max_attempts in a policy.",
            html! { (message) (policies) },
        ),
        Kind::Blocked => (
            "Let a consumer finish the message, or make it a dead letter.",
            html! { (message) (unblock(&to, message_id)) },
        ),
        Kind::NoConsumer if !trouble.may_be_consumed => (
            "Start a consumer. If nobody needs the messages, delete the queue.",
            delete(frame, &to, trouble, &name),
        ),
        _ => return None,
    };
    Some(Remedy { advice, buttons })
}

fn unblock(to: &str, id: &str) -> Html {
    Question {
        to,
        fields: &[("action", "make"), ("id", id)],
        label: "Unblock the key",
        of: &format!("of message {id}"),
        consequence: &format!("Moves message {id} to the dead letters, which unblocks its key."),
        yes: "Move it",
    }
    .ask()
}

fn delete(frame: &Frame, to: &str, trouble: &Trouble, name: &str) -> Html {
    let deleted = format!(
        "Deletes {name} on every node, with {} and all others that it has. This cannot be undone.",
        counted(trouble.messages, "waiting message")
    );
    Question {
        to,
        fields: &[("action", "delete")],
        label: &format!("Delete {name}"),
        of: "on every node",
        consequence: &frame.with_uncounted(&trouble.topic, &deleted),
        yes: "Delete it",
    }
    .ask()
}
