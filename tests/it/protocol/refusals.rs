//! HTTP refusals name their limits, and no delay is ignored.

use crate::queues::rejection::{Standalone, take};
use crate::support::{GATEWAY_PORTS, Nsqd, assert_says, gateway_address, post};

#[test]
fn a_refusal_names_its_limit_at_every_port_and_the_bodies_of_nsqd_stay() {
    let limits = ["-max-msg-size=3", "-max-req-timeout=2m", "-max-defer-timeout=3m"];
    let node = Nsqd::start(&[&limits[..], &GATEWAY_PORTS].concat());
    let standalone = Standalone::before(&node);
    for address in [node.http(), gateway_address(&node, "HTTP"), standalone.http()] {
        for (path, body, code, limit) in [
            ("/pub?topic=t&defer=4m", "x", "INVALID_DEFER", "3m0s (-max-defer-timeout)"),
            ("/mpub?topic=t&delay=30", "x", "INVALID_DEFER", "with a unit"),
            ("/pub?topic=t&delay=1s&defer=0", "x", "REPEATED_ARG_DEFER", "one value"),
            ("/pub?topic=t", "long", "MSG_TOO_BIG", "3 bytes (-max-msg-size)"),
            ("/pub?topic=a/b", "x", "INVALID_TOPIC", "64 characters"),
        ] {
            let answer = post(&address, path, body.as_bytes()).unwrap();
            assert_eq!(answer.text(), format!(r#"{{"message":"{code}"}}"#), "{path}");
            assert!(answer.header("x-nsq-reason").unwrap().contains(limit), "{path}");
        }
        for (request, limit) in [
            ("take?topic=t&channel=c&timeout=1h", "15m0s (-max-msg-timeout)"),
            ("take?topic=t&channel=c&wait=20", "60s"),
            ("take?topic=t&channel=c&count=101", "1 to 100"),
            ("take?topic=t&channel=c&delay=1s", "only a requeue"),
            ("requeue?receipt=r&defer=3m", "2m0s (-max-req-timeout)"),
            ("requeue?receipt=r&defer=1s&delay=2s", "one time"),
            ("finish?receipt=r&defer=1000", "only a requeue"),
        ] {
            let answer = post(&address, &format!("/message/{request}"), b"").unwrap();
            let reason = answer.header("x-nsq-reason").unwrap();
            assert!(answer.status == 400 && reason.contains(limit), "{request}: {reason}");
            assert_eq!(answer.json()["reason"], reason);
        }
    }
}

#[test]
fn a_delay_has_two_names_and_takes_a_unit() {
    let node = Nsqd::start(&[]);
    node.create_channel("t", "c");
    let standalone = Standalone::before(&node);
    assert_says(&node, "pub -delay=10m t x", 0, "published");
    let mut deferred = 1;
    for address in [node.http(), standalone.http()] {
        for delay in ["delay=10m", "defer=10m", "defer=600000", "defer=600000&delay=10m"] {
            node.post_ok("/pub?topic=t", b"x");
            let receipt = take(&node).receipt;
            for path in ["/pub?topic=t&", "/mpub?topic=t&", "/message/requeue?"] {
                let answer = post(&address, &format!("{path}{delay}"), receipt.as_bytes()).unwrap();
                assert_eq!(answer.status, 200, "{path}{delay}");
                deferred += 1;
                node.wait_for_stat("t", "c", "deferred_count", deferred);
            }
        }
    }
}
