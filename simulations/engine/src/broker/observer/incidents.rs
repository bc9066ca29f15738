//! Finds the messages that were lost or have missed an expectation, with their times and nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use super::sums::whole;
use super::{Fate, Message, Observer, seconds};
use crate::plan::Expect;
use crate::results::{Harm, Incident};
use crate::world::nanos;

/// Most incidents of each kind of harm. The earliest are kept.
const INCIDENTS_MAX: usize = 100;

/// What has happened to one message. Times are in ns of the run.
struct Finding {
    harm: Harm,
    at: u64,
    until: u64,
    /// The node that has taken or refused it.
    node: Option<usize>,
    last_holder: Option<usize>,
}

impl Observer {
    /// Groups the messages by harm, topic and node. Call it after [`Self::results`].
    pub(crate) fn incidents(&self, topics: &[String], expect: &Expect) -> Vec<Incident> {
        let mut groups = BTreeMap::<_, Vec<(&Message, Finding)>>::new();
        for (message, fate) in self.messages.iter().zip(self.fates()) {
            for finding in self.findings(message, fate, expect) {
                let lost_at = (finding.harm == Harm::Lost).then_some(finding.at);
                let key = (finding.harm, message.new.topic, finding.node, lost_at);
                groups.entry(key).or_default().push((message, finding));
            }
        }
        let incidents = groups.iter().filter_map(|((_, topic, ..), group)| {
            incident(topics.get(*topic as usize).cloned().unwrap_or_default(), group)
        });
        let mut incidents = Vec::from_iter(incidents);
        incidents
            .sort_by(|one, other| one.harm.cmp(&other.harm).then(one.at_s.total_cmp(&other.at_s)));
        let of_each_harm = incidents.chunk_by(|one, other| one.harm == other.harm);
        of_each_harm.flat_map(|all| all.iter().take(INCIDENTS_MAX).cloned()).collect()
    }

    fn findings(&self, message: &Message, fate: Fate, expect: &Expect) -> Vec<Finding> {
        let finding =
            |harm, at, until| Finding { harm, at, until, node: message.node, last_holder: None };
        let beyond = |harm, since: u64, wait: u64, limit: Option<Duration>| {
            let limit = limit.map(nanos).filter(|limit| wait > *limit)?;
            Some(finding(harm, since + limit, since + wait))
        };
        let once = |harm, at: Option<u64>, limit: Option<u64>| {
            limit.and(at).map(|at| finding(harm, at, at))
        };
        let lost = (fate == Fate::Lost).then(|| {
            let at = self.lost_at(message);
            Finding { last_holder: message.last_hit.map(|it| it.1), ..finding(Harm::Lost, at, at) }
        });
        let sent_at = message.sent_at.unwrap_or(message.added_at);
        let refused_at = message.refused_at.or(message.acknowledged_at.xor(Some(sent_at)));
        let refused = once(Harm::Refused, refused_at, expect.refused);
        let all = [
            lost,
            beyond(Harm::Late, message.waits_since, message.wait, expect.message_wait),
            once(Harm::DeliveredTwice, message.duplicated_at, expect.delivered_twice),
            once(Harm::OutOfOrder, message.out_of_order_at, expect.out_of_order),
            refused.map(|it| Finding { node: message.refused_by, ..it }),
            beyond(Harm::AcknowledgedLate, sent_at, message.publisher_wait, expect.publisher_wait),
        ];
        all.into_iter().flatten().collect()
    }
}

fn incident(topic: String, group: &[(&Message, Finding)]) -> Option<Incident> {
    let (_, first) = group.first()?;
    let published = group.iter().map(|(it, _)| it.acknowledged_at.unwrap_or(it.added_at));
    Some(Incident {
        harm: first.harm,
        topic,
        node: first.node,
        messages: whole(group.iter().map(|(it, _)| it.new.weight).sum()),
        published_s: [published.clone().min()?, published.max()?].map(seconds),
        at_s: seconds(group.iter().map(|(_, it)| it.at).min()?),
        until_s: seconds(group.iter().map(|(_, it)| it.until).max()?),
        last_holder: first.last_holder,
        is_under_replicated: group.iter().any(|(it, _)| it.is_under_replicated),
    })
}
