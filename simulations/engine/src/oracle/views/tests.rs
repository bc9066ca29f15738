//! Breaks each rule by hand, and checks that similar but allowed behaviour breaks none.

use grapevine_gossip::NodeId;
use grapevine_gossip::cluster::{Boot, ClusterEvent, ClusterTime};
use grapevine_gossip::config::Timings;
use grapevine_gossip::identity::Identity;
use grapevine_gossip::node_state::ProducerId;

use super::*;
use crate::plan::{Delay, DiskFate, Link, TimedFault};
use crate::world::producer;

fn at(seconds: f64) -> Moment {
    Moment((seconds * 1e9) as u64)
}

fn addr(node: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, node as u8], 4162))
}

fn id(node: usize) -> NodeId {
    NodeId(100 + node as u64)
}

fn identity(node: usize) -> Identity {
    Identity { addr: addr(node), node: id(node), epoch: 7, renew: 0 }
}

/// Three nodes; heals at 40 s.
fn plan(faults: Vec<Fault>) -> Plan {
    let timed = |fault| TimedFault {
        at: Duration::from_secs(10),
        lasts: Some(Duration::from_secs(10)),
        fault,
        group: 0,
        label: String::new(),
    };
    Plan {
        seeds: vec![0],
        topics: 1,
        faults: faults.into_iter().map(timed).collect(),
        heal_at: Some(Duration::from_secs(40)),
        end: Duration::from_secs(100),
        ..Plan::calm(3, 1)
    }
}

/// Views of three running nodes, and their cores, which do not know each other.
struct Stage {
    views: Views,
    clusters: Vec<Cluster>,
}

impl Stage {
    fn new(plan: &Plan) -> Self {
        let mut views = Views::new(plan);
        let clusters: Vec<Cluster> = (0..3).map(cluster).collect();
        for (node, cluster) in clusters.iter().enumerate() {
            views.started(node, cluster, at(1.0));
            views.handled(node, cluster, &[], at(1.0), Cause::Start).unwrap();
        }
        Self { views, clusters }
    }

    /// Three nodes that list each other and show each other's writes.
    fn agreed(plan: &Plan) -> Self {
        let mut stage = Self::new(plan);
        for viewer in 0..3 {
            for owner in (0..3).filter(|owner| *owner != viewer) {
                stage.up(viewer, owner, at(2.0)).unwrap();
                let own = stage.clusters[owner].catalogue().own().clone();
                let replica = replica(own);
                let owner = stage.views.table.owner(id(owner), at(2.0));
                stage.views.table.holds(viewer, owner, Some(&replica), at(2.0));
            }
        }
        stage.views.note_agreement(at(2.0));
        assert!(stage.views.table.is_current());
        stage
    }

    fn up(&mut self, viewer: usize, owner: usize, now: Moment) -> Result<(), Violation> {
        self.views.event(viewer, &ClusterEvent::MemberUp(identity(owner)), None, now)
    }

    fn down(&mut self, viewer: usize, owner: usize, now: Moment) -> Result<(), Violation> {
        self.views.event(viewer, &ClusterEvent::MemberDown(identity(owner)), None, now)
    }

    /// Checks the rules that limit how long something may stay wrong.
    fn check_all(&mut self, now: Moment) -> Result<(), Violation> {
        let table = &self.views.table;
        assert_eq!((table.is_agreed(), table.is_current()), counted(table));
        let late = self.views.measurements.overdue(now).next();
        if let Some((owner, age)) = late {
            return Err(self.views.slow_leave(0, owner, age));
        }
        let nodes = shown(&self.clusters);
        self.views.check_agreement(&nodes, now)?;
        self.views.check_overdue(&nodes, now)
    }
}

/// Running nodes with these cores.
fn shown(clusters: &[Cluster]) -> Vec<NodeView<'_>> {
    let view = |core| NodeView {
        cluster: Some(core),
        is_paused: false,
        addr: Cluster::membership(core).me().addr,
    };
    clusters.iter().map(view).collect()
}

