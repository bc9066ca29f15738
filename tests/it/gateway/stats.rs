//! `/stats` at a gateway has the sums of the whole cluster.

use super::*;
use crate::support::{Response, get, run_to_exit, stock_program};

/// The request of KEDA's scaler.
fn stats(address: &str) -> Response {
    let path = "/stats?format=json&include_clients=false&include_mem=false&topic=t";
    get(address, path).expect("an answer")
}

fn depth(stats: &Response) -> Value {
    stats.json()["topics"][0]["channels"][0]["depth"].clone()
}

#[test]
fn the_sums_have_all_nodes_also_one_that_drains_and_no_clients() {
    let cluster = cluster(3, &[]);
    for node in &cluster.nodes {
        node.post_ok("/mpub?topic=t", b"a\nb");
    }
    let _client = cluster.nodes[1].consumer("t", "c", 0);
    // A drain moves all other topics to the nodes that stay.
    cluster.nodes[2].post_ok("/pub?topic=unmoved%23ephemeral", b"x");
    cluster.nodes[2].post_ok("/drain", b"");
    cluster.nodes[0].post_ok("/pub?topic=other", b"x");
    let is_unlisted = || cluster.nodes[0].get("/nodes").json()["producers"][2].is_null();
    eventually("the drain is known", is_unlisted);
    let (_program, outside) = standalone(&cluster.nodes[0]);
    for address in [gateway(&cluster.nodes[0], "HTTP"), outside] {
        eventually("the depth of all nodes", || depth(&stats(&address)) == 6);
        let all = get(&address, "/stats?format=json").unwrap().json();
        assert_eq!((&all["health"], &all["missing_nodes"]), (&json!("OK"), &json!([])));
        assert_eq!(all["topics"][0]["topic_name"], "other");
        let channel = &all["topics"][1]["channels"][0];
        let listed = channel["clients"].as_array().map(Vec::len);
        assert_eq!((&channel["client_count"], listed), (&json!(1), Some(1)));
        assert_eq!(all["topics"][2]["topic_name"], "unmoved#ephemeral");
        // While the backlog moves, the two nodes may both count it.
        eventually("the sum as text", || {
            get(&address, "/stats?topic=t").unwrap().text().contains("depth: 6 ")
        });
        let unknown = get(&address, "/stats?format=json&topic=a%26b").unwrap();
        assert_eq!((unknown.status, &unknown.json()["topics"]), (200, &json!([])));
    }
}

#[test]
#[ignore = "needs NSQ 1.3.0 in NSQ_BIN_DIR"]
fn nsqs_own_nsq_stat_reads_the_sums() {
    let nsq_stat = stock_program("nsq_stat");
    let cluster = cluster(2, &[]);
    for node in &cluster.nodes {
        node.post_ok("/mpub?topic=t", &b"x\n".repeat(111));
    }
    for kind in ["nsqd", "lookupd"] {
        let mut command = command_of(&nsq_stat);
        command.args(["-topic=t", "-channel=c", "-count=1", "-interval=1s"]);
        command.arg(format!("-{kind}-http-address={}", gateway(&cluster.nodes[0], "HTTP")));
        let outcome = run_to_exit(command);
        assert!(outcome.stdout.contains(" 222 "), "{}{}", outcome.stdout, outcome.stderr);
    }
}

#[test]
fn sums_without_a_node_that_hangs_are_an_error_that_names_it() {
    let mut cluster = cluster(1, &[]);
    let (_silent, port) = silent_port();
    add_node_at(&mut cluster, port, port);
    let near = &cluster.nodes[0];
    near.post_ok("/pub?topic=t", b"x");
    let (_program, outside) = standalone(near);
    for address in [gateway(near, "HTTP"), outside] {
        let answer = stats(&address);
        let document = answer.json();
        assert_eq!((answer.status, &document["message"]), (503, &json!("NODE_UNREACHABLE")));
        assert_eq!(document["missing_nodes"][0]["node"], format!("127.0.0.1:{port}"));
        assert_eq!(depth(&answer), 1);
        assert_eq!(get(&address, "/stats?topic=elsewhere").unwrap().status, 200);
    }
}

#[test]
fn sums_name_a_node_that_is_down() {
    let mut cluster = cluster(2, &[]);
    let (_program, outside) = standalone(&cluster.nodes[0]);
    cluster.nodes[1].kill();
    let health = format!("NOK - the sums lack {}: it is down", cluster.nodes[1].http());
    for address in [gateway(&cluster.nodes[0], "HTTP"), outside] {
        eventually("the node is named", || {
            let answer = stats(&address);
            answer.status == 200 && answer.json()["health"] == health
        });
    }
}

#[test]
fn the_sums_need_the_role_read_and_the_probes_need_nothing() {
    let files = Certificates::new();
    let client = |name, role| format!("[[client]]\nsecret = \"{name}\"\nhttp = [\"{role}\"]\n");
    let clients = client("reader", "read") + &client("writer", "publish");
    std::fs::write(files.path("a"), format!("[everyone]\nhttp = [\"lookup\"]\n{clients}")).unwrap();
    let file = files.flag("auth-file", "a");
    let cluster = Cluster::with(2, &[&file, "-http-auth", PORTS[0], PORTS[1]]);
    let ask = |address: &str, method, path, secret: &str| {
        let header = format!("Authorization: Bearer {secret}");
        let body: &[u8] = if method == "POST" { b"x" } else { b"" };
        request(address, method, path, &[&header], body).expect("an answer")
    };
    for node in &cluster.nodes {
        assert_eq!(ask(&node.http(), "POST", "/pub?topic=t", "writer").status, 200);
    }
    let (_program, outside) = standalone(&cluster.nodes[0]);
    for address in [gateway(&cluster.nodes[0], "HTTP"), outside] {
        let path = "/stats?format=json";
        assert_eq!(get(&address, path).unwrap().status, 401);
        assert!([401, 403].contains(&ask(&address, "GET", path, "writer").status));
        assert_eq!(ask(&address, "GET", path, "reader").json()["topics"][0]["depth"], 2);
        assert_eq!(get(&address, "/health/ready").unwrap().status, 200);
    }
}

#[test]
fn a_gateway_without_a_lookup_has_no_sums() {
    let port = Port::reserve();
    let nowhere = port.address();
    for (flag, error) in [("nsqd-tcp", "NEEDS_LOOKUP"), ("lookupd-http", "LOOKUP_UNREACHABLE")] {
        let (_program, [_, http]) = program(&format!("-{flag}-address={nowhere}"));
        assert_eq!(stats(&http).json()["message"], error);
    }
}
