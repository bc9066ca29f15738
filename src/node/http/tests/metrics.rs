//! Checks that `/metrics` follows the rules of both formats.

use std::collections::{BTreeMap, BTreeSet};

use http::header::{ACCEPT, CONTENT_TYPE};

use super::*;

const OPEN: &str = "application/openmetrics-text";

/// The samples of each metric, by their labels.
type Metrics = BTreeMap<String, BTreeMap<String, f64>>;

async fn scrape(api: &Api, accept: &str) -> (String, Metrics) {
    let request = Request::builder().uri("/metrics").header(ACCEPT, accept);
    let request = request.body(Body::empty()).unwrap();
    let response = api.answer(&Remote("test".into()), request).await;
    assert_eq!(response.status(), 200);
    let content_type = response.headers()[CONTENT_TYPE].to_str().unwrap().to_owned();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    let is_open = content_type.starts_with(OPEN);
    (content_type, read(std::str::from_utf8(&body).unwrap(), is_open))
}

/// Parses a page. Panics if the page breaks a rule of the format or of naming.
fn read(text: &str, is_open: bool) -> Metrics {
    let body = match is_open {
        true => text.strip_suffix("# EOF\n").expect("OpenMetrics ends with EOF"),
        false => text,
    };
    assert!(body.ends_with('\n'));
    let mut metrics = Metrics::new();
    let mut lines = body.lines().peekable();
    while let Some(line) = lines.next() {
        let (name, help) = line.strip_prefix("# HELP ").unwrap().split_once(' ').unwrap();
        assert!(help.ends_with('.'), "{help}");
        let kind = lines.next().unwrap().strip_prefix(&format!("# TYPE {name} ")).unwrap();
        let name = match (kind, is_open) {
            ("counter", true) => format!("{name}_total"),
            _ => name.to_owned(),
        };
        assert_eq!(kind == "counter", name.ends_with("_total"), "{name} is a {kind}");
        assert!(name.chars().all(|char| char.is_ascii_lowercase() || char == '_'), "{name}");
        let mut samples = BTreeMap::new();
        while let Some(line) = lines.next_if(|line| !line.starts_with('#')) {
            let (series, value) = line.rsplit_once(' ').unwrap();
            let labels = series.strip_prefix(&name).unwrap();
            assert!(labels.is_empty() || labels.starts_with('{') && labels.ends_with('}'));
            let value: f64 = value.parse().unwrap();
            assert!(samples.insert(labels.to_owned(), value).is_none(), "{series} comes twice");
        }
        assert!(metrics.insert(name.clone(), samples).is_none(), "{name} comes twice");
    }
    metrics
}

