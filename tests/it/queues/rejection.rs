//! Workers that reject a message, with its receipt or its id.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;

use serde_json::Value;

use crate::support::{
    Cluster, GATEWAY_PORTS, Nsqd, Port, RawClient, Response, Running, assert_says, command_of,
    eventually, gateway_address, get, post, request, set_policy, tool,
};

const DONE: &str = r#"{"done":1,"refused":[]}"#;

/// `grapevine gateway`, with only an HTTP port in use.
pub(crate) struct Standalone {
    _process: Running,
    port: Port,
}

impl Standalone {
    pub(crate) fn before(node: &Nsqd) -> Self {
        let port = Port::reserve();
        let mut command = command_of(env!("CARGO_BIN_EXE_grapevine"));
        command.args(["gateway", "-gateway-tcp-address=127.0.0.1:0"]);
        command.arg(format!("-gateway-http-address={}", port.address()));
        command.arg(format!("-lookupd-http-address={}", node.http()));
        let process = Running::start(command);
        let is_ready = || get(&port.address(), "/health/ready").is_ok_and(|it| it.status == 200);
        eventually("the gateway is ready", is_ready);
        Self { _process: process, port }
    }

    pub(crate) fn http(&self) -> String {
        self.port.address()
    }
}

pub(crate) struct Job {
    pub(crate) receipt: String,
    id: String,
}

/// Takes a message of `t/c`.
pub(crate) fn take(node: &Nsqd) -> Job {
    let taken = node.post("/message/take?topic=t&channel=c&wait=20s", b"").json();
    let field = |name| taken["messages"][0][name].as_str().expect("a message").to_owned();
    Job { receipt: field("receipt"), id: field("id") }
}

/// The dead letters of `t/c`.
pub(crate) fn letters(node: &Nsqd) -> Vec<Value> {
    node.get("/dead?topic=t&channel=c").json()["letters"].as_array().cloned().unwrap_or_default()
}

fn reject(address: &str, query: &str) -> Response {
    post(address, &format!("/message/reject?{query}"), b"").expect("an answer")
}

fn by_id(id: &str) -> String {
    format!("topic=t&channel=c&id={id}")
}

#[track_caller]
fn assert_refused(answer: &Response, status: u16, code: &str) {
    assert!(answer.status == status && answer.json()["message"] == code, "{}", answer.text());
}

#[test]
fn a_reason_outlives_a_crash_the_return_of_other_letters_and_a_drain() {
    let mut cluster = Cluster::of(2);
    let [node, other] = &mut cluster.nodes[..] else { unreachable!() };
    node.post_ok("/mpub?topic=t", b"a\nb");
    let jobs = [take(node), take(node)];
    let longest = "%1b".repeat(1_024);
    let query = format!("receipt={}&receipt={}&reason={longest}", jobs[0].receipt, jobs[1].receipt);
    assert_refused(&reject(&node.http(), &format!("{query}x")), 400, "INVALID_ARG_REASON");
    assert_eq!(reject(&node.http(), &query).json()["done"], 2);
    assert_refused(&reject(&node.http(), &query), 404, "NOT_IN_FLIGHT");
    node.kill();
    node.launch();

    node.post_ok(&format!("/dead/return?{}", by_id(&jobs[1].id)), b"");
    let again = take(node);
    assert_eq!(reject(&node.http(), &format!("{}&reason=a%0Ab", by_id(&again.id))).text(), DONE);
    let listed = format!("{}  b\n  reason: a b\n", again.id);
    assert_says(node, &format!("dead list -id={} t/c", again.id), 0, &listed);

    node.post_ok("/drain", b"");
    eventually("the other node has the letters", || letters(other).len() == 2);
    let first = &letters(other)[0];
    assert_eq!(first["detail"], "\x1b".repeat(1_024));
    assert!(first["reason"] == "rejected" && first["was"] == jobs[0].id, "{first}");
}

#[test]
fn a_letter_of_a_drained_node_is_returned_from_behind_those_of_its_new_node() {
    let cluster = Cluster::of(2);
    let mut ids = Vec::new();
    for node in [0, 0, 1, 1].map(|index| &cluster.nodes[index]) {
        node.create_channel("t", "c");
        node.post_ok("/pub?topic=t", b"x");
        let id = take(node).id;
        assert_eq!(reject(&node.http(), &by_id(&id)).text(), DONE);
        ids.push(id);
    }
    cluster.nodes[1].post_ok("/drain", b"");
    let node = &cluster.nodes[0];
    eventually("one node has all letters", || letters(node).len() == 4);
    let path = format!("/dead/return?{}", by_id(&ids.remove(2)));
    assert_eq!(node.post(&path, b"").json()["returned"], 1);
    assert_eq!(Vec::from_iter(letters(node).iter().map(|it| it["was"].clone())), ids);
}

