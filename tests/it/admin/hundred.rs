//! The pages for a hundred nodes with a thousand topics each. This process answers for all nodes.
//!
//! With `GRAPEVINE_TEST_ADMIN=$PWD/target/release/grapevine` the test measures a release build.
//! `cargo test --test it a_hundred -- --ignored --nocapture` shows the results.

use std::fmt::Write as _;
use std::os::unix::fs::symlink;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::nodes::Nodes;
use crate::support::{LIMIT, Stock, eventually_ok, request};

const NODES: usize = 100;
/// Nodes that accept a connection and do not answer.
const HANGING: usize = 10;

/// What one page takes, or may take.
#[derive(Clone, Copy)]
struct Cost {
    /// Until the page has come.
    time: Duration,
    /// CPU time of the program that makes the page. Other programs do not slow it down.
    cpu: Duration,
}

/// Limits for a release build on a quiet machine.
const RELEASE: [Cost; 2] = [
    Cost { time: Duration::from_millis(300), cpu: Duration::from_secs(1) },
    Cost { time: Duration::from_secs(2), cpu: Duration::from_secs(1) },
];
/// Limits for a debug build beside other tests. A page exceeds them if it waits for a node that
/// hangs, or grows with data that it does not show.
const DEBUG: [Cost; 2] = [Cost { time: LIMIT, cpu: Duration::from_secs(3) }; 2];

/// Pages must not wait for nodes that hang, so these timeouts are longer than every limit.
const TIMEOUTS: [&str; 2] = ["-http-client-connect-timeout=1h", "-http-client-request-timeout=1h"];
/// A measurement takes the fastest of this many tries.
const TRIES: usize = 5;

/// Every page, and a text that must be on it.
const PAGES: [(&str, &str); 11] = [
    ("/channels", "topics/t0099/c"),
    ("/", "1,000 topics on 100 nodes"),
    ("/?q=t09", "topics/t0999"),
    ("/topics/t0500", "100 nodes"),
    ("/topics/t0500/c", "1,000 connections"),
    ("/nodes", "100 nodes"),
    ("/nodes/NODE", "1,000 topics"),
    ("/cluster", "All 100 members see each other"),
    ("/history", "|100|100|"),
    ("/counter", "data-n=\"700000\""),
    ("/lookup", "Topics without a node: 0"),
];

/// Requests a page, for which the admin has to ask all nodes.
fn load(admin: &Stock, path: &str) -> (String, Cost) {
    // A change outdates the cache.
    let form = ["Content-Type: application/x-www-form-urlencoded"];
    let made = request(admin.http(), "POST", "/lookup", &form, b"action=create&topic=t0000");
    assert!(made.expect("an answer").status < 400);
    let before = admin.cpu();
    let started = Instant::now();
    let page = request(admin.http(), "GET", path, &[], b"").expect("an answer");
    let cost = Cost { time: started.elapsed(), cpu: admin.cpu() - before };
    assert_eq!(page.status, 200, "{path}");
    (page.text(), cost)
}

/// Requests every page. Returns one line of results for each.
fn measure(admin: &Stock, node: &str, limit: Cost, tries: usize, is_whole: bool) -> String {
    let mut report = String::new();
    for (path, content) in PAGES {
        let path = path.replace("NODE", node);
        let mut took = Duration::MAX;
        let mut cpu = Duration::MAX;
        for _ in 0..tries {
            // A page leaves out the nodes that are late, and on a busy machine any node may be.
            let cost = eventually_ok(&format!("{path} has {content}"), || {
                let (page, cost) = load(admin, &path);
                if !is_whole || page.contains(content) { Ok(cost) } else { Err(page) }
            });
            took = took.min(cost.time);
            cpu = cpu.min(cost.cpu);
        }
        assert!(took <= limit.time && cpu <= limit.cpu, "{path} took {took:?}, CPU {cpu:?}");
        let _ = writeln!(report, "{path:24} {took:>10.1?}   CPU {cpu:?}");
    }
    report
}

#[test]
#[ignore = "a long run; `.ci/run optimised` runs it"]
fn a_hundred_nodes_with_a_thousand_topics_make_quick_pages() {
    let nodes = Nodes::start(NODES);
    let link = tempfile::tempdir().expect("temporary folder");
    let program = link.path().join("nsqadmin");
    let (own, [all, some], tries) = match std::env::var("GRAPEVINE_TEST_ADMIN") {
        Ok(own) => (own, RELEASE, TRIES),
        Err(_) => (env!("CARGO_BIN_EXE_grapevine").to_owned(), DEBUG, 1),
    };
    symlink(own, &program).expect("a link");
    let admin = Stock::nsqadmin_with(&program, &nodes.addresses[..1], &TIMEOUTS);
    let all = measure(&admin, &nodes.addresses[5], all, tries, true);
    nodes.hanging.store(HANGING, Ordering::Relaxed);
    let some = measure(&admin, &nodes.addresses[NODES - 1], some, tries, false);
    eprintln!("all nodes answer:\n{all}\n{HANGING} hang:\n{some}");
}
