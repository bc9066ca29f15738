//! The results of a run in words, for the terminal and for the page.

use std::time::Duration;

use grapevine_format::{counted, listed};

use crate::metric::Amount;
use crate::plan::{Plan, STOCK_POLL, named_max_in_flight};
use crate::results::{Figures, Results};
use crate::text;

/// Most nodes that a sentence names.
const NAMES_MAX: usize = 9;

/// One figure about messages.
#[derive(Debug)]
pub(crate) struct Figure {
    pub(crate) label: &'static str,
    /// A whole sentence.
    pub(crate) meaning: &'static str,
    /// Its key in JSON, where times are in seconds.
    pub(crate) field: &'static str,
    pub(crate) amount: fn(&Figures) -> Amount,
}

impl Figure {
    /// Its value. A wait that only the end of the run has cut short has no length.
    pub(crate) fn text(&self, figures: &Figures, publishers: Publishers) -> String {
        self.measured(figures, publishers).map_or_else(|| "for good".to_owned(), Amount::text)
    }

    /// Its value, or `None` for such a wait.
    pub(crate) fn measured(&self, figures: &Figures, publishers: Publishers) -> Option<Amount> {
        let has_no_end = self.label == PUBLISHER_WAIT && publishers.wait_for_good(figures);
        (!has_no_end).then(|| (self.amount)(figures))
    }
}

/// What the publishers of a run do with a message that is refused.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Publishers {
    /// Those of named topics repeat it until it is acknowledged.
    Retry,
    /// Those of the random load need not.
    MayGiveUp,
}

impl Publishers {
    pub(crate) fn of(plan: &Plan) -> Self {
        let has_named_topics = plan.broker.as_ref().is_some_and(|it| it.deployment.is_some());
        if has_named_topics { Self::Retry } else { Self::MayGiveUp }
    }

    /// Whether some are still waiting when the run ends.
    pub(crate) fn wait_for_good(self, figures: &Figures) -> bool {
        self == Self::Retry && figures.never_acknowledged > 0
    }
}

pub(crate) const ACKNOWLEDGED: Figure = Figure {
    label: "acknowledged",
    meaning: "Messages whose publisher got OK.",
    field: "acknowledged",
    amount: |it| Amount::Count(it.acknowledged),
};

pub(crate) const LOST: Figure = Figure {
    label: "lost",
    meaning: "Acknowledged messages that were gone before each channel had finished them.",
    field: "lost",
    amount: |it| Amount::Count(it.lost),
};

pub(crate) const DELIVERED_TWICE: Figure = Figure {
    label: "delivered twice",
    meaning: "Messages that came again, although a consumer had done its work on them.",
    field: "delivered_twice",
    amount: |it| Amount::Count(it.delivered_twice),
};

pub(crate) const OUT_OF_ORDER: Figure = Figure {
    label: "out of order",
    meaning: "Messages that a channel with in_order got after a later one of their key.",
    field: "out_of_order",
    amount: |it| Amount::Count(it.out_of_order),
};

pub(crate) const REFUSED: Figure = Figure {
    label: "refused",
    meaning: "Messages whose publisher got an error, also if a later attempt succeeded.",
    field: "refused",
    amount: |it| Amount::Count(it.refused),
};

pub(crate) const WAIT_OF_PUBLISHER: Figure = Figure {
    label: PUBLISHER_WAIT,
    meaning: "The time from a publisher's first attempt to its last answer.",
    field: "publisher_wait_s",
    amount: |it| Amount::Ms((it.publisher_wait_s * 1e3).round()),
};

pub(crate) const WAIT_OF_MESSAGE: Figure = Figure {
    label: "longest wait of a message",
    meaning: "The time from a message's OK until a consumer got it.",
    field: "message_wait_s",
    amount: |it| Amount::Ms((it.message_wait_s * 1e3).round()),
};

/// The figures that every table has.
pub(crate) const MAIN: [Figure; 7] = [
    ACKNOWLEDGED,
    LOST,
    DELIVERED_TWICE,
    OUT_OF_ORDER,
    REFUSED,
    WAIT_OF_PUBLISHER,
    WAIT_OF_MESSAGE,
];

/// The figures that are shown only if they are not 0.
const RARE: [Figure; 3] = [UNDER_REPLICATED, DROPPED, UNFINISHED];

const UNDER_REPLICATED: Figure = Figure {
    label: "acknowledged with too few replicas",
    meaning: "Messages that had fewer replicas at their OK than their topic should have.",
    field: "under_replicated",
    amount: |it| Amount::Count(it.under_replicated),
};

pub(crate) const DROPPED: Figure = Figure {
    label: "dropped by a policy",
    meaning: "Acknowledged messages that have expired, or have made room for newer ones.",
    field: "dropped",
    amount: |it| Amount::Count(it.dropped),
};

pub(crate) const UNFINISHED: Figure = Figure {
    label: "unfinished at the end",
    meaning: "Acknowledged messages that are still stored when the run ends.",
    field: "unfinished",
    amount: |it| Amount::Count(it.unfinished),
};

const PUBLISHER_WAIT: &str = "longest wait of a publisher";
pub(crate) const SINGLE_REPLICA: &str = "time with one replica";

fn seconds(seconds: f64) -> String {
    text::time(Duration::from_secs_f64(seconds))
}

/// How long some messages had one replica.
pub(crate) fn single_replica(results: &Results) -> String {
    results.single_replica_s.map_or_else(|| "always".to_owned(), seconds)
}

