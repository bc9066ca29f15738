//! A message that comes late gives way to its retry, whatever has happened to the home meanwhile.

use super::{Homed, RETENTION, assert_delivers, home_among, is_repeat};
use crate::support::{Nsqd, assert_says, eventually};

#[test]
fn a_late_message_whose_retry_the_home_has_stored_is_not_delivered() {
    let flag = "-takeover-after=2s";
    let mut homed = Homed::around(RETENTION, |policy| Nsqd::start(&[flag, policy]));
    homed.join(&[flag]);
    assert!(!is_repeat(homed.node(1), "late") && !is_repeat(homed.node(1), "retried"));
    homed.cluster.nodes[0].kill();
    home_among(&homed.cluster, &[1]);
    assert!(!is_repeat(homed.node(1), "retried"));
    let mut consumer = homed.node(1).consumer("t", "c", 1);
    assert_eq!(consumer.take(), "retried");

    let seed = homed.node(1).gossip();
    homed.cluster.nodes[0].set_seeds(vec![seed]);
    homed.cluster.nodes[0].launch();
    // What was finished just before the crash may come again.
    while consumer.take() != "late" {}
    assert!(!is_repeat(homed.node(1), "last"));
    assert_eq!(consumer.take(), "last");

    // Nor does a replay deliver it, also at the next home.
    drop(consumer);
    homed.node(1).post_ok("/drain", b"");
    eventually("it is drained", || homed.node(1).get("/drain").json()["drained"] == true);
    assert_says(homed.node(0), "seek t/c oldest", 0, "");
    assert_delivers(homed.node(0), &["through 0", "through 1", "late", "retried", "last"]);
}

/// Waits for the next home, which delivers the retry of "retried". Returns the index of that home.
fn retry_at_next_home(homed: &Homed) -> usize {
    let second = home_among(&homed.cluster, &[1, 2]);
    assert!(!is_repeat(homed.node(second), "retried"));
    assert_delivers(homed.node(second), &["retried"]);
    second
}

/// Three nodes, whose home is killed while it alone has the messages "late" and "retried".
fn without_first_home() -> Homed {
    let mut homed = Homed::with(2, &["-takeover-after=2s"]);
    assert!(!is_repeat(homed.node(0), "late") && !is_repeat(homed.node(0), "retried"));
    homed.cluster.nodes[0].kill();
    homed
}

/// Returns when a replica has had one more report of finished messages from the home.
fn wait_for_report(home: &Nsqd, replica: &Nsqd, name: &str) {
    let finished = || {
        let replicas = replica.get("/replicas?topic=t").json();
        let chapters = replicas["chapters"].as_array().cloned().unwrap_or_default();
        chapters.iter().filter_map(|chapter| chapter["finished"].as_u64()).sum::<u64>()
    };
    let before = finished();
    let mut number = 0;
    eventually("the replica hears of a finished message", || {
        number += 1;
        let body = format!("{name} {number}");
        assert!(!is_repeat(home, &body));
        assert_delivers(home, &[&body]);
        finished() > before
    });
}

fn launch_beside(homed: &mut Homed, index: usize, running: usize) {
    let seed = homed.node(running).gossip();
    homed.cluster.nodes[index].set_seeds(vec![seed]);
    homed.cluster.nodes[index].launch();
}

/// Lets the first home return, and checks that only "late" is delivered of its messages.
fn assert_gives_way(homed: &mut Homed, home: usize) {
    let mut consumer = homed.node(home).consumer("t", "c", 1);
    // What was finished just before a crash may come again.
    while consumer.take() != "newer" {}
    launch_beside(homed, 0, home);
    while consumer.take() != "late" {}
    assert!(!is_repeat(homed.node(home), "last"));
    assert_eq!(consumer.take(), "last");
}

#[test]
fn a_late_message_gives_way_after_the_home_has_moved_again() {
    let mut homed = without_first_home();
    let second = retry_at_next_home(&homed);
    assert!(!is_repeat(homed.node(second), "newer"));
    assert!(homed.cluster.nodes[second].terminate().success());
    let third = home_among(&homed.cluster, &[3 - second]);
    assert_gives_way(&mut homed, third);
}

#[test]
fn a_late_message_gives_way_after_all_nodes_have_stopped() {
    let mut homed = without_first_home();
    let second = retry_at_next_home(&homed);
    assert!(!is_repeat(homed.node(second), "newer"));
    let third = 3 - second;
    assert!(homed.cluster.nodes[second].terminate().success());
    assert!(homed.cluster.nodes[third].terminate().success());
    homed.cluster.nodes[third].launch();
    launch_beside(&mut homed, second, third);
    let home = home_among(&homed.cluster, &[1, 2]);
    assert_gives_way(&mut homed, home);
}

#[test]
fn a_late_message_gives_way_to_a_retry_that_comes_after_the_next_home_has_restarted() {
    let mut homed = without_first_home();
    let second = home_among(&homed.cluster, &[1, 2]);
    let third = 3 - second;
    assert!(homed.cluster.nodes[third].terminate().success());
    assert!(homed.cluster.nodes[second].terminate().success());
    homed.cluster.nodes[second].launch();
    launch_beside(&mut homed, third, second);
    let home = retry_at_next_home(&homed);
    assert!(!is_repeat(homed.node(home), "newer"));
    assert_gives_way(&mut homed, home);
}

#[test]
fn a_late_message_gives_way_after_the_next_home_is_lost_too() {
    let mut homed = without_first_home();
    homed.node(1).post_ok("/topic/replicas?topic=t&n=2", b"");
    let second = retry_at_next_home(&homed);
    // The home sends its retries between two reports.
    for name in ["first", "second"] {
        wait_for_report(homed.node(second), homed.node(3 - second), name);
    }
    assert!(!is_repeat(homed.node(second), "newer"));
    homed.cluster.nodes[second].kill();
    let third = home_among(&homed.cluster, &[3 - second]);
    assert_gives_way(&mut homed, third);
}
