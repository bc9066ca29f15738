//! Commands for the whole cluster.

use std::time::Duration;

use crate::support::{
    Certificates, Cluster, Nsqd, assert_says, command, command_of, eventually, policy, request,
    run_to_exit, set_policy, tool,
};

/// Two nodes, each with these messages in `t/c`.
fn two_with(messages: &[u8]) -> Cluster {
    let cluster = Cluster::of(2);
    for node in &cluster.nodes {
        node.create_channel("t", "c");
        node.post_ok("/mpub?topic=t", messages);
    }
    cluster.wait_for_lookup("t", &[0], &[0, 1]);
    cluster
}

#[test]
fn pause_and_resume_reach_all_nodes() {
    let cluster = two_with(b"1\n2");
    let paused = || {
        Vec::from_iter(cluster.nodes.iter().map(|it| it.channel_stats("t", "c")["paused"] == true))
    };
    let node = &cluster.nodes[0];
    let other = cluster.nodes[1].http();
    assert_says(
        node,
        "pause -dry-run t c",
        0,
        &format!("{other}: would be paused, with 2 unfinished"),
    );
    assert_eq!(paused(), [false, false]);
    assert_says(node, "pause t c --json", 0, &format!("\"{other}\""));
    assert_eq!(paused(), [true, true]);
    assert_says(node, "resume t c", 0, "resumed, with 2 unfinished");
    assert_eq!(paused(), [false, false]);
    assert_says(node, "pause t d", 1, "no node has this channel");
}

#[test]
fn a_drained_node_stays_in_sight_and_pub_goes_to_another() {
    let cluster = two_with(b"1");
    let node = &cluster.nodes[0];
    let name = cluster.nodes[0].http();
    let other = cluster.nodes[1].http();
    assert_says(node, "drain nowhere:1", 1, "there is no member");
    assert_says(node, &format!("drain {name}"), 0, "draining, with 1 unfinished");
    assert_says(node, "members", 0, "draining");
    assert!(node.get("/admin/topics/t/c").text().contains(&name));
    assert!(
        node.get("/admin/api/nodes")
            .text()
            .contains(&format!(":{},", name.split(':').nth(1).unwrap()))
    );
    assert_says(node, "pub t hello", 0, &format!("{other}: published: 5 bytes"));
    assert_says(node, &format!("drain {other}"), 1, "all publishers will be refused; -yes");
    assert_says(node, &format!("drain -wait {name}"), 0, " is empty");
    assert_says(node, &format!("drain -undo {name}"), 0, "accepting messages");
    assert_says(node, "pub t hello", 0, &format!("{name}: published"));
}

