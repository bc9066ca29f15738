//! Half-way through a migration from NSQ, an nsqd is registered at a node without being a member.

use std::process::Command;

use serde_json::json;

use crate::support::{
    FakeLookupd, Nsqd, Outcome, Stock, eventually_ok, run_to_exit, stock_program,
};

fn run(node: &Nsqd, line: &str) -> Outcome {
    let mut command = Command::new(env!("CARGO_BIN_EXE_grapevine"));
    let (name, rest) = line.split_once(' ').unwrap_or((line, ""));
    command.arg(name).arg(format!("-nsqd-http-address={}", node.http()));
    command.args(rest.split_whitespace());
    run_to_exit(command)
}

/// A member and a registered nsqd. Each has one message in the channels `t/c` and `t/old`.
fn half_migrated() -> [Nsqd; 2] {
    let member = Nsqd::start(&[]);
    let lookup = member.get("/config/lookup_tcp_address").text();
    let registered = Nsqd::start(&["-gossip-address=", &format!("-lookupd-tcp-address={lookup}")]);
    for node in [&member, &registered] {
        node.create_channel("t", "c");
        node.create_channel("t", "old");
        node.post_ok("/pub?topic=t", b"x");
    }
    wait_for_two_producers(&member);
    [member, registered]
}

fn wait_for_two_producers(member: &Nsqd) {
    eventually_ok("the lookup lists both", || {
        let found = member.get("/lookup?topic=t").json();
        (found["producers"].as_array().map(Vec::len) == Some(2))
            .then_some(())
            .ok_or(found.to_string())
    });
}

#[test]
fn each_command_covers_a_registered_nsqd_or_names_it_and_fails() {
    let [member, registered] = half_migrated();
    let topics = run(&member, "topics -json");
    assert!(topics.stdout.contains(r#""channel":"c","depth":2,"#), "{topics:?}");
    for line in ["members", "peek t/c", "pause t/c"] {
        let done = run(&member, line);
        assert!(
            done.code == Some(0) && done.stdout.contains(&registered.http()),
            "{line}: {done:?}"
        );
    }
    for command in ["drain", "members forget"] {
        let refused = run(&member, &format!("{command} {}", registered.http()));
        assert!(refused.stderr.contains("is a registered nsqd"), "{command}: {refused:?}");
    }
    for line in ["cancel -yes -contains=x t/c", "retry -yes t/c", "dead list t/c", "backup"] {
        let done = run(&member, line);
        assert!(
            done.code == Some(1) && done.stderr.contains(&registered.http()),
            "{line}: {done:?}"
        );
    }
}

#[test]
#[ignore = "needs NSQ 1.3.0 in NSQ_BIN_DIR"]
fn a_message_that_is_not_found_may_be_at_a_stock_nsqd() {
    let member = Nsqd::start(&[]);
    let lookup = member.get("/config/lookup_tcp_address").text();
    let stock = Stock::nsqd(&stock_program("nsqd"), &[lookup]);
    member.create_channel("t", "c");
    stock.post_ok("/pub?topic=t", b"x");
    wait_for_two_producers(&member);

    let made = run(&member, "dead make -yes -id=0123456789abcdef t/c");
    assert!(made.code == Some(1) && made.stderr.contains(stock.http()), "{made:?}");
}

#[test]
fn a_channel_that_is_deleted_at_a_registered_nsqd_too_leaves_the_lookup() {
    let [member, registered] = half_migrated();
    let deleted = run(&member, "delete -yes t/old");
    let line = format!("{}: deleted: 1 message dropped", registered.http());
    assert!(deleted.code == Some(0) && deleted.stdout.contains(&line), "{deleted:?}");
    eventually_ok("the name is gone", || {
        let found = member.get("/lookup?topic=t").json();
        (found["channels"] == json!(["c"])).then_some(()).ok_or(found.to_string())
    });
}

#[test]
fn a_deleted_channel_is_deleted_at_the_nsqlookupds_of_a_node() {
    let lookupd = FakeLookupd::start();
    let node = Nsqd::start(&[&lookupd.flag()]);
    node.create_channel("t", "old");
    assert_eq!(run(&node, "delete -yes t/old").code, Some(0));
    eventually_ok("the nsqlookupd is told", || {
        let requests = lookupd.questions();
        let is_told = requests.iter().any(|it| it == "/channel/delete?topic=t&channel=old");
        is_told.then_some(()).ok_or(requests.join(" "))
    });
}

#[test]
fn watching_a_topic_does_not_take_the_backlog_of_its_first_channel() {
    let node = Nsqd::start(&[]);
    node.post_ok("/mpub?topic=t", b"1\n2\n3");
    assert_eq!(run(&node, "sub -n=1 t").stdout, "1\n");
    assert_eq!(run(&node, "sub -n=3 t/c").stdout, "1\n2\n3\n");
}
