//! A member of a release that is too old is refused, and an operator learns which one it is.

use grapevine_gossip::Producer;
use grapevine_gossip::agent::{self, Config};

use crate::support::{Nsqd, assert_says, eventually};

#[test]
fn a_member_of_release_0_5_0_is_named_in_the_log_and_in_status() {
    let node = Nsqd::start(&[]);
    // That release has today's wire version, so only its record tells it from this build.
    let producer = Producer {
        broadcast_address: "127.0.0.1".to_owned(),
        tcp_port: 1,
        http_port: 2,
        version: "1.3.0+grapevine.0.5.0".to_owned(),
        ..Producer::default()
    };
    let bind = ([127, 0, 0, 1], 0).into();
    let config = Config { bind, seeds: vec![node.gossip()], producer, ..Config::default() };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _member = runtime.block_on(agent::start(config)).unwrap();

    let parts = ["is too old for this one", "127.0.0.1:2", "grapevine.0.5.0", "to 0.6.0 first"];
    eventually("the log names the member", || {
        node.log().lines().any(|line| parts.iter().all(|part| line.contains(part)))
    });
    assert_says(&node, "status", 1, "127.0.0.1:2: The build is older than 0.6.0");
    assert_says(&node, "status", 1, "Bring all nodes to 0.6.0 first");
}
