//! Jobs are retried and cancelled, by operators and by applications.

use super::rejection::{Standalone, letters, take};
use crate::replication::replicas::wait_for_replicas;
use crate::support::{Cluster, Nsqd, assert_says, eventually, post, request, set_policy};

fn safe_cluster(flags: &[&str]) -> Cluster {
    let cluster = Cluster::with(3, &[&["-safety=machine"], flags].concat());
    for node in &cluster.nodes {
        wait_for_replicas(node, "first");
    }
    cluster.nodes[0].create_channel("t", "c");
    cluster
}

/// The waiting and the deferred messages of `t/c`.
fn counts(nodes: &[Nsqd]) -> [u64; 2] {
    let sum = |name| nodes.iter().filter_map(|it| it.channel_stats("t", "c")[name].as_u64()).sum();
    ["depth", "deferred_count"].map(sum)
}

#[test]
fn a_cancellation_outlasts_a_failover_and_a_retry_keeps_attempts_and_delays() {
    let mut cluster = safe_cluster(&[]);
    let node = &cluster.nodes[0];
    node.post_ok("/mpub?topic=t", b"ann failed\nbob failed\nann new");
    node.post_ok("/mpub?topic=t&defer=30m", b"ann later\nbob later");
    for _ in 0..2 {
        node.post_ok("/message/requeue?delay=30m", take(node).receipt.as_bytes());
    }
    assert_says(node, "cancel -yes t/c", 2, "give -id or -contains");
    assert_says(node, "cancel -contains=ann t/c", 1, "this cancels 3 jobs permanently");
    assert_eq!(node.post("/channel/retry?topic=t&channel=c&contain=x", b"").status, 400);
    assert_says(node, "cancel -yes -contains=ann t/c", 0, "cancelled: 3 jobs");
    cluster.nodes.remove(0).kill();

    eventually("the others have failed over", || counts(&cluster.nodes) == [0, 2]);
    let node = &cluster.nodes[0];
    // Gossip may not have declared the first node down yet, which would make this exit with 1.
    assert!(crate::support::tool(node, "retry -yes t/c").1.contains("retried: 1 job"));
    let mut worker = cluster
        .nodes
        .iter()
        .find(|it| counts(std::slice::from_ref(it)) == [1, 1])
        .unwrap()
        .consumer("t", "c", 1);
    let (_, attempts, body) = worker.message();
    assert_eq!((attempts, body.as_str()), (2, "bob failed"));
    assert!(cluster.nodes.iter().all(|node| letters(node).is_empty()));
}

#[test]
fn a_cancellation_waits_for_a_frozen_node_only_until_it_is_down() {
    let cluster = safe_cluster(&[]);
    for node in &cluster.nodes {
        node.post_ok("/pub?topic=t&defer=30m", b"ann");
    }
    cluster.nodes[2].freeze();
    let command = "cancel -yes -contains=ann -http-client-request-timeout=1h t/c";
    let (_, said) = crate::support::tool(&cluster.nodes[0], command);
    assert!(said.contains("cancelled: 2 jobs"), "{said}");
    assert_eq!(counts(&cluster.nodes[..2]), [0, 0]);
}

#[test]
fn a_named_job_that_runs_or_is_finished_is_reported() {
    let cluster = Cluster::of(1);
    let node = &cluster.nodes[0];
    node.post_ok("/pub?topic=t", b"job");
    let mut worker = node.consumer("t", "c", 1);
    let (id, ..) = worker.message();
    let command = format!("cancel -yes -id={id} t/c");
    assert_says(node, &command, 1, "already running");
    worker.send(format!("FIN {id}\n").as_bytes());
    eventually("it is finished", || node.channel_stats("t", "c")["in_flight_count"] == 0);
    assert_says(node, &command, 1, "already finished");
}

#[test]
fn an_application_finds_and_cancels_its_job_through_a_gateway() {
    let cluster = Cluster::of(1);
    let node = &cluster.nodes[0];
    let gateway = Standalone::before(node);
    let ask = |verb| {
        let path = format!("/message/{verb}?topic=t&channel=c&job_id=r7");
        post(&gateway.http(), &path, b"").unwrap().json()
    };
    assert_eq!(ask("find")["message"], "NEEDS_ONCE");
    set_policy(node, "once = '1h'");
    node.create_channel("t", "c");
    for id in ["r7", "r8"] {
        node.post_ok(&format!("/pub?topic=t&defer=30m&id={id}"), b"reminder");
    }
    assert_eq!(ask("find")["jobs"][0]["state"], "deferred");
    assert_eq!(ask("cancel")["cancelled"], 1);
    eventually("it is logged", || node.log().contains("jobs cancelled topic=t channel=c jobs=1"));
    assert_eq!(ask("cancel")["message"], "JOB_NOT_FOUND");
    assert_eq!(counts(&cluster.nodes), [0, 1]);
}

#[test]
fn cancelling_needs_its_own_permission() {
    let client = |name, permissions| {
        format!(
            "[[client]]\nsecret = '{name}'\nidentity = '{name}'\n[[client.permit]]\n\
             topic = '^t$'\nchannels = ['^c?$']\npermissions = [{permissions}]\n"
        )
    };
    let file = tempfile::NamedTempFile::new().unwrap();
    let clients = client("old", "'subscribe', 'publish'") + &client("new", "'cancel'");
    std::fs::write(&file, format!("[everyone]\nhttp = ['lookup']\n{clients}")).unwrap();
    let cluster =
        Cluster::with(1, &["-http-auth", &format!("-auth-file={}", file.path().display())]);
    let code = |secret, channel| {
        let header = format!("Authorization: Bearer {secret}");
        let path = format!("/message/cancel?topic=t&channel={channel}&job_id=1");
        let answer = request(&cluster.nodes[0].http(), "POST", &path, &[&header], b"").unwrap();
        answer.json()["message"].clone()
    };
    let codes = [code("old", "c"), code("new", "d"), code("new", "c")];
    assert_eq!(codes, ["FORBIDDEN", "FORBIDDEN", "NEEDS_ONCE"]);
}

#[test]
fn delayed_jobs_of_a_long_chapter_are_no_backlog_after_a_failover() {
    let mut cluster = safe_cluster(&["-max-bytes-per-file=100000"]);
    cluster.nodes[0].post_ok("/pub?topic=t", b"due");
    cluster.nodes[0].post_ok("/mpub?topic=t&defer=30m", "a later job\n".repeat(500).as_bytes());
    cluster.nodes.remove(0).kill();
    eventually("they count as deferred", || counts(&cluster.nodes) == [1, 500]);
}

#[test]
fn dead_letters_can_be_returned_after_a_look_with_sub() {
    let cluster = Cluster::of(1);
    let node = &cluster.nodes[0];
    node.post_ok("/mpub?topic=t", b"a\nb");
    for _ in 0..2 {
        node.post_ok("/message/reject", take(node).receipt.as_bytes());
    }
    assert_says(node, "sub -n=1 t.c.dead/look", 0, "only shows the dead letters");
    assert_says(node, "dead return t/c", 0, "2 dead letters");
}
