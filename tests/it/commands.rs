//! Commands for the whole cluster.

use std::time::Duration;

use crate::support::{
    Certificates, Cluster, Nsqd, assert_says, command, command_of, eventually, policy, request,
    run_to_exit, set_policy, tool,
};

/// Longest time until a change is on all nodes. Usually it takes a second or two.
const SPREAD_MAX: Duration = Duration::from_secs(30);

/// Two nodes, each with these messages in `t/c`.
fn two_with(messages: &[u8]) -> Cluster {
    let cluster = Cluster::of(2);
    for node in &cluster.nodes {
        node.create_channel("t", "c");
        node.post_ok("/mpub?topic=t", messages);
    }
    cluster.wait_for_lookup(SPREAD_MAX, "t", &[0], &[0, 1]);
    cluster
}

#[test]
fn pause_and_resume_reach_all_nodes() {
    let cluster = two_with(b"1\n2");
    let paused = || {
        Vec::from_iter(cluster.nodes.iter().map(|it| it.channel_stats("t", "c")["paused"] == true))
    };
    let (node, other) = (&cluster.nodes[0], cluster.nodes[1].http());
    assert_says(node, "pause -dry-run t c", 0, &format!("{other}: would be paused: 2 unfinished"));
    assert_eq!(paused(), [false, false]);
    assert_says(node, "pause t c --json", 0, &format!("\"{other}\""));
    assert_eq!(paused(), [true, true]);
    assert_says(node, "resume t c", 0, "resumed: 2 unfinished");
    assert_eq!(paused(), [false, false]);
    assert_says(node, "pause t d", 1, "no node has this channel");
}

#[test]
fn a_drained_node_stays_in_sight_and_pub_goes_to_another() {
    let cluster = two_with(b"1");
    let (node, name, other) = (&cluster.nodes[0], cluster.nodes[0].http(), cluster.nodes[1].http());
    assert_says(node, "drain nowhere:1", 1, "there is no member");
    assert_says(node, &format!("drain {name}"), 0, "draining: 1 unfinished");
    assert_says(node, "members", 0, "draining");
    assert!(node.get("/admin/topics/t/c").text().contains(&name));
    assert!(
        node.get("/admin/api/nodes")
            .text()
            .contains(&format!(":{},", name.split(':').nth(1).unwrap()))
    );
    assert_says(node, "pub t hello", 0, &format!("{other}: published: 5 bytes"));
    assert_says(node, &format!("drain {other}"), 1, "all publishers will be refused; -yes");
    node.consumer("t", "c", 1).take();
    assert_says(node, &format!("drain -wait {name}"), 0, ": empty");
    assert_says(node, &format!("drain -undo {name}"), 0, "taking messages");
    assert_says(node, "pub t hello", 0, &format!("{name}: published"));
}

#[test]
fn policies_are_set_edited_and_removed_for_all_nodes() {
    let (cluster, file) = (Cluster::of(2), tempfile::NamedTempFile::new().expect("a file"));
    let (node, set) = (&cluster.nodes[0], format!("policy set {}", file.path().display()));
    assert_says(node, &set, 1, "it is empty");
    std::fs::write(&file, policy("max_mesages = 5")).expect("written");
    assert_says(node, &set, 1, "line 3");
    std::fs::write(&file, policy("max_messages = 5")).expect("written");
    assert_says(node, &set, 0, "+ max_messages = 5\nsaved on 2 nodes");
    let mut edit = command_of(env!("CARGO_BIN_EXE_grapevine"));
    edit.args(["policy", "edit", "-yes", "-nsqd-http-address", &node.http()]);
    edit.env("VISUAL", "sed -i s/5/7/");
    assert!(run_to_exit(edit).stdout.starts_with("- max_messages = 5\n+ max_messages = 7\n"));
    assert_eq!(tool(&cluster.nodes[1], "policy get").1, policy("max_messages = 7"));
    assert_says(node, "policy remove", 1, "takes away 3 lines on 2 nodes; -yes");
    assert_says(node, "policy remove -yes", 0, "saved on 2 nodes");
    assert_eq!(cluster.nodes[1].get("/config/policy").text(), "");
    assert_says(node, "policy remov", 2, "did you mean");
}

