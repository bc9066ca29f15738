//! Commands and pages admit it when their view of the cluster is partial.

use serde_json::{Value, json};

use crate::support::{TestCluster, command_of, eventually, eventually_ok, get, post, run_to_exit};

fn run(address: &str, words: &str) -> (Option<i32>, String) {
    let mut command = command_of(env!("CARGO_BIN_EXE_grapevine"));
    command.args(words.split(' ')).arg(format!("-nsqd-http-address={address}"));
    let outcome = run_to_exit(command);
    (outcome.code, outcome.stdout + &outcome.stderr)
}

/// Waits until a command ends with `code`, and says all `texts`.
#[track_caller]
fn says(address: &str, words: &str, code: i32, texts: &[&str]) {
    eventually_ok(words, || {
        let said = run(address, words);
        let is_right = said.0 == Some(code) && texts.iter().all(|text| said.1.contains(text));
        if is_right { Ok(()) } else { Err(format!("{said:?} lacks one of {texts:?}")) }
    });
}

/// Three nodes and their addresses. The last one has `t/c` with two messages.
fn cluster(flags: &[&str]) -> (TestCluster, [String; 3]) {
    let cluster = TestCluster::start(&[&["-nodes=3"], flags].concat());
    let nodes = [0, 1, 2].map(|node| cluster.address(node, "http"));
    says(&nodes[2], "create t/c", 0, &[]);
    eventually("it stores", || {
        post(&nodes[2], "/mpub?topic=t", b"a\nb").expect("an answer").status == 200
    });
    says(&nodes[0], "status -wait", 0, &[]);
    (cluster, nodes)
}

fn wait_for_header(cluster: &TestCluster, node: usize, count: &str) {
    for service in ["http", "lookup_http", "gateway_http"] {
        eventually("the header counts the unreachable members", || {
            let answer =
                get(&cluster.address(node, service), "/lookup?topic=unknown").expect("an answer");
            answer.header("x-nsq-unreachable-members") == Some(count)
        });
    }
}

#[test]
fn each_command_names_the_other_side_of_a_partition() {
    let (cluster, [first, _, last]) = cluster(&[]);
    wait_for_header(&cluster, 0, "0");
    cluster.run("partition n1,n2 n3");
    wait_for_header(&cluster, 0, "1");
    wait_for_header(&cluster, 2, "2");

    says(&first, "lookup t", 0, &["1 node has t", "differently", "is unreachable from there"]);
    let found: Value = serde_json::from_str(&run(&first, "lookup -json t").1).unwrap();
    let own = found["answers"].as_array().unwrap().iter().find(|it| it["node"] == first).unwrap();
    assert_eq!((&own["producers"], &own["unreachable"]), (&json!([]), &json!([last])));

    let named = [&*last, "cut off by a network partition"];
    for words in ["topics", "members", "policy get", "key status", "pause t", "empty -dry-run t"] {
        says(&first, words, 0, &named);
    }
    for words in ["delete t", "empty t/c", "pause unknown", "peek t", "dead list t/c", "backup"] {
        says(&first, words, 1, &named);
    }
    says(&first, &format!("members forget -yes {last}"), 1, &["repair the network"]);

    cluster.run("heal");
    wait_for_header(&cluster, 0, "0");
    assert!(!run(&first, "lookup t").1.contains("differently"));
}

#[test]
fn dead_letters_that_are_dropped_in_a_partition_do_not_come_back() {
    let cluster = TestCluster::start(&["-nodes=2", "-safety=machine"]);
    let nodes = [0, 1].map(|node| cluster.address(node, "http"));
    let depth = |node: &String| {
        let stats = get(node, "/stats?format=json&topic=t.c.dead").unwrap().json();
        stats["topics"][0]["depth"].as_u64().unwrap_or(0)
    };
    for node in &nodes {
        eventually("it stores", || post(node, "/pub?topic=t.c.dead", b"a").unwrap().status == 200);
    }
    let all: u64 = nodes.iter().map(depth).sum();
    cluster.run("partition n1 n2");
    eventually("both sides have all letters", || nodes.iter().all(|node| depth(node) == all));

    assert_eq!(post(&nodes[0], "/topic/empty?topic=t.c.dead", b"").unwrap().status, 200);
    cluster.run("heal");
    eventually("they are gone", || nodes.iter().all(|node| depth(node) == 0));
}

#[test]
fn a_stopped_node_is_named_until_it_is_forgotten() {
    for flags in [&[][..], &["-safety=machine"]] {
        let (cluster, [first, _, last]) = cluster(flags);
        cluster.run("stop n3");
        wait_for_header(&cluster, 0, "1");
        for words in ["topics", "members", "pause t/c", "delete -dry-run t"] {
            says(&first, words, 0, &[&last, "is stopped"]);
        }
        for words in ["lookup unknown", "backup", "delete t"] {
            says(&first, words, 1, &[&last, "stopped"]);
        }
        assert!(run(&first, "status").1.contains("These counts leave out"));
        for path in ["/admin/topics/t", "/admin/lookup", "/admin/nodes", "/admin/api/topics"] {
            eventually(path, || get(&first, path).unwrap().text().contains("is stopped"));
        }
        if flags.is_empty() {
            let stats = get(&cluster.address(0, "gateway_http"), "/stats?format=json").unwrap();
            assert_eq!(stats.json()["missing_nodes"][0]["node"], last);
        }
        says(&first, &format!("members forget -yes {last}"), 0, &[]);
        wait_for_header(&cluster, 0, "0");
        assert!(!run(&first, "topics").1.contains("leaves out"));
    }
}

#[test]
fn the_messages_of_a_tombstoned_node_are_counted() {
    let (cluster, [first, _, last]) = cluster(&[]);
    let path = format!("/topic/tombstone?topic=t&node={last}");
    post(&cluster.address(0, "lookup_http"), &path, b"").unwrap();
    says(&first, "lookup t", 1, &[&last, "tombstoned"]);
    says(&first, "delete t", 1, &["this drops 2 unfinished messages"]);
    assert!(get(&first, "/admin/topics/t").unwrap().text().contains("tombstoned for this topic"));
}

#[test]
fn commands_for_the_cluster_refuse_a_gateway() {
    let cluster = TestCluster::start(&["-nodes=1"]);
    let gateway = cluster.address(0, "gateway_http");
    says(&gateway, "pub t body", 0, &["published"]);
    let commands = "status,status -wait,lookup t,topics,members,create t,delete -dry-run t,pause t,\
                    peek t,dead list t/c,policy get,drain n1,backup,key status";
    for words in commands.split(',') {
        says(&gateway, words, 1, &["a gateway shows no messages or nodes"]);
    }
}