fn replica(
    node_state: grapevine_gossip::node_state::NodeState,
) -> grapevine_gossip::catalogue::RemoteState {
    let mut replica = grapevine_gossip::catalogue::RemoteState::default();
    replica.activate(node_state.epoch);
    replica.node_state = node_state;
    replica
}

fn cluster(node: usize) -> Cluster {
    let boot = Boot {
        node: id(node),
        epoch: 7,
        addr: addr(node),
        seeds: 1,
        peers: vec![],
        cluster_name: "by hand".to_owned(),
        timings: Timings::default(),
        inactive_producer_timeout: Duration::from_secs(300),
        tombstone_lifetime: Duration::from_secs(45),
        seed: node as u64,
    };
    let mut cluster = Cluster::new(boot, ClusterTime::default());
    cluster.begin_audit();
    register(&mut cluster, node, "t000");
    cluster
}

fn register(cluster: &mut Cluster, node: usize, topic: &str) {
    cluster.local(ClusterTime::default(), |own| {
        own.set_producer_info(producer(node, 0));
        own.register(ProducerId::NSQD, topic, None);
    });
}

fn rule(result: Result<(), Violation>) -> String {
    result.err().map_or_else(|| "none".to_owned(), |broken| broken.rule)
}

fn partition() -> Fault {
    Fault::Partition(Partition::Split(vec![vec![0]]))
}

#[test]
fn nodes_that_never_meet_after_the_healing_disagree() {
    let mut stage = Stage::new(&plan(vec![partition()]));
    stage.views.fault(0, true, at(1.5));
    assert_eq!(rule(stage.check_all(at(39.0))), "none", "while they are cut off they may");
    stage.views.fault(0, false, at(40.0));
    stage.views.healed(at(40.0));
    assert_eq!(rule(stage.check_all(at(42.0))), "none");
    let broken = (42..80).map(|second| stage.check_all(at(f64::from(second)))).find(Result::is_err);
    assert!(["L1", "L3"].contains(&rule(broken.unwrap()).as_str()));
}

#[test]
fn agreement_is_known_at_the_very_moment() {
    let mut stage = Stage::agreed(&plan(vec![]));
    stage.views.healed(at(40.0));
    stage.down(0, 1, at(41.0)).unwrap_err();
    stage.views.table.lists(0, id(1), None, at(41.0));
    stage.views.note_agreement(at(41.0));
    assert_eq!(stage.views.members_agreed, None);
    stage.up(0, 1, at(43.25)).unwrap();
    assert_eq!(stage.views.members_agreed, Some(at(43.25)));
    assert_eq!(stage.views.lookups_agreed, Some(at(43.25)));
}

#[test]
fn a_start_that_nobody_notices_is_exile_and_one_that_some_notice_is_a_lost_member() {
    let mut stage = Stage::new(&plan(vec![]));
    assert_eq!(rule(stage.check_all(at(60.0))), "L3");
    let mut stage = Stage::agreed(&plan(vec![]));
    stage.views.table.lists(0, id(1), None, at(3.0));
    assert_eq!(rule(stage.check_all(at(4.0))), "none");
    assert_eq!(rule(stage.check_all(at(60.0))), "L2");
}

#[test]
fn a_node_that_is_gone_may_be_listed_for_a_while_and_no_longer() {
    let mut stage = Stage::agreed(&plan(vec![]));
    stage.views.ended(2, at(20.0), End::Crashed);
    assert_eq!(rule(stage.check_all(at(26.0))), "none");
    let broken = stage.check_all(at(50.0)).unwrap_err();
    assert_eq!((broken.rule.as_str(), broken.node), ("L2", Some(0)));
    assert!(broken.what.starts_with("peer=2 since=30"), "{}", broken.what);
}

