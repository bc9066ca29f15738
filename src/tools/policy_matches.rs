//! Says which queues each policy matches, because a misspelt pattern is no error: it only matches
//! nothing.

use std::collections::BTreeSet;

use grapevine_admin::words::{listed, plain};
use grapevine_broker::Policy;
use grapevine_config::{did_you_mean, parse_policies};
use grapevine_remote::policy_effects::Depths;

/// Most queues that one line names.
const NAMED_MAX: usize = 5;

/// One line for each policy of `text`, with the existing `queues` that it matches.
pub(super) fn matches(text: &str, queues: &Depths) -> String {
    let policies = parse_policies(text).unwrap_or_default();
    let mut matched = vec![Vec::new(); policies.iter().count()];
    for queue in queues.keys() {
        let name = match queue.channel() {
            Some(channel) => format!("{}/{channel}", queue.topic()),
            None => queue.topic().to_owned(),
        };
        for (number, _) in policies.matching(queue.topic(), queue.channel()) {
            matched[number - 1].push(plain(&name));
        }
    }
    let mut lines = String::new();
    for (number, (policy, names)) in (1..).zip(policies.iter().zip(&matched)) {
        let mut patterns = policy.topic.as_str().to_owned();
        if let Some(channel) = &policy.channel {
            patterns = format!("{patterns}/{}", channel.as_str());
        }
        let what = if names.is_empty() {
            format!("no existing queue{}", plain(&hint(policy, queues)))
        } else {
            listed(names, NAMED_MAX)
        };
        lines += &format!("Policy {number} ({patterns}) matches {what}\n");
    }
    lines
}

/// The likely mistake of a policy that matches nothing. Empty if there is none.
fn hint(policy: &Policy, queues: &Depths) -> String {
    let of_topic = Vec::from_iter(queues.keys().filter(|queue| policy.topic.fits(queue.topic())));
    let (pattern, names) = match &policy.channel {
        Some(channel) if !of_topic.is_empty() => {
            (channel, BTreeSet::from_iter(of_topic.iter().filter_map(|queue| queue.channel())))
        }
        _ if !of_topic.is_empty() => return String::new(),
        _ => (&policy.topic, BTreeSet::from_iter(queues.keys().map(|queue| queue.topic()))),
    };
    if pattern.as_str().contains(".*") {
        return "; in a pattern, * stands for any characters and . only for a dot".to_owned();
    }
    did_you_mean(pattern.as_str(), &Vec::from_iter(names.into_iter().map(str::to_owned)))
}

#[cfg(test)]
mod tests {
    use grapevine_broker::QueueName;

    use super::*;

    #[test]
    fn each_policy_names_its_queues_or_the_likely_mistake() {
        let queues = [None, Some("billing")].map(|channel| (QueueName::new("orders", channel), 0));
        let queues = Depths::from(queues);
        for (patterns, said) in [
            ("topic = 'ord*'", "(ord*) matches orders and orders/billing\n"),
            ("topic = '*'\nchannel = '*'", "(*/*) matches orders/billing\n"),
            ("topic = 'Orders'", "matches no existing queue; did you mean orders?\n"),
            ("topic = 'orders'\nchannel = 'biling'", "queue; did you mean billing?\n"),
            ("topic = 'orders.*'", "* stands for any characters and . only for a dot\n"),
            ("topic = 'zebra'", "(zebra) matches no existing queue\n"),
        ] {
            let lines = matches(&format!("[[policy]]\n{patterns}\nmax_messages = 1"), &queues);
            assert!(lines.starts_with("Policy 1 (") && lines.ends_with(said), "{lines}");
        }
    }
}