/// Lets all `count` messages of `t/c` fail.
fn bury(node: &Nsqd, count: u64) {
    set_policy(node, "channel = '*'\nmax_attempts = 1");
    let mut consumer = node.consumer("t", "c", 100);
    for _ in 0..count {
        let (id, ..) = consumer.message();
        consumer.send(&command(&format!("REQ {id} 0"), None));
    }
    eventually(SPREAD_MAX, "all are dead", || {
        node.get("/dead?topic=t&channel=c").json()["count"] == count
    });
}

#[test]
fn some_dead_letters_are_returned_or_dropped_and_the_others_stay() {
    let mut cluster = two_with(b"keep\nback\ngone");
    cluster.nodes.iter().for_each(|node| bury(node, 3));
    let node = &cluster.nodes[0];
    assert_says(node, "dead return -contains back t c", 0, "returned: 1 dead letter");
    assert_says(node, "dead drop -contains gone t c", 1, "drops 2 dead letters for good");
    assert_says(node, "dead drop -id= t c", 2, "16 hexadecimal digits");
    assert_says(node, "dead drop -yes -contains= t c", 2, "is empty");
    assert_says(node, "dead drop -yes -contains gone t c", 0, "dropped: 1 dead letter");
    assert_says(node, "dead list -reason other t c", 0, "no such dead letters");
    let node = &mut cluster.nodes[1];
    node.restart();
    let left = node.get("/dead?topic=t&channel=c").json();
    let letter = &left["letters"][0];
    assert!(
        left["count"] == 1 && letter["body"] == "keep" && letter["reason"] == "max_attempts",
        "{left}"
    );
    assert_eq!(node.consumer("t", "c", 1).take(), "back");
}

#[test]
fn a_slip_in_a_command_gets_two_lines() {
    let node = Nsqd::start(&[]);
    for (words, meant) in [("staus", "status"), ("status -chanels=1", "channels")] {
        let (code, text) = tool(&node, words);
        assert!(code == Some(2) && text.lines().count() == 2 && text.contains(meant), "{text}");
    }
}

#[test]
fn pages_follow_the_path_of_a_proxy() {
    let node = Nsqd::start(&[]);
    let headers =
        ["X-Forwarded-Prefix: /queues", "Content-Type: application/x-www-form-urlencoded"];
    let ask = |method, path, body| {
        request(&node.http(), method, path, &headers, body).expect("an answer")
    };
    let page = ask("GET", "/admin/nodes", b"").text();
    assert!(page.contains("href=\"/queues/admin/static/") && !page.contains("=\"/admin"), "{page}");
    let made = ask("POST", "/admin/lookup", b"action=create&topic=t");
    assert_eq!(made.header("location"), Some("/queues/admin/topics/t?done=create"));
}

#[test]
fn a_renewed_certificate_is_taken_and_a_bad_one_is_not() {
    use std::io::Write as _;
    let (old, new) = (Certificates::new(), Certificates::new());
    let node = old.node(&[]);
    let log = node.log();
    let https = log.lines().find(|line| line.contains("HTTPS: listening")).expect("HTTPS");
    let https = https.rsplit_once("address=").expect("an address").1;
    let is_signed_by = |authority: &Certificates| {
        let wire = std::net::TcpStream::connect(https).expect("it listens");
        authority.client(wire, &rustls::version::TLS13, false).write_all(b"GET").is_ok()
    };
    let renew = |name| std::fs::copy(new.path(name), old.path(name)).expect("a copy");
    renew("server.pem");
    eventually(SPREAD_MAX, "the key does not fit", || node.log().contains("certificate is bad"));
    assert!(is_signed_by(&old) && !is_signed_by(&new));
    renew("server.key");
    eventually(SPREAD_MAX, "the new one is shown", || is_signed_by(&new));
}