#[test]
fn what_was_written_must_be_shown_soon() {
    let mut stage = Stage::agreed(&plan(vec![]));
    register(&mut stage.clusters[1], 1, "t001");
    stage.views.handled(1, &stage.clusters[1], &[], at(20.0), Cause::Local).unwrap();
    assert!(stage.views.table.is_agreed() && !stage.views.table.is_current());
    assert_eq!(rule(stage.check_all(at(21.0))), "none");
    let broken = stage.check_all(at(40.0)).unwrap_err();
    assert_eq!(broken.rule, "V2");
    assert!(broken.what.contains("owner=1"), "{}", broken.what);
}

#[test]
fn a_change_is_stale_until_the_last_node_has_it() {
    let mut stage = Stage::agreed(&plan(vec![]));
    register(&mut stage.clusters[1], 1, "t001");
    stage.views.handled(1, &stage.clusters[1], &[], at(20.0), Cause::Local).unwrap();
    for (viewer, now) in [(0, 20.1), (2, 20.3)] {
        assert!(stage.views.findings.is_empty());
        let remote = replica(stage.clusters[1].catalogue().own().clone());
        let owner = stage.views.table.owner(id(1), at(now));
        let step = stage.views.table.holds(viewer, owner, Some(&remote), at(now)).unwrap();
        stage.views.step(viewer, &step, &[], at(now)).unwrap();
    }
    let [change] = &stage.views.findings.take()[..] else { panic!("one change") };
    let staleness = change.view.ms();
    assert!((299.0..301.0).contains(&staleness), "{staleness}");
    assert!(stage.views.table.is_current());
}

#[test]
fn a_live_member_is_declared_dead_only_if_something_was_wrong() {
    let mut stage = Stage::agreed(&plan(vec![]));
    assert_eq!(rule(stage.down(0, 1, at(30.0))), "V5");
    let mut stage = Stage::agreed(&plan(vec![partition()]));
    stage.views.fault(0, true, at(10.0));
    assert_eq!(rule(stage.down(0, 1, at(16.0))), "none");
    let mut stage = Stage::agreed(&plan(vec![]));
    stage.views.ended(1, at(20.0), End::Crashed);
    assert_eq!(rule(stage.down(0, 1, at(30.0))), "none", "it is dead");
}

#[test]
fn a_fault_excuses_a_death_only_between_the_nodes_that_it_touches() {
    let link = |link| Fault::Link { from: vec![], to: vec![2], link };
    let far = Delay::Const(Duration::from_millis(300));
    for (fault, is_excuse) in [
        (Fault::Partition(Partition::Split(vec![vec![2]])), true),
        (Fault::Pause { node: 2 }, true),
        (link(Link { loss: 1.0, ..Link::LAN }), true),
        (link(Link { blocks_udp: true, ..Link::LAN }), false),
        (link(Link { delay: far, ..Link::LAN }), false),
    ] {
        let rule_at = |viewer, owner, second| {
            let mut stage = Stage::agreed(&plan(vec![fault.clone()]));
            stage.views.fault(0, true, at(10.0));
            if second > 20.0 {
                stage.views.fault(0, false, at(20.0));
            }
            rule(stage.down(viewer, owner, at(second)))
        };
        assert_eq!([rule_at(0, 1, 16.0), rule_at(0, 1, 20.1)], ["V5"; 2], "{fault:?}");
        for (viewer, owner, second) in [(0, 2, 16.0), (2, 0, 16.0), (0, 2, 21.0)] {
            assert_eq!(rule_at(viewer, owner, second) == "none", is_excuse, "{fault:?}");
        }
        assert_eq!(rule_at(0, 2, 30.0), "V5", "long after {fault:?}");
    }
}

#[test]
fn a_dead_node_must_go_from_the_views_although_a_fault_lasts_elsewhere() {
    let mut stage = Stage::agreed(&plan(vec![Fault::Pause { node: 2 }]));
    stage.views.fault(0, true, at(10.0));
    stage.views.ended(1, at(11.0), End::Crashed);
    assert_eq!(rule(stage.check_all(at(20.0))), "none");
    assert_eq!(rule(stage.check_all(at(39.0))), "L2");
}

