//! Dead letters: their ids, and what ephemeral channels do to them.

use serde_json::Value;

use super::receipts::{document, take};
use super::*;
use crate::background::dead_letters::move_letters;

/// Publishes `bodies` to `t`, and lets them fail for good in `channel`.
async fn fail(bench: &Bench, channel: &str, bodies: &'static str) {
    let policy = "[[policy]]\ntopic = 't'\nchannel = '*'\nmax_attempts = 1";
    bench.ask("PUT", "/config/policy", policy).await;
    bench.ask("POST", "/mpub?topic=t", bodies).await;
    bench.ask("POST", "/message/requeue", take(bench, channel).await.join("\n")).await;
    let registry = &bench.node.registry;
    move_letters(registry, &registry.existing_topic("t").unwrap()).await.unwrap();
}

fn ids_of(list: &Value) -> Vec<String> {
    list.as_array().unwrap().iter().map(|it| it["id"].as_str().unwrap().to_owned()).collect()
}

async fn listed(bench: &Bench) -> Vec<String> {
    ids_of(&document(bench, "GET", "/dead?topic=t&channel=c").await["letters"])
}

#[tokio::test]
async fn a_letter_keeps_its_id_and_its_place_while_others_are_taken() {
    let bench = Bench::new().await;
    fail(&bench, "c", "a\nb\nc\nd\ne").await;
    let mut ids = listed(&bench).await;
    for (verb, place) in [("return", 2), ("drop", 1), ("return", 0), ("return", 1), ("drop", 0)] {
        let uri = format!("/dead/{verb}?topic=t&channel=c&id={}", ids.remove(place));
        assert!(bench.post(&uri).await.contains(":1"), "{uri}");
        assert_eq!(listed(&bench).await, ids);
        let shown = document(&bench, "GET", "/topic/peek?topic=t.c.dead").await;
        assert_eq!(ids_of(&shown["messages"]), ids);
    }
    assert_eq!(take(&bench, "c").await.len(), 3);
}

#[tokio::test]
async fn an_ephemeral_channel_neither_gets_the_letters_of_another_nor_keeps_them_from_it() {
    let bench = Bench::new().await;
    fail(&bench, "c", "a\nb").await;
    let uri = "/message/take?topic=t.c.dead&channel=tail%23ephemeral&count=9";
    assert_eq!(ids_of(&document(&bench, "POST", uri).await["messages"]), listed(&bench).await);
    bench.post("/channel/create?topic=t&channel=c%23ephemeral").await;
    for verb in ["return", "drop"] {
        let answer = bench.post(&format!("/dead/{verb}?topic=t&channel=c%23ephemeral")).await;
        assert_eq!(answer, error(404, "NO_DEAD_LETTERS"));
    }
    assert_eq!(document(&bench, "POST", "/dead/return?topic=t&channel=c").await["returned"], 2);
}

#[tokio::test]
async fn an_ephemeral_channel_makes_no_dead_letter_topic() {
    let bench = Bench::new().await;
    fail(&bench, "c%23ephemeral", "a\nb").await;
    assert_eq!(bench.node.registry.all_topics().len(), 1);
    let shown = document(&bench, "GET", "/channel/peek?topic=t&channel=c%23ephemeral").await;
    assert_eq!(ids_of(&shown["messages"]), [""; 0]);
}
