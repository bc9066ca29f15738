//! Grapevine's nsqadmin on a cluster: its pages and forms, as a browser uses them.

use std::os::unix::fs::symlink;

use serde_json::json;
use tempfile::TempDir;

use super::nodes::Nodes;
use crate::support::{Cluster, Response, Stock, eventually, request};

/// The header that a browser sends with a form.
const FORM: &str = "Content-Type: application/x-www-form-urlencoded";

/// Three nodes with `t/c`, and an nsqadmin that asks them.
struct Bench {
    cluster: Cluster,
    admin: Stock,
    link: TempDir,
}

impl Bench {
    #[track_caller]
    fn start() -> Self {
        let cluster = Cluster::of(3);
        for node in &cluster.nodes {
            node.create_channel("t", "c");
        }
        cluster.wait_for_lookup("t", &[0, 1, 2], &[0, 1, 2]);
        let link = tempfile::tempdir().expect("temporary folder");
        let program = link.path().join("nsqadmin");
        symlink(env!("CARGO_BIN_EXE_grapevine"), &program).expect("a link");
        // nsqadmin accepts the HTTP address of any node as a lookup.
        let lookups: Vec<String> = cluster.nodes.iter().map(|node| node.http()).collect();
        Self { admin: Stock::nsqadmin(&program, &lookups), cluster, link }
    }

    #[track_caller]
    fn ask(&self, method: &str, path: &str, headers: &[&str], body: &str) -> Response {
        let answer = request(self.admin.http(), method, path, headers, body.as_bytes());
        answer.unwrap_or_else(|error| panic!("{method} {path}: {error}"))
    }

    #[track_caller]
    fn page(&self, path: &str) -> String {
        let answer = self.ask("GET", path, &[], "");
        assert_eq!(answer.status, 200, "{path}: {}", answer.text());
        answer.text()
    }

    /// Sends a form. The answer must redirect to `to`.
    #[track_caller]
    fn send(&self, path: &str, fields: &str, to: &str) {
        let answer = self.ask("POST", path, &[FORM], fields);
        let leads_to = answer.header("location").unwrap_or_default();
        assert_eq!((answer.status, leads_to), (303, to), "{fields}: {}", answer.text());
    }
}

