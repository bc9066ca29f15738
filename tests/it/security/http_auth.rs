//! `-http-auth`: permissions over HTTP, on three nodes and in the tools.

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::support::{Cluster, Nsqd, Response, eventually, request};

/// The header that a browser sends with a form.
const FORM: &str = "Content-Type: application/x-www-form-urlencoded";
const PAGE: &str = "Accept: text/html,*/*;q=0.8";

const CLIENTS: &str = r#"
[everyone]
http = ["lookup"]
[[client]]
secret = "reader's"
identity = "joe"
http = ["read"]
[[client]]
secret = "chief's"
identity = "ann"
http = ["admin"]
"#;

/// Three nodes with `t/c` and `-http-auth`.
struct Bench {
    cluster: Cluster,
    folder: TempDir,
}

impl Bench {
    #[track_caller]
    fn start() -> Self {
        let folder = tempfile::tempdir().expect("temporary folder");
        let file = folder.path().join("auth.toml");
        std::fs::write(&file, CLIENTS).expect("a file");
        let cluster = Cluster::with(3, &["-http-auth", &auth_file(&file)]);
        let bench = Self { cluster, folder };
        for index in 0..3 {
            for path in ["/topic/create?topic=t", "/channel/create?topic=t&channel=c"] {
                assert_eq!(bench.ask(index, "chief's", "POST", path).status, 200, "{path}");
            }
        }
        bench.cluster.wait_for_lookup("t", &[0, 1, 2], &[0, 1, 2]);
        bench
    }

    /// Sends a request to a node, as a program with this secret.
    #[track_caller]
    fn ask(&self, index: usize, secret: &str, method: &str, path: &str) -> Response {
        let secret = format!("Authorization: Bearer {secret}");
        send(&self.cluster.nodes[index], method, path, &[&secret], "")
    }

    /// Logs in with a browser at node 0. Returns the header that it sends from then on.
    #[track_caller]
    fn log_in(&self, secret: &str) -> String {
        let fields = format!("next=%2Fadmin%2Ftopics%2Ft&secret={}", secret.replace('\'', "%27"));
        let answer = send(&self.cluster.nodes[0], "POST", "/admin/login", &[FORM, PAGE], &fields);
        let leads_to = answer.header("location").unwrap_or_default();
        assert_eq!((answer.status, leads_to), (303, "/admin/topics/t"), "{}", answer.text());
        let cookie = answer.header("set-cookie").expect("a session");
        assert!(cookie.ends_with("; Path=/admin; HttpOnly; SameSite=Strict"), "{cookie}");
        format!("Cookie: {}", cookie.split(';').next().unwrap_or_default())
    }

    /// Whether `t/c` is paused, on each node.
    fn paused(&self) -> Vec<bool> {
        let stats = (0..3).map(|index| {
            self.ask(index, "reader's", "GET", "/stats?format=json&topic=t").json()["topics"][0]
                ["channels"][0]["paused"]
                .clone()
        });
        stats.map(|paused| paused == true).collect()
    }
}

fn auth_file(path: &Path) -> String {
    format!("-auth-file={}", path.display())
}

#[track_caller]
fn send(node: &Nsqd, method: &str, path: &str, headers: &[&str], body: &str) -> Response {
    let answer = request(&node.http(), method, path, headers, body.as_bytes());
    answer.unwrap_or_else(|error| panic!("{method} {path}: {error}"))
}

#[test]
fn a_role_holds_on_every_node_and_port() {
    let bench = Bench::start();
    for node in &bench.cluster.nodes {
        for address in [node.http(), node.lookup_http()] {
            let status = |method: &str, path: &str, secret: &str| {
                let secret = format!("Authorization: Bearer {secret}");
                let headers = if secret.ends_with(' ') { vec![] } else { vec![&*secret] };
                request(&address, method, path, &headers, b"").expect("an answer").status
            };
            assert_eq!(status("GET", "/ping", ""), 200);
            assert_eq!(status("GET", "/lookup?topic=t", ""), 200, "everybody may look up");
            assert_eq!(status("GET", "/lookup?topic=t", "of an auth server"), 200);
            assert_eq!(status("GET", "/members", ""), 401);
            assert_eq!(status("GET", "/members", "reader's"), 200);
            assert_eq!(status("GET", "/metrics", "reader's"), 200);
            assert_eq!(status("POST", "/topic/create?topic=x", ""), 401);
            assert_eq!(status("POST", "/topic/create?topic=x", "reader's"), 403);
            assert_eq!(status("POST", "/topic/create?topic=x", "chief's"), 200);
        }
    }
}

