//! The memory that a large publish over HTTP may take.

use std::io::{Read as _, Write as _};

use crate::support::{GATEWAY_PORTS, Nsqd, connect, gateway_address, set_policy};

fn peak_kilobytes(node: &Nsqd) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).expect("Linux");
    let mut words = status.split_whitespace().skip_while(|word| *word != "VmHWM:");
    words.nth(1).and_then(|word| word.parse().ok()).expect("a peak")
}

#[test]
#[ignore = "slow without optimisation; `.ci/run optimised` runs it"]
fn tiny_lines_take_little_memory_and_a_limit_refuses_them_as_a_whole() {
    let node = Nsqd::start(&[]);
    node.create_channel("t", "c");
    let before = peak_kilobytes(&node);
    node.post_ok("/mpub?topic=t", &b"x\n".repeat(2_550_000));
    let grown = peak_kilobytes(&node) - before;
    assert!(grown < 80_000, "{grown} kB");

    set_policy(&node, "max_messages = 2700000");
    assert!(node.post("/mpub?topic=t", &b"x\n".repeat(200_000)).text().contains("QUEUE_FULL"));
    node.wait_for_stat("t", "c", "depth", 2_550_000);
}

#[test]
fn a_gateway_does_not_wait_for_an_oversized_body() {
    let node = Nsqd::start(&GATEWAY_PORTS);
    for (path, code) in [("pub", "MSG_TOO_BIG"), ("mpub", "BODY_TOO_BIG")] {
        let mut stream = connect(&gateway_address(&node, "HTTP")).expect("it listens");
        let head = format!("POST /{path}?topic=t HTTP/1.1\r\nContent-Length: 10000000000\r\n\r\n");
        stream.write_all(head.as_bytes()).expect("it reads");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("an answer");
        assert!(answer.starts_with("HTTP/1.1 413") && answer.contains(code), "{answer}");
    }
}
