use std::sync::Arc;

use grapevine_protocol::ChannelName;

use super::*;

const ME: NodeId = NodeId(1);
const OTHER: NodeId = NodeId(2);

fn queue(name: &str) -> Queue {
    let (topic, channel) = name.split_once('/').map_or((name, None), |(t, c)| (t, Some(c)));
    Queue::new(TopicName::new(topic).unwrap(), channel.map(|it| ChannelName::new(it).unwrap()))
}

/// Makes a request at a node whose clock stands at 5.
fn request(table: &mut ClusterSettings, node: NodeId, name: &str, aspect: Aspect, value: Value) {
    let subject = queue(name).subject(aspect);
    let entry = table.new_entry(&subject, value, node, 5);
    assert!(table.merge(&subject, &entry));
}

/// Takes the entries of a section, and returns how many were new.
fn read(table: &mut ClusterSettings, section: Section, bytes: &[u8]) -> usize {
    let entries = section.decode(bytes).into_iter().flatten();
    entries.filter(|(subject, entry)| table.merge(subject, entry)).count()
}

fn learn(table: &mut ClusterSettings, from: &ClusterSettings) -> usize {
    Section::ALL.into_iter().map(|section| read(table, section, &section.encode(from))).sum()
}

fn copy(table: &ClusterSettings) -> ClusterSettings {
    let mut copy = ClusterSettings::default();
    learn(&mut copy, table);
    copy
}

/// Whether `t/c` is paused: if it is new, at this node, and with a home.
fn pauses(table: &ClusterSettings) -> [Option<bool>; 3] {
    [PauseScope::Cluster, PauseScope::Node(ME), PauseScope::AnyNode]
        .map(|scope| table.is_paused(&queue("t/c"), scope))
}

#[test]
fn a_request_wins_against_all_that_its_node_knows_of_the_topic_whatever_its_clock_says() {
    let mut ahead = ClusterSettings::default();
    read(&mut ahead, Section::Changes, b"t +topic 9000 2 deleted=9000");
    let mut behind = copy(&ahead);
    request(&mut behind, ME, "t/c", Aspect::Pause, Value::Paused);
    assert_eq!(learn(&mut behind, &ahead), 0);
    assert_eq!(learn(&mut ahead, &behind), 1);
    assert_eq!(pauses(&ahead), [Some(true); 3]);
}

#[test]
fn a_request_at_one_node_counts_there_and_for_a_home() {
    let mut table = ClusterSettings::default();
    assert_eq!(pauses(&table), [None; 3]);
    request(&mut table, OTHER, "t/c", Aspect::NodePause, Value::Paused);
    assert_eq!(pauses(&table), [None, None, Some(true)]);
    request(&mut table, OTHER, "t/c", Aspect::Pause, Value::Resumed);
    assert_eq!(pauses(&table), [Some(false); 3]);
    request(&mut table, OTHER, "t/c", Aspect::NodePause, Value::Paused);
    assert_eq!(pauses(&table), [Some(false), Some(false), Some(true)]);
    request(&mut table, ME, "t/c", Aspect::NodePause, Value::Paused);
    assert_eq!(pauses(&table), [Some(false), Some(true), Some(true)]);
    request(&mut table, OTHER, "t", Aspect::NodeDeletion, Value::Deleted);
    assert_eq!(pauses(&table), [Some(false), Some(true), Some(false)]);
}

#[test]
fn a_release_ends_its_own_pause_and_no_later_request() {
    let mut paused = ClusterSettings::default();
    request(&mut paused, ME, "t/c", Aspect::Pause, Value::Paused);
    let mut released = copy(&paused);
    for (subject, entry) in paused.releases(&queue("t")) {
        released.merge(&subject, &entry);
    }
    assert_eq!(pauses(&released), [None; 3]);
    request(&mut paused, ME, "t/c", Aspect::Pause, Value::Paused);
    assert_eq!(learn(&mut paused, &released), 0);
}

#[test]
fn a_deletion_ends_what_came_before_and_a_creation_ends_the_deletion() {
    let mut table = ClusterSettings::default();
    let is_deleted = |table: &ClusterSettings| {
        ["t", "t/c", "t/d", "t2/c"].map(|name| table.is_deleted(&queue(name)))
    };
    request(&mut table, ME, "t/c", Aspect::Creation, Value::Created);
    request(&mut table, ME, "t/c", Aspect::Pause, Value::Paused);
    assert!(table.is_created(&queue("t/c")));
    request(&mut table, ME, "t", Aspect::Deletion, Value::DropsBefore(5));
    assert_eq!(is_deleted(&table), [true, true, true, false]);
    assert_eq!(pauses(&table), [None; 3]);
    assert!(!table.is_created(&queue("t/c")));
    assert_eq!(table.cleared_at(queue("t").topic()), 5, "its time was raised, but not this one");
    request(&mut table, OTHER, "t/d", Aspect::Recreation, Value::Recreated);
    assert_eq!(is_deleted(&table), [false, true, false, false]);
    assert!(!table.is_created(&queue("t/d")));
}

