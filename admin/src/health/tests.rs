//! Situations, and the first sentence about each.

mod causes;

use jiff::tz::TimeZone;

use super::*;
use crate::SortOrder;
use crate::sums::NodeRow;

/// 08:00 in UTC.
const NOW: i64 = 1_800_000_000_000_000_000;

fn node(name: &str, report: Report) -> SurveyedNode {
    let row = NodeRow { address: name.to_owned(), ..NodeRow::default() };
    let answer = Some(Ok(Report { now: NOW, ..report }));
    SurveyedNode { row, id: name.to_owned(), answer, ..SurveyedNode::default() }
}

fn silent(name: &str, is_reached: bool) -> SurveyedNode {
    let answer = Some(Err(NoReport { reason: "why".to_owned(), is_reached }));
    SurveyedNode { answer, ..node(name, Report::default()) }
}

/// A node that has regarded `down` as down for three minutes.
fn missing(name: &str, down: &[&str]) -> SurveyedNode {
    let down = down.iter().map(|id| Down { node: (*id).to_owned(), seconds: Some(180) });
    node(name, Report { down: down.collect(), ..Report::default() })
}

fn health(heard: &[SurveyedNode]) -> Health {
    Health::of(heard, &Clock::new(NOW, TimeZone::UTC))
}

fn texts(heard: &[SurveyedNode]) -> Vec<String> {
    health(heard).troubles.into_iter().map(|it| it.text).collect()
}

/// A channel with 2,471 messages that have waited for a while, and busy consumers.
fn late() -> Queue {
    let topic = "t".to_owned();
    let channel = "c".to_owned();
    Queue { topic, channel, waiting: 2_471, lag: 9, consumers: 1, in_flight: 1, ..Queue::default() }
}

fn with(name: &str, queue: Queue) -> SurveyedNode {
    node(name, Report { queues: vec![queue], ..Report::default() })
}

#[test]
fn each_trouble_of_a_queue_names_its_cause() {
    let failing = Some(Failing { attempts: 12, id: "ab".to_owned() });
    for (queue, text) in [
        (Queue { consumers: 0, ..late() }, "2,471 messages are waiting on a, where no consumer"),
        (Queue { in_flight: 0, standstill: 5, ..late() }, "ready for messages (RDY 0)"),
        (Queue { standstill: 61, ..late() }, "have finished none for 1 min 1 s"),
        (
            Queue { growth: 40.0, rate_out: 12.0, ..late() },
            "grows by 40 messages per second. Consumers finish 12 messages",
        ),
        (Queue { growth: -1.0, rate_out: 1.0, ..late() }, "1 message per second, and need 41 min"),
        (Queue { throttled: true, standstill: 61, ..late() }, "have finished none"),
        (Queue { suspects: 20, growth: 9.0, ..late() }, "20 messages are delivered one at a time"),
        (
            Queue { full: true, consumers: 0, ..late() },
            "refused, because the queue is at its limit",
        ),
        (Queue { overflow: 3.0, ..late() }, "drops 3 messages per second"),
        (
            Queue { expired: 20.0, rate_out: 5.0, ..late() },
            "message_ttl drops 20 messages per second",
        ),
        (Queue { polled: true, lag: 60, growth: 4.0, ..late() }, "grows by 4 messages per second"),
        (Queue { failing, ..late() }, "ab keeps failing on a, with 12 attempts"),
        (
            Queue { dead: 1_500, oldest: 86_400, ..late() },
            "1,500 dead letters. The oldest is from yesterday 08:00",
        ),
        (Queue { channel: String::new(), ..late() }, "the topic has no channel yet"),
    ] {
        let found = health(&[with("a", queue)]);
        assert!(!found.is_well && found.troubles[0].text.contains(text), "{text}: {found:?}");
    }
}

#[test]
fn a_throttled_channel_is_well_and_needs_as_long_as_its_slowest_node() {
    let growing = Queue { throttled: true, growth: 5.0, throttled_for: 50, ..late() };
    let rare = Queue { throttled: true, throttled_for: 9, in_flight: 0, standstill: 99, ..late() };
    let found = health(&[with("a", growing), with("b", rare)]);
    assert!(found.is_well, "{found:?}");
    assert!(
        found.troubles[0].text.contains("50 s at that rate, and their number is growing"),
        "{found:?}"
    );
}

