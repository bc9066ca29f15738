//! The command line accepts what people type, and says what it accepts when it cannot.

use crate::support::{
    Cluster, Nsqd, assert_says, command_of, eventually, request, run_to_exit, set_policy, tool,
};

/// Exit code, stdout and stderr of a command that needs no node.
fn run(words: &[&str]) -> (Option<i32>, String, String) {
    let mut command = command_of(env!("CARGO_BIN_EXE_grapevine"));
    command.args(words);
    let outcome = run_to_exit(command);
    (outcome.code, outcome.stdout, outcome.stderr)
}

#[test]
fn a_variable_names_the_nodes_unless_the_flag_does() {
    let node = Nsqd::start(&[]);
    let topics = |variable: &str, flags: &[&str]| {
        let mut command = command_of(env!("CARGO_BIN_EXE_grapevine"));
        command.arg("topics").args(flags).env("GRAPEVINE_NSQD_HTTP_ADDRESS", variable);
        run_to_exit(command)
    };
    let address = node.http();
    assert_eq!(topics(&format!("{address}, {address}"), &[]).stdout, "There are no topics.\n");
    assert_eq!(topics("wrong", &[&format!("-nsqd-http-address={address}")]).code, Some(0));
    let refusal = topics("wrong", &[]).stderr;
    assert!(refusal.starts_with("GRAPEVINE_NSQD_HTTP_ADDRESS=wrong is not host:port"), "{refusal}");
}

