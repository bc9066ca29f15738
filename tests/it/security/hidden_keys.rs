//! Who may not see messages sees no part of one, although a blocked key is taken from a body.

use std::os::unix::fs::symlink;

use tempfile::TempDir;

use crate::support::{Nsqd, RawClient, Stock, command, eventually, eventually_ok, policy, request};

/// The bodies, keys and deduplication ids of all messages contain this.
const PRIVATE: &str = "xyzzy";

const CLIENTS: &str = r#"
[[client]]
secret = "reader"
http = ["read"]
[[client]]
secret = "chief"
http = ["admin"]
[[client.permit]]
topic = ".*"
channels = [".*"]
permissions = ["subscribe", "publish"]
"#;

const RULES: &str = "key = '/customer'\nid = '/event'\nonce = '10m'\n\
    [[policy]]\ntopic = '*'\nchannel = 'c'\nin_order = true";

const READER: &str = "Authorization: Bearer reader";
const CHIEF: &str = "Authorization: Bearer chief";

/// The pages that name a blocked key, below the path of the admin.
const PAGES_WITH_KEYS: [&str; 3] = ["/", "/topics/t/c", "/api/health"];

/// A node whose channel `t/c` has a dead letter, and a message that blocks its key.
struct Bench {
    node: Nsqd,
    blocking_id: String,
    folder: TempDir,
    _consumer: RawClient,
}

impl Bench {
    fn start() -> Self {
        let folder = TempDir::new().expect("temporary folder");
        let flag = |name: &str, text: &str| {
            let path = folder.path().join(name);
            std::fs::write(&path, text).expect("a file");
            format!("-{name}={}", path.display())
        };
        let files = [flag("auth-file", CLIENTS), flag("policy-file", &policy(RULES))];
        let node = Nsqd::start(&["-http-auth", &files[0], &files[1]]);
        let mut consumer = node.client();
        consumer.command("AUTH", Some(b"chief"));
        consumer.frame();
        consumer.command("SUB t c", None);
        consumer.expect_ok();
        for event in [1, 1, 2, 3] {
            let body = format!(r#"{{"customer":"{PRIVATE}","event":"{PRIVATE}{event}"}}"#);
            consumer.publish("t", body.as_bytes());
        }
        consumer.command("RDY 10", None);
        let (first, ..) = consumer.message();
        let make = format!("/dead/make?topic=t&channel=c&id={first}");
        let made = request(&node.http(), "POST", &make, &[CHIEF], b"").expect("an answer");
        assert_eq!(made.status, 200, "{}", made.text());
        let (blocking_id, ..) = consumer.message();
        consumer.send(&command(&format!("REQ {blocking_id} 0"), None));
        eventually_ok("the key is blocked", || {
            let report = get(&node.http(), "/health/report", CHIEF);
            if report.contains(PRIVATE) { Ok(()) } else { Err(report) }
        });
        Self { node, blocking_id, folder, _consumer: consumer }
    }

    /// Each of these pages names the blocking message to both callers, and its key to the first.
    #[track_caller]
    fn assert_only_first_sees_key(&self, address: &str, paths: &[&str], callers: [&str; 2]) {
        for path in paths {
            eventually(path, || get(address, path, callers[0]).contains(PRIVATE));
            let text = get(address, path, callers[1]);
            assert!(text.contains(&self.blocking_id) && !text.contains(PRIVATE), "{path}: {text}");
        }
    }
}

#[track_caller]
fn get(address: &str, path: &str, header: &str) -> String {
    request(address, "GET", path, &[header], b"").expect("an answer").text()
}

/// Every `GET` in the manual, which a test of the routes keeps complete.
fn documented_paths() -> Vec<&'static str> {
    let rows = include_str!("../../../docs/http-api.md").lines();
    let paths = rows.filter_map(|row| row.strip_prefix("| `GET ")?.split(['?', '`']).next());
    paths.collect()
}

#[test]
fn the_role_read_sees_no_part_of_a_message() {
    let bench = Bench::start();
    let address = bench.node.http();
    let pages = PAGES_WITH_KEYS.map(|page| format!("/admin{}", page.trim_end_matches('/')));
    let mut with_keys = vec!["/health/report", "/health/cluster"];
    with_keys.extend(pages.iter().map(String::as_str));
    bench.assert_only_first_sees_key(&address, &with_keys, [CHIEF, READER]);
    assert!(get(&address, "/health/report", READER).contains(r#""key":"","key_hidden":true"#));

    let mut paths = documented_paths();
    assert!(paths.contains(&"/metrics") && paths.contains(&"/dead"), "{paths:?}");
    paths.extend(["/admin/channels", "/admin/api/channels", "/admin/api/topics/t/c"]);
    paths.extend(["/admin/messages/t", "/admin/topics/t/c/messages", "/admin/topics/t/c/dead"]);
    for path in paths {
        for query in ["", "?topic=t&channel=c&to=oldest&format=json"] {
            let text = get(&address, &format!("{path}{query}"), READER);
            assert!(!text.contains(PRIVATE), "{path}{query}: {text}");
        }
    }
}

#[test]
fn an_nsqadmin_with_a_secret_of_its_own_shows_keys_only_to_its_admins() {
    let bench = Bench::start();
    let program = bench.folder.path().join("nsqadmin");
    symlink(env!("CARGO_BIN_EXE_grapevine"), &program).expect("a link");
    let secret = bench.folder.path().join("secret");
    std::fs::write(&secret, "chief").expect("a file");
    let flags = ["-admin-user=ann", &format!("-secret-file={}", secret.display())];
    let admin = Stock::nsqadmin_with(&program, &[bench.node.http()], &flags);
    let users = ["X-Forwarded-User: ann", "X-Forwarded-User: joe"];
    bench.assert_only_first_sees_key(admin.http(), &PAGES_WITH_KEYS, users);
    assert!(!get(admin.http(), "/api/channels", users[1]).contains(PRIVATE));
}
