//! Queues with more than NSQ has, and clients that only know NSQ.

use std::time::Duration;

use serde_json::json;

use crate::support::{Cluster, Frame, Nsqd, eventually, eventually_ok, request};

/// Bodies of the messages that a channel shows.
fn shown(node: &Nsqd, topic: &str, channel: &str) -> Vec<String> {
    let answer = node.get(&format!("/channel/peek?topic={topic}&channel={channel}")).json();
    let messages = answer["messages"].as_array().expect("messages").iter();
    messages.map(|message| message["body"].as_str().expect("text").to_owned()).collect()
}

#[test]
fn finished_messages_come_again_after_a_seek_and_a_restart() {
    let mut node = Nsqd::start(&[]);
    crate::support::set_policy(&node, "retention = '1d'");
    node.create_channel("t", "c");
    node.post_ok("/mpub?topic=t", b"one\ntwo\nthree");
    let mut consumer = node.consumer("t", "c", 1);
    let first: Vec<String> = (0..3).map(|_| consumer.take()).collect();
    assert_eq!(first, ["one", "two", "three"]);
    node.wait_for_stat("t", "c", "in_flight_count", 0);
    drop(consumer);
    node.post_ok("/channel/seek?topic=t&channel=c&to=oldest", b"");
    node.restart();
    node.wait_for_stat("t", "c", "depth", 3);
    assert_eq!(shown(&node, "t", "c"), first);
    let mut consumer = node.consumer("t", "c", 1);
    assert_eq!((0..3).map(|_| consumer.take()).collect::<Vec<_>>(), first);
}

#[test]
fn a_policy_reaches_all_nodes_and_one_that_comes_later() {
    let mut cluster = Cluster::of(3);
    cluster.nodes[2].terminate();
    let text = b"[[policy]]\ntopic = \"t\"\nmax_messages = 1\n";
    let changed = request(&cluster.nodes[0].http(), "PUT", "/config/policy", &[], text);
    assert_eq!(changed.expect("an answer").status, 200);
    cluster.nodes[2].launch();
    for node in &cluster.nodes {
        eventually_ok("the policy is there", || match node.get("/config/policy").body == text {
            true => Ok(()),
            false => Err(node.get("/config/policy").text()),
        });
        node.create_channel("t", "c");
        let mut producer = node.client();
        producer.publish("t", b"fits");
        producer.command("PUB t", Some(b"does not"));
        producer.expect_fatal("E_PUB_FAILED PUB failed channel c is full");
        let answer = node.post("/pub?topic=t", b"does not");
        assert_eq!((answer.status, answer.json()), (503, json!({"message": "QUEUE_FULL"})));
        assert_eq!(shown(node, "t", "c"), ["fits"]);
    }
}

#[test]
fn a_message_that_always_fails_is_a_dead_letter_and_can_be_sent_back() {
    let mut node = Nsqd::start(&[]);
    node.create_channel("t", "c");
    node.create_channel("t", "other");
    let text = b"[[policy]]\ntopic = \"*\"\nchannel = \"c\"\nmax_attempts = 2\n";
    let changed = request(&node.http(), "PUT", "/config/policy", &[], text);
    assert_eq!(changed.expect("an answer").status, 200);
    node.client().publish("t", b"poison");
    let mut consumer = node.consumer("t", "c", 1);
    for attempt in 1..=2 {
        let (id, attempts, _) = consumer.message();
        assert_eq!(attempts, attempt);
        consumer.command(&format!("REQ {id} 0"), None);
    }
    let letters = || node.get("/dead?topic=t&channel=c").json();
    let letter = eventually_ok("there is a dead letter", || {
        let letter = letters()["letters"][0].clone();
        if letter.is_object() { Ok(letter) } else { Err(letters().to_string()) }
    });
    assert_eq!(letter["body"], "poison");
    assert_eq!((&letter["attempts"], &letter["reason"]), (&json!(2), &json!("max_attempts")));
    assert_eq!((&letter["topic"], &letter["channel"]), (&json!("t"), &json!("c")));
    drop(consumer);
    node.restart();
    node.post_ok("/dead/return?topic=t&channel=c", b"");
    assert_eq!(node.get("/dead?topic=t&channel=c").json()["letters"], json!([]));
    assert_eq!(shown(&node, "t", "other"), ["poison"], "it has its own");
    let (_, attempts, body) = node.consumer("t", "c", 1).message();
    assert_eq!((attempts, body.as_str()), (1, "poison"));
}