#[test]
fn a_created_channel_gets_what_is_published_next_at_any_node() {
    let cluster = Cluster::of(2);
    let first = &cluster.nodes[0];
    let second = &cluster.nodes[1];
    assert_says(first, "topics", 0, "There are no topics.");
    for channel in ["billing", "email"] {
        assert_says(first, &format!("create orders/{channel}"), 0, ": created orders/");
    }
    assert_says(second, "pub orders one", 0, &format!("{}: published", second.http()));
    cluster.wait_for_lookup("orders", &[0], &[0, 1]);
    let listed: serde_json::Value = serde_json::from_str(&tool(first, "topics -json").1).unwrap();
    assert_eq!(listed[2]["channel"], "email", "{listed}");
    assert_eq!([&listed[2]["depth"], &listed[2]["nodes"]], [1, 2], "{listed}");
    assert_says(first, "topics", 0, "orders/billing        1 ");
    assert_eq!(tool(first, "sub orders/billing -n=1"), (Some(0), "one\n".to_owned()));
    assert_says(first, "sub orders email -n=1 -json", 0, r#""encoding":"utf-8","body":"one"}"#);
    second.wait_for_stat("orders", "billing", "in_flight_count", 0);
    assert_eq!(second.channel_stats("orders", "billing")["depth"], 0);
}

#[test]
fn sub_takes_no_more_messages_than_it_prints() {
    let cluster = Cluster::of(3);
    for node in &cluster.nodes {
        node.create_channel("t", "c");
        node.post_ok("/mpub?topic=t", &b"message\n".repeat(300));
    }
    cluster.wait_for_lookup("t", &[0], &[0, 1, 2]);
    assert_eq!(tool(&cluster.nodes[0], "sub t/c -n=40"), (Some(0), "message\n".repeat(40)));
    let requeued =
        cluster.nodes.iter().map(|it| it.channel_stats("t", "c")["requeue_count"].as_u64());
    // A node that answers too late for the last message may still send one.
    let requeued: u64 = requeued.flatten().sum();
    assert!(requeued <= 2, "{requeued}");
}

#[test]
fn create_and_topics_say_what_a_dead_node_may_have() {
    let mut cluster = Cluster::of(2);
    cluster.nodes[1].create_channel("t", "c");
    cluster.wait_for_lookup("t", &[0], &[1]);
    eventually("the channel is known", || {
        tool(&cluster.nodes[0], "lookup t").1.contains("channels c")
    });
    cluster.nodes[1].kill();
    let node = &cluster.nodes[0];
    eventually("the node is down", || tool(node, "members").1.contains("down"));
    let listed = tool(node, "topics").1;
    assert!(
        listed.lines().any(|it| it.starts_with("t/c ") && it.ends_with("on no running node")),
        "{listed}"
    );
    assert_says(node, "create t/d", 0, &format!("{}: the node is down", cluster.nodes[1].http()));
    assert_says(node, "create t/e#ephemeral", 2, "use sub");
}

#[test]
fn sub_creates_its_channel_before_the_first_publish() {
    let node = Nsqd::start(&[]);
    std::thread::scope(|scope| {
        let consumer = scope.spawn(|| tool(&node, "sub t/c -n=1"));
        eventually("the channel exists", || {
            node.get("/stats?format=json").text().contains(r#""channel_name":"c""#)
        });
        node.post_ok("/pub?topic=t", b"first");
        let (code, said) = consumer.join().unwrap();
        assert!(code == Some(0) && said.starts_with("first\ncreating t/c"), "{said}");
    });
}

#[test]
fn a_channel_is_named_as_the_program_prints_it_and_a_slip_gets_the_nearest_name() {
    let node = Nsqd::start(&[]);
    node.create_channel("orders", "billing");
    for words in ["peek", "pause", "resume", "empty", "dead list", "lookup"] {
        assert_says(&node, &format!("{words} orders/billing"), 0, "");
    }
    assert_says(&node, "seek orders/billing 2d", 0, "moved");
    for words in ["peek orders/biling", "pause orders biling", "seek orders/biling oldest"] {
        assert_says(&node, words, 1, "topic orders has no channel biling; did you mean billing?");
    }
    assert_says(&node, "peek orders/zebra", 1, "(it has billing)");
    assert_says(&node, "delete ordres", 1, "did you mean orders?");
    assert_says(&node, "delete orders/", 2, "");
    assert_says(&node, "pub orders/billing x", 2, "publish to the topic orders");
}

#[test]
fn days_and_sizes_are_read_and_a_refusal_names_its_limit() {
    let node = Nsqd::start(&["-max-defer-timeout=2d", "-max-msg-size=0.01kB"]);
    assert_eq!(node.get("/config/max_msg_size").text(), "10");
    assert_says(&node, "pub -defer=1d t x", 0, "published");
    assert_says(&node, "pub -defer=3d t x", 1, "the limit is 48h0m0s (-max-defer-timeout)");
    assert_says(&node, "pub t more-than-ten", 1, "the limit is 10 bytes (-max-msg-size)");
}

#[test]
fn all_nodes_get_a_policy_as_it_was_written() {
    let cluster = Cluster::of(2);
    set_policy(&cluster.nodes[0], "retention = '7d'\nmax_bytes = '1GB'");
    eventually("the other node has the text", || {
        let answer = request(&cluster.nodes[1].http(), "GET", "/config/policy", &[], b"");
        answer.is_ok_and(|it| it.text().ends_with("retention = '7d'\nmax_bytes = '1GB'\n"))
    });
}

#[test]
fn a_config_file_is_checked_beside_the_node_that_uses_its_data_path() {
    let node = Nsqd::start(&[]);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("grapevine.toml");
    let check = |line: &str| {
        std::fs::write(&file, format!("data_path = {:?}\n{line}\n", node.data_path())).unwrap();
        let (code, out, err) = run(&["check", file.to_str().unwrap()]);
        (code, out + &err)
    };
    let valid = (Some(0), "The configuration is valid.\n".to_owned());
    assert_eq!(check("max_disk_bytes = '50GB'\nforget_after = '7d'"), valid);
    for (line, said) in [
        ("replcias = 2", "did you mean replicas?"),
        ("max_disk_bytes = '50X'", "max_disk_bytes = \"50X\": write a number of bytes, or a size"),
        ("snappy = [1]", "snappy must be true or false, not a list"),
        ("policy_file = '/nowhere'", "--policy-file \"/nowhere\""),
        ("auth_file = '/nowhere'", "--auth-file \"/nowhere\""),
        ("gossip_key_file = '/nowhere'", "--gossip-key-file \"/nowhere\""),
        ("http_address = 'http://127.0.0.1:4151'", "is not host:port"),
        ("tcp_address = '~/nsqd.sock'", "is a unix socket, and \"~\" is not a directory"),
    ] {
        let (code, output) = check(line);
        assert!(code == Some(1) && output.contains(said), "{line}: {output}");
    }
}

#[test]
fn help_explains_the_command_that_follows_it() {
    for (command, said) in [("pub", "-defer"), ("nsqd", "-data-path"), ("simulate", "swarm")] {
        let (code, out, _) = run(&["help", command]);
        assert!(code == Some(0) && out.contains(said), "{command}: {out}");
    }
    let (code, _, err) = run(&["help", "tail"]);
    assert!(code == Some(2) && err.contains("did you mean sub?"), "{err}");
}

#[test]
fn the_lines_that_test_setups_parse_are_those_of_nsqd() {
    let (_, version, _) = run(&["nsqd", "-version"]);
    assert!(version.starts_with("nsqd v1.3.0 (built w/rust)\ngrapevine v"), "{version}");
    assert_eq!(run(&["nsqadmin", "-version"]).1.lines().count(), 1);
    let node = Nsqd::start(&[]);
    for line in [
        format!("TCP: listening on {}\n", node.tcp()),
        format!("HTTP: listening on {}\n", node.http()),
    ] {
        eventually(&line, || node.log().contains(&format!("INFO: {line}")));
    }
    eventually("the last port", || node.log().contains("lookup TCP: listening"));
    assert_eq!(node.log().matches("listening on").count(), 2, "{}", node.log());
}
