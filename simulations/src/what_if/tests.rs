//! The answers of `what-if` follow the table in `docs/guarantees.md`.

use std::time::Duration;

use super::*;
use crate::plan::Durability;
use crate::results::Figures;

/// Five nodes, of which n4 and n5 are in zone b, with 500 messages a second.
fn cluster(replicas: usize, durability: Durability) -> Cluster {
    let node = |index: usize| Node {
        name: format!("n{}", index + 1),
        zone: if index < 3 { "a" } else { "b" }.to_owned(),
        durability,
        min_replicas: 1,
        is_wan: false,
        has_gateway: true,
    };
    Cluster {
        nodes: (0..5).map(node).collect(),
        topics: vec![topic("orders", replicas, 5)],
        policies: String::new(),
        settings: Settings {
            takeover_after: Duration::from_secs(10),
            repair_after: Duration::from_secs(300),
            replication_timeout: Duration::from_secs(1),
            drain_on_stop: Duration::ZERO,
            stop_wait: Duration::ZERO,
            mem_queue_size: 10_000,
        },
        notes: Vec::new(),
        left_out: None,
    }
}

fn topic(name: &str, replicas: usize, nodes: usize) -> Topic {
    Topic {
        name: name.to_owned(),
        count: 1,
        rate: 500.0,
        body_bytes: 100,
        channels: vec!["billing".to_owned()],
        backlog: vec![Backlog::default(); nodes],
        home: None,
        replicas: vec![replicas; nodes],
    }
}

fn rehearsal(cluster: &Cluster, name: &str) -> Rehearsal {
    let outages = Outage::all(cluster, Duration::from_secs(30));
    Rehearsal::new(cluster, outages.iter().find(|it| it.name() == name).expect(name)).unwrap()
}

fn play(cluster: &Cluster, name: &str) -> Played {
    let played = rehearsal(cluster, name).play(0);
    assert_eq!(played.outcome.violation, None, "{name}");
    played
}