#[test]
fn a_draining_node_moves_dead_letters_and_is_empty_once_they_are_taken() {
    let node = Nsqd::start(&[]);
    node.create_channel("t", "c");
    let text = b"[[policy]]\ntopic = \"*\"\nchannel = \"c\"\nmax_attempts = 1\n";
    let changed = request(&node.http(), "PUT", "/config/policy", &[], text);
    assert_eq!(changed.expect("an answer").status, 200);
    node.client().publish("t", b"poison");
    let mut consumer = node.consumer("t", "c", 1);
    let (id, ..) = consumer.message();
    node.post_ok("/drain", b"");
    consumer.command(&format!("REQ {id} 0"), None);
    let left = json!([{ "topic": "t.c.dead", "channel": null, "messages": 1 }]);
    eventually_ok("the letter is moved", || match node.get("/drain").json() {
        state if state["left"] == left => Ok(()),
        state => Err(state.to_string()),
    });
    node.create_channel("t.c.dead", "look");
    assert_eq!(node.consumer("t.c.dead", "look", 1).take(), "poison");
    eventually_ok("it is empty", || match node.get("/drain").json() {
        state if state["unfinished"] == 0 => Ok(()),
        state => Err(state.to_string()),
    });
}

#[test]
fn a_full_topic_of_dead_letters_takes_what_fits_and_keeps_back_no_others() {
    let node = Nsqd::start(&[]);
    let text = b"[[policy]]\ntopic = \"*.dead\"\nmax_messages = 1\n\n\
                 [[policy]]\ntopic = \"t\"\nchannel = \"*\"\nmax_attempts = 1\n";
    let changed = request(&node.http(), "PUT", "/config/policy", &[], text);
    assert_eq!(changed.expect("an answer").status, 200);
    for channel in ["a", "b"] {
        node.create_channel("t", channel);
    }
    node.post_ok("/mpub?topic=t", b"one\ntwo");
    for channel in ["a", "b"] {
        let mut consumer = node.consumer("t", channel, 2);
        for (id, ..) in [consumer.message(), consumer.message()] {
            consumer.command(&format!("REQ {id} 0"), None);
        }
    }
    for channel in ["a", "b"] {
        eventually_ok("one letter fits", || {
            let letters = node.get(&format!("/dead?topic=t&channel={channel}")).json();
            match letters["letters"].as_array().map(Vec::len) {
                Some(1) => Ok(()),
                count => Err(format!("{channel}: {count:?}")),
            }
        });
    }
}

#[test]
fn a_new_channel_gets_what_a_policy_has_retained_of_the_past() {
    let node = Nsqd::start(&[]);
    let text = b"[[policy]]\ntopic = \"kept\"\nretention = \"1h\"\n";
    let changed = request(&node.http(), "PUT", "/config/policy", &[], text);
    assert_eq!(changed.expect("an answer").status, 200);
    for topic in ["kept", "plain"] {
        node.create_channel(topic, "c");
        node.post_ok(&format!("/mpub?topic={topic}"), b"one\ntwo");
        let mut consumer = node.consumer(topic, "c", 2);
        assert_eq!([consumer.take(), consumer.take()], ["one", "two"]);
    }
    let past = |topic: &str, channel: &str| {
        let path = format!("/channel/create?topic={topic}&channel={channel}&from=oldest");
        node.post_ok(&path, b"");
        shown(&node, topic, channel)
    };

    eventually_ok("finished messages go", || {
        let left = past("plain", "new");
        // The channel would keep what it has found.
        node.post_ok("/channel/delete?topic=plain&channel=new", b"");
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    });
    assert_eq!(past("kept", "new"), ["one", "two"]);
    assert_eq!(node.consumer("kept", "new", 1).take(), "one");
}