#[test]
fn policies_are_set_edited_and_removed_for_all_nodes() {
    let cluster = Cluster::of(2);
    let file = tempfile::NamedTempFile::new().expect("a file");
    let node = &cluster.nodes[0];
    let set = format!("policy set \"{}\"", file.path().display());
    assert_says(node, &set, 1, "it is empty");
    std::fs::write(&file, policy("max_mesages = 5")).expect("written");
    assert_says(node, &set, 1, "line 3");
    std::fs::write(&file, policy("max_messages = 5")).expect("written");
    assert_says(
        node,
        &set,
        0,
        "not set -> 5\nPolicy 1 (*) matches no existing queue\nsaved on 2 nodes",
    );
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

#[test]
fn a_node_that_joins_while_policies_are_edited_gets_them() {
    let mut cluster = Cluster::of(1);
    let folder = tempfile::tempdir().expect("a folder");
    let open = folder.path().join("open");
    let mut edit = command_of(env!("CARGO_BIN_EXE_grapevine"));
    edit.args(["policy", "edit", "-yes", "-nsqd-http-address", &cluster.nodes[0].http()]);
    edit.env("OPEN", &open).env("TEXT", policy("max_messages = 5"));
    edit.env(
        "VISUAL",
        r#": >"$OPEN"; while [ -e "$OPEN" ]; do sleep 0.1; done; printf %s "$TEXT" >"#,
    );
    let editing = std::thread::spawn(|| run_to_exit(edit));
    eventually("the editor is open", || open.exists());

    let mut late = Nsqd::prepare(&["-node-id=1"]);
    late.set_seeds(vec![cluster.nodes[0].gossip()]);
    late.launch();
    cluster.nodes.push(late);
    cluster.wait_until_known(&[0, 1]);
    std::fs::remove_file(&open).expect("removed");

    let outcome = editing.join().expect("the command ends");
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    eventually("the late node has the policies", || {
        cluster.nodes[1].get("/config/policy").text() == policy("max_messages = 5")
    });
}

#[test]
fn policies_that_drop_messages_are_saved_only_after_a_question() {
    let cluster = two_with(b"1\n2");
    let node = &cluster.nodes[0];
    let file = tempfile::NamedTempFile::new().expect("a file");
    let set = format!("policy set \"{}\"", file.path().display());
    let exception = "[[policy]]\ntopic = 't'\nmessage_ttl = '168h'\n";
    let general = policy("message_ttl = '1h'\noverflow = 'drop_oldest'");
    std::fs::write(&file, format!("{exception}{general}")).expect("written");
    assert_says(node, &format!("{set} -yes"), 0, "saved on 2 nodes");
    std::fs::write(&file, format!("# message_ttl\n{exception}{general}")).expect("written");
    assert_says(node, &set, 0, "No queue gets other settings");
    std::fs::write(&file, format!("{general}{exception}")).expect("written");
    assert_says(node, &set, 1, "~ message_ttl of t/c");
    let limited = format!("{exception}max_messages = 1\n{general}");
    std::fs::write(&file, &limited).expect("written");
    assert_says(node, &set, 1, "(4 messages now); -yes allows it");

    let version = node.get("/config/policy?format=json").json()["version"].to_string();
    let form = format!("action=policy&version={version}&text={}", limited.replace('\n', "%0A"));
    let send = |form: &str| {
        let headers = ["Content-Type: application/x-www-form-urlencoded"];
        request(&node.http(), "POST", "/admin/policies", &headers, form.as_bytes()).expect("a page")
    };
    let page = send(&form).text();
    assert!(page.contains("drop_oldest may drop waiting messages of t/c"), "{page}");
    assert_eq!(node.channel_stats("t", "c")["depth"], 2);
    let (_, after) = page.split_once("name=\"warned_of\" value=\"").expect("a question");
    let (checksum, _) = after.split_once('"').expect("a value");
    assert_eq!(send(&format!("{form}%0A&warned_of={checksum}")).status, 200, "another text");
    assert_eq!(send(&format!("{form}&warned_of={checksum}")).status, 303);
    assert_eq!(node.get("/config/policy").text(), limited);
}

/// `nsq_tail` for one message.
fn tail_command(node: &Nsqd, topic: &str) -> std::process::Command {
    let mut command = command_of(env!("CARGO_BIN_EXE_grapevine"));
    command.args(["nsq_tail", "-n=1", "-topic", topic, "-lookupd-http-address", &node.http()]);
    command
}

/// Runs that. Returns its output and its log.
fn tail(node: &Nsqd, topic: &str) -> (String, String) {
    let outcome = run_to_exit(tail_command(node, topic));
    (outcome.stdout, outcome.stderr)
}

#[test]
fn peek_needs_no_channel_and_nsq_tail_warns_only_if_it_takes_a_backlog() {
    let node = Nsqd::start(&[]);
    node.post_ok("/mpub?topic=t", b"first\nsecond\nthird");
    assert_says(&node, "peek t", 0, "second");
    assert_says(&node, "peek -contains a -contains b t", 2, "-contains takes one value");
    let page = node.get("/admin/messages/t").text();
    assert!(page.contains("Messages of t") && page.contains("third"), "{page}");
    let (printed, log) = tail(&node, "t");
    assert!(printed == "first\n" && !log.contains("backlog"), "{printed} {log}");

    let mut command = tail_command(&node, "t");
    command.arg("-channel=own#ephemeral");
    let log = run_to_exit(command).stderr;
    assert!(log.contains("a backlog of 3 messages") && log.contains("grapevine peek t"), "{log}");
}

#[test]
fn dead_letters_outlast_nsq_tail_and_keep_their_ids_also_with_replicas() {
    for flags in [&[][..], &["-replicas=2", "-takeover-after=1s"]] {
        let mut cluster = Cluster::with(2, flags);
        for node in &cluster.nodes {
            node.create_channel("t", "c");
        }
        let letters = |node: &Nsqd| node.get("/dead?topic=t&channel=c").json()["letters"].clone();
        let node = &cluster.nodes[0];
        node.post_ok("/mpub?topic=t", b"a\nb\nc");
        bury(node, 3);
        let mut listed = letters(node);
        let (printed, log) = tail(node, "t.c.dead");
        assert!(printed == "a\n" && !log.contains("backlog"), "{printed} {log}");
        let returned = listed.as_array_mut().expect("letters").remove(1);
        let again = format!("dead return -id {} t c", returned["id"].as_str().expect("an id"));
        assert_says(node, &again, 0, "returned: 1 dead letter");
        assert_says(node, &again, 1, "there is no such dead letter");
        assert_eq!(letters(node), listed);

        cluster.nodes[0].restart();
        // With replicas, the other node may have taken the letters over.
        let has_them = |node: &Nsqd| letters(node) == listed;
        eventually("the letters are back", || cluster.nodes.iter().any(has_them));
        if !flags.is_empty() {
            let primary = cluster.nodes.iter().position(has_them).expect("a primary");
            assert_eq!(tail(&cluster.nodes[primary], "t.c.dead").0, "a\n");
            cluster.nodes[primary].kill();
            let other = &cluster.nodes[1 - primary];
            eventually("the replica has them", || has_them(other));
        }
    }
}

#[test]
fn another_node_passes_on_the_timeout_of_a_touch() {
    let cluster = two_with(b"1");
    let take = "/message/take?topic=t&channel=c&timeout=1m&scope=node";
    let taken = cluster.nodes[0].post(take, b"").json();
    let receipt = taken["messages"][0]["receipt"].as_str().expect("a receipt");
    let due = || {
        let shown = cluster.nodes[0].get("/channel/peek?topic=t&channel=c").json();
        Duration::from_nanos(shown["messages"][0]["due"].as_u64().expect("a time")).as_secs()
    };
    let before = due();
    let touched = cluster.nodes[1].post("/message/touch?timeout=10m", receipt.as_bytes());
    assert_eq!(touched.text(), r#"{"done":1,"refused":[]}"#);
    assert!(due() > before + 500);
}

/// Lets all `count` messages of `t/c` fail.
fn bury(node: &Nsqd, count: u64) {
    set_policy(node, "channel = '*'\nmax_attempts = 1");
    let mut consumer = node.consumer("t", "c", 100);
    for _ in 0..count {
        let (id, ..) = consumer.message();
        consumer.send(&command(&format!("REQ {id} 0"), None));
    }
    eventually("all are dead", || node.get("/dead?topic=t&channel=c").json()["count"] == count);
}

#[test]
fn some_dead_letters_are_returned_or_dropped_and_the_others_stay() {
    let mut cluster = two_with(b"keep\nback\ngone");
    for node in cluster.nodes.iter() {
        bury(node, 3);
    }
    let node = &cluster.nodes[0];
    assert_says(node, "dead retry -contains back t c", 0, "returned: 1 dead letter");
    assert_says(node, "dead drop -contains gone t c", 1, "drops 2 dead letters permanently");
    assert_says(node, "dead drop -id= t c", 2, "16 hexadecimal digits");
    assert_says(node, "dead drop -yes -contains= t c", 2, "is empty");
    assert_says(node, "dead drop -yes -contains gone t c", 0, "dropped: 1 dead letter");
    assert_says(node, "dead list -reason other t c", 0, "no such dead letters");
    assert_says(node, "dead list -reason other t c", 0, "-reason takes max_attempts");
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
    let old = Certificates::new();
    let new = Certificates::new();
    let node = old.node(&[]);
    let log = node.log();
    let https = log.lines().find(|line| line.contains("HTTPS: listening")).expect("HTTPS");
    let https = https.rsplit_once("listening on ").expect("an address").1;
    let is_signed_by = |authority: &Certificates| {
        let wire = std::net::TcpStream::connect(https).expect("it listens");
        authority.client(wire, &rustls::version::TLS13, false).write_all(b"GET").is_ok()
    };
    let renew = |name| std::fs::copy(new.path(name), old.path(name)).expect("a copy");
    renew("server.pem");
    eventually("the key does not fit", || node.log().contains("certificate is invalid"));
    assert!(is_signed_by(&old) && !is_signed_by(&new));
    renew("server.key");
    eventually("the new one is shown", || is_signed_by(&new));
}

#[test]
fn a_setting_that_is_lost_without_a_lost_line_is_shown_and_asked_for() {
    let node = Nsqd::start(&[]);
    let file = tempfile::NamedTempFile::new().expect("a file");
    let set = format!("policy set \"{}\"", file.path().display());
    let of = |topic: &str, rules: &str| format!("[[policy]]\ntopic = '{topic}'\n{rules}\n");
    let reordered = [of("*", "replicas = 1"), of("t", "replicas = 3"), of("q", "replicas = 2")];
    let moved = [of("t", "once = '1m'"), of("u", "once = '1m'\nid = '/e'")];
    for (old, new, line) in [
        (reordered[1].clone() + &reordered[0], reordered.concat(), "~ replicas of t: 3 -> 1"),
        (
            of("t", "once = '1m'\nid = '/e'") + &of("u", "once = '1m'"),
            moved.concat(),
            "~ id of t: /e -> not set",
        ),
    ] {
        std::fs::write(&file, old).expect("written");
        assert_says(&node, &format!("{set} -yes"), 0, "saved on 1 node");
        std::fs::write(&file, new).expect("written");
        assert_says(&node, &set, 1, line);
    }
}