#[test]
fn any_port_finds_the_node_of_a_message_also_while_a_third_hangs() {
    let cluster = Cluster::with(3, &GATEWAY_PORTS);
    let [owner, asked, third] = &cluster.nodes[..] else { unreachable!() };
    third.create_channel("t", "c");
    let standalone = Standalone::before(asked);
    let addresses = [asked.http(), gateway_address(asked, "HTTP"), standalone.http()];
    for address in &addresses {
        owner.post_ok("/pub?topic=t", b"x");
        let query = format!("receipt={}&reason=a%26b", take(owner).receipt);
        assert_eq!(reject(address, &query).text(), DONE);
    }
    assert_refused(&reject(&asked.http(), &by_id("0123456789abcdef")), 404, "NOT_IN_FLIGHT");

    let mut worker = RawClient::v2(&gateway_address(asked, "TCP"));
    worker.command("SUB t c", None);
    worker.expect_ok();
    worker.command("RDY 3", None);
    owner.post_ok("/mpub?topic=t", b"x\ny\nz");
    for address in addresses.iter().rev() {
        let (id, ..) = worker.message();
        if *address == asked.http() {
            third.freeze();
        }
        assert_eq!(reject(address, &format!("{}&reason=a%26b", by_id(&id))).text(), DONE);
        worker.command(&format!("FIN {id}"), None);
    }
    third.thaw();
    assert_eq!(letters(owner).iter().filter(|it| it["detail"] == "a&b").count(), 6);
}

#[test]
fn a_rejection_at_any_node_frees_the_key_at_the_home() {
    let cluster = Cluster::of(2);
    set_policy(&cluster.nodes[0], "channel = 'c'\nin_order = true");
    for node in &cluster.nodes {
        eventually("it has the policy", || node.get("/config/policy").text().contains("in_order"));
        node.create_channel("t", "c");
    }
    cluster.nodes[0].post_ok("/mpub?topic=t&key=k", b"bad\nbad\ngood");
    let mut worker = cluster.nodes[1].consumer("t", "c", 1);
    for node in &cluster.nodes {
        let (id, ..) = worker.message();
        assert_eq!(reject(&node.http(), &by_id(&id)).text(), DONE);
        worker.command(&format!("FIN {id}"), None);
    }
    assert_eq!(worker.take(), "good");
}

#[test]
fn a_message_that_cannot_be_a_dead_letter_is_refused_and_kept() {
    let node = Nsqd::start(&[]);
    let http = node.http();
    let limit = b"[[policy]]\ntopic = 't.c.dead'\nmax_messages = 1";
    assert_eq!(request(&http, "PUT", "/config/policy", &[], limit).unwrap().status, 200);
    node.post_ok("/mpub?topic=t", b"a\nb");
    assert_eq!(reject(&http, &by_id(&take(&node).id)).text(), DONE);
    let waiting = node.get("/channel/peek?topic=t&channel=c").json();
    let id = waiting["messages"][0]["id"].as_str().unwrap();
    assert_refused(&reject(&http, &by_id(id)), 404, "NOT_IN_FLIGHT");
    for (query, code) in [
        ("topic=t&channel=c%23ephemeral", "EPHEMERAL_HAS_NO_DEAD_LETTERS"),
        ("topic=t.c.dead&channel=c", "ALREADY_A_DEAD_LETTER"),
        ("topic=t&channel=c&receipt=r", "RECEIPT_AND_ID"),
    ] {
        assert_refused(&reject(&http, &format!("{query}&id={id}")), 400, code);
    }
    let query = format!("receipt={}&reason=kept", take(&node).receipt);
    assert_refused(&reject(&http, &query), 503, "DEAD_LETTERS_FULL");
    request(&http, "DELETE", "/config/policy", &[], b"").unwrap();
    eventually("the letter follows", || letters(&node).len() == 2);
    assert_eq!(letters(&node)[1]["detail"], "kept");
}