#[test]
fn a_node_at_its_limit_refuses_publishes_until_consumers_free_space() {
    let node = Nsqd::start(&["-max-disk-bytes=500000"]);
    node.create_channel("t", "c");
    let publish = || node.post("/pub?topic=t", &[b'x'; 50_000]);
    let refused = eventually_ok("the limit is reached", || match publish() {
        refused if refused.status == 503 => Ok(refused.json()),
        answer => Err(answer.text()),
    });
    assert_eq!(refused, json!({"message": "QUEUE_FULL"}));
    let mut producer = node.client();
    producer.command("PUB t", Some(b"no room"));
    producer.expect_fatal("E_PUB_FAILED PUB failed -max-disk-bytes is full");
    let metrics = node.get("/metrics").text();
    for line in ["grapevine_disk_low 1\n", "grapevine_rejected_messages_total{topic=\"t\"} "] {
        assert!(metrics.contains(line), "{metrics}");
    }
    let mut consumer = node.consumer("t", "c", 100);
    eventually_ok("there is space again", || {
        while let Frame::Message { id, .. } = consumer.frame_or_silence(Duration::from_millis(20)) {
            consumer.command(&format!("FIN {id}"), None);
        }
        if publish().status == 200 { Ok(()) } else { Err("still full".to_owned()) }
    });
}

#[test]
fn what_a_policy_drops_or_gives_up_does_not_come_again_from_another_node() {
    let mut cluster = Cluster::with(2, &["-replicas=2", "-min-replicas=2", "-takeover-after=1s"]);
    let text = b"[[policy]]\ntopic = \"t\"\nchannel = \"*\"\nmax_attempts = 1\nmax_messages = 2\n\
                 overflow = \"drop_oldest\"\n";
    let changed = request(&cluster.nodes[0].http(), "PUT", "/config/policy", &[], text);
    assert_eq!(changed.expect("an answer").status, 200);
    for node in cluster.nodes.iter() {
        node.create_channel("t", "c");
    }
    let node = &cluster.nodes[0];
    // The messages that the other node takes for unfinished, and those that it knows to be
    // finished.
    let known = || {
        let replicas = cluster.nodes[1].get("/replicas?topic=t").json();
        let chapters = replicas["chapters"].as_array().cloned().unwrap_or_default();
        let sum = |field| chapters.iter().filter_map(|it| it[field].as_u64()).sum::<u64>();
        (sum("messages") - sum("finished"), sum("finished"))
    };
    let mut consumer = node.consumer("t", "c", 1);
    eventually("there is a replica", || node.post("/pub?topic=t", b"poison").status == 200);
    let (id, ..) = consumer.message();
    consumer.command(&format!("REQ {id} 0"), None);
    drop(consumer);
    eventually_ok("there is a dead letter", || {
        match node.get("/dead?topic=t&channel=c").json()["letters"][0]["body"].clone() {
            body if body == "poison" => Ok(()),
            body => Err(body.to_string()),
        }
    });
    // The channel keeps the message until the letter has its replica.
    node.wait_for_stat("t", "c", "in_flight_count", 0);
    for body in ["one", "two", "three", "four"] {
        node.client().publish("t", body.as_bytes());
    }
    assert_eq!(shown(node, "t", "c"), ["three", "four"]);
    eventually_ok("the other node knows", || match known() {
        (2, 2..) => Ok(()),
        known => Err(format!("{known:?}")),
    });
    cluster.nodes[0].kill();
    let mut consumer = cluster.nodes[1].consumer("t", "c", 10);
    let mut got = [consumer.take(), consumer.take()];
    got.sort();
    assert_eq!(got, ["four", "three"]);
    let node = &cluster.nodes[1];
    eventually("nothing else waits there", || shown(node, "t", "c").is_empty());
}