#[test]
fn ordinary_work_is_no_trouble() {
    for queue in [
        Queue { consumers: 0, lag: 2, oldest: 3_600, ..late() },
        Queue { growth: -100.0, rate_out: 100.0, ..late() },
        Queue { growth: 4.0, rate_in: 100.0, ..late() },
        Queue { polled: true, in_flight: 0, standstill: 9, growth: 40.0, ..late() },
        Queue { working: true, standstill: 500, ..late() },
        Queue { waiting: 3, growth: 0.3, standstill: 30, ..late() },
        Queue { channel: "c#ephemeral".to_owned(), growth: 40.0, overflow: 1.0, ..late() },
    ] {
        assert_eq!(texts(&[with("a", queue.clone())]), [""; 0], "{queue:?}");
    }
    let paused = health(&[with("a", Queue { paused: true, consumers: 0, ..late() })]);
    assert!(paused.is_well);
    assert_eq!(
        paused.troubles[0].text,
        "t/c: The channel is paused. 2,471 messages are waiting on a."
    );
}

#[test]
fn consumers_at_other_nodes_do_not_hide_a_node_without_any() {
    let heard = [with("a", late()), with("b", Queue { consumers: 0, ..late() })];
    assert_eq!(
        texts(&heard),
        ["t/c: 2,471 messages are waiting on b, where no consumer is connected."]
    );
    let queues = heard.iter().filter_map(SurveyedNode::report).flat_map(|it| &it.queues);
    let rows = channel_rows(queues, &SortOrder::Default);
    assert_eq!((rows[0].queue.waiting, rows[0].trouble), (4_942, Some(Kind::NoConsumer)));
}

#[test]
fn messages_that_wait_after_a_restart_get_a_notice_and_no_alarm() {
    for (lag, kinds) in [(1, &[][..]), (40, &[Kind::AwaitsPoll])] {
        let mut queue = Queue { consumers: 0, lag, ..late() };
        queue.excuse_restart();
        let health = health(&[with("a", queue)]);
        assert!(health.is_well);
        assert_eq!(Vec::from_iter(health.troubles.iter().map(|it| it.kind)), kinds);
    }
}

#[test]
fn a_channel_with_consumers_waits_for_their_next_poll_and_is_never_to_be_deleted() {
    let consumed = node("a", Report { consumed: vec!["t/c".to_owned()], ..Report::default() });
    let deserted = |lag| with("b", Queue { consumers: 0, lag, ..late() });
    let waits = health(&[consumed.clone(), deserted(70)]);
    assert!(waits.is_well && waits.troubles[0].advice.contains("lookupd_poll_interval"));
    let served = with("b", Queue { consumers: 0, legs: 1, lag: 100, ..late() });
    assert!(health(&[consumed.clone(), served]).troubles.is_empty());

    let without_channel = with("b", Queue { channel: String::new(), consumers: 0, ..late() });
    for heard in [
        [consumed.clone(), deserted(100)],
        [consumed, without_channel],
        [silent("a", true), deserted(100)],
    ] {
        let troubles = health(&heard).troubles;
        let trouble = troubles.iter().find(|it| it.topic == "t").expect("it is a trouble");
        assert!(trouble.may_be_consumed && !trouble.advice.contains("delete"), "{trouble:?}");
    }
    assert!(health(&[deserted(9)]).troubles[0].advice.contains("grapevine delete t/c"));
}

#[test]
fn a_consumer_need_not_be_ready_while_it_is_at_a_long_job_of_another_node() {
    let waits = with("a", Queue { in_flight: 0, standstill: 50, ..late() });
    let busy = |name: &str| node("b", Report { long_jobs: vec![name.into()], ..Report::default() });
    assert!(health(&[waits.clone(), busy("t/c")]).is_well);
    assert!(!health(&[waits, busy("t/other")]).is_well);
}