#[test]
fn latency_stretches_the_times_of_rules_and_switches_none_off() {
    let near = plan(vec![]);
    let mut far = near.clone();
    far.link.delay = Delay::Const(Duration::from_millis(300));
    assert_eq!(rules_off(&far), [""; 0]);
    let stretch = TimeLimits::new(&far).content.div_duration_f64(TimeLimits::new(&near).content);
    assert!((3.0..3.4).contains(&stretch), "{stretch}");
}

#[test]
fn so_many_false_deaths_as_a_scenario_allows_for_are_counted_and_the_first_too_many_is_its_own() {
    let mut plan = plan(vec![]);
    plan.expect.false_down = Some(1);
    let mut stage = Stage::agreed(&plan);
    for (second, count) in [(30.0, 1), (31.0, 2)] {
        assert_eq!(rule(stage.down(0, 1, at(second))), "none");
        stage.up(0, 1, at(second + 0.5)).unwrap();
        let mut stats = Stats::default();
        stage.views.measured(at(second + 0.5), &mut stats);
        assert_eq!(stats.false_downs, count);
    }
    plan.expect.false_down = Some(0);
    assert_eq!(rule(Stage::agreed(&plan).down(0, 1, at(30.0))), "V5");
}

#[test]
fn on_links_that_are_bad_without_any_fault_rules_are_off_and_nothing_is_measured() {
    let mut stats = Stats::default();
    for (loss, is_watched) in [(0.05, true), (0.06, false)] {
        let mut plan = plan(vec![]);
        plan.link.loss = loss;
        assert_eq!(rules_off(&plan).is_empty(), is_watched);
        let mut stage = Stage::agreed(&plan);
        for second in [20.0, 21.0] {
            let mut nodes = shown(&stage.clusters);
            for node in nodes.iter_mut() {
                node.is_paused = true;
            }
            stage.views.check_time_limits(&nodes, at(second)).unwrap();
        }
        stage.views.measured(at(21.0), &mut stats);
        assert_eq!(stats.watched.contains("V5"), is_watched);
        assert_eq!(stats.watched.contains("V1"), is_watched);
        assert_eq!(rule(stage.down(0, 1, at(30.0))) == "V5", is_watched);
    }
}

#[test]
fn a_leave_message_reaches_everyone_at_once_or_is_too_slow() {
    let leaves = |last: f64| {
        let mut stage = Stage::agreed(&plan(vec![]));
        let leaver = &stage.clusters[2];
        stage.views.handled(2, leaver, &[], at(20.0), Cause::Leave).unwrap();
        stage.down(0, 2, at(20.1)).unwrap();
        let result = stage.down(1, 2, at(last));
        (rule(result), stage.views.measurements.gone_ms.len())
    };
    assert_eq!(leaves(20.2), ("none".to_owned(), 1));
    assert_eq!(leaves(20.9).0, "V7");
    let mut stage = Stage::agreed(&plan(vec![]));
    stage.views.handled(2, &stage.clusters[2], &[], at(20.0), Cause::Leave).unwrap();
    assert_eq!(rule(stage.check_all(at(21.0))), "V7");
}

#[test]
fn nodes_that_leave_together_need_not_hear_of_each_other() {
    let mut stage = Stage::agreed(&plan(vec![]));
    for node in 0..3 {
        stage.views.handled(node, &stage.clusters[node], &[], at(20.0), Cause::Leave).unwrap();
    }
    assert_eq!(rule(stage.check_all(at(21.0))), "none");
}

