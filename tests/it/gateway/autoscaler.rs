//! An autoscaler reads the depths without a secret, if the operator allows that.

use super::*;
use crate::support::get;

#[test]
fn the_role_stats_shows_the_depths_and_nothing_else() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let clients = "
        [everyone]
        http = ['stats']
        [[client]]
        secret = 'chief'
        http = ['admin']
        [[client.permit]]
        topic = '.*'
        channels = ['.*']
        permissions = ['subscribe']
    ";
    std::fs::write(&file, clients).expect("written");
    let auth_file = format!("-auth-file={}", file.path().display());
    let mut flags = vec![auth_file.as_str(), "-http-auth"];
    flags.extend(PORTS);
    let first = Nsqd::start(&flags);
    let mut second = Nsqd::prepare(&flags);
    second.set_seeds(vec![first.gossip()]);
    second.launch();
    let as_chief = |address: &str, method: &str, path: &str| {
        request(address, method, path, &["Authorization: Bearer chief"], b"x").expect("an answer")
    };
    let mut workers = Vec::new();
    for node in [&first, &second] {
        let mut worker = node.client();
        worker.command("AUTH", Some(b"chief"));
        worker.frame();
        workers.push(subscribed(worker, 0));
        assert_eq!(as_chief(&node.http(), "POST", "/pub?topic=t").status, 200);
    }

    let outside = gateway(&first, "HTTP");
    let path = "/stats?format=json&topic=t";
    let channel = |stats: Value| stats["topics"][0]["channels"][0].clone();
    let seen = |address: &str| channel(get(address, path).expect("an answer").json());
    eventually("the depth of both nodes", || seen(&outside)["depth"] == 2);
    for address in [outside, first.http()] {
        assert_eq!(get(&address, "/lookup?topic=t").expect("an answer").status, 200);
        assert_eq!(seen(&address)["clients"], Value::Null, "clients have names and addresses");
        assert!(channel(as_chief(&address, "GET", path).json())["clients"][0].is_object());
    }
    for path in ["/admin", "/metrics", "/members", "/config/policy", "/channel/peek"] {
        assert_eq!(first.get(path).status, 401, "{path}");
    }
}
