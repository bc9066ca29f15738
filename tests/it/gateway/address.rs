//! What load balancers, proxies and lookups do to the one address.

use super::*;
use crate::support::get;

fn readiness(address: &str) -> u16 {
    get(address, "/health/ready").expect("an answer").status
}

#[test]
fn the_lookup_and_the_info_name_the_address_at_the_proxy() {
    let node = Nsqd::start(&PORTS);
    let ask = |path| {
        let header = ["X-Forwarded-Host: queue.example:8080, inner"];
        request(&gateway(&node, "HTTP"), "GET", path, &header, b"").expect("an answer").json()
    };
    let listed = ["/lookup?topic=t", "/nodes"].map(|path| ask(path)["producers"][0].clone());
    for it in listed.into_iter().chain([ask("/info")]) {
        assert_eq!(it["broadcast_address"], "queue.example");
        assert_eq!(it["http_port"], 8080);
    }
}

#[test]
fn a_lookup_that_hangs_delays_nothing() {
    let cluster = cluster(1, &[]);
    let (_silent, port) = silent_port();
    let hanging = format!("-lookupd-http-address=127.0.0.1:{port}");
    let working = format!("-lookupd-http-address={}", cluster.nodes[0].http());
    let (_program, [tcp, http]) =
        program_with(&[&hanging, &working, "-http-client-request-timeout=1h"]);

    assert_eq!(post(&http, "/pub?topic=t", b"a").unwrap().text(), "OK");
    RawClient::v2(&tcp).publish("t", b"b");
    assert_eq!(get(&http, "/lookup?topic=t").unwrap().json()["channels"], json!(["c"]));
    for path in ["/topics", "/nodes", "/stats", "/health/ready"] {
        assert_eq!(get(&http, path).unwrap().status, 200, "{path}");
    }
    assert_eq!(subscribed(RawClient::v2(&tcp), 1).take(), "a");
}

#[test]
fn a_gateway_outlives_its_only_lookup_and_is_ready_while_it_has_a_node() {
    let mut node = Nsqd::start(&[]);
    let lookup = TcpListener::bind("127.0.0.1:0").unwrap();
    let flag = format!("-lookupd-http-address={}", lookup.local_addr().unwrap());
    let (_program, [_, http]) = program_with(&[&flag, "-http-client-request-timeout=1h"]);
    let nodes = node.get("/nodes").text();
    std::thread::scope(|scope| {
        // The lookup answers until a publish is through, and then hangs.
        let publish = scope.spawn(|| post(&http, "/pub?topic=t", b"a").unwrap().status);
        lookup.set_nonblocking(true).unwrap();
        let mut open = Vec::new();
        eventually("the first publish", || {
            if let Ok((mut stream, _)) = lookup.accept() {
                let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", nodes.len());
                let _ = std::io::Read::read(&mut stream, &mut [0; 1024]);
                let _ = std::io::Write::write_all(&mut stream, (head + &nodes).as_bytes());
                open.push(stream);
            }
            publish.is_finished()
        });
        assert_eq!(publish.join().unwrap(), 200);
    });
    for_a_while(Duration::from_secs(1), "the gateway serves", || {
        post(&http, "/pub?topic=t", b"a").is_ok_and(|answer| answer.status == 200)
            && get(&http, "/lookup?topic=t").is_ok_and(|answer| answer.status == 200)
    });
    eventually("the gateway is ready", || readiness(&http) == 200);
    node.kill();
    assert_eq!(readiness(&http), 503);
}

#[test]
fn a_gateway_is_ready_on_a_full_node_and_on_a_draining_one_only_if_it_is_the_last() {
    let cluster = cluster(2, &["-max-disk-bytes=8000000"]);
    let near = &cluster.nodes[0];
    let outside = gateway(near, "HTTP");
    eventually("the node is full", || {
        near.post("/pub?topic=t", &[b'x'; 500_000]);
        readiness(&near.http()) == 503
    });
    assert_eq!(readiness(&outside), 200);

    // Messages in flight keep the nodes from leaving.
    let _clients = Vec::from_iter(cluster.nodes.iter().map(|node| {
        node.post("/pub?topic=t", b"x");
        let mut client = node.consumer("t", "c", 1);
        client.message();
        client
    }));
    near.post_ok("/drain", b"");
    assert_eq!(readiness(&outside), 503);
    cluster.nodes[1].post_ok("/drain", b"");
    eventually("consumers can get in", || readiness(&outside) == 200);
    let (_program, alone) = standalone(near);
    assert_eq!(post(&alone, "/pub?topic=t", b"x").unwrap().json()["message"], "DRAINING");
}

#[test]
fn a_publish_leaves_another_node_that_is_at_the_limit_of_its_disk() {
    let other = Nsqd::start(&[]);
    let seed = format!("-gossip-seed-address={}", other.gossip());
    let cluster = Cluster { nodes: vec![other, Nsqd::start(&["-max-disk-bytes=100000", &seed])] };
    cluster.wait_until_known(&[0, 1]);
    eventually("the limit is reached", || {
        cluster.nodes[1].post("/pub?topic=t", &[b'x'; 50_000]).status == 503
    });
    let (_program, outside) = standalone(&cluster.nodes[0]);
    // Each publish begins at a random node.
    for _ in 0..30 {
        let answer = post(&outside, "/pub?topic=t", b"x").unwrap();
        assert_eq!(answer.status, 200, "{}", answer.text());
    }
}

#[test]
fn a_node_whose_name_is_not_in_dns_yet_is_reached_at_its_gossip_address() {
    let cluster = cluster(1, &[]);
    let near = &cluster.nodes[0];
    // A label of more than 63 bytes fails without a query to a name server.
    let name = format!("{}.{}", gethostname::gethostname().display(), "x".repeat(64));
    let seed = format!("-gossip-seed-address={}", near.gossip());
    let far = Nsqd::start(&[&seed, &format!("-broadcast-address={name}")]);
    far.create_channel("t", "c");
    far.post_ok("/pub?topic=t", b"over HTTP");
    eventually("a take gets the message", || taken(near, "wait=1s").len() == 1);
    far.post_ok("/pub?topic=t", b"over TCP");
    assert_eq!(consumer(near, 1).take(), "over TCP");
}
