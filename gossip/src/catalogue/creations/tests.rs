use grapevine_protocol::ChannelName;

use super::*;
use crate::catalogue::StoredNames;
use crate::config::Timings;
use crate::node_state::{Delta, Op};
use crate::producer::Producer;
use crate::registrar::{Producers, Registrar};

const OTHER: NodeId = NodeId(2);
const SECOND: i64 = 1_000_000_000;

/// The catalogue of a node, and a clock.
struct Node {
    catalogue: Catalogue,
    producers: Producers,
    now: ClusterTime,
}

impl Node {
    fn starting(file: &str, wall_ns: i64) -> Self {
        let mut catalogue = Catalogue::new(NodeId(1), 1, &Timings::default());
        catalogue.restore_names(StoredNames::parse(file));
        let now = ClusterTime { at: Moment(0), wall_ns };
        Self { catalogue, producers: Producers::new(Duration::MAX), now }
    }

    /// A node that has served the topic `t` for a while, beside the node [`OTHER`].
    fn settled() -> Self {
        let mut node = Self::starting("", 1_000 * SECOND);
        node.catalogue.note_joined(node.now.at);
        node.serve();
        node.hear_of("old", None);
        node.wait(10);
        node
    }

    fn serve(&mut self) {
        self.registrar().register(ProducerId::NSQD, "t", None);
        self.registrar().set_producer_info(Producer { tcp_port: 1, ..Producer::default() });
    }

    /// The next process, before it has loaded its topics.
    fn loading(&self) -> Self {
        let file = self.catalogue.names_to_store(std::iter::empty(), true).text();
        Self::starting(&file, self.now.wall_ns + 5 * SECOND)
    }

    fn load(&mut self, channels: &[&str]) {
        let channels = Vec::from_iter(channels.iter().map(|it| ChannelName::new(*it).unwrap()));
        self.registrar().register_loaded_topic("t", &channels);
        self.serve();
        self.catalogue.review_arrivals(self.now);
    }

    fn restarted(&self) -> Self {
        let mut node = self.loading();
        node.load(&[]);
        node
    }

    fn registrar(&mut self) -> Registrar<'_> {
        Registrar { producers: &mut self.producers, catalogue: &mut self.catalogue, now: self.now }
    }

    fn wait(&mut self, seconds: u32) {
        self.now.at = self.now.at + Duration::from_secs(seconds.into());
        self.now.wall_ns += i64::from(seconds) * SECOND;
        self.catalogue.collect_creations(self.now);
    }

    /// Gets the next write of [`OTHER`], which is a channel of `t`.
    fn hear_of(&mut self, channel: &str, created_at: Option<i64>) {
        self.catalogue.member_up(OTHER, 1);
        let from = self.catalogue.node_state(OTHER).map_or(0, |it| it.ver);
        let key = Key::new(ProducerId::NSQD, "t", channel);
        let value = Some(Value::Registered { tombstoned_at_ns: created_at });
        let ops = vec![Op { ver: from + 1, key, value }];
        self.catalogue.apply_delta(OTHER, &Delta { epoch: 1, from, to: from + 1, floor: 0, ops });
        self.catalogue.review_arrivals(self.now);
    }

    /// The same for a channel that is created at this moment. Returns that time.
    fn hear_at_once(&mut self, channel: &str) -> i64 {
        self.hear_of(channel, Some(self.now.wall_ns));
        self.now.wall_ns
    }

    fn subscribe(&mut self, channel: &str) {
        let now_ns = self.now.wall_ns;
        self.registrar().expect_subscribed_channel("t", channel);
        self.registrar().register_new_channel("t", channel, Some(now_ns));
    }

    fn announced_time(&self, channel: &str) -> Option<i64> {
        self.catalogue.own().get(&Key::new(ProducerId::NSQD, "t", channel))?.time()
    }

    /// Settles the missed channels, and returns their names.
    fn take_missed(&mut self) -> Vec<String> {
        let missed = self.catalogue.missed_channels();
        for channel in &missed {
            self.registrar().settle_missed(channel);
        }
        missed.iter().map(|it| it.channel().to_owned()).collect()
    }
}

const NONE: [&str; 0] = [];

#[test]
fn the_channel_of_a_shard_stays_away_also_after_a_restart() {
    let mut node = Node::settled();
    let created_at = node.hear_at_once("shard");
    assert_eq!(node.take_missed(), NONE);

    let mut node = node.restarted();
    node.hear_of("shard", Some(created_at));
    node.hear_of("made_over_http", None);
    node.hear_of("new", Some(created_at + SECOND));
    assert_eq!(node.take_missed(), ["new"]);
}