#[test]
fn each_receipt_of_one_rejection_gets_its_own_answer() {
    let node = Nsqd::start(&[]);
    let limit = b"[[policy]]\ntopic = 't.c.dead'\nmax_messages = 2";
    assert_eq!(request(&node.http(), "PUT", "/config/policy", &[], limit).unwrap().status, 200);
    node.post_ok("/mpub?topic=t", b"a\nb\nc");
    let [a, b, c] = [(); 3].map(|()| take(&node).receipt);

    let answer = node.post("/message/reject", format!("{a} {a} {b} {c}").as_bytes()).json();
    let refused = answer["refused"].as_array().unwrap().iter();
    let refused = refused.map(|it| [&it["receipt"], &it["message"]].map(|it| it.as_str().unwrap()));
    assert_eq!(Vec::from_iter(refused), [[&*a, "NOT_IN_FLIGHT"], [&*c, "DEAD_LETTERS_FULL"]]);
    assert_eq!((answer["done"].as_u64(), letters(&node).len()), (Some(2), 2));
}

#[test]
fn a_worker_rejects_with_its_own_secret_and_only_in_its_channel() {
    let client = |name| {
        format!(
            "[[client]]\nsecret = 'of-{name}'\nidentity = '{name}'\n[[client.permit]]\n\
             topic = '^t$'\nchannels = ['^{name}?$']\npermissions = ['subscribe', 'publish']\n"
        )
    };
    let file = tempfile::NamedTempFile::new().unwrap();
    let clients = format!("[everyone]\nhttp = ['lookup']\n{}{}", client("c"), client("d"));
    std::fs::write(&file, clients).unwrap();
    let cluster =
        Cluster::with(2, &["-http-auth", &format!("-auth-file={}", file.path().display())]);
    let ask = |index: usize, secret: &str, path: &str, body: &[u8]| {
        let header = format!("Authorization: Bearer {secret}");
        request(&cluster.nodes[index].http(), "POST", path, &[&header], body).unwrap()
    };
    assert_eq!(ask(0, "of-c", "/pub?topic=t", b"x").status, 200);
    let taken = ask(0, "of-c", "/message/take?topic=t&channel=c&wait=20s", b"").json();
    let query = by_id(taken["messages"][0]["id"].as_str().unwrap());
    assert_eq!(reject(&cluster.nodes[1].http(), &query).status, 401);
    assert_eq!(ask(1, "of-d", &format!("/message/reject?{query}"), b"").status, 403);
    assert_eq!(ask(1, "of-c", &format!("/dead/make?{query}"), b"").status, 403);
    assert_eq!(ask(1, "of-c", &format!("/message/reject?{query}"), b"").text(), DONE);
}

#[test]
fn a_node_without_the_route_is_named_and_keeps_its_message() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            BufReader::new(&client).lines().map_while(Result::ok).find(String::is_empty);
            let head = "HTTP/1.1 404 Not Found\r\nConnection: close\r\n\r\n";
            let _ = write!(client, r#"{head}{{"message":"NOT_FOUND"}}"#);
        }
    });
    let mut cluster = Cluster::of(1);
    let mut old = Nsqd::prepare(&[&format!("-broadcast-http-port={}", address.port())]);
    old.set_seeds(vec![cluster.nodes[0].gossip()]);
    old.launch();
    old.post_ok("/pub?topic=t", b"x");
    let job = take(&old);
    cluster.nodes.push(old);
    cluster.wait_for_lookup("t", &[0], &[1]);
    for query in [by_id(&job.id), format!("receipt={}", job.receipt)] {
        let answer = reject(&cluster.nodes[0].http(), &query);
        assert_refused(&answer, 501, "NODE_TOO_OLD");
        assert!(answer.text().contains(&address.to_string()));
    }
    cluster.nodes[1].post_ok(&format!("/message/finish?receipt={}", job.receipt), b"");
}

#[test]
fn status_warns_of_a_job_without_attempts_but_not_of_one_rejection() {
    let node = Nsqd::start(&[]);
    node.create_channel("t", "c");
    set_policy(&node, "channel = \"c\"\nmax_attempts = 1");
    let status = || tool(&node, "status -json");
    node.post_ok("/pub?topic=t", b"hopeless");
    node.post_ok("/message/reject", take(&node).receipt.as_bytes());
    eventually("it is a notice", || status().1.contains(r#""kind":"rejections""#));
    assert_eq!(status().0, Some(0));

    node.post_ok("/pub?topic=t", b"failing");
    node.post_ok("/message/requeue", take(&node).receipt.as_bytes());
    eventually("it is a warning", || status().1.contains(r#""kind":"dead_letters""#));
    assert_eq!(status().0, Some(1));
}