#[test]
fn only_the_api_names_nodes_that_lack_a_channel() {
    let bench = Bench::start();
    bench.cluster.nodes[0].create_channel("t", "one");
    let answer = bench.ask("POST", "/api/topics/t/one", &[], r#"{"action":"pause"}"#);
    assert!(answer.status == 200 && answer.text().contains("CHANNEL_NOT_FOUND"));
    bench.send("/topics/t/one", "action=unpause", "/topics/t/one?done=unpause");
}

#[test]
fn every_button_of_the_pages_does_what_it_says_on_all_nodes() {
    let bench = Bench::start();
    let paused = |of: &str| {
        let stats = bench.cluster.nodes.iter().map(|node| node.channel_stats("t", "c"));
        stats.map(|stats| stats["paused"].clone()).all(|is| is == json!(of == "pause"))
    };
    for action in ["pause", "unpause"] {
        let to = format!("/topics/t/c?done={action}");
        bench.send("/topics/t/c", &format!("action={action}"), &to);
        assert!(paused(action), "{action}");
    }
    for node in &bench.cluster.nodes {
        node.post_ok("/pub?topic=t", b"x");
    }
    assert!(bench.page("/topics/t/c").contains("data-n=\"3\""));
    let emptied = "/topics/t/c?done=empty&dropped=3";
    bench.send("/topics/t/c", "action=empty", emptied);
    assert!(bench.page(emptied).contains("That dropped 3 messages."));
    assert!(!bench.page("/topics/t/c").contains("data-key=\"Waiting\" data-n=\"3\""));
    bench.send("/topics/t", "action=create&channel=new", "/topics/t?done=create");
    assert!(bench.page("/topics/t").contains("href=\"/topics/t/new\""));
    bench.send("/topics/t/new", "action=delete", "/topics/t?done=delete");
    let node = bench.cluster.nodes[2].http();
    let back = format!("/nodes/{node}?done=tombstone");
    bench.send(&format!("/nodes/{node}"), "action=tombstone&topic=t", &back);
    bench.cluster.wait_for_lookup("t", &[0, 1, 2], &[0, 1]);
    bench.send("/topics/t", "action=delete", "/?done=delete");
    eventually("the topic is gone", || !bench.page("/").contains("/topics/t\""));
}

#[test]
fn any_node_shows_and_changes_the_whole_cluster() {
    let bench = Bench::start();
    let node = bench.cluster.nodes[1].http();
    let ask = |method, path: &str, headers: &[&str], body: &str| {
        request(&node, method, path, headers, body.as_bytes()).expect("the node answers")
    };
    let home = ask("GET", "/", &["Accept: text/html,*/*;q=0.8"], "");
    assert_eq!((home.status, home.header("location")), (303, Some("/admin")));
    assert_eq!(ask("GET", "/", &["Accept: */*"], "").status, 404, "programs know no such path");
    let topics = ask("GET", "/admin", &[], "").text();
    assert!(
        topics.contains("1 topic on 3 nodes") && topics.contains("/admin/topics/t\""),
        "{topics}"
    );
    eventually("all members see each other", || {
        ask("GET", "/admin/cluster", &[], "").text().contains("All 3 members see each other")
    });
    let paused = ask("POST", "/admin/topics/t/c", &[FORM], "action=pause");
    assert_eq!(paused.header("location"), Some("/admin/topics/t/c?done=pause"));
    for node in &bench.cluster.nodes {
        assert_eq!(node.channel_stats("t", "c")["paused"], true);
    }
    assert_eq!(ask("POST", "/admin/lookup", &[FORM], "action=create&topic=new").status, 303);
    assert!(ask("GET", "/admin/lookup", &[], "").text().contains("/admin/topics/new"));
    assert_eq!(ask("POST", "/admin/topics/t", &[FORM], "action=delete").status, 303);
    eventually("the topic is gone everywhere", || {
        bench.cluster.nodes.iter().all(|node| {
            let found = request(&node.http(), "GET", "/lookup?topic=t", &[], b"");
            found.is_ok_and(|found| found.status == 404)
        })
    });
}

#[test]
fn another_sites_page_cannot_press_a_button() {
    let bench = Bench::start();
    for evil in ["Origin: http://evil.example", "Sec-Fetch-Site: cross-site"] {
        for (path, body) in
            [("/topics/t", "action=delete"), ("/api/topics/t", r#"{"action":"empty"}"#)]
        {
            let answer = bench.ask("POST", path, &[FORM, evil], body);
            assert_eq!(answer.status, 403, "{path} {evil}: {}", answer.text());
        }
    }
    assert!(bench.page("/topics/t").contains("3 nodes"));
}

#[test]
fn a_node_that_hangs_costs_its_own_row() {
    let bench = Bench::start();
    // A page that waited for the timeout of its requests would never come.
    let lookups = Vec::from_iter(bench.cluster.nodes.iter().map(|node| node.http()));
    let timeouts = ["-http-client-connect-timeout=1h", "-http-client-request-timeout=1h"];
    let patient = Stock::nsqadmin_with(&bench.link.path().join("nsqadmin"), &lookups, &timeouts);
    let hanging = &bench.cluster.nodes[1];
    hanging.freeze();
    for path in ["/", "/topics/t", "/topics/t/c", "/nodes", "/counter", "/lookup"] {
        let answer = request(patient.http(), "GET", path, &[], b"").expect("an answer");
        let page = answer.text();
        assert_eq!(answer.status, 200, "{path}: {page}");
        assert!(page.contains(&hanging.http()) && page.contains("no answer"), "{path}: {page}");
    }
    let answer = bench.ask("POST", "/topics/t/c", &[FORM], "action=pause");
    let text = answer.text();
    let others = [0, 2].map(|index| bench.cluster.nodes[index].http());
    hanging.thaw();
    assert!(text.contains("not done everywhere") && text.contains("Done by 2 servers"), "{text}");
    assert!(others.iter().all(|node| text.contains(&format!("<li>{node}</li>"))), "{text}");
}

#[test]
fn the_cluster_page_says_who_has_not_heard_of_which_topic() {
    let nodes = Nodes::with_old_gossip(3);
    let link = tempfile::tempdir().expect("temporary folder");
    let program = link.path().join("nsqadmin");
    symlink(env!("CARGO_BIN_EXE_grapevine"), &program).expect("a link");
    let admin = Stock::nsqadmin(&program, &nodes.addresses[..1]);
    let page = request(admin.http(), "GET", "/cluster", &[], b"").expect("a page").text();
    let behind =
        format!("{} has outdated information about {}", nodes.addresses[0], nodes.addresses[2]);
    assert!(page.contains(&behind) && page.contains("not know <b>t0999</b>"), "{page}");
}

#[test]
fn the_cluster_remembers_who_came_and_went() {
    let mut cluster = Cluster::of(3);
    cluster.wait_until_known(&[0, 1, 2]);
    // Of a node that has left, only the gossip address is known.
    let killed = cluster.nodes[1].http();
    let stopped = cluster.nodes[2].gossip();
    cluster.nodes[2].terminate();
    cluster.nodes[1].kill();
    let is_told = |found: &serde_json::Value, member: &str, what: &str| {
        let mut moves = found["moves"].as_array().expect("moves").iter();
        moves.any(|one| one["member"] == member && one["what"] == what)
    };
    eventually("both are told", || {
        let found = cluster.nodes[0].get("/admin/api/cluster").json();
        is_told(&found, &killed, "down") && is_told(&found, &stopped, "left")
    });
    let page = cluster.nodes[0].get("/admin/cluster").text();
    assert!(page.contains("went down") && page.contains("left cleanly"), "{page}");
}
