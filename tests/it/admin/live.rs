//! Open pages are refreshed, and all viewers share the requests to the servers.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::symlink;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::nodes::Nodes;
use crate::support::{Cluster, Deadline, LIMIT, Nsqd, Stock, eventually, request};

/// A browser with an open page.
struct Viewer(BufReader<TcpStream>);

impl Viewer {
    #[track_caller]
    fn of(address: &str, path: &str) -> Self {
        let mut stream = TcpStream::connect(address).expect("a connection");
        stream.set_read_timeout(Some(LIMIT)).expect("a timeout");
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: {address}\r\nAccept: text/event-stream\r\n\
             Accept-Encoding: gzip\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).expect("the request is sent");
        Self(BufReader::new(stream))
    }

    /// Reads until `text` comes.
    #[track_caller]
    fn wait_for(&mut self, text: &str) {
        let deadline = Deadline::start();
        let mut line = String::new();
        while !line.contains(text) {
            line.clear();
            let len = self.0.read_line(&mut line).expect("the stream goes on");
            assert!(len > 0 && !deadline.is_over(), "no {text}");
        }
    }
}

#[test]
fn an_open_page_hears_of_new_messages_and_ends_with_its_node() {
    let mut cluster = Cluster::of(1);
    let node = &cluster.nodes[0];
    node.create_channel("t", "c");
    let mut viewer = Viewer::of(&node.http(), "/admin/topics/t");
    viewer.wait_for("Content-Type: text/event-stream");
    viewer.wait_for("event: page");
    viewer.wait_for("data-key=\"Messages\" data-n=\"0\"");
    node.post_ok("/pub?topic=t", b"x");
    viewer.wait_for("data-key=\"Messages\" data-n=\"1\"");
    assert!(cluster.nodes[0].terminate().success());
    let log = cluster.nodes[0].log();
    assert!(!log.contains("did not disconnect in time"), "an open page holds the node up: {log}");
}

#[test]
fn ten_viewers_cost_what_one_costs_and_none_costs_nothing() {
    let nodes = Nodes::start(1);
    let link = tempfile::tempdir().expect("temporary folder");
    let program = link.path().join("nsqadmin");
    symlink(env!("CARGO_BIN_EXE_grapevine"), &program).expect("a link");
    let admin = Stock::nsqadmin(&program, &nodes.addresses);
    let asked = || nodes.asked.load(Ordering::Relaxed);
    let started = Instant::now();
    let mut viewers: Vec<Viewer> =
        (0..10).map(|_| Viewer::of(admin.http(), "/topics/t0001")).collect();
    // A page that does not change is sent once. After that, viewers only hear that it is the same.
    for sign in ["event: page", "event: same", "event: same"] {
        for viewer in viewers.iter_mut() {
            viewer.wait_for(sign);
        }
    }
    // Viewers share an answer for a second, however far they drift apart.
    // Each poll asks for the topic, and for its publishers.
    let polls = asked() / 2;
    let seconds = started.elapsed().as_secs() as usize;
    assert!((3..=seconds + 1).contains(&polls), "{polls} polls in {seconds} s");
    drop(viewers);
    // Requests have stopped if none comes for a while.
    let mut last = (asked(), Instant::now());
    eventually("nobody asks", || {
        if asked() != last.0 {
            last = (asked(), Instant::now());
        }
        last.1.elapsed() > Duration::from_secs(5)
    });
}

#[test]
fn what_one_caller_is_told_another_is_not_shown() {
    let folder = tempfile::tempdir().expect("temporary folder");
    let client = |secret: &&str| format!("[[client]]\nsecret = \"{secret}\"\nhttp = [\"admin\"]\n");
    let file = |name, clients: &[&str]| {
        let path = folder.path().join(name);
        let clients: String = clients.iter().map(client).collect();
        std::fs::write(&path, format!("[everyone]\nhttp = [\"lookup\"]\n{clients}")).expect(name);
        format!("-auth-file={}", path.display())
    };
    let node = Nsqd::start(&["-http-auth", &file("node.toml", &["known"])]);
    let ask = |address: &str, secret, method, path| {
        let secret = format!("Authorization: Bearer {secret}");
        request(address, method, path, &[&secret], b"x").expect("an answer")
    };
    assert_eq!(ask(&node.http(), "known", "POST", "/pub?topic=t").status, 200);
    let program = folder.path().join("nsqadmin");
    symlink(env!("CARGO_BIN_EXE_grapevine"), &program).expect("a link");
    let flags = ["-http-auth", &file("admin.toml", &["known", "stranger"])];
    let admin = Stock::nsqadmin_with(&program, &[node.http()], &flags);
    let figure = "data-key=\"Messages\" data-n=\"1\"";
    for (secret, is_told) in [("known", true), ("stranger", false), ("known", true)] {
        let page = ask(admin.http(), secret, "GET", "/topics/t").text();
        assert_eq!(page.contains(figure), is_told, "{secret}: {page}");
    }
}