fn figures(cluster: &Cluster, name: &str) -> Figures {
    let figures = play(cluster, name).results().unwrap().total;
    assert_eq!(figures.unfinished, 0, "{name}");
    figures
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn losses_are_those_that_the_guarantees_allow() {
    let outages = ["lose-node-n2", "lose-zone-a", "cut-zone-b", "power-cut", "rolling-restart"];
    for (replicas, durability, expected) in [
        (1, Durability::Memory, [true, true, false, true, false]),
        (1, Durability::Fsync, [true, true, false, false, false]),
        (2, Durability::Kernel, [false, false, false, true, false]),
        (2, Durability::Fsync, [false; 5]),
    ] {
        let cluster = cluster(replicas, durability);
        let loses = outages.map(|name| figures(&cluster, name).lost > 0);
        assert_eq!(loses, expected, "{replicas} {durability:?}");
    }
}

#[test]
fn a_backlog_is_lost_with_its_node_and_the_advice_is_tried() {
    let mut cluster = cluster(1, Durability::Kernel);
    cluster.topics[0].rate = 0.0;
    cluster.topics[0].backlog[1].messages = 12_400;
    let played = ["lose-node-n1", "lose-node-n2", "power-cut"].map(|name| play(&cluster, name));
    assert_eq!(played.each_ref().map(Played::lost), [0, 12_400, 0]);
    assert_eq!(
        advice(&cluster, &played)[0],
        "orders has one replica: 12,400 messages are lost with n2; \
         `safety = \"machine\"` loses none."
    );
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn a_backlog_is_only_as_safe_as_the_replicas_that_it_really_has() {
    let mut cluster = cluster(2, Durability::Kernel);
    cluster.topics[0].backlog[0] = Backlog { messages: 9_000, unreplicated: 5_000, in_one_zone: 7 };
    let played = ["lose-node-n1", "lose-node-n2", "lose-zone-a"].map(|name| play(&cluster, name));
    assert_eq!(played.each_ref().map(Played::lost), [5_000, 0, 5_007]);
    let advice = advice(&cluster, &played);
    assert!(advice[0].starts_with("The present backlog of orders lacks replicas at"), "{advice:?}");
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn publishers_wait_for_the_node_that_is_the_real_home() {
    let mut cluster = cluster(2, Durability::Kernel);
    cluster.policies = "[[policy]]\ntopic = \"orders\"\nonce = \"1h\"\n".to_owned();
    for home in 0..5 {
        cluster.topics[0].home = Some(home);
        let wait = |node: usize| {
            figures(&cluster, &format!("lose-node-n{}", node % 5 + 1)).publisher_wait_s
        };
        assert!(wait(home) > 3.0 && wait(home + 1) < 3.0, "{home}");
    }
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn messages_of_a_lost_node_do_not_wait_until_another_node_has_no_backlog() {
    let mut cluster = cluster(2, Durability::Kernel);
    cluster.topics[0].replicas[3..].fill(1);
    let wait = figures(&cluster, "lose-node-n1").message_wait_s;
    assert!(wait < 20.0, "{wait} s");
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn one_node_with_weaker_settings_is_found() {
    let mut cluster = cluster(2, Durability::Fsync);
    cluster.topics[0].replicas[2] = 1;
    cluster.nodes[2].durability = Durability::Kernel;
    let played = ["lose-node-n1", "lose-node-n3", "power-cut"].map(|name| play(&cluster, name));
    assert_eq!(played.each_ref().map(|it| it.lost() > 0), [false, true, true]);
    let advice = advice(&cluster, &played);
    assert!(advice[0].starts_with("orders has one replica at n3: "), "{advice:?}");
    assert!(
        advice[1].contains("synced at n3: ") && advice[1].ends_with("loses none."),
        "{advice:?}"
    );
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn a_cut_costs_duplicates_and_a_short_wait_and_a_lone_node_refuses_if_it_must() {
    let mut cluster = cluster(2, Durability::Kernel);
    let cut = play(&cluster, "cut-zone-b");
    let results = cut.results().unwrap();
    assert!(results.total.delivered_twice > 0 && results.total.refused == 0, "{results:?}");
    assert!((0.5..3.0).contains(&results.total.publisher_wait_s), "{results:?}");
    assert!(results.takeovers.iter().any(|it| it.is_failover), "{results:?}");
    cluster.nodes[3].zone = "a".to_owned();
    cluster.set_min_replicas(2);
    let alone = figures(&cluster, "cut-zone-b");
    assert!(alone.refused > 0 && alone.under_replicated == 0, "{alone:?}");
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn each_topic_follows_its_own_policies() {
    let mut cluster = cluster(2, Durability::Kernel);
    cluster.policies = "[[policy]]\ntopic = \"ord*\"\nonce = \"1h\"\n\
                        [[policy]]\ntopic = \"ord*\"\nchannel = \"*\"\nin_order = true\n\
                        [[policy]]\ntopic = \"logs\"\nmessage_ttl = \"2s\"\n"
        .to_owned();
    cluster.topics.push(topic("logs", 1, 5));
    let restart = play(&cluster, "rolling-restart");
    let [orders, logs] = [0, 1].map(|index| restart.results().unwrap().topics[index].figures);
    assert_eq!([orders.lost, orders.out_of_order, orders.dropped, logs.lost], [0; 4]);
    let cut = play(&cluster, "cut-zone-b");
    let [orders, logs] = [0, 1].map(|index| cut.results().unwrap().topics[index].figures);
    assert!(orders.publisher_wait_s > 2.0, "one side waits for a home: {orders:?}");
    assert!(logs.publisher_wait_s < 0.1, "{logs:?}");

    // Without gateways, messages wait long enough to expire: until their consumers' next poll.
    cluster.set_gateways(false);
    let cut = play(&cluster, "power-cut");
    let [orders, logs] = [0, 1].map(|index| cut.results().unwrap().topics[index].figures);
    assert_eq!(orders.dropped, 0);
    assert!(logs.dropped > 0, "{logs:?}");
}

#[test]
fn after_a_crash_no_message_waits_for_the_next_poll() {
    let mut cluster = cluster(1, Durability::Kernel);
    cluster.topics[0].rate = 5.0;
    cluster.set_gateways(false);
    let crash = figures(&cluster, "crash-n1");
    assert!(crash.message_wait_s < 2.0, "{crash:?}");
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn what_a_policy_drops_afterwards_hides_no_loss() {
    let mut cluster = cluster(1, Durability::Kernel);
    cluster.policies =
        "[[policy]]\ntopic = '*'\nmax_messages = 200\noverflow = 'drop_oldest'".to_owned();
    let cut = figures(&cluster, "power-cut");
    assert!(cut.lost > 0 && cut.dropped > 0, "{cut:?}");
    cluster.set_durability(Durability::Fsync);
    assert_eq!(figures(&cluster, "power-cut").lost, 0);
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn too_few_nodes_for_min_replicas_are_named_or_refused() {
    let mut cluster = cluster(3, Durability::Kernel);
    cluster.set_min_replicas(3);
    let advice = advice(&cluster, &[play(&cluster, "lose-zone-a")]);
    assert!(advice[0].starts_with("Publishers are refused for good when zone a"), "{advice:?}");
    cluster.change_replicas(|_| 6);
    cluster.set_min_replicas(6);
    assert!(reduce(cluster, &[]).unwrap_err().contains("every publish to orders is refused"));
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn a_large_cluster_keeps_its_zones_its_weakest_node_and_each_kind_of_topic() {
    let mut large = cluster(2, Durability::Kernel);
    large.nodes = (0..60)
        .map(|it| Node {
            name: format!("n{it}"),
            zone: format!("z{}", it / 20),
            ..large.nodes[0].clone()
        })
        .collect();
    large.topics = (0..500).map(|it| topic(&format!("t{it}"), 2, 60)).collect();
    large.topics[499].replicas[57] = 1;
    let small = reduce(large, &[33]).unwrap();
    assert_eq!(Vec::from_iter(small.zones().values().map(Vec::len)), [3, 3, 3]);
    assert_eq!(small.topics.iter().map(|it| it.count).sum::<u64>(), 500);
    assert_eq!((small.topics.len(), small.notes.len()), (6, 2), "{:?}", small.notes);
    assert!(figures(&small, "lose-node-n57").lost > 0);
    assert_eq!(figures(&small, "lose-node-n33").lost, 0);
}

#[test]
fn every_zone_is_simulated() {
    let in_zones = |zones: usize| {
        let mut large = cluster(2, Durability::Kernel);
        let node = |it| Node {
            name: format!("n{it}"),
            zone: format!("z{}", it % zones),
            ..large.nodes[0].clone()
        };
        large.nodes = (0..40).map(node).collect();
        large.topics = vec![topic("orders", 2, 40)];
        reduce(large, &[]).map(|small| small.zones().len())
    };
    assert_eq!(in_zones(12), Ok(12));
    assert!(in_zones(40).unwrap_err().contains("at most 32"));
}

#[test]
fn any_names_make_a_scenario_and_files_of_their_own() {
    let mut cluster = cluster(2, Durability::Kernel);
    for (node, name) in cluster.nodes.iter_mut().zip(["any", "a", "../x", "..:x", "\"\n]"]) {
        node.name = name.to_owned();
    }
    let outages = Outage::all(&cluster, Duration::from_secs(30));
    let names = Vec::from_iter(outages.iter().map(Outage::name));
    assert_eq!(names[2..4], ["lose-node-..-x", "lose-node-..-x_"]);
    for (node, name) in names[..5].iter().enumerate() {
        let faults = rehearsal(&cluster, name).plan.faults;
        assert_eq!(Vec::from_iter(faults.iter().map(|it| it.fault.node())), [Some(node)]);
    }
}

#[test]
fn a_guard_that_selects_no_outage_is_refused() {
    let mut cluster = cluster(2, Durability::Kernel);
    for node in &mut cluster.nodes {
        node.zone.clear();
    }
    let outages = Outage::all(&cluster, Duration::from_secs(30));
    let refusal = |word: &str| Selection::new("--survive", &[word.to_owned()], &outages).err();
    assert!(refusal("lose-zone").unwrap().contains("topology_zone"));
    assert!(refusal("lose-n2").unwrap().contains("lose-node-n2"));
    assert_eq!(refusal("lose-node"), None);
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn consumers_wait_for_their_next_lookup_after_a_power_cut_but_not_in_a_rolling_restart() {
    let mut cluster = cluster(2, Durability::Fsync);
    // So few nodes have all restarted before the next poll.
    cluster.nodes.truncate(3);
    cluster.topics = vec![topic("orders", 2, 3)];
    cluster.set_gateways(false);
    assert!(figures(&cluster, "rolling-restart").message_wait_s < 3.0);
    let advice = advice(&cluster, &[play(&cluster, "power-cut")]);
    assert!(advice.iter().any(|it| it.contains("`gateway = true`")), "{advice:?}");
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn advice_on_duplicates_names_a_setting_that_a_run_has_found_to_help() {
    let mut cluster = cluster(1, Durability::Kernel);
    assert_eq!(figures(&cluster, "rolling-restart").delivered_twice, 0, "gateways keep jobs");
    // Without them, a restart repeats the running jobs, unless the node waits for those.
    cluster.set_gateways(false);
    let advice = advice(&cluster, &[play(&cluster, "rolling-restart")]);
    let names_it = |it: &String| it.contains("delivered twice") && it.contains("`drain_on_stop");
    assert!(advice.iter().any(names_it), "{advice:?}");
}

/// Two nodes without zones, which both must have each message.
fn pair() -> Cluster {
    let mut cluster = cluster(2, Durability::Kernel);
    cluster.nodes.truncate(2);
    for node in &mut cluster.nodes {
        node.zone.clear();
        node.min_replicas = 2;
    }
    cluster.topics = vec![Topic { rate: 4.0, ..topic("orders", 2, 2) }];
    cluster
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn a_node_is_cut_off_also_in_a_cluster_without_zones() {
    let cut = figures(&pair(), "cut-node-n2");
    assert_eq!((cut.lost, cut.never_acknowledged), (0, 0));
    assert!(cut.publisher_wait_s > 25.0, "{cut:?}");
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn the_page_says_that_publishers_never_recover_and_leaves_gossip_out() {
    let rehearsal = rehearsal(&pair(), "lose-node-n2");
    let mut recording = crate::render::Recording::new(&rehearsal.plan);
    let outcome = execute(&rehearsal.plan, Some(&mut recording));
    let page = crate::render::html(&recording, &rehearsal.plan, &outcome);
    for part in ["<dd>for good</dd>", "for good</td>", "Publishers are refused for good"] {
        assert!(page.contains(part), "{part}");
    }
    for part in ["All rules held", "<h2>Gossip traffic", "How failure detection works"] {
        assert!(!page.contains(part), "{part}");
    }
}

#[test]
fn messages_wait_when_the_only_gateway_is_lost() {
    let mut cluster = cluster(2, Durability::Kernel);
    cluster.topics[0].rate = 10.0;
    cluster.set_gateways(false);
    cluster.nodes[0].has_gateway = true;
    let figures = rehearsal(&cluster, "lose-node-n1").play(0).results().unwrap().total;
    assert!(figures.lost == 0 && figures.unfinished > 0, "{figures:?}");
    assert!(figures.message_wait_s > 20.0, "{figures:?}");
}

#[test]
fn an_outage_shows_its_worst_run_and_shares_its_runs_only_with_nodes_that_are_alike() {
    let mut cluster = pair();
    cluster.set_gateways(true);
    let runs_of = |cluster: &Cluster| {
        let rehearsals = ["lose-node-n1", "lose-node-n2"].map(|name| rehearsal(cluster, name));
        let trials = seeds::trials(cluster, &rehearsals).into_iter();
        let mut played = rehearsals[0].play(0);
        Vec::from_iter(trials.map(|trial| {
            // Only one seed of each node loses messages.
            let lost = if trial.seed == 1 { 5 + trial.rehearsal as u64 } else { 0 };
            played.outcome.stats.results.as_mut().unwrap().total.lost = lost;
            let run = Played {
                outage: played.outage.clone(),
                seed: trial.seed,
                outcome: played.outcome.clone(),
            };
            (trial, run)
        }))
    };
    let lost =
        |cluster: &Cluster| [0, 1].map(|index| seeds::worst(index, &runs_of(cluster)).1.lost());
    assert_eq!(lost(&cluster), [6, 6]);
    cluster.nodes[0].durability = Durability::Memory;
    assert_eq!(lost(&cluster), [5, 6]);
}