#[test]
fn a_dead_node_is_named_with_what_it_has_last_reported() {
    let mut heard = [missing("a", &["c"]), missing("b", &["c"]), silent("c", true)];
    for (one, (milliseconds, unfinished)) in heard.iter_mut().zip([(900, 9_000), (100, 5_108)]) {
        let backlog = Backlog { unfinished, only_here: unfinished - 7 };
        let Some(Ok(report)) = &mut one.answer else { panic!("a report") };
        report.neighbours.push(ReportedBacklog {
            node: "c".to_owned(),
            backlog,
            milliseconds,
            ..Default::default()
        });
    }
    let text = "c has been down since 07:57 UTC. According to its last report, 0 s ago, 5,101 \
        messages are stored only there, and cannot be delivered meanwhile. Its other 7 messages \
        have replicas on other nodes.";
    assert_eq!(texts(&heard), [text]);
    let shown = health(&heard).nodes[2].backlog.unwrap();
    assert_eq!(shown.unfinished, 5_101, "the other messages have failed over");
    assert_eq!(
        texts(&[missing("a", &[]), silent("b", false)]),
        ["b hangs or is unreachable (why). Its backlog is unknown."]
    );
}

#[test]
fn the_messages_of_a_dead_node_are_not_called_safe_while_another_node_is_missing() {
    let backlog = Backlog { unfinished: 4, only_here: 0 };
    let report = Report {
        down: vec![Down { node: "c".to_owned(), seconds: None }],
        absent: vec![Absent { node: "stopped".to_owned(), ..Absent::default() }],
        neighbours: vec![ReportedBacklog {
            node: "c".to_owned(),
            backlog,
            milliseconds: 1,
            ..Default::default()
        }],
        protection: Some(Protection::default()),
        ..Report::default()
    };
    let found = health(&[node("a", report), silent("c", true)]);
    assert!(found.troubles[0].text.ends_with("down too, so keep its disk."), "{found:?}");
    assert!(found.survives.ends_with("only on nodes that are not running."), "{found:?}");
    assert!(found.nodes[1].cost_of_forgetting().contains("The replicas of 4 messages may"));
}

#[test]
fn a_partition_is_reported_only_if_both_sides_answer() {
    let both = [missing("a", &["b"]), missing("b", &["a", "c"]), missing("c", &["b"])];
    let split = "A network partition has split the cluster into 2 groups since 07:57 UTC";
    assert_eq!(texts(&both), [format!("{split}: [a, c] and [b].")]);
    assert_eq!(health(&both).nodes[1].state, NodeState::CutOff);
    let one = [silent("a", false), missing("b", &["a", "c"]), silent("c", false)];
    let vanished = "2 nodes are down or unreachable: a and c. The first went silent at 07:57 UTC. \
        Several stopped answering at once, so check the network first. Their backlogs are unknown.";
    assert_eq!(texts(&one), [vanished]);
    assert!(!health(&one).is_partitioned());
    assert!(health(&one).troubles[0].advice.starts_with("A network partition would look"));
}

#[test]
fn a_clock_is_wrong_beside_the_other_nodes_not_beside_the_asker() {
    let wrong = |all: &[i64]| {
        let heard =
            all.iter().map(|&ahead| SurveyedNode { ahead, ..missing(&format!("n{ahead}"), &[]) });
        texts(&Vec::from_iter(heard))
    };
    assert_eq!([wrong(&[]), wrong(&[600]), wrong(&[600, 601])], [[""; 0]; 3]);
    assert!(wrong(&[0, 600, 601])[0].starts_with("The clock of n0 is 10 min 0 s behind"));
    assert!(wrong(&[0, 600])[0].starts_with("The clock of n600 is 10 min 0 s ahead"));
}

#[test]
fn a_node_cuts_its_list_in_the_order_that_is_asked_for() {
    let named = |channel: &str, waiting| Queue { channel: channel.to_owned(), waiting, ..late() };
    let all = [named("a", 1), Queue { consumers: 0, ..named("b", 2) }, named("cc", 3)];
    for (search, sort, first) in
        [("", "", "b"), ("", "name", "a"), ("", "waiting", "cc"), ("C t", "", "cc")]
    {
        let asked =
            Selection::List { search: search.to_owned(), sort: SortOrder::parse(sort), count: 1 };
        let query = grapevine_http::Query::parse(Some(&asked.query()[1..])).expect("a query");
        let mut queues = all.to_vec();
        Selection::of(&query).apply(&mut queues);
        assert_eq!((queues.len(), &*queues[0].channel), (1, first), "{search} {sort}");
    }
}

