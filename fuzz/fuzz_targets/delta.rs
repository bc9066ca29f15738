//! Deltas and snapshots applied to a catalogue. The rules of a replica must hold for any input, and
//! a copy of the replica must be equal.
#![no_main]

use grapevine_fuzz::{ME, PEER, PEER_EPOCH, messages};
use grapevine_gossip::catalogue::Catalogue;
use grapevine_gossip::codec::decode_frame;
use grapevine_gossip::config::Timings;
use grapevine_gossip::message::Frame;
use grapevine_gossip::node_state::{Applied, NodeState, Snapshot};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let mut catalogue = Catalogue::new(ME, 5, &Timings::default());
    catalogue.member_up(PEER, PEER_EPOCH);
    let mut head = (0, 0);
    for message in messages(data) {
        let (deltas, snapshot) = match decode_frame::<Frame>(message) {
            Ok(Frame::Deltas(deltas)) => (deltas, None),
            Ok(Frame::Snapshot { epoch, ver, floor, ops, .. }) => {
                (vec![], Some(Snapshot { epoch, ver, floor, ops }))
            }
            _ => continue,
        };
        for owned in &deltas {
            let applied = catalogue.apply_delta(PEER, &owned.delta);
            head = after(&catalogue, head, &applied);
        }
        if let Some(snapshot) = snapshot {
            let applied = catalogue.apply_snapshot(PEER, &snapshot);
            head = after(&catalogue, head, &applied);
        }
        let node_state = &catalogue.remote_state(PEER).expect("it is up").node_state;
        check(node_state);
        for (key, _) in node_state.live() {
            let _ = catalogue.row(&key.topic);
        }
        let _ = catalogue.producers();
    }
});

/// Checks the head after a delta or snapshot was applied to a replica with `head`. Returns it.
fn after(catalogue: &Catalogue, head: (u64, u64), applied: &Applied) -> (u64, u64) {
    let node_state = &catalogue.remote_state(PEER).expect("it is up").node_state;
    let after = (node_state.epoch, node_state.ver);
    match applied {
        Applied::Changed(_) => assert!(after > head, "{after:?} is not after {head:?}"),
        Applied::Stale | Applied::Gap { .. } | Applied::Invalid => assert_eq!(after, head),
    }
    after
}

fn check(node_state: &NodeState) {
    assert!(node_state.floor <= node_state.ver);
    let mut versions = Vec::new();
    for (key, entry) in node_state.entries() {
        assert!(entry.ver <= node_state.ver, "{key:?} is of the future");
        assert!(entry.value.is_some() || entry.ver > node_state.floor, "{key:?} is forgotten");
        versions.push(entry.ver);
    }
    versions.sort_unstable();
    assert!(versions.is_sorted_by(|a, b| a < b), "two keys have one version");
    let snapshot = node_state.snapshot();
    assert_eq!(snapshot.ops.len(), node_state.len());
    if node_state.ver == 0 {
        return;
    }
    let mut copy = NodeState::default();
    assert!(matches!(copy.apply_snapshot(&snapshot), Applied::Changed(_)));
    assert_eq!(&copy, node_state);
    let mut copy = NodeState::new(node_state.epoch);
    while copy.ver < node_state.ver {
        let Some(delta) = node_state.delta_since(copy.ver, 2, usize::MAX) else { return };
        assert!(matches!(copy.apply_delta(&delta), Applied::Changed(_)));
    }
    assert!(copy.live().eq(node_state.live()));
}
