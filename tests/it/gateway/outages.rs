//! A gateway that cannot serve sends its clients to the others.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::path::Path;
use std::sync::mpsc;

use super::*;
use crate::support::{Deadline, get, stock_program};

/// Three nodes with `-safety=machine`, whose gateways keep their addresses over restarts.
struct Gateways {
    nodes: Vec<Nsqd>,
    tcp: Vec<String>,
    http: Vec<String>,
    _ports: Vec<Port>,
}

impl Gateways {
    fn start() -> Self {
        let ports = Vec::from_iter((0..6).map(|_| Port::reserve()));
        let (tcp, http) = ports.split_at(3);
        let addresses = |ports: &[Port]| ports.iter().map(Port::address).collect();
        Self::start_at(addresses(tcp), addresses(http), ports)
    }

    fn start_at(tcp: Vec<String>, http: Vec<String>, ports: Vec<Port>) -> Self {
        let prepare = |(tcp, http)| {
            let tcp = format!("-gateway-tcp-address={tcp}");
            Nsqd::prepare(&["-safety=machine", &tcp, &format!("-gateway-http-address={http}")])
        };
        let mut nodes = Vec::from_iter(tcp.iter().zip(&http).map(prepare));
        let seeds = Vec::from_iter(nodes.iter().map(Nsqd::gossip));
        for node in &mut nodes {
            node.set_seeds(seeds.clone());
            node.launch();
        }
        let gateways = Self { nodes, tcp, http, _ports: ports };
        gateways.wait_until_well();
        gateways
    }

    fn wait_until_well(&self) {
        let is_well = |node: &Nsqd| {
            node.get("/nodes").json()["producers"][2].is_object()
                && node.get("/health/ready").status == 200
        };
        eventually("the nodes are one cluster", || self.nodes.iter().all(is_well));
    }

    /// A worker with a job, for whom the gateway of this node waits when it stops.
    fn busy_worker(&self, index: usize) -> RawClient {
        let mut worker = RawClient::v2(&self.tcp[index]);
        worker.send(b"SUB busy#ephemeral c#ephemeral\nRDY 1\n");
        worker.expect_ok();
        let node = &self.nodes[index];
        eventually("a publish", || node.post("/pub?topic=busy%23ephemeral", b"x").status == 200);
        worker.message();
        worker
    }
}

/// Another program, until the test ends.
struct Foreign(Child);