#[test]
fn a_node_that_names_a_bad_link_is_well_itself() {
    let says = |name, kind| {
        let troubles = vec![OwnTrouble { kind, text: "UDP".to_owned() }];
        node(name, Report { troubles, ..Report::default() })
    };
    let found = health(&[says("a", Kind::Link), says("b", Kind::Network)]);
    let states = Vec::from_iter(found.nodes.iter().map(|node| node.state));
    assert_eq!(states, [NodeState::Ok, NodeState::Unwell]);
    assert_eq!((found.is_well, found.troubles.len()), (false, 2));
}

#[test]
fn a_member_whose_ports_are_not_known_is_not_taken_for_a_lookup() {
    let unknown = SurveyedNode { answer: None, is_unknown: true, ..node("a", Report::default()) };
    assert_eq!(health(&[unknown]).nodes[0].state, NodeState::Unknown);
}

fn with_home(name: &str, home: HomeState) -> SurveyedNode {
    let homes = vec![HomeState { topic: "t".to_owned(), ..home }];
    node(name, Report { homes, ..Report::default() })
}

#[test]
fn a_wait_for_a_home_is_one_error_that_names_the_node_once_it_has_lasted() {
    let waits = |name, seconds, awaited: &str| {
        with_home(name, HomeState { seconds, awaited: vec![awaited.into()], ..Default::default() })
    };
    assert_eq!(texts(&[waits("a", 1, "c")]), [""; 0]);
    let found = health(&[waits("a", 2, "c"), waits("b", 3, "c"), waits("d", 1, "e")]);
    let [trouble] = &found.troubles[..] else { panic!("{found:?}") };
    assert_eq!((trouble.level, &*trouble.topic), (Level::Error, "t"));
    assert!(trouble.text.starts_with("t: Publishers or consumers have been waiting 3 s for c "));
    assert!(found.nodes.iter().all(|node| node.state == NodeState::Ok));
}

#[test]
fn a_missing_node_and_an_older_build_are_warnings() {
    let home = with_home("a", HomeState { missing: vec!["c".to_owned()], ..Default::default() });
    let older = |name| node(name, Report { older_builds: vec!["d".into()], ..Report::default() });
    let found = health(&[home, older("b"), older("e")]);
    let [missing, older] = &found.troubles[..] else { panic!("{found:?}") };
    assert!(missing.text.starts_with("t: The topic is being delivered without c."));
    assert!(older.text.starts_with("d: The build is older"));
    assert!(!found.is_well && [missing.level, older.level] == [Level::Warning; 2]);
}

/// A node that knows of a stop of `c`, which had 5,000 messages.
fn recipient(name: &str, epoch: u64, stage: StopStage, seconds: u64) -> SurveyedNode {
    let stop = Stop { node: "c".into(), name: "c".into(), epoch, stage, seconds, only_here: 5_000 };
    node(name, Report { stops: vec![stop], ..Report::default() })
}

#[test]
fn a_stopped_node_with_messages_is_an_error_once_it_is_no_restart() {
    let restart = health(&[recipient("a", 1, StopStage::Ended, 29)]);
    assert!(restart.is_well && restart.troubles[0].messages == 5_000);
    let stopped = recipient("a", 1, StopStage::Ended, 180);
    let text = "c has been stopped since 07:57 UTC. It has 5,000 messages that no other node has.";
    let found = health(&[stopped.clone(), recipient("b", 0, StopStage::Settled, 999)]);
    assert_eq!((found.troubles[0].level, &*found.troubles[0].text), (Level::Error, text));
    assert_eq!(texts(&[stopped.clone(), recipient("b", 1, StopStage::Settled, 1)]), [""; 0]);
    assert_eq!(texts(&[stopped, missing("c", &[])]), [""; 0]);
}

#[test]
fn only_a_node_that_has_just_closed_its_ports_need_not_answer() {
    let is_well =
        |stage, seconds| health(&[recipient("a", 1, stage, seconds), silent("c", true)]).is_well;
    assert!(is_well(StopStage::Closing, 1));
    assert!(!is_well(StopStage::Closing, 30));
    assert!(!is_well(StopStage::Draining, 1) && !is_well(StopStage::Settled, 1));
}

