//! `/history`, with samples that the test takes at times of its choice.

use grapevine_broker::Now;
use grapevine_protocol::Moment;
use serde_json::{Value, json};

use super::*;

const STEP_NANOS: u64 = 10_000_000_000;

/// Runs a round, and takes the sample that is due so many steps after `start`.
fn sample(bench: &Bench, start: Now, steps: u64) {
    let registry = &bench.node.registry;
    registry.round(false);
    let nanos = steps * STEP_NANOS;
    let now = Now { mono: Moment(start.mono.as_nanos() + nanos), wall: start.wall + nanos as i64 };
    bench.node.history.sample(registry, now);
}

async fn history(bench: &Bench, query: &str) -> Value {
    let answer = bench.ask("GET", &format!("/history?{query}"), Body::empty()).await;
    serde_json::from_str(answer.strip_prefix("200 ").expect(&answer)).unwrap()
}

/// The last two values of a metric.
async fn last(bench: &Bench, query: &str, metric: &str) -> Value {
    json!(history(bench, query).await["samples"][metric].as_array().unwrap()[358..])
}

#[tokio::test(flavor = "multi_thread")]
async fn channels_their_topic_and_the_node_have_what_happened_in_each_step() {
    let bench = Bench::new().await;
    let start = bench.node.registry.clock().now();
    sample(&bench, start, 1);
    let policy = r#"policy = [
        { topic = "t", channel = "short", max_messages = 2, overflow = "drop_oldest" },
    ]"#;
    assert!(bench.ask("PUT", "/config/policy", policy).await.starts_with("200"));
    bench.post("/topic/create?topic=t").await;
    bench.post("/channel/create?topic=t&channel=long").await;
    bench.post("/channel/create?topic=t&channel=short").await;
    bench.ask("POST", "/mpub?topic=t", "a\nb\nc").await;
    bench.ask("POST", "/pub?topic=other", "a").await;
    sample(&bench, start, 2);
    bench.ask("POST", "/mpub?topic=t", "d\ne").await;
    bench.post("/channel/pause?topic=t&channel=long").await;
    sample(&bench, start, 3);

    for (query, metric, values) in [
        ("topic=t&channel=long", "waiting", [3, 5]),
        ("topic=t&channel=long", "published", [3, 2]),
        ("topic=t&channel=short", "dropped", [1, 2]),
        ("topic=t", "waiting", [5, 7]),
        ("topic=t", "published", [3, 2]),
        ("", "waiting", [6, 8]),
        ("", "published", [4, 2]),
    ] {
        assert_eq!(last(&bench, query, metric).await, json!(values), "{query}: {metric}");
    }
    let oldest = last(&bench, "topic=t", "oldest").await;
    assert!(oldest[0].as_u64() > Some(0) && oldest[1].as_u64() > oldest[0].as_u64(), "{oldest}");
    assert_eq!(history(&bench, "").await["samples"]["waiting"][0], Value::Null);
    assert_eq!(history(&bench, "topic=none").await["samples"]["waiting"], json!([]));

    let kinds = |history: Value| {
        Vec::from_iter(history["events"].as_array().unwrap().iter().map(|it| it["kind"].clone()))
    };
    assert_eq!(kinds(history(&bench, "topic=t&channel=long").await), ["policies", "paused"]);
    assert_eq!(kinds(history(&bench, "topic=t&channel=short").await), ["policies"]);
    let usage = bench.ask("GET", "/history/usage", Body::empty()).await;
    assert!(usage.ends_with(r#""queues":4,"left_out":{"count":0,"names":[]}}"#), "{usage}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wall_clock_that_is_set_back_moves_the_times_and_loses_no_sample() {
    let bench = Bench::new().await;
    let registry = &bench.node.registry;
    let start = registry.clock().now();
    let set_back = Now { wall: start.wall - 7_200_500_000_000, ..start };
    sample(&bench, start, 1);
    sample(&bench, set_back, 2);
    assert_eq!(last(&bench, "", "waiting").await, json!([0, 0]));
    let end = |now| bench.node.history.answer(registry, &Default::default(), now).end;
    assert_eq!(end(start) - end(set_back), 7_200);
}

#[tokio::test]
async fn a_bad_parameter_is_named() {
    let bench = Bench::new().await;
    for (query, code) in [
        ("span=week", "INVALID_ARG_SPAN: use hour or day"),
        ("channel=c", "MISSING_ARG_TOPIC"),
        ("topic=t/c", "INVALID_TOPIC"),
        ("topic=t&channel=", "INVALID_CHANNEL"),
    ] {
        let answer = bench.ask("GET", &format!("/history?{query}"), Body::empty()).await;
        assert_eq!(answer, error(400, code));
    }
}
