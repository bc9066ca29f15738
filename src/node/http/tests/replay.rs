//! Looking into channels, and moving them.

use grapevine_protocol::documents::MessagesDocument;

use super::*;

/// State and body of each message that the channel `c` of `t` shows.
async fn peek(bench: &Bench, query: &str) -> Vec<(String, String)> {
    let path = format!("/channel/peek?topic=t&channel=c{query}");
    let answer = bench.ask("GET", &path, "").await;
    let document = answer.strip_prefix("200 ").unwrap_or_else(|| panic!("{answer}"));
    let document: MessagesDocument = serde_json::from_str(document).unwrap();
    document.messages.into_iter().map(|message| (message.state, message.body)).collect()
}

fn of(messages: &[(&str, &str)]) -> Vec<(String, String)> {
    messages.iter().map(|(state, body)| ((*state).to_owned(), (*body).to_owned())).collect()
}

#[tokio::test]
async fn a_channel_shows_its_messages_and_keeps_them() {
    let bench = Bench::new().await;
    for path in ["/topic/create?topic=t", "/channel/create?topic=t&channel=c"] {
        assert_eq!(bench.post(path).await, "200 ");
    }
    bench.ask("POST", "/mpub?topic=t", "one\ntwo\nthree").await;
    bench.ask("POST", "/pub?topic=t&defer=60000", "late").await;
    for _ in 0..2 {
        let all = [("waiting", "one"), ("waiting", "two"), ("waiting", "three")];
        assert_eq!(peek(&bench, "&state=waiting").await, of(&all));
        assert_eq!(peek(&bench, "&state=in_flight").await, []);
        let some = of(&[("waiting", "on"), ("deferred", "la")]);
        assert_eq!(peek(&bench, "&count=1&bytes=2").await, some);
    }
    for (path, status, code) in [
        ("/channel/peek?topic=no&channel=c", 404, "TOPIC_NOT_FOUND"),
        ("/channel/peek?topic=t&channel=no", 404, "CHANNEL_NOT_FOUND"),
        ("/channel/peek?topic=t&channel=c&state=lost", 400, "INVALID_ARG_STATE"),
        ("/channel/peek?topic=t&channel=c&count=101", 400, "INVALID_ARG_COUNT"),
        ("/channel/peek?topic=t&channel=c&bytes=many", 400, "INVALID_ARG_BYTES"),
    ] {
        assert_eq!(bench.ask("GET", path, "").await, error(status, code), "{path}");
    }
}

