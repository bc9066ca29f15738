//! Finding one message among many, and taking it out.

use crate::queues::rejection::{letters, take};
use crate::support::{Cluster, Nsqd, assert_says, eventually};

fn id_of(node: &Nsqd, text: &str) -> Option<String> {
    let found = node.get(&format!("/channel/peek?topic=t&channel=c&contains={text}")).json();
    found["messages"][0]["id"].as_str().map(str::to_owned)
}

#[test]
fn any_message_is_found_behind_a_long_backlog_and_stays_out_after_a_crash() {
    let mut node = Nsqd::start(&[]);
    node.create_channel("t", "c");
    node.post_ok("/pub?topic=t", b"running");
    take(&node);
    for (path, body) in [("/pub?topic=t", "buried"), ("/pub?topic=t&defer=3000000", "later")] {
        for _ in 0..17 {
            node.post_ok(path, &vec![b'x'; 1 << 20]);
        }
        node.post_ok(path, body.as_bytes());
    }
    assert_says(&node, "peek -contains=buried t", 0, "buried");
    for body in ["running", "later", "buried"] {
        let id = id_of(&node, body).expect(body);
        assert_says(&node, &format!("dead make -id={id} -reason=not&{body} t/c"), 0, "made a dead");
        assert_says(&node, &format!("dead list -id={id} t/c"), 0, &format!("reason: not&{body}"));
    }
    node.kill();
    node.launch();
    for body in ["running", "later", "buried"] {
        assert_says(&node, &format!("peek -contains={body} t/c"), 0, "There are no such messages.");
    }
    node.wait_for_stat("t", "c", "depth", 17);
    assert_eq!(letters(&node).len(), 3);
}

#[test]
fn a_cancelled_job_does_not_come_back_with_a_failover() {
    let mut cluster = Cluster::with(2, &["-replicas=2", "-min-replicas=2"]);
    let [first, second] = &mut cluster.nodes[..] else { unreachable!() };
    first.create_channel("t", "c");
    eventually("there is a replica", || first.post("/pub?topic=other", b"x").status == 200);
    first.post_ok("/mpub?topic=t&defer=3000000", b"cancelled\nwanted");
    let id = id_of(first, "cancelled").unwrap();
    first.post_ok(&format!("/dead/make?topic=t&channel=c&id={id}&reason=why"), b"");
    // The answer does not wait for the replica, as that to a FIN does not.
    eventually("the replica knows", || {
        let replicas = second.get("/replicas?topic=t").json();
        replicas["chapters"].as_array().unwrap().iter().any(|it| it["finished"] == 1)
    });
    first.kill();
    eventually("the failover", || id_of(second, "wanted").is_some() && letters(second).len() == 1);
    assert_eq!(id_of(second, "cancelled"), None);
    assert_eq!(letters(second)[0]["detail"], "why");
}
