//! The expectations about messages. They judge the figures of a simulated run and of a real one.

use grapevine_protocol::{ChannelName, TopicName};

use super::{Miss, Promise};
use crate::figures::{self, Figure, Publishers};
use crate::metric::{Amount, ms};
use crate::plan::{Expect, Plan};
use crate::results::{Harm, Results};
use crate::rules;

/// A key of `[expect]`: its rule, its name, the harm and the figure that it limits, and that limit.
type Key = (&'static str, &'static str, Harm, &'static Figure, fn(&Expect) -> Option<Amount>);

const KEYS: [Key; 6] = [
    ("E10", "lost", Harm::Lost, &figures::LOST, |it| it.lost.map(Amount::Count)),
    ("E11", "delivered_twice", Harm::DeliveredTwice, &figures::DELIVERED_TWICE, |it| {
        it.delivered_twice.map(Amount::Count)
    }),
    ("E12", "out_of_order", Harm::OutOfOrder, &figures::OUT_OF_ORDER, |it| {
        it.out_of_order.map(Amount::Count)
    }),
    ("E13", "refused", Harm::Refused, &figures::REFUSED, |it| it.refused.map(Amount::Count)),
    ("E14", "publisher_wait", Harm::AcknowledgedLate, &figures::WAIT_OF_PUBLISHER, |it| {
        ms(it.publisher_wait).map(Amount::Ms)
    }),
    ("E15", "message_wait", Harm::Late, &figures::WAIT_OF_MESSAGE, |it| {
        ms(it.message_wait).map(Amount::Ms)
    }),
];

/// The names of all these keys.
pub(crate) fn keys() -> impl Iterator<Item = &'static str> {
    KEYS.into_iter().map(|(_, key, ..)| key)
}

/// Compares the plan's promises about messages with the results of a run. A run that a broken rule
/// has ended early has none.
pub fn of_messages(plan: &Plan, results: Option<&Results>) -> Vec<Promise> {
    // A run without any message must not keep `lost = 0`.
    let results = results.filter(|it| it.total.acknowledged + it.total.refused > 0);
    let promise = |(rule, key, harm, figure, limit): Key| {
        let promised = limit(&plan.expect)?;
        let measured = results.and_then(|it| figure.measured(&it.total, Publishers::of(plan)));
        let is_met = results.map(|_| measured.is_some_and(|it| it.number() <= promised.number()));
        let broken = results.filter(|_| is_met == Some(false));
        Some(Promise {
            rule,
            key,
            name: rules::name(rule),
            promised,
            measured,
            is_met,
            miss: broken.and_then(|results| Miss::of_messages(harm, results)),
            measures: Vec::new(),
            figure: Some(figure.label),
            topic: broken.and_then(|results| worst_topic(plan, results, figure)),
        })
    };
    KEYS.into_iter().filter_map(promise).collect()
}

/// Whether a plan names its topics, and no policy of it keeps any order.
pub(crate) fn lacks_order(plan: &Plan) -> bool {
    let deployment = plan.broker.as_ref().and_then(|broker| broker.deployment.as_ref());
    deployment.is_some_and(|deployment| {
        let policies = grapevine_syntax::parse_policies(&deployment.policies).unwrap_or_default();
        let is_ordered = |topic: &str, channel: &str| {
            let rules = policies
                .rules(&TopicName::new(topic).ok()?, ChannelName::new(channel).ok().as_ref());
            rules.in_order
        };
        let mut topics = deployment.topics.iter();
        !topics
            .any(|it| it.channels.iter().any(|channel| is_ordered(&it.name, channel) == Some(true)))
    })
}

/// The topic with the greatest figure, if the scenario has named its topics.
fn worst_topic(plan: &Plan, results: &Results, figure: &Figure) -> Option<String> {
    plan.broker.as_ref()?.deployment.as_ref()?;
    let numbers = results.topics.iter().map(|it| ((figure.amount)(&it.figures).number(), it));
    numbers.max_by(|one, other| one.0.total_cmp(&other.0)).map(|(_, topic)| topic.name.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::{Figures, TopicResults};
    use crate::scenario::Scenario;

    const FIGURES: Figures = Figures {
        acknowledged: 100,
        lost: 1,
        delivered_twice: 2,
        out_of_order: 3,
        refused: 4,
        never_acknowledged: 0,
        dropped: 0,
        unfinished: 0,
        under_replicated: 0,
        publisher_wait_s: 1.1,
        message_wait_s: 6.0,
    };

    fn promise(expect: &str, total: Figures) -> Promise {
        let topics = "broker.topic = [{ name = 'logs' }, { name = 'emails' }]";
        let text = format!("schema = 2\n{topics}\nexpect.{expect}");
        let topic = |name: &str, figures| TopicResults { name: name.to_owned(), figures };
        let topics = vec![topic("emails", total), topic("logs", Figures::default())];
        let results = Results { total, topics, ..Results::default() };
        of_messages(&Scenario::parse(&text, "test").unwrap().plan(0), Some(&results)).remove(0)
    }

    #[test]
    fn consumers_of_an_ordered_channel_keep_up_without_a_fault() {
        let plan = |policies: &str| {
            let broker = format!("gateway = true, policies = \"{policies}\"");
            let text = format!(
                "schema = 2\ncluster.nodes = 2\nrun = {{ heal = '9s', end = '20s' }}\n\
                 broker = {{ {broker}, topic = [{{ name = 'emails', rate = 60 }}] }}"
            );
            Scenario::parse(&text, "test").unwrap().plan(0)
        };
        let ordered = plan("policy = [{ topic = '*', channel = '*', in_order = true }]");
        assert!(lacks_order(&plan("")) && !lacks_order(&ordered));
        let results = crate::execute::execute(&ordered, None).stats.results.unwrap();
        assert!(results.total.message_wait_s < 1.0, "{:?}", results.total);
    }

    #[test]
    fn each_key_limits_its_own_figure_and_names_the_worst_topic() {
        for (key, enough, too_little) in [
            ("lost", "1", "0"),
            ("delivered_twice", "2", "1"),
            ("out_of_order", "3", "2"),
            ("refused", "4", "3"),
            ("publisher_wait", "'1.1s'", "'1099ms'"),
            ("message_wait", "'6s'", "'5999ms'"),
        ] {
            assert_eq!(promise(&format!("{key} = {enough}"), FIGURES).is_met, Some(true), "{key}");
            let broken = promise(&format!("{key} = {too_little}"), FIGURES);
            assert_eq!((broken.is_met, broken.topic.as_deref()), (Some(false), Some("emails")));
            assert_eq!(broken.name.replace('-', "_"), key);
        }
    }

    #[test]
    fn a_publisher_that_is_refused_for_good_exceeds_any_wait() {
        let broken = promise("publisher_wait = '1h'", Figures { never_acknowledged: 1, ..FIGURES });
        assert_eq!((broken.is_met, broken.measured), (Some(false), None));
    }

    #[test]
    fn a_run_without_messages_keeps_no_promise_about_them() {
        assert_eq!(promise("lost = 0", Figures::default()).is_met, None);
        let refusal = Scenario::parse("schema = 2\nexpect.lost = 0", "test").unwrap_err();
        assert!(refusal.to_string().contains("add [[broker.topic]]"), "{refusal}");
    }
}
