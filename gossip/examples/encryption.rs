//! Measures the CPU time that encrypting and opening add to a datagram, in microseconds.
//!
//! `cargo run --release -p grapevine-gossip --example encryption`

#![allow(clippy::disallowed_methods, reason = "a program")]

use std::hint::black_box;
use std::net::SocketAddr;

use grapevine_gossip::NodeId;
use grapevine_gossip::envelope::datagram::DatagramCipher;
use grapevine_gossip::envelope::{EnvelopeCodec, KEY_BYTES, Key, Keyring, Sender};

const ROUNDS: u64 = 200_000;

fn main() {
    let open = EnvelopeCodec::new("test");
    let to = SocketAddr::from(([10, 0, 0, 1], 4162));
    let ring = Keyring::new(vec![Key { id: 1, secret: [1; KEY_BYTES] }], 1).expect("one key");
    let mut cipher = DatagramCipher::new(ring.clone(), [2; KEY_BYTES]);
    let mut opener = DatagramCipher::new(ring, [3; KEY_BYTES]);
    let sender = |counter| Sender { node: NodeId(1), epoch: 1, counter };
    let mut counter = 0;
    for len in [40, 250, 1180] {
        let body = vec![7; len];
        let unencrypted = micros(|counter| {
            let bytes = open.wrap(sender(counter), &body);
            black_box(open.open(&bytes).expect("whole"));
        });
        let encrypted = micros(|_| {
            counter += 1;
            let bytes = cipher.encrypt(open.format(), sender(counter), to, &body);
            black_box(opener.open(open.format(), to, &bytes).expect("whole and new"));
        });
        let more = encrypted - unencrypted;
        println!(
            "{len:5} B: {unencrypted:.2} us without a key, {encrypted:.2} us with one: \
             {more:.2} us more"
        );
    }
}

/// Average CPU time of one call, in microseconds.
fn micros(mut call: impl FnMut(u64)) -> f64 {
    let started = cpu_ns();
    for round in 0..ROUNDS {
        call(round);
    }
    (cpu_ns() - started) / 1e3 / ROUNDS as f64
}

/// CPU time of this thread, in ns. Other programs on the machine hardly affect it.
fn cpu_ns() -> f64 {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").expect("Linux has it");
    text.split(' ').next().and_then(|ns| ns.parse().ok()).expect("its first number is the time")
}
