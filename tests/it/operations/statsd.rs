//! Metrics pushed to statsd: their content and times, and a statsd that is not there.

use std::net::UdpSocket;
use std::time::{Duration, Instant};

use crate::support::{Deadline, LIMIT, Nsqd, Port, eventually, for_a_while};

/// The last line of every report.
const LAST: &str = "mem.gc_runs:0|c";

/// A socket in place of statsd.
struct Statsd {
    socket: UdpSocket,
    /// All lines, in order of arrival.
    lines: Vec<String>,
    /// Arrival time of each datagram.
    arrivals: Vec<Instant>,
}

impl Statsd {
    fn listen(address: &str) -> Self {
        let socket = UdpSocket::bind(address).expect("a UDP port");
        socket.set_read_timeout(Some(LIMIT)).expect("read timeout");
        Self { socket, lines: Vec::new(), arrivals: Vec::new() }
    }

    fn address(&self) -> String {
        self.socket.local_addr().expect("bound").to_string()
    }

    /// A node that pushes to this socket; names have no prefix.
    fn node(&self, interval: &str, flags: &[&str]) -> Nsqd {
        let address = format!("-statsd-address={}", self.address());
        let interval = format!("-statsd-interval={interval}");
        Nsqd::start(&[&[address.as_str(), &interval, "-statsd-prefix="], flags].concat())
    }

    #[track_caller]
    fn datagram(&mut self) {
        let mut bytes = [0; 65_536];
        let len = self.socket.recv(&mut bytes).expect("a datagram comes");
        self.arrivals.push(Instant::now());
        let text = std::str::from_utf8(&bytes[..len]).expect("text");
        assert!(text.ends_with('\n'), "lines are whole: {text:?}");
        self.lines.extend(text.lines().map(str::to_owned));
    }

    /// Takes datagrams until this line has come.
    #[track_caller]
    fn wait_for(&mut self, line: &str) {
        let deadline = Deadline::start();
        while !self.lines.iter().any(|have| have == line) {
            assert!(!deadline.is_over(), "no {line} among {:?}", self.lines);
            self.datagram();
        }
    }

    /// Takes datagrams until the increments of the counter with this name add up to `want`.
    #[track_caller]
    fn wait_for_sum(&mut self, name: &str, want: i64) {
        let deadline = Deadline::start();
        while self.sum(name) < want {
            assert!(!deadline.is_over(), "{name} is not {want}: {:?}", self.lines);
            self.datagram();
        }
        assert_eq!(self.sum(name), want, "{:?}", self.lines);
    }

    fn sum(&self, name: &str) -> i64 {
        let values = self.lines.iter().filter_map(|line| line.strip_prefix(name));
        let values = values.filter_map(|rest| rest.strip_prefix(':')?.strip_suffix("|c"));
        values.map(|value| value.parse::<i64>().expect("a whole number")).sum()
    }

    /// The last value of the gauge with this name.
    #[track_caller]
    fn gauge(&self, name: &str) -> u64 {
        let values = self.lines.iter().rev().filter_map(|line| line.strip_prefix(name));
        let value = values.filter_map(|rest| rest.strip_prefix(':')?.strip_suffix("|g")).next();
        let value = value.unwrap_or_else(|| panic!("no {name} among {:?}", self.lines));
        value.parse().expect("a whole number")
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for /proc")]
fn the_first_report_comes_an_interval_after_the_start_with_latencies_in_nanoseconds() {
    let start = Instant::now();
    let mut statsd = Statsd::listen("127.0.0.1:0");
    let percentiles = "-e2e-processing-latency-percentile=1.0,0.95";
    let node = statsd.node("1500ms", &[percentiles]);
    let mut consumer = node.consumer("t", "c", 1);
    node.client().publish("t", b"measured");
    consumer.take();
    statsd.datagram();
    assert!(start.elapsed() >= Duration::from_millis(1_500), "{:?}", start.elapsed());
    statsd.wait_for("topic.t.channel.c.clients:1|g");
    // The report with the channel may be a later one, and ends with the memory.
    while statsd.lines.last().is_none_or(|line| line != LAST) {
        statsd.datagram();
    }
    for of in ["topic.t", "topic.t.channel.c"] {
        // The message may be finished between two reports, so the second one may be needed.
        let name = format!("{of}.e2e_processing_latency_100");
        let deadline = Deadline::start();
        while statsd.gauge(&name) == 0 {
            statsd.datagram();
            assert!(!deadline.is_over(), "{:?}", statsd.lines);
        }
        let latency = Duration::from_nanos(statsd.gauge(&name));
        assert!(start.elapsed() > latency, "{latency:?} is too large");
        statsd.gauge(&format!("{of}.e2e_processing_latency_95"));
    }
    assert!(statsd.gauge("mem.heap_in_use_bytes") > 1_000_000);
}

#[test]
fn a_topic_that_was_deleted_and_made_again_is_reported_from_zero() {
    let mut statsd = Statsd::listen("127.0.0.1:0");
    let node = statsd.node("1100ms", &["-statsd-mem-stats=false"]);
    let mut producer = node.client();
    for _ in 0..5 {
        producer.publish("t", b"x");
    }
    statsd.wait_for_sum("topic.t.message_count", 5);
    node.post_ok("/topic/delete?topic=t", b"");
    for _ in 0..7 {
        producer.publish("t", b"x");
    }
    statsd.wait_for_sum("topic.t.message_count", 5 + 7);
    let is_memory = |line: &String| line.starts_with("mem.");
    assert!(!statsd.lines.iter().any(is_memory), "switched off: {:?}", statsd.lines);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for /proc")]
fn the_datagrams_of_a_report_are_spread_over_its_interval_but_not_when_the_node_stops() {
    let mut statsd = Statsd::listen("127.0.0.1:0");
    let interval = Duration::from_secs(10);
    let spread = Duration::from_secs(9);
    let launching = Instant::now();
    let mut node = statsd.node("10s", &["-statsd-udp-packet-size=60"]);
    node.create_channel("t", "c");
    for _ in 0..3 {
        statsd.datagram();
    }
    assert!(node.terminate().success());
    statsd.wait_for(LAST);

    let count = statsd.arrivals.len() as u32;
    assert!(count >= 10, "{count} datagrams");
    let third = statsd.arrivals[2] - launching;
    assert!(third >= interval + spread * 2 / count, "the third of {count} came after {third:?}");
    let rest = statsd.arrivals[count as usize - 1] - statsd.arrivals[2];
    assert!(rest < spread * (count - 4) / count, "the rest of {count} took {rest:?}");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for /proc")]
fn statsd_that_is_not_there_is_one_warning_and_is_found_when_it_comes() {
    let port = Port::reserve();
    let address = port.address();
    let node = Nsqd::start(&[
        &format!("-statsd-address={address}"),
        "-statsd-interval=1100ms",
        "-statsd-udp-packet-size=60",
        "-statsd-prefix=",
    ]);
    let warned = |node: &Nsqd| node.log().matches("cannot push to statsd").count();
    eventually("a warning", || warned(&node) > 0);
    for_a_while(Duration::from_millis(2_500), "once, not each round", || warned(&node) == 1);

    let mut statsd = Statsd::listen(&address);
    statsd.wait_for(LAST);
    eventually("the end of it", || node.log().contains("statsd can be reached again"));
}