#[test]
fn a_node_that_has_left_does_not_come_back_in_the_same_incarnation() {
    let mut stage = Stage::agreed(&plan(vec![]));
    stage.views.handled(2, &stage.clusters[2], &[], at(20.0), Cause::Leave).unwrap();
    stage.down(0, 2, at(20.1)).unwrap();
    stage.views.event(0, &ClusterEvent::MemberLeft(id(2)), None, at(20.1)).unwrap();
    assert_eq!(rule(stage.up(1, 2, at(20.2))), "none", "this one has not heard of it");
    assert_eq!(rule(stage.up(0, 2, at(20.2))), "S6");
}

#[test]
fn a_node_that_stops_for_a_duplicate_id_that_never_was_is_exiled() {
    let mut stage = Stage::agreed(&plan(vec![]));
    let conflict = ClusterEvent::NodeIdConflict;
    assert_eq!(rule(stage.views.event(0, &conflict, None, at(20.0))), "L3");
    let clone = Fault::Crash { node: 0, restart: None, disk: DiskFate::CloneOf(1), moves: false };
    let mut stage = Stage::agreed(&plan(vec![clone]));
    assert_eq!(rule(stage.views.event(0, &conflict, None, at(20.0))), "none");
}

#[test]
fn datagrams_are_bounded_in_size_number_and_whom_they_go_to() {
    let sends = |bytes: usize, times: usize, to: SocketAddr| {
        let mut stage = Stage::agreed(&plan(vec![]));
        // Not a known kind of packet.
        let bytes = vec![9; bytes];
        let sent = |_| stage.views.sent(0, to, &bytes, false, None, at(20.0));
        rule((0..times).map(sent).find(Result::is_err).unwrap_or(Ok(())))
    };
    assert_eq!(sends(1232, 10, addr(1)), "none");
    assert_eq!(sends(1233, 1, addr(1)), "B1");
    assert_eq!(sends(100, 2000, addr(1)), "L4");
    let victim = SocketAddr::from(([203, 0, 113, 9], 4162));
    assert_eq!(sends(50, 1, victim), "B4");
    let mut stage = Stage::agreed(&plan(vec![]));
    stage.views.received(0, victim, 60);
    assert_eq!(rule(stage.views.sent(0, victim, &[0; 60], false, None, at(20.0))), "none");
    assert_eq!(rule(stage.views.sent(0, victim, &[0; 1], false, None, at(20.0))), "B4");
    let frame = vec![0; 64 * 1024 + 1];
    assert_eq!(rule(stage.views.sent(0, addr(1), &frame, true, None, at(20.0))), "B1");
}

#[test]
fn a_loop_that_feeds_itself_is_a_storm() {
    let mut stage = Stage::agreed(&plan(vec![]));
    let broken = (0..10_000)
        .find_map(|_| stage.views.traffic.handled(0, &stage.clusters[0], at(20.0)).err());
    assert_eq!(broken.unwrap().rule, "V8");
}

#[test]
fn an_idle_cluster_that_talks_too_much_breaks_a_rule() {
    for (bytes, expected) in [(890, "none"), (1_500, "B3")] {
        let mut stage = Stage::agreed(&plan(vec![]));
        stage.views.healed(at(40.0));
        let mut stats = Stats { bytes_by_second: vec![bytes; 60], ..Stats::default() };
        let nodes = shown(&stage.clusters);
        assert_eq!(rule(stage.views.finish(&nodes, at(60.0), &stats)), expected);
        stage.views.measured(at(60.0), &mut stats);
        assert!((stats.idle_bytes - f64::from(bytes)).abs() < 1.0);
    }
    let most = traffic::idle_bytes_max;
    assert_eq!([5, 10, 100, 1000].map(|nodes| most(nodes) as u64), [901, 901, 1126, 1689]);
}