#[test]
fn an_admin_changes_all_nodes_from_one_and_each_says_who_it_was() {
    let bench = Bench::start();
    let node = &bench.cluster.nodes[0];
    let ask = |method, path, headers: &[&str], body| send(node, method, path, headers, body);

    let refused = ask("GET", "/admin/topics/t", &[PAGE], "");
    let login = "/admin/login?next=%2Fadmin%2Ftopics%2Ft";
    assert_eq!((refused.status, refused.header("location")), (303, Some(login)));
    let wrong = ask("POST", "/admin/login", &[FORM, PAGE], "secret=guess");
    assert_eq!((wrong.status, wrong.header("set-cookie")), (403, None));
    assert!(wrong.text().contains("No client of the auth file has this secret."));

    let reader = bench.log_in("reader's");
    let page = ask("GET", "/admin/topics/t/c", &[PAGE, &reader], "").text();
    assert!(page.contains("joe") && !page.contains("value=\"pause\""), "{page}");
    assert_eq!(ask("POST", "/admin/topics/t/c", &[FORM, &reader], "action=pause").status, 403);

    let chief = bench.log_in("chief's");
    let page = ask("GET", "/admin/topics/t/c", &[PAGE, &chief], "").text();
    assert!(page.contains("ann") && page.contains("value=\"pause\""), "{page}");
    let evil = "Origin: http://evil.example";
    assert_eq!(ask("POST", "/admin/topics/t/c", &[FORM, &chief, evil], "action=pause").status, 403);
    assert_eq!(bench.paused(), [false; 3]);
    let paused = ask("POST", "/admin/topics/t/c", &[FORM, &chief], "action=pause");
    assert_eq!(paused.header("location"), Some("/admin/topics/t/c?done=pause"));
    assert_eq!(bench.paused(), [true; 3]);
    let count = |log: &str, request: &str| {
        let start = format!("INFO: 200 POST {request}");
        log.lines().filter(|line| line.contains(&start) && line.ends_with(" user=ann")).count()
    };
    let logs = Vec::from_iter(bench.cluster.nodes.iter().map(|node| node.log()));
    assert_eq!(
        count(&logs.concat(), "/cluster/pause?topic=t&channel=c (127.0.0.1:"),
        1,
        "{logs:?}"
    );
    for log in &logs {
        assert_eq!(count(log, "/cluster/sync?node="), 1, "{log}");
        assert!(!log.contains("chief's"), "{log}");
    }

    let out = ask("POST", "/admin/logout", &[FORM, &chief], "");
    assert!(out.header("set-cookie").is_some_and(|cookie| cookie.contains("=; Max-Age=0")));
    assert_eq!(ask("GET", "/admin/topics/t", &[&chief], "").status, 401, "the session is over");
}

#[test]
fn who_guesses_secrets_has_to_wait() {
    let bench = Bench::start();
    let node = &bench.cluster.nodes[0];
    let guess = || send(node, "POST", "/admin/login", &[FORM, PAGE], "secret=guess");
    eventually("guesses are refused unseen", || guess().status == 429);
    let answer = send(node, "POST", "/admin/login", &[FORM], "secret=chief%27s");
    assert_eq!((answer.status, answer.header("set-cookie")), (429, None), "{}", answer.text());
    assert!(answer.header("retry-after").is_some());
    assert_eq!(bench.ask(0, "chief's", "GET", "/stats").status, 200, "programs go on");
}

#[test]
fn tools_read_their_secret_from_a_file_or_the_environment() {
    let bench = Bench::start();
    let file = bench.folder.path().join("secret");
    std::fs::write(&file, "reader's\n").expect("a file");
    let asked = format!("-nsqd-http-address={}", bench.cluster.nodes[0].http());
    let status = |flag: &str, variable: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_grapevine"));
        command.args(["status", &asked]).args((!flag.is_empty()).then_some(flag));
        let output = command.env("GRAPEVINE_SECRET", variable).output().expect("the program");
        let said = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8_lossy(&said).into_owned())
    };
    let secret_file = format!("-secret-file={}", file.display());
    for (flag, variable) in [(&*secret_file, ""), ("", "reader's"), (&*secret_file, "wrong")] {
        let (code, said) = status(flag, variable);
        assert_eq!(code, Some(0), "{flag:?} {variable:?}: {said}");
    }
    let (code, said) = status("", "");
    assert!(code != Some(0) && said.contains("send a secret; this needs the role read"), "{said}");
}