/// All figures of a run: label, value, explanation.
pub(crate) fn of_run(plan: &Plan, results: &Results) -> Vec<(&'static str, String, &'static str)> {
    let of = |figure: &Figure| {
        (figure.label, figure.text(&results.total, Publishers::of(plan)), figure.meaning)
    };
    let mut all = Vec::from_iter(MAIN.iter().map(of));
    all.push((
        SINGLE_REPLICA,
        single_replica(results),
        "How long only one running node had some unfinished message. Topics without replication \
         count only if there are no others.",
    ));
    all.extend(RARE.iter().map(of).filter(|(_, value, _)| value != "0"));
    all
}

/// `Of 6,477 acknowledged messages, none was lost and 69 were delivered twice.`
pub(crate) fn sentence(results: &Results) -> String {
    let Figures { acknowledged, lost, delivered_twice, .. } = results.total;
    let some = |count: u64| match count {
        0 => "none was".to_owned(),
        1 => "1 was".to_owned(),
        _ => format!("{} were", text::count(count)),
    };
    let all = counted(acknowledged, "acknowledged message");
    match acknowledged {
        0 => "No message was acknowledged.".to_owned(),
        _ => {
            format!("Of {all}, {} lost and {} delivered twice.", some(lost), some(delivered_twice))
        }
    }
}

/// `12 acknowledged messages were lost`, or `None` if none was.
pub(crate) fn loss(results: &Results) -> Option<String> {
    let lost = results.total.lost;
    let verb = if lost == 1 { "was" } else { "were" };
    (lost > 0).then(|| format!("{} {verb} lost", counted(lost, "acknowledged message")))
}

/// Why a run with named topics may have no message at all.
pub(crate) const WHEN_CLIENTS_PUBLISH: &str =
    "Clients publish from 5 s until run.heal, or without it until 20 s after the last fault.";

/// Says where the clients of named topics run, because the cost of a partition depends on that.
pub(crate) fn places(plan: &Plan) -> Option<String> {
    let broker = plan.broker.as_ref().filter(|it| it.has_users_topics())?;
    let places = &broker.deployment.as_ref()?.places;
    let names = |nodes: &[usize]| Vec::from_iter(nodes.iter().map(|it| plan.name_of(*it)));
    let place = |nodes: &[usize]| match nodes.len() {
        0 => "reach every node, also in a partition".to_owned(),
        all if all == plan.nodes => "run beside each node".to_owned(),
        _ => format!("run beside {}", listed(&names(nodes), NAMES_MAX)),
    };
    let local = if places.are_publishers_local { ", and use no other" } else { "" };
    Some(match (place(&places.publishers), place(&places.consumers)) {
        (one, other) if one == other && local.is_empty() => format!("Clients {one}."),
        (one, other) => format!("Publishers {one}{local}. Consumers {other}."),
    })
}

/// Names the settings of the nodes that a run does not follow.
pub(crate) fn ignored(plan: &Plan) -> Option<String> {
    let keys = &plan.broker.as_ref()?.deployment.as_ref()?.ignored;
    (!keys.is_empty()).then(|| format!("The model ignores {}.", listed(keys, keys.len())))
}

/// All that a reader must know to judge the figures of a run, in a line each.
pub(crate) fn assumptions(plan: &Plan) -> Vec<String> {
    [places(plan), consumers(plan), ignored(plan), scaling(plan)].into_iter().flatten().collect()
}

/// Says how the consumers behave, because the waits of messages depend on that.
fn consumers(plan: &Plan) -> Option<String> {
    let broker = plan.broker.as_ref().filter(|it| !it.gateway && it.consumers > 0)?;
    let Some(stock) = broker.stock else {
        return Some(format!(
            "Consumers find a node within seconds. Stock clients can take {}; \
             broker.consumer_poll sets that.",
            text::time(STOCK_POLL)
        ));
    };
    let mut text = format!("Consumers poll a lookup every {}", text::time(stock.poll));
    match stock.max_in_flight.or(broker.has_users_topics().then(|| named_max_in_flight(plan.nodes)))
    {
        Some(count) => text += &format!(", and have a max_in_flight of {count}."),
        None => text += ", and half of them have a max_in_flight of 1.",
    }
    if broker.has_users_topics() {
        text += " Like go-nsq, they also poll when they lose a connection.";
    } else {
        text += " When the load has ended, they find all nodes within seconds.";
    }
    Some(text)
}

/// Says how the load of named topics was scaled, if it was.
pub(crate) fn scaling(plan: &Plan) -> Option<String> {
    let deployment = plan.broker.as_ref()?.deployment.as_ref()?;
    let real: f64 = deployment.topics.iter().map(|topic| topic.rate).sum();
    let simulated: f64 = deployment.topics.iter().map(|it| deployment.scale(it).rate()).sum();
    let most = crate::plan::SIMULATED_BACKLOG_MAX;
    let mut backlogs = deployment.topics.iter().flat_map(|topic| &topic.backlog);
    let mut parts = Vec::new();
    if deployment.topics.iter().any(|topic| deployment.scale(topic).weight() != 1.0) {
        let [simulated, real] = [simulated, real].map(rate);
        parts.push(format!("publishes {simulated} messages a second in place of {real}"));
    }
    if backlogs.any(|messages| *messages > most) {
        parts.push(format!("has at most {most} messages for a topic's backlog at a node"));
    }
    (!parts.is_empty())
        .then(|| format!("The simulation {}. The figures are scaled back.", parts.join(", and ")))
}

/// A rate with few digits: `0.5`, `12,400`.
pub(crate) fn rate(per_second: f64) -> String {
    match per_second {
        ..0.1 => format!("{per_second:.2}"),
        ..100.0 => text::trimmed(per_second),
        _ => text::count(per_second.round() as u64),
    }
}