#[test]
fn a_channel_is_missed_whenever_a_consumer_may_not_have_found_the_node() {
    let causes: [fn(&mut Node); 6] = [
        |node| node.catalogue.member_down(OTHER, node.now.at),
        |node| node.catalogue.forget(OTHER),
        |node| node.catalogue.doubt_lookups(),
        |node| node.registrar().end_service(),
        |node| node.registrar().delete("t", None),
        |node| {
            node.registrar().delete("t", None);
            node.registrar().register_new_topic("t");
        },
    ];
    for (number, cause) in causes.into_iter().enumerate() {
        let mut node = Node::settled();
        cause(&mut node);
        node.hear_at_once("c");
        assert_eq!(node.take_missed(), ["c"], "cause {number}");
    }

    let mut node = Node::settled();
    node.hear_of("late", Some(node.now.wall_ns - 2 * SECOND));
    assert_eq!(node.take_missed(), ["late"]);
}

#[test]
fn a_channel_is_missed_if_contact_is_restored_just_after_it_has_come() {
    for (seconds, expected) in [(1, &["c"][..]), (4, &[])] {
        let mut node = Node::settled();
        node.hear_at_once("c");
        node.wait(seconds);
        node.catalogue.doubt_lookups();
        node.catalogue.review_arrivals(node.now);
        assert_eq!(node.take_missed(), expected);
    }
}

#[test]
fn a_missed_channel_is_found_again_after_a_crash_unless_it_was_settled() {
    let mut node = Node::settled();
    let created_at = node.now.wall_ns - 2 * SECOND;
    node.hear_of("c", Some(created_at));
    for expected in [&["c"][..], &[]] {
        node = node.loading();
        node.load(&["c"]);
        node.hear_of("c", Some(created_at));
        assert_eq!(node.take_missed(), expected);
    }
}

#[test]
fn a_channel_is_missed_if_a_member_comes_that_has_started_beyond_a_partition() {
    for (age, expected) in [(0, &[][..]), (10, &["c"])] {
        let mut node = Node::settled();
        node.hear_at_once("c");
        let started_at = node.now.wall_ns - age * SECOND;
        node.catalogue.member_up(NodeId(9), (started_at / 1_000_000).cast_unsigned());
        node.catalogue.review_arrivals(node.now);
        assert_eq!(node.take_missed(), expected);
    }
}

#[test]
fn a_channel_is_missed_if_it_follows_the_first_state_of_a_new_member() {
    let mut node = Node::settled();
    let epoch = u64::try_from(node.now.wall_ns / 1_000_000).unwrap();
    for (wait, channel, missed) in [(0, "early", &["early"][..]), (2, "shard", &NONE)] {
        node.catalogue.creations.note_newcomer(OTHER, epoch);
        node.catalogue.review_arrivals(node.now);
        node.wait(wait);
        node.hear_at_once(channel);
        assert_eq!(node.take_missed(), missed);
    }
}

#[test]
fn a_late_time_between_those_of_a_shard_is_missed_also_after_a_subscription() {
    let mut node = Node::settled();
    let first = node.hear_at_once("c");
    node.hear_of("c", Some(first + SECOND / 2));
    node.wait(600);
    node.subscribe("c");
    assert_eq!(node.take_missed(), NONE);

    node.hear_of("c", Some(first + SECOND / 4));
    assert_eq!(node.take_missed(), ["c"]);
}

#[test]
fn a_late_time_between_those_of_a_shard_is_missed() {
    let mut node = Node::settled();
    let first = node.hear_at_once("c");
    node.hear_of("c", Some(first + SECOND / 2));
    node.wait(10);
    node.hear_of("c", Some(first));
    assert!(node.take_missed().is_empty());
    node.hear_of("c", Some(first + SECOND / 4));
    assert_eq!(node.take_missed(), ["c"]);
}

#[test]
fn a_channel_that_a_power_failure_has_taken_is_missed_again() {
    let mut node = Node::settled();
    let created_at = node.hear_at_once("c");
    node.subscribe("c");

    let mut hears_later = node.restarted();
    hears_later.hear_of("c", Some(created_at));
    assert_eq!(hears_later.take_missed(), ["c"]);

    let mut hears_first = node.loading();
    hears_first.hear_of("c", Some(created_at));
    hears_first.load(&[]);
    assert_eq!(hears_first.take_missed(), ["c"]);

    let mut lacks_topic = node.loading();
    lacks_topic.registrar().register_new_topic("t");
    lacks_topic.hear_of("c", Some(created_at));
    assert_eq!(lacks_topic.take_missed(), ["c"]);
}

