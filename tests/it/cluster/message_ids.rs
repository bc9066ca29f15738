//! Members give out different message ids.

use crate::support::{Nsqd, eventually};

/// A mark of ids that is years ahead of the clock, so that two nodes count from the same number.
const MARK: u64 = 1 << 63;

/// The low bits of the mark, which a node keeps as the random ones of its ids.
const RANDOM_BITS: u64 = 5;

fn start_with_mark(seeds: Vec<String>) -> Nsqd {
    let mut node = Nsqd::prepare(&["-node-id=7"]);
    let mark = (MARK | RANDOM_BITS).to_string();
    std::fs::write(node.data_path().join("message-ids"), mark).expect("the mark");
    node.set_seeds(seeds);
    node.launch();
    node
}

/// The id that a node gives to the first message of a new topic.
fn next_id(node: &Nsqd, topic: &str) -> u64 {
    node.post_ok(&format!("/pub?topic={topic}"), b"x");
    let (id, _, _) = node.consumer(topic, "c", 1).message();
    u64::from_str_radix(&id, 16).expect("a hexadecimal id")
}

#[test]
fn a_node_with_the_id_bits_of_an_earlier_member_draws_others_and_keeps_them() {
    const REDRAWN: &str = "an earlier member ends its message ids in the same bits";
    let earlier = start_with_mark(Vec::new());
    let mut later = start_with_mark(vec![earlier.gossip()]);
    eventually("the later node logs its new bits", || later.log().contains(REDRAWN));

    let (kept, drawn) = (next_id(&earlier, "a"), next_id(&later, "b"));
    assert_eq!(kept & 0xffff, 7 << 6 | RANDOM_BITS);
    assert_ne!(drawn & 0xffff, kept & 0xffff);
    assert_eq!((drawn & 0xffff) >> 6, 7, "the -node-id stays");
    assert!(!earlier.log().contains(REDRAWN));

    later.restart();
    let after_restart = next_id(&later, "c");
    assert!(after_restart > drawn);
    assert_eq!(after_restart & 0xffff, drawn & 0xffff);
}