#[test]
fn a_full_table_forgets_what_is_not_in_force_and_refuses_it_afterwards() {
    let mut table = ClusterSettings::default();
    let lines = String::from_iter((1..SETTINGS_MAX).map(|it| format!("t{it} c 1 a1 paused\n")));
    read(&mut table, Section::Pauses, lines.as_bytes());
    assert_eq!(read(&mut table, Section::Changes, b"t c 7 a1 emptied=7"), 1);
    assert_eq!(read(&mut table, Section::Factors, b"t 1 a1 2"), 1);
    assert_eq!(table.get(&queue("t/c").subject(Aspect::Emptying)), None);
    assert_eq!(read(&mut table, Section::Changes, b"t c 7 a1 emptied=7"), 0, "or it would circle");
    assert!(!table.has_room_for(&queue("u").subject(Aspect::Pause)));
    assert!(table.has_room_for(&queue("t1/c").subject(Aspect::Pause)));
}

#[test]
fn each_section_is_written_as_it_is_read() {
    let node = "00000000000000a1";
    for (section, text) in [
        (Section::Pauses, "t +pause 1 N paused\nt c 2 N released\nt d 3 N resumed\n"),
        (Section::Factors, "t 17 N 3\nu 18 N 0\n"),
        (Section::NodeRequests, "t +pause 1 N true\nt +deletion 2 N true\nt c 3 N false\n"),
        (Section::Changes, "t +topic 1 N recreated\nt +topic 2 N deleted=1\nt c 3 N created\n"),
        (Section::Changes, "t c 1 N released\nt c 3 N emptied=2\n"),
    ] {
        let text = text.replace('N', node);
        let mut table = ClusterSettings::default();
        assert_eq!(read(&mut table, section, text.as_bytes()), text.lines().count());
        assert_eq!(String::from_utf8(section.encode(&table)).unwrap(), text);
    }
}

#[test]
fn policies_are_read_whole_or_not_at_all() {
    let mut table = ClusterSettings::default();
    assert_eq!(Section::Policies.decode(&Section::Policies.encode(&table)), []);
    let text = Arc::new(PolicyText::new("# none\n".into(), &"\u{e9}".repeat(200)));
    let entry = table.new_entry(&Subject::Policies, Value::Policies(text), ME, 7);
    table.merge(&Subject::Policies, &entry);
    assert_eq!(copy(&table).get(&Subject::Policies), Some(&entry));
    let bytes = Section::Policies.encode(&table);
    for length in 0..20 {
        assert_eq!(Section::Policies.decode(&bytes[..length]), [None], "cut at {length}");
    }
}

#[test]
fn a_line_that_no_node_has_written_is_skipped() {
    let lines = "\nt\nt c 1 a1\nt c 1 a1 other\nt +other 1 a1 true\nt/ c 1 a1 paused\nt 1 a1 8\n\
                 t c 1 a1 deleted=\nt c 1 a1 true 1\nt +deletion 1 a1 paused";
    for section in [Section::Pauses, Section::Factors, Section::NodeRequests, Section::Changes] {
        assert_eq!(section.decode(lines.as_bytes()), vec![None; 10], "{section:?}");
    }
}

/// Runs a comparison of two tables, and lets each take what it gets. Returns the bytes of all
/// messages.
fn compare(tables: [&mut ClusterSettings; 2]) -> usize {
    let mut sides = [Comparison::default(), Comparison::default()];
    let mut bytes = 0;
    loop {
        let [a, b] = [0, 1].map(|side| sides[side].message(tables[side]));
        bytes += a.len() + b.len();
        let [first, second] = sides;
        match [first.receive(&a, &b).unwrap(), second.receive(&b, &a).unwrap()] {
            [Compared::Equal, Compared::Equal] => return bytes,
            [Compared::Next(first), Compared::Next(second)] => sides = [first, second],
            [Compared::Differs(first), Compared::Differs(second)] => {
                for (table, theirs) in tables.into_iter().zip([first, second]) {
                    for (subject, entry) in table.without_dropped(theirs.entries) {
                        table.merge(&subject, &entry);
                    }
                    table.raise_horizon(theirs.horizon);
                }
                return bytes;
            }
            steps => panic!("the two sides disagree: {steps:?}"),
        }
    }
}

fn table_of(lines: &str) -> ClusterSettings {
    let mut table = ClusterSettings::default();
    for (subject, entry) in decode_changes(lines).into_iter().map(Option::unwrap) {
        table.merge(&subject, &entry);
    }
    table
}

fn lines_of(table: &ClusterSettings) -> String {
    encode_changes(table.iter()).replace("00000000000000a1", "a1")
}

