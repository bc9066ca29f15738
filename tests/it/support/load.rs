//! Publishers that are busy when their node is killed.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use super::client::{Frame, RawClient, command, mpub_body};
use super::node::Nsqd;
use super::wait::poll;

/// Publishes to topic `t` on `connections` connections, and kills the node once it has acknowledged
/// at least `count` messages. Returns all acknowledged bodies, which begin with `prefix`.
#[track_caller]
pub(crate) fn kill_while_publishing(
    node: &mut Nsqd,
    prefix: &str,
    connections: usize,
    count: usize,
) -> BTreeSet<String> {
    let load = Load::default();
    let clients = Vec::from_iter((0..connections).map(|_| node.client()));
    std::thread::scope(|scope| {
        let mut publishers = Vec::new();
        for (number, client) in clients.into_iter().enumerate() {
            let load = &load;
            let prefix = format!("{prefix}-{number}");
            publishers.push(scope.spawn(move || load.publish(client, &prefix)));
        }
        // A publisher that has ended has failed, and the scope passes its panic on.
        let has_failed = || publishers.iter().any(|publisher| publisher.is_finished());
        poll(|| (load.count() >= count || has_failed()).then_some(()));
        load.is_killed.store(true, Ordering::SeqCst);
        node.kill();
    });
    assert!(load.count() >= count, "only {} were published", load.count());
    load.acknowledged.into_inner().expect("nobody panicked")
}

#[derive(Default)]
struct Load {
    acknowledged: Mutex<BTreeSet<String>>,
    is_killed: AtomicBool,
}

impl Load {
    fn count(&self) -> usize {
        self.acknowledged.lock().expect("nobody panicked").len()
    }

    /// Publishes numbered messages, alternately alone and in batches, until the connection ends.
    fn publish(&self, mut client: RawClient, prefix: &str) {
        for turn in 0.. {
            let is_alone = turn % 2 == 0;
            let count = if is_alone { 1 } else { 20 };
            let bodies = Vec::from_iter((0..count).map(|i| format!("{prefix}-{turn}-{i}")));
            let bytes = if is_alone {
                command("PUB t", Some(bodies[0].as_bytes()))
            } else {
                command("MPUB t", Some(&mpub_body(&bodies)))
            };
            let is_sent = client.try_send(&bytes).is_ok();
            if !is_sent || client.frame() != Frame::Response(b"OK".to_vec()) {
                let is_killed = self.is_killed.load(Ordering::SeqCst);
                assert!(is_killed, "a publish failed before the node was killed");
                return;
            }
            self.acknowledged.lock().expect("nobody panicked").extend(bodies);
        }
    }
}