impl Drop for Foreign {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

#[test]
fn a_stopping_gateway_names_no_closed_port() {
    for path in ["/lookup?topic=t", "/nodes"] {
        // The gateway waits for the worker, however slow this test is.
        let cluster = cluster(2, &["-drain-on-stop=1h"]);
        let [tcp, http] = ["TCP", "HTTP"].map(|kind| gateway(&cluster.nodes[0], kind));
        let mut worker = consumer(&cluster.nodes[0], 1);
        cluster.nodes[1].post_ok("/pub?topic=t", b"job");
        worker.message();
        let mut kept = TcpStream::connect(&http).expect("the port is open");
        kept.set_read_timeout(Some(LIMIT)).expect("a timeout");
        // Connections are accepted in order, so the first one has been too.
        assert_eq!(get(&http, path).expect("an answer").status, 200);
        cluster.nodes[0].signal(Signal::TERM);
        for address in [&tcp, &http] {
            eventually("the port is closed", || TcpStream::connect(address).is_err());
        }
        write!(kept, "GET {path} HTTP/1.1\r\nHost: gateway\r\n\r\n").expect("a request");
        let mut answer = String::new();
        kept.read_to_string(&mut answer).expect("the connection ends after the answer");
        assert!(answer.starts_with("HTTP/1.1 503") && answer.contains("EXITING"), "{answer}");
    }
}

#[test]
fn a_gateway_is_not_ready_while_the_other_nodes_may_go_on_without_it() {
    let mut gateways = Gateways::start();
    let address = gateways.http[0].clone();
    let probes = |node: &Nsqd| {
        [get(&address, "/health/ready").expect("an answer"), node.get("/health/serving")]
            .map(|answer| answer.status)
    };
    gateways.nodes[0].post_ok("/pub?topic=t", b"x");
    // To the first node, this looks like a partition.
    for node in &gateways.nodes[1..] {
        node.freeze();
    }
    eventually("clients go elsewhere", || probes(&gateways.nodes[0]) == [503, 503]);
    for node in &gateways.nodes[1..] {
        node.thaw();
    }
    gateways.wait_until_well();
    eventually("clients come back", || probes(&gateways.nodes[0]) == [200, 200]);
    for node in &mut gateways.nodes[1..] {
        assert!(node.terminate().success());
    }
    eventually("it can store nothing", || gateways.nodes[0].get("/health/ready").status == 503);
    eventually("consumers can get its messages", || probes(&gateways.nodes[0])[0] == 200);
}

#[test]
fn a_gateway_that_is_cut_off_closes_its_idle_consumers_and_keeps_a_busy_one() {
    let gateways = Gateways::start();
    let mut busy = subscribed(RawClient::v2(&gateways.tcp[0]), 1);
    gateways.nodes[0].post_ok("/pub?topic=t", b"job");
    let (id, ..) = busy.message();
    let mut idle = subscribed(RawClient::v2(&gateways.tcp[0]), 1);
    for node in &gateways.nodes[1..] {
        node.freeze();
    }
    assert_eq!(idle.frame(), Frame::Closed);

    busy.command(&format!("TOUCH {id}"), None);
    busy.command("CLS", None);
    assert_eq!(busy.frame(), Frame::Response("CLOSE_WAIT".into()));
}

/// NSQ's `nsq_tail` is go-nsq. Its next poll is out of the test's reach, so it gets each message
/// only if the lookup that follows a lost connection leads to an open port.
#[test]
#[ignore = "needs NSQ's programs in NSQ_BIN_DIR"]
fn go_nsq_waits_for_no_poll_in_ten_rolling_restarts() {
    let mut gateways = Gateways::start();
    gateways.nodes[0].create_channel("t", "c");
    let mut command = command_of(stock_program("nsq_tail"));
    command.args(["-topic=t", "-channel=c", "-max-in-flight=1"]);
    command.args(["-consumer-opt=lookupd_poll_interval,5m", "-consumer-opt=lookupd_poll_jitter,0"]);
    command.args(gateways.http.iter().map(|http| format!("-lookupd-http-address={http}")));
    command.stdout(Stdio::piped()).stderr(Stdio::null());
    let mut tail = Foreign(command.spawn().expect("it starts"));
    let output = BufReader::new(tail.0.stdout.take().expect("its output"));
    let (sender, lines) = mpsc::channel();
    std::thread::spawn(move || {
        output.lines().map_while(Result::ok).try_for_each(|it| sender.send(it))
    });
    let deliver = |node: &Nsqd, body: String| {
        eventually("a publish", || node.post("/pub?topic=t", body.as_bytes()).status == 200);
        let deadline = Deadline::start();
        while lines.recv_timeout(deadline.left()).expect("go-nsq gets the message") != body {}
    };
    deliver(&gateways.nodes[0], "first".to_owned());
    for step in 0..30 {
        let index = step % 3;
        let worker = gateways.busy_worker(index);
        gateways.nodes[index].signal(Signal::TERM);
        eventually("the port is closed", || TcpStream::connect(&gateways.tcp[index]).is_err());
        deliver(&gateways.nodes[(index + 1) % 3], step.to_string());
        drop(worker);
        assert!(gateways.nodes[index].wait().success());
        gateways.nodes[index].launch();
        gateways.wait_until_well();
    }
}

fn shipped(path: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).expect("it is there")
}

#[test]
fn the_manual_shows_the_haproxy_config_that_ships() {
    assert!(shipped("docs/gateway.md").contains(&shipped("deploy/haproxy.cfg")));
}

#[test]
#[ignore = "needs /usr/sbin/haproxy, and Linux for its loopback addresses"]
fn consumers_reconnect_through_haproxy_right_after_a_node_is_killed() {
    let ports = vec![Port::reserve(), Port::reserve()];
    let [tcp, http] = [0, 1].map(|index| ports[index].address().replace("127.0.0.1:", ""));
    let addresses = |port| Vec::from_iter((1..=3).map(|node| format!("127.0.0.1{node}:{port}")));
    let mut gateways = Gateways::start_at(addresses(&tcp), addresses(&http), ports);
    let config = shipped("deploy/haproxy.cfg").replace("bind :", "bind 127.0.0.10:");
    let config = (1..=3).fold(config, |config, node| {
        config.replace(&format!(" node{node}:"), &format!(" 127.0.0.1{node}:"))
    });
    let config = config.replace(":4155", &format!(":{tcp}")).replace(":4156", &format!(":{http}"));
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, config.replace("port 4156", &format!("port {http}"))).expect("written");
    let mut command = command_of("/usr/sbin/haproxy");
    command.args(["-db", "-q", "-n", "200", "-f"]).arg(file.path());
    let _haproxy = Foreign(command.spawn().expect("it starts"));
    let lookup = || get(&format!("127.0.0.10:{http}"), "/lookup?topic=t");
    eventually("HAProxy listens", || lookup().is_ok());

    for index in 0..3 {
        gateways.nodes[index].kill();
        // go-nsq has one attempt until its next poll.
        let mut workers = Vec::from_iter((0..12).map(|_| {
            let producer = lookup().expect("an answer").json()["producers"][0].take();
            let host = producer["broadcast_address"].as_str().expect("a host");
            subscribed(RawClient::v2(&format!("{host}:{}", producer["tcp_port"])), 0)
        }));
        let survivor = &gateways.nodes[(index + 1) % 3];
        eventually("a publish", || survivor.post("/pub?topic=t", b"job").status == 200);
        workers[0].command("RDY 1", None);
        assert_eq!(workers[0].take(), "job");
        gateways.nodes[index].launch();
        gateways.wait_until_well();
    }
}