#[test]
fn a_channel_that_was_deleted_here_comes_back_only_with_a_later_creation() {
    let mut node = Node::settled();
    node.subscribe("c");
    node.wait(60);
    node.registrar().delete("t", Some("c"));
    let deleted_at = node.now.wall_ns;

    let mut node = node.restarted();
    node.hear_of("c", Some(deleted_at - SECOND));
    assert_eq!(node.take_missed(), NONE);
    node.hear_of("c", Some(deleted_at + SECOND));
    assert_eq!(node.take_missed(), ["c"]);
}

#[test]
fn a_channel_has_the_time_of_its_first_subscription_at_any_node_and_keeps_it() {
    let mut node = Node::settled();
    let elsewhere = node.hear_at_once("known");
    node.wait(5);
    let here = node.now.wall_ns;
    for channel in ["known", "new", "tail#ephemeral"] {
        node.subscribe(channel);
    }
    node.registrar().register(ProducerId::NSQD, "t", Some("made_over_http"));

    let mut node = node.restarted();
    for (channel, time) in [
        ("known", Some(elsewhere)),
        ("new", Some(here)),
        ("tail#ephemeral", None),
        ("made_over_http", None),
    ] {
        node.registrar().register(ProducerId::NSQD, "t", Some(channel));
        assert_eq!(node.announced_time(channel), time, "{channel}");
    }

    // The time of a topic is a tombstone, which ends by itself.
    node.catalogue.collect(node.now.at + Duration::from_secs(3600), 0);
    assert_eq!(node.announced_time("new"), Some(here));
}

#[test]
fn an_earlier_subscription_beyond_a_partition_is_missed_although_the_node_has_the_channel() {
    let mut node = Node::settled();
    let earlier = node.now.wall_ns;
    node.wait(60);
    node.subscribe("c");
    let here = node.hear_at_once("c");
    node.hear_of("c", Some(earlier));
    let missed = node.catalogue.missed_channels();
    assert_eq!((missed[0].created_at(), missed[0].lacks_before()), (earlier, Some(here)));

    // The next gap ends where this one began, also after a restart.
    node.take_missed();
    let mut node = node.loading();
    node.load(&["c"]);
    node.hear_of("c", Some(earlier - 5 * SECOND));
    assert_eq!(node.catalogue.missed_channels()[0].lacks_before(), Some(earlier));
}

#[test]
fn a_channel_is_missed_after_all_if_its_consumer_arrives_late() {
    for (seconds, expected) in [(0, &NONE[..]), (15, &["c"]), (600, &NONE)] {
        let mut node = Node::settled();
        node.hear_at_once("c");
        assert_eq!(node.catalogue.topics_awaiting_channels().len(), 1);
        node.wait(seconds);
        node.subscribe("c");
        assert_eq!(node.take_missed(), expected, "after {seconds} s");
        assert_eq!(node.catalogue.topics_awaiting_channels(), []);
    }
}

#[test]
fn a_topic_from_before_the_first_contact_misses_all_channels_also_after_a_restart() {
    let mut node = Node::starting("", 1_000 * SECOND);
    node.registrar().register_new_topic("t");
    let mut node = node.restarted();
    node.wait(600);
    node.catalogue.note_joined(node.now.at);
    node.hear_of("made_over_http", None);
    assert_eq!(node.take_missed(), ["made_over_http"]);

    node.wait(60);
    node.hear_of("later", None);
    assert_eq!(node.take_missed(), NONE);
}

#[test]
fn an_heir_passes_the_time_on() {
    let mut node = Node::settled();
    let created_at = node.hear_at_once("c");
    node.catalogue.forget(OTHER);
    node.catalogue.inherit_orphans(node.now.at);
    let inherited = node.catalogue.own().get(&Key::new(ProducerId::NAMES, "t", "c"));
    assert_eq!(inherited.and_then(Value::time), Some(created_at));
}

#[test]
fn the_entries_of_deleted_channels_go_after_a_week() {
    let mut node = Node::settled();
    node.subscribe("stays");
    node.subscribe("goes");
    node.registrar().delete("t", Some("goes"));
    for (days, entries) in [(6, 2), (2, 1)] {
        node.wait(days * 24 * 3600);
        assert_eq!(node.catalogue.creations.times.lines().count(), entries);
    }
}

#[test]
fn a_damaged_line_costs_no_other_time() {
    let good = "#alone=t\n#channel=t/c/5/3/7/1/4/true\n";
    let bad =
        "#alone=\n#channel=t/d/5/3/7\n#channel=t//5/3/7/1/4/true\n#channel=t/e/x/3/7/1/4/true\n";
    assert_eq!(StoredNames::parse(&format!("{bad}{good}")).text(), good);
}