#[tokio::test]
async fn a_seek_drops_what_it_is_told_and_replays_nothing_without_a_retention() {
    let bench = Bench::new().await;
    bench.post("/topic/create?topic=t").await;
    bench.post("/channel/create?topic=t&channel=old").await;
    assert_eq!(bench.post("/channel/create?topic=t&channel=c&from=oldest").await, "200 ");
    bench.ask("POST", "/mpub?topic=t", "one\ntwo").await;
    assert_eq!(peek(&bench, "").await, of(&[("waiting", "one"), ("waiting", "two")]));
    for method in ["GET", "POST"] {
        let moved = bench.ask(method, "/channel/seek?topic=t&channel=c&to=newest", "").await;
        assert_eq!(moved, r#"200 {"again":0,"dropped":2,"waiting":0,"timestamp":0}"#, "{method}");
    }
    assert_eq!(peek(&bench, "").await, []);
    assert_eq!(bench.post("/channel/create?topic=t&channel=c&from=oldest").await, "200 ");
    assert_eq!(peek(&bench, "").await, [], "it was there");
    let moved = bench.post("/channel/seek?topic=t&channel=c&to=1h").await;
    assert!(moved.starts_with(r#"200 {"again":0,"dropped":0,"waiting":0,"#), "{moved}");
    assert_eq!(peek(&bench, "").await, []);
    for (path, status, code) in [
        ("/channel/seek?topic=t&channel=c", 400, "MISSING_ARG_TO"),
        ("/channel/seek?topic=t&channel=c&to=2200-01-01T00:00:00Z", 400, "TIME_IS_IN_THE_FUTURE"),
        ("/channel/seek?topic=t&channel=c&to=1a2b3c4d5e6f0001", 404, "MESSAGE_NOT_FOUND"),
        ("/channel/seek?topic=t&channel=c&to=soon", 400, "INVALID_ARG_TO"),
        ("/channel/seek?topic=t&channel=no&to=oldest", 404, "CHANNEL_NOT_FOUND"),
        ("/cluster/seek?topic=t&channel=c&to=2200-01-01T00:00:00Z", 400, "TIME_IS_IN_THE_FUTURE"),
        ("/cluster/seek?topic=t&channel=c&to=1a2b3c4d5e6f0001", 404, "MESSAGE_NOT_FOUND"),
        ("/cluster/seek?topic=t&channel=no&to=oldest", 404, "CHANNEL_NOT_FOUND"),
        ("/channel/create?topic=t&channel=d&from=soon", 400, "INVALID_ARG_FROM"),
        ("/channel/create?topic=t&channel=d%23ephemeral&from=oldest", 400, "EPHEMERAL_HAS_NO_PAST"),
    ] {
        assert_eq!(bench.post(path).await, error(status, code), "{path}");
    }
}

#[tokio::test]
async fn policies_are_read_changed_and_in_force_at_once() {
    let bench = Bench::new().await;
    let put = async |text: &'static str| bench.ask("PUT", "/config/policy", text).await;
    assert_eq!(bench.ask("GET", "/config/policy", "").await, "200 ");
    for path in ["/topic/create?topic=t", "/channel/create?topic=t&channel=c"] {
        bench.post(path).await;
    }
    let text = "[[policy]]\ntopic = \"t\"\nmax_messages = 2\n";
    assert_eq!(put(text).await, format!("200 {text}"));
    assert_eq!(bench.ask("POST", "/mpub?topic=t", "one\ntwo").await, "200 OK");
    assert_eq!(bench.ask("POST", "/pub?topic=t", "three").await, error(503, "QUEUE_FULL"));
    let bad = put("[[policy]]\ntopic = \"t\"\nmax_mesages = 2\n").await;
    assert!(bad.starts_with("400 ") && bad.contains("max_mesages"), "{bad}");
    let document = bench.ask("GET", "/config/policy?format=json", "").await;
    assert!(document.contains("\"origin\":\"test at "), "{document}");
    for slip in ["", "\n", "[[policy]]\ntopic = \"t\"\nmax_bytes = 0"] {
        assert!(put(slip).await.starts_with("400 "), "{slip:?}");
    }
    assert_eq!(bench.ask("DELETE", "/config/policy", "").await, format!("200 {text}"));
    assert_eq!(bench.ask("POST", "/pub?topic=t", "three").await, "200 OK");
}

#[tokio::test]
async fn probes_answer_head_without_a_body() {
    let bench = Bench::new().await;
    for path in ["/health/live", "/health/ready", "/metrics"] {
        assert_eq!(bench.ask("HEAD", path, "").await, "200 ", "{path}");
    }
}

#[tokio::test]
async fn a_topic_shows_its_messages_with_and_without_channels() {
    let bench = Bench::new().await;
    let bodies = async |query: &str| {
        let answer = bench.ask("GET", &format!("/topic/peek?topic=t{query}"), "").await;
        let document = answer.strip_prefix("200 ").unwrap_or_else(|| panic!("{answer}"));
        let document: MessagesDocument = serde_json::from_str(document).unwrap();
        Vec::from_iter(document.messages.into_iter().map(|message| message.body))
    };
    assert_eq!(bench.ask("GET", "/topic/peek?topic=t", "").await, error(404, "TOPIC_NOT_FOUND"));
    bench.ask("POST", "/mpub?topic=t", "one\ntwo").await;
    assert_eq!(bodies("").await, ["one", "two"]);
    assert_eq!(bodies("&contains=w").await, ["two"]);
    assert_eq!(bench.depth("t"), 2);

    bench.post("/channel/create?topic=t&channel=c").await;
    bench.post("/channel/create?topic=t&channel=d").await;
    bench.ask("POST", "/pub?topic=t", "in both").await;
    bench.post("/topic/pause?topic=t").await;
    bench.ask("POST", "/pub?topic=t", "held back").await;
    assert_eq!(bodies("").await, ["one", "two", "in both", "held back"]);
    assert_eq!(bodies("&count=1").await, ["one"]);

    bench.post("/message/take?topic=t&channel=d&count=10").await;
    assert!(bodies("&state=in_flight").await.contains(&"in both".to_owned()));
    assert_eq!(bodies("").await, ["one", "two", "in both", "held back"]);
}