#[test]
fn a_comparison_costs_what_differs_and_not_what_the_tables_have() {
    let lines = (1..SETTINGS_MAX - 2).map(|it| format!("changes t{it} +topic 1 a1 deleted=1\n"));
    let lines = String::from_iter(lines);
    let mut one = table_of(&lines);
    let mut other = table_of(&lines);
    assert!(compare([&mut one, &mut other]) < 1_100);

    request(&mut one, ME, "orders/billing", Aspect::Pause, Value::Paused);
    let text = Arc::new(PolicyText::new("# none\n".into(), "here"));
    let policies = other.new_entry(&Subject::Policies, Value::Policies(text), OTHER, 7);
    other.merge(&Subject::Policies, &policies);
    assert!(compare([&mut one, &mut other]) < 6_000);
    assert!(one.iter().eq(other.iter()) && one.len() == SETTINGS_MAX - 1);
    assert!(compare([&mut one, &mut other]) < 1_100, "the hashes have followed the changes");

    let mut new = ClusterSettings::default();
    compare([&mut one, &mut new]);
    assert!(one.iter().eq(new.iter()));
}

#[test]
fn a_message_that_does_not_fit_its_step_is_refused() {
    let table = table_of("pauses t c 1 a1 paused");
    let own = Comparison::default().message(&table);
    assert!(Comparison::default().receive(&own, &own[1..]).is_err());
    let Ok(Compared::Next(leaves)) = Comparison::default().receive(&own, &vec![0; own.len()])
    else {
        panic!("one branch differs");
    };
    let own = leaves.message(&table);
    let Ok(Compared::Next(entries)) = leaves.receive(&own, &vec![0; own.len()]) else {
        panic!("one leaf differs");
    };
    for theirs in [&[0; 15][..], &[0xff; 16]] {
        assert!(entries.clone().receive(&[], theirs).is_err());
    }
}

const A_YEAR: &str = "changes gone +topic 3 a1 deleted=3\n\
                      changes gone c 1 a1 created\n\
                      factors gone 2 a1 3\n\
                      factors kept 1 a1 3\n\
                      changes kept +topic 2 a1 deleted=2\n\
                      changes kept +topic 3 a1 recreated\n\
                      changes kept c 4 a1 created\n\
                      changes kept c 5 a1 emptied=5\n\
                      pauses kept c 6 a1 paused\n\
                      nodes resumed c 1 a1 true\n\
                      pauses resumed c 2 a1 resumed\n\
                      changes young +topic 100 a1 deleted=100\n";

#[test]
fn the_horizon_drops_what_has_ended_and_keeps_what_is_in_force() {
    let mut table = table_of(A_YEAR);
    assert_eq!(table.horizon_for(1), None);
    assert_eq!(table.horizon_for(u64::MAX), Some(101), "no clock moves it past the entries");
    assert!(table.raise_horizon(table.horizon_for(50).unwrap()));
    assert_eq!(
        lines_of(&table),
        "factors kept 1 a1 3\npauses kept c 6 a1 paused\nchanges kept c 4 a1 created\n\
         changes young +topic 100 a1 deleted=100\n"
    );
    let subject = queue("new").subject(Aspect::Deletion);
    let entry = table.new_entry(&subject, Value::DropsBefore(1), ME, 1);
    assert!(table.merge(&subject, &entry), "a clock that is behind the horizon loses no request");
    table.raise_horizon(50);
    for (subject, entry) in table.releases(&queue("kept")) {
        assert!(table.merge(&subject, &entry), "what is older than the horizon can still be ended");
    }
}

#[test]
fn dropped_entries_do_not_come_back_from_a_node_that_still_has_them() {
    let mut first = table_of(A_YEAR);
    let mut second = table_of(A_YEAR);
    first.raise_horizon(50);
    let expected = lines_of(&first);
    compare([&mut first, &mut second]);
    assert_eq!([lines_of(&first), lines_of(&second)], [expected.clone(), expected]);
    assert!(compare([&mut first, &mut second]) < 1_100);
}

#[test]
fn a_factor_ends_with_its_topic_but_not_with_a_channel() {
    let mut table = table_of(A_YEAR);
    let has_factor = |table: &ClusterSettings, name| table.factor(queue(name).topic()).is_some();
    for (subject, entry) in table.ends_of_orphaned_factors() {
        table.merge(&subject, &entry);
    }
    assert!(!has_factor(&table, "gone") && has_factor(&table, "kept"));
    for (deleted, is_left) in [("kept/c", true), ("kept", false)] {
        for (subject, entry) in table.releases(&queue(deleted)) {
            table.merge(&subject, &entry);
        }
        assert_eq!(has_factor(&table, "kept"), is_left, "{deleted}");
    }
}

#[test]
fn an_ended_deletion_drops_nothing_and_wins_against_no_later_request() {
    let mut table = ClusterSettings::default();
    request(&mut table, OTHER, "t", Aspect::Deletion, Value::DropsBefore(5));
    request(&mut table, ME, "t/c", Aspect::Pause, Value::Paused);
    let mut laggard = copy(&table);
    for (subject, entry) in table.ends_of_requests() {
        assert!(table.merge(&subject, &entry));
    }

    assert_eq!(learn(&mut laggard, &table), 1);
    assert!(laggard.is_deleted(&queue("t")));
    assert_eq!(laggard.channel_cleared_at(&queue("t/c")), 0);
    assert_eq!(pauses(&laggard), [Some(true); 3]);
}
