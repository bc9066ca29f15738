//! Measures the CPU time that sealing and opening add to a datagram, in microseconds.
//!
//! `cargo run --release -p grapevine-gossip --example seal`

#![allow(clippy::disallowed_methods, reason = "a program")]

use std::hint::black_box;
use std::net::SocketAddr;

use grapevine_gossip::NodeId;
use grapevine_gossip::envelope::sealer::Sealer;
use grapevine_gossip::envelope::{KEY_BYTES, Key, Keyring, Seal, Sender};

const ROUNDS: u64 = 200_000;

fn main() {
    let open = Seal::none("test");
    let to = SocketAddr::from(([10, 0, 0, 1], 4162));
    let ring = Keyring::new(vec![Key { id: 1, secret: [1; KEY_BYTES] }], 1).expect("one key");
    let mut sealer = Sealer::new(ring.clone(), [2; KEY_BYTES]);
    let mut opener = Sealer::new(ring, [3; KEY_BYTES]);
    let sender = |counter| Sender { node: NodeId(1), epoch: 1, counter };
    let mut counter = 0;
    for len in [40, 250, 1180] {
        let body = vec![7; len];
        let unsealed = micros(|counter| {
            let bytes = open.seal(sender(counter), &body);
            black_box(open.open(&bytes).expect("whole"));
        });
        let sealed = micros(|_| {
            counter += 1;
            let bytes = sealer.seal(open.mark(), sender(counter), to, &body);
            black_box(opener.open(open.mark(), to, &bytes).expect("whole and new"));
        });
        let more = sealed - unsealed;
        println!(
            "{len:5} B: {unsealed:.2} us without a key, {sealed:.2} us with one: {more:.2} us more"
        );
    }
}

/// Average CPU time of one call, in microseconds.
fn micros(mut call: impl FnMut(u64)) -> f64 {
    let started = cpu_ns();
    (0..ROUNDS).for_each(&mut call);
    (cpu_ns() - started) / 1e3 / ROUNDS as f64
}

/// CPU time of this thread, in ns. Other programs on the machine hardly affect it.
fn cpu_ns() -> f64 {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").expect("Linux has it");
    text.split(' ').next().and_then(|ns| ns.parse().ok()).expect("its first number is the time")
}