#[test]
fn conditions_are_calm_while_links_are_as_on_a_lan() {
    let link = |loss: f64, dup: f64| Fault::Link {
        from: vec![],
        to: vec![],
        link: Link { loss, dup, ..Link::LAN },
    };
    for (fault, is_calm, is_clear) in [
        (link(0.0, 0.0), true, true),
        (link(0.05, 0.1), true, false),
        (link(0.06, 0.0), false, false),
        (partition(), false, false),
        (Fault::Leave { node: 0, restart: None }, true, true),
        (Fault::Clock { node: 0, wall_jump_ms: 5, rate: 1.0 }, true, true),
        (Fault::Clock { node: 0, wall_jump_ms: 0, rate: 3.0 }, false, false),
        (Fault::Pause { node: 0 }, false, false),
    ] {
        let mut conditions = Conditions::new(&plan(vec![fault.clone()]));
        conditions.fault(0, true, at(10.0));
        assert_eq!(conditions.calm_since().is_some(), is_calm, "{fault:?}");
        assert_eq!(conditions.is_clear(), is_clear, "{fault:?}");
        conditions.fault(0, false, at(20.0));
        let since = if is_calm { at(0.0) } else { at(20.0) };
        assert_eq!(conditions.calm_since(), Some(since), "{fault:?}");
    }
}

#[test]
fn a_datagram_counts_as_lost_if_it_is_overtaken_or_takes_an_eighth_of_a_suspicion() {
    let ms = Duration::from_millis;
    let line = Delay::Lognormal { median: ms(35), p99: ms(60) };
    let far = Delay::Lognormal { median: ms(40), p99: ms(400) };
    for (delay, reorder_by, probe_rtt, is_calm, is_clear) in [
        (Link::LAN.delay, 0, 200, true, true),
        (Link::LAN.delay, 90, 200, true, false),
        (Link::LAN.delay, 110, 200, false, false),
        (Link::LAN.delay, 110, 300, true, false),
        (Link::LAN.delay, 0, 1, true, false),
        (line, 0, 200, true, false),
        (line, 0, 60, true, false),
        (line, 0, 600, true, true),
        (far, 0, 200, true, false),
        (Delay::Const(ms(437)), 0, 200, true, false),
        (Delay::Const(ms(438)), 0, 200, false, false),
        (Delay::Uniform(ms(20), ms(450)), 0, 200, true, false),
        (Delay::Uniform(ms(20), ms(500)), 0, 200, false, false),
        (Delay::Pareto { min: ms(1), alpha: 1.0 }, 0, 200, true, false),
        (Delay::Pareto { min: ms(30), alpha: 1.0 }, 0, 200, false, false),
        (Delay::Bimodal { fast: ms(1), slow: ms(900), p_slow: 0.04 }, 0, 200, true, false),
        (Delay::Bimodal { fast: ms(1), slow: ms(900), p_slow: 0.06 }, 0, 200, false, false),
    ] {
        let reorder = if reorder_by > 0 { 0.06 } else { 0.0 };
        let mut plan = plan(vec![]);
        plan.link = Link { delay, reorder, reorder_by: ms(reorder_by), ..Link::LAN };
        plan.knobs.probe_rtt = Some(ms(probe_rtt));
        let conditions = Conditions::new(&plan);
        let is = (conditions.has_good_links(), conditions.is_clear());
        assert_eq!(is, (is_calm, is_clear), "{delay:?} {reorder_by} ms, probes {probe_rtt} ms");
    }
}

/// Whether all views agree and are current, counted from every cell.
fn counted(table: &Table) -> (bool, bool) {
    let judged: Vec<usize> = (0..table.viewers.len()).filter(|&at| table.is_judged(at)).collect();
    let mut agreed = !judged.is_empty();
    let mut current = true;
    for &at in &judged {
        for (index, owner) in table.owners.iter().enumerate() {
            let Some(cell) = table.cell(at, index) else { continue };
            match owner.standing {
                Standing::Member => {
                    agreed &= cell.epoch == Some(owner.epoch);
                    current &= cell.shown == owner.head;
                }
                Standing::Gone => agreed &= cell.epoch.is_none(),
                Standing::Any => {}
            }
        }
    }
    (agreed, agreed && current)
}
