//! Access rules of `-http-auth`.

use std::collections::BTreeSet;
use std::path::Path;

use grapevine_http::Need;

use super::*;

const CLIENTS: &str = r#"
[everyone]
http = []
[[client]]
secret = "writer"
[[client.permit]]
topic = "^orders$"
channels = [".*"]
permissions = ["publish"]
[[client]]
secret = "reader"
identity = "joe"
http = ["read"]
[[client]]
secret = "chief"
http = ["admin"]
"#;

async fn guarded(folder: &Path) -> Bench {
    let file = folder.join("auth.toml");
    std::fs::write(&file, CLIENTS).unwrap();
    Bench::with(&["-http-auth", &format!("-auth-file={}", file.display())]).await
}

/// The status and the text of an answer to the client with this secret.
async fn ask_as(bench: &Bench, secret: &str, line: &str) -> (u16, String) {
    let (method, uri) = line.split_once(' ').unwrap();
    let mut request = Request::builder().method(method).uri(uri);
    if !secret.is_empty() {
        request = request.header("authorization", format!("Bearer {secret}"));
    }
    let request = request.body(Body::from("{}")).unwrap();
    let response = bench.api.answer(&Remote("test".into()), request).await;
    let status = response.status().as_u16();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8_lossy(&body).into_owned())
}

/// A route that is not listed here must require a role, which is the default.
#[tokio::test]
async fn only_probes_and_the_way_in_are_open() {
    let folder = tempfile::tempdir().unwrap();
    let bench = guarded(folder.path()).await;
    let routes: Vec<(String, Need)> = bench.api.needs().collect();
    let with = |need| -> BTreeSet<&str> {
        routes.iter().filter(|(_, of)| *of == need).map(|(route, _)| route.as_str()).collect()
    };
    let open = [
        "GET /admin/login",
        "GET /admin/ping",
        "GET /admin/static/{asset}",
        "GET /health/live",
        "GET /health/ready",
        "GET /health/serving",
        "GET /ping",
        "GET /ready",
        "POST /admin/login",
        "POST /admin/logout",
    ];
    assert_eq!(with(Need::Nothing), BTreeSet::from(open));
    let discovery =
        ["GET /channels", "GET /lookup", "GET /members/addresses", "GET /nodes", "GET /topics"];
    assert_eq!(with(Need::Discovery), BTreeSet::from(discovery));
    assert_eq!(with(Need::Publish), BTreeSet::from(["POST /mpub", "POST /pub"]));
    assert_eq!(with(Need::Stats), BTreeSet::from(["GET /stats"]));
    assert!(with(Need::Consume).iter().all(|route| route.starts_with("POST /message/")));
    let changing = routes.iter().filter(|(route, _)| !route.starts_with("GET "));
    let mut unguarded = changing.filter(|(_, need)| matches!(need, Need::Read));
    assert_eq!(unguarded.next(), None, "who may read changes nothing");
}

#[tokio::test]
async fn each_client_does_what_the_file_says_and_is_told_what_is_missing() {
    let folder = tempfile::tempdir().unwrap();
    let bench = guarded(folder.path()).await;
    for (secret, line, status, text) in [
        ("", "GET /ping", 200, "OK"),
        ("", "GET /stats", 401, "send a secret; this needs the role read"),
        ("", "GET /topics", 401, "this needs the secret of a client"),
        ("nobody's", "GET /topics", 401, "the secret is not known here"),
        ("writer", "GET /topics", 200, ""),
        ("writer", "POST /pub?topic=orders", 200, "OK"),
        ("writer", "POST /pub?topic=other", 403, "the role publish, or a permit"),
        ("writer", "POST /pub", 400, "MISSING_ARG_TOPIC"),
        ("writer", "GET /stats", 403, "the role read or stats, which client 1 does not have"),
        ("reader", "GET /stats", 200, "orders"),
        ("reader", "GET /metrics", 200, ""),
        ("writer", "GET /history", 403, "the role read"),
        ("writer", "GET /admin/api/history", 403, "the role read"),
        ("reader", "GET /history", 200, "samples"),
        ("reader", "POST /pub?topic=orders", 403, "which joe does not have"),
        ("reader", "POST /topic/delete?topic=orders", 403, "this needs the role admin"),
        ("reader", "GET /backup/files", 403, "this needs the role admin"),
        ("reader", "GET /backup/data?id=1&offset=0", 403, "this needs the role admin"),
        ("reader", "POST /backup", 403, "this needs the role admin"),
        ("reader", "DELETE /backup", 403, "this needs the role admin"),
        ("reader", "GET /nowhere", 404, "NOT_FOUND"),
        ("chief", "POST /pub?topic=other", 200, "OK"),
        ("chief", "POST /topic/delete?topic=orders", 200, ""),
    ] {
        let (found, answer) = ask_as(&bench, secret, line).await;
        assert!(found == status && answer.contains(text), "{secret:?} {line}: {found} {answer}");
    }
    assert_eq!(bench.depth("other"), 1, "what is refused is not stored");
}