#[test]
fn nodes_are_named_whose_factor_for_a_common_topic_is_lower() {
    let with_factor = |name: &str, usual, topics: &[&str]| {
        let replicas = ReplicationFactors { usual, topics: [("same".to_owned(), 3)].into() };
        let topics = topics.iter().map(|&it| it.to_owned()).collect();
        let row = NodeRow::new(name.to_owned(), Default::default(), topics);
        SurveyedNode { row, ..node(name, Report { replicas, ..Report::default() }) }
    };
    let heard = [
        with_factor("a", Some(2), &["same", "t", "u"]),
        with_factor("b", Some(1), &["same", "t", "u"]),
        with_factor("other topics", Some(1), &["v"]),
        with_factor("stock nsqd", None, &["t"]),
    ];
    let text = "b: Messages of 2 topics (t and u) get only 1 replica there, but 2 replicas on \
        other nodes.";
    assert_eq!(texts(&heard), [text]);
}

#[test]
fn the_manual_explains_every_kind() {
    let page = include_str!("../../../docs/troubleshooting.md");
    let unexplained = Kind::ALL.iter().filter(|it| !page.contains(&format!("`{}`", it.name())));
    assert_eq!(Vec::from_iter(unexplained), [&Kind::Other; 0]);
}

#[test]
fn a_node_that_keeps_the_asker_out_is_not_said_to_hang() {
    let reason = "received fatal alert: CertificateUnknown".to_owned();
    let answer = Some(Err(NoReport { reason, is_reached: false }));
    let found = health(&[missing("a", &[]), SurveyedNode { answer, ..missing("b", &[]) }]);
    let Trouble { text, advice, .. } = &found.troubles[0];
    assert_eq!(
        text,
        "b is running, but cannot be queried (received fatal alert: CertificateUnknown)."
    );
    assert!(advice.contains("clientAuth"), "{advice}");
    let withheld = "the server asks for a secret, but only members of the cluster get one";
    assert_eq!(Denial::of(withheld), Some(Denial::NoMember));
}

#[test]
fn advice_has_the_real_names_and_each_kind_has_its_own() {
    let blocking = vec![Blocking { id: "0a1b".to_owned(), ..Blocking::default() }];
    let found = health(&[with("a", Queue { blocking, ..late() })]);
    assert!(found.troubles[0].advice.contains("`grapevine dead make -id 0a1b t/c`"), "{found:?}");
    let mut known = Kind::ALL.iter().filter(|kind| **kind != Kind::Other);
    assert!(known.all(|kind| kind.advice() != Kind::Other.advice()));
}

#[test]
fn a_stopped_node_without_messages_is_reported_while_it_is_expected_back() {
    let after_stop = |seconds, is_expected: bool| {
        let name = "c:4151".to_owned();
        let stage = StopStage::Ended;
        let stop = Stop { node: "c".to_owned(), name, stage, seconds, ..Stop::default() };
        let absent = Absent { node: stop.node.clone(), name: stop.name.clone() };
        let absent = Vec::from_iter(is_expected.then_some(absent));
        health(&[node("a", Report { stops: vec![stop], absent, ..Report::default() })])
    };

    let overdue = after_stop(180, true);
    assert!(!overdue.is_well);
    assert!(overdue.troubles[0].text.starts_with("c:4151 has been stopped since 07:57"));
    assert!(overdue.troubles[0].advice.contains("members forget c:4151"));

    assert!(after_stop(RESTART_SECONDS_MAX - 1, true).is_well, "a restart");
    assert!(after_stop(180, false).is_well, "a node that was drained or replaced");
}

#[test]
fn on_one_side_of_a_partition_all_advice_is_about_the_network() {
    let mut here = missing("b", &["a", "c"]);
    let Some(Ok(report)) = &mut here.answer else { panic!("a report") };
    report.troubles.push(OwnTrouble { kind: Kind::TooFewNodes, text: "too few".to_owned() });
    report.queues.push(Queue { consumers: 0, ..late() });
    let found = health(&[silent("a", false), here.clone(), silent("c", false)]);
    assert_eq!((found.troubles.len(), Problem::all_of(&found.troubles).len()), (3, 1));
    for Trouble { advice, .. } in found.troubles {
        assert!(advice.contains("still running, repair the network and do nothing"), "{advice}");
    }

    // A firewall that rejects connections cannot be told from nodes that have ended.
    for trouble in &health(&[silent("a", true), here, silent("c", true)]).troubles[..2] {
        assert!(trouble.advice.contains("still running, repair the network"), "{trouble:?}");
    }
}
