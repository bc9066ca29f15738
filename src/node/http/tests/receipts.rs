//! What a receipt answers, and what a touch gives.

use grapevine_clock::wall_ns;
use serde_json::Value;

use super::*;

const DONE: &str = r#"200 {"done":1,"refused":[]}"#;

/// The JSON document of a request that must succeed.
pub(super) async fn document(bench: &Bench, method: &str, uri: &str) -> Value {
    let answer = bench.ask(method, uri, "").await;
    let text = answer.strip_prefix("200 ").unwrap_or_else(|| panic!("{uri}: {answer}"));
    serde_json::from_str(text).unwrap()
}

/// Takes the messages of a channel of `t`, and returns their receipts.
pub(super) async fn take(bench: &Bench, channel: &str) -> Vec<String> {
    let uri = format!("/message/take?topic=t&channel={channel}&count=100");
    let taken = document(bench, "POST", &uri).await;
    let messages = taken["messages"].as_array().unwrap().iter();
    messages.map(|message| message["receipt"].as_str().unwrap().to_owned()).collect()
}

/// The whole seconds until the message in flight times out.
async fn seconds_left(bench: &Bench) -> i64 {
    let shown = document(bench, "GET", "/channel/peek?topic=t&channel=c&state=in_flight").await;
    (shown["messages"][0]["due"].as_i64().unwrap() - wall_ns()) / 1_000_000_000
}

#[tokio::test]
async fn a_running_job_keeps_its_receipt_over_a_seek() {
    let bench = Bench::new().await;
    bench.ask("POST", "/pub?topic=t", "x").await;
    let receipt = take(&bench, "c").await.remove(0);
    document(&bench, "POST", "/channel/seek?topic=t&channel=c&to=oldest").await;
    assert_eq!(take(&bench, "c").await, [""; 0]);
    assert_eq!(bench.post(&format!("/message/finish?receipt={receipt}")).await, DONE);
}

#[tokio::test]
async fn all_receipts_of_the_query_and_the_body_count() {
    let bench = Bench::new().await;
    bench.ask("POST", "/mpub?topic=t", "a\nb\nc").await;
    let receipts = take(&bench, "c").await;
    let uri = format!("/message/finish?receipt={}&receipt={}", receipts[0], receipts[1]);
    let answer = bench.ask("POST", &uri, receipts[2].clone()).await;
    assert_eq!(answer, r#"200 {"done":3,"refused":[]}"#);
}

#[tokio::test]
async fn a_touch_gives_the_timeout_that_it_names_from_then_on() {
    let bench = Bench::new().await;
    bench.ask("POST", "/pub?topic=t", "x").await;
    let touch = format!("/message/touch?receipt={}", take(&bench, "c").await[0]);
    assert_eq!(bench.post(&touch).await, DONE);
    assert!((30..=60).contains(&seconds_left(&bench).await));
    for more in ["&timeout=10m", ""] {
        assert_eq!(bench.post(&format!("{touch}{more}")).await, DONE);
        assert!((570..=600).contains(&seconds_left(&bench).await), "{more}");
    }
}

#[tokio::test]
async fn a_time_that_an_answer_cannot_honour_is_refused() {
    let bench = Bench::new().await;
    bench.ask("POST", "/pub?topic=t", "x").await;
    let receipt = take(&bench, "c").await.remove(0);
    for (request, code) in [
        ("touch?timeout=16m", "INVALID_ARG_TIMEOUT"),
        ("touch?timeout=0s", "INVALID_ARG_TIMEOUT"),
        ("touch?delay=1s", "INVALID_ARG_DELAY"),
        ("requeue?timeout=1s", "INVALID_ARG_TIMEOUT"),
        ("finish?delay=1s", "INVALID_ARG_DELAY"),
    ] {
        let answer = bench.post(&format!("/message/{request}&receipt={receipt}")).await;
        assert_eq!(answer, error(400, code), "{request}");
    }

    // No timeout ends later than `-max-msg-timeout` after the delivery.
    let touch = format!("/message/touch?timeout=15m&receipt={receipt}");
    let refused = async {
        let mut ticks = tokio::time::interval(Duration::from_millis(50));
        loop {
            ticks.tick().await;
            let answer = bench.post(&touch).await;
            if answer != DONE {
                return answer;
            }
        }
    };
    let answer = tokio::time::timeout(Duration::from_secs(30), refused).await.unwrap();
    assert!(answer.starts_with(r#"400 {"message":"TIMEOUT_TOO_LONG""#), "{answer}");
}