#[tokio::test]
async fn metrics_tell_what_a_node_has_in_both_formats() {
    let bench = Bench::new().await;
    bench.post("/topic/create?topic=a.b").await;
    bench.post("/channel/create?topic=a.b&channel=c%23ephemeral").await;
    bench.ask("POST", "/mpub?topic=a.b", "one\ntwo").await;
    bench.node.registry.health().failed(Task::Sync, None, &std::io::Error::other("device"));
    let (content_type, metrics) = scrape(&bench.api, "*/*").await;
    assert_eq!(content_type, "text/plain; version=0.0.4; charset=utf-8");
    let value = |name: &str, labels: &str| metrics[name][labels];
    let topic = r#"{topic="a.b"}"#;
    let channel = r#"{topic="a.b",channel="c#ephemeral"}"#;
    assert_eq!(value("grapevine_topic_messages_total", topic), 2.0);
    assert_eq!(value("grapevine_topic_message_bytes_total", topic), 6.0);
    assert!(value("grapevine_topic_disk_bytes", topic) >= 6.0);
    assert_eq!(value("grapevine_channel_depth_messages", channel), 2.0);
    assert_eq!(value("grapevine_unsynced_messages", ""), 2.0);
    assert_eq!(value("grapevine_storage_failures_total", r#"{task="sync"}"#), 1.0);
    assert_eq!((value("grapevine_storage_ok", ""), value("grapevine_ready", "")), (0.0, 0.0));
    let size = "grapevine_disk_size_bytes";
    let available = "grapevine_disk_available_bytes";
    assert!(value(size, "") > value(available, "") && value(available, "") > 0.0);
    assert_eq!(value("grapevine_gossip_members", r#"{state="alive"}"#), 1.0);
    assert_eq!(value("grapevine_gossip_events_total", r#"{event="dropped_flood"}"#), 0.0);

    let (content_type, open) = scrape(&bench.api, OPEN).await;
    assert_eq!(content_type, format!("{OPEN}; version=1.0.0; charset=utf-8"));
    assert!(open.keys().eq(metrics.keys()));
    let (_, of_lookups) = scrape(&lookup_api(bench.node.lookup_server(), false), OPEN).await;
    let hash = "grapevine_gossip_view_hash";
    assert_eq!(of_lookups[hash], metrics[hash]);
}

#[tokio::test]
async fn only_so_many_topics_and_channels_have_series_of_their_own() {
    let bench = Bench::with(&["-max-metrics-names=4"]).await;
    for (topic, channel) in [("a", "x"), ("b", "x"), ("b", "y"), ("c", "x")] {
        bench.post(&format!("/topic/create?topic={topic}")).await;
        bench.post(&format!("/channel/create?topic={topic}&channel={channel}")).await;
        bench.ask("POST", &format!("/pub?topic={topic}"), "m").await;
    }
    let (_, metrics) = scrape(&bench.api, "").await;
    let labels = |name: &str| metrics[name].keys().cloned().collect::<Vec<_>>().join("");
    assert_eq!(labels("grapevine_topic_messages_total"), r#"{topic="a"}{topic="b"}"#);
    let named = r#"{topic="a",channel="x"}{topic="b",channel="x"}"#;
    assert_eq!(labels("grapevine_channel_depth_messages"), named);
    let value = |name: &str| metrics[name][""];
    assert_eq!((value("grapevine_topics"), value("grapevine_channels")), (3.0, 4.0));
    assert_eq!(value("grapevine_unnamed_topics"), 1.0);
    assert_eq!(value("grapevine_unnamed_channels"), 2.0);
    assert_eq!(value("grapevine_unnamed_depth_messages"), 2.0, "one each in b:y and c:x");
}

/// All names of metrics in a text.
fn names_in(text: &str) -> BTreeSet<String> {
    let words = text.split(|char: char| !char.is_ascii_alphanumeric() && char != '_');
    let is_name = |word: &&str| word.starts_with("grapevine_") || word.starts_with("process_");
    words.filter(is_name).map(str::to_owned).collect()
}

#[tokio::test]
async fn the_page_about_metrics_explains_each_and_no_other() {
    let bench = Bench::with(&["-replicas=2"]).await;
    let (_, metrics) = scrape(&bench.api, "").await;
    let known: BTreeSet<String> = metrics.into_keys().collect();
    assert_eq!(names_in(include_str!("../../../../docs/metrics.md")), known);
}

#[tokio::test]
async fn the_dashboard_and_the_alerts_ask_for_metrics_that_exist() {
    let (_, metrics) = scrape(&Bench::with(&["-replicas=2"]).await.api, "").await;
    let dashboard = include_str!("../../../../deploy/grafana/grapevine.json");
    let dashboard: serde_json::Value = serde_json::from_str(dashboard).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels.filter_map(|panel| panel["targets"].as_array()).flatten();
    let queries: Vec<_> = targets.map(|target| target["expr"].as_str().unwrap()).collect();
    assert!(queries.iter().all(|query| !names_in(query).is_empty()), "{queries:?}");
    let alerts = include_str!("../../../../deploy/prometheus/grapevine.rules.yml");
    for text in [&queries.join(" "), alerts] {
        let names = names_in(text);
        assert!(names.len() > 5, "{names:?}");
        let unknown: Vec<_> = names.iter().filter(|name| !metrics.contains_key(*name)).collect();
        assert!(unknown.is_empty(), "{unknown:?}");
    }
}

#[tokio::test]
async fn every_counter_that_the_limits_of_gossip_name_is_an_event() {
    let (_, metrics) = scrape(&Bench::new().await.api, "").await;
    let page = include_str!("../../../../docs/internals/gossip.md");
    let page = page.split("## Refused gossip").next().unwrap_or_default();
    let is_counter = |word: &&str| {
        let is_name = word.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
        is_name && (word.starts_with("dropped_") || word.starts_with("streams_"))
    };
    let counters: Vec<_> = page.split('`').filter(is_counter).collect();
    assert!(counters.len() > 8, "{counters:?}");
    for name in counters {
        let series = format!("{{event=\"{name}\"}}");
        assert!(metrics["grapevine_gossip_events_total"].contains_key(&series), "{name}");
    }
}

#[test]
fn every_error_and_warning_of_status_reaches_an_alert() {
    use grapevine_admin::health::{Kind, Level};

    let rules = include_str!("../../../../deploy/prometheus/grapevine.rules.yml");
    let selectors = rules.split("grapevine_troubles{kind=").skip(1);
    let named = Vec::from_iter(selectors.flat_map(|it| it.split('"').nth(1).unwrap().split('|')));
    for kind in Kind::ALL.iter().filter(|kind| kind.level() < Level::Notice) {
        // No single node sees these, so their alerts compare the nodes.
        let has_alert = match kind {
            Kind::Split => rules.contains("alert: GrapevineSplit"),
            Kind::NoAnswer => rules.contains("alert: GrapevineTargetDown"),
            Kind::Clock => rules.contains("alert: GrapevineClocksDiffer"),
            Kind::ReplicasDiffer => rules.contains("alert: GrapevineReplicasDiffer"),
            Kind::SafetyDiffers => rules.contains("alert: GrapevineSafetyDiffers"),
            _ => named.contains(&kind.name()),
        };
        assert!(has_alert, "{} has no alert", kind.name());
    }
    assert!(named.iter().all(|name| Kind::ALL.iter().any(|kind| kind.name() == *name)));
    assert_eq!(rules.matches("(job").count(), rules.matches("(job, namespace").count());
}
