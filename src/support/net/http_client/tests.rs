//! Tests of the HTTP client, against servers that follow a script.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::*;

const LIMITS: Limits = Limits {
    connect_timeout: Duration::from_secs(5),
    request_timeout: Duration::from_secs(5),
    body_bytes_max: 100,
};

/// A server that answers one request with `answer`. Returns its URL, and the request.
async fn server(answer: &'static str) -> (String, tokio::task::JoinHandle<String>) {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let url = format!("http://{}/auth?a=b", listener.local_addr().unwrap());
    let asked = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut request = Vec::new();
        while !request.windows(4).any(|four| four == b"\r\n\r\n") {
            let mut buffer = [0; 1024];
            let len = stream.read(&mut buffer).await.unwrap();
            assert!(len > 0, "a whole request");
            request.extend_from_slice(&buffer[..len]);
        }
        stream.write_all(answer.as_bytes()).await.unwrap();
        String::from_utf8(request).unwrap()
    });
    (url, asked)
}

#[tokio::test]
async fn every_status_is_an_answer_and_the_request_is_what_nsq_asks() {
    let (url, asked) = server("HTTP/1.1 404 Not Found\r\ncontent-length: 2\r\n\r\n{}").await;
    let answer = HttpClient::new(LIMITS, None).get(&url, &[("x", "y")]).await.unwrap();
    assert_eq!((answer.status, &answer.body[..]), (404, &b"{}"[..]));
    let asked = asked.await.unwrap();
    assert!(asked.starts_with("GET /auth?a=b HTTP/1.1\r\nHost: 127.0.0.1:"), "{asked}");
    for header in ["Accept: application/vnd.nsq; version=1.0", "Connection: close", "X: y"] {
        assert!(asked.contains(&format!("\r\n{header}\r\n")), "{asked}");
    }
}

#[tokio::test]
async fn an_answer_longer_than_agreed_is_not_read_to_its_end() {
    let answer = "HTTP/1.1 200 OK\r\ncontent-length: 1000000000\r\n\r\n0123456789";
    let (url, _asked) = server(answer).await;
    let error = HttpClient::new(LIMITS, None).get(&url, &[]).await.unwrap_err();
    assert!(matches!(error, HttpError::Body(_)), "{error}");
}

#[tokio::test]
async fn who_does_not_answer_is_waited_for_so_long_and_no_longer() {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let limits = Limits { request_timeout: Duration::from_millis(50), ..LIMITS };
    let error = HttpClient::new(limits, None).get(&url, &[]).await.unwrap_err();
    assert!(matches!(error, HttpError::Timeout(_)), "{error}");
}

#[tokio::test]
async fn a_timeout_of_0_is_none() {
    let (url, _asked) = server("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await;
    let zero = Duration::ZERO;
    let limits = Limits { connect_timeout: zero, request_timeout: zero, ..LIMITS };
    let answer = HttpClient::new(limits, None).get(&url, &[]).await;
    assert_eq!(answer.unwrap().status, 200);
}

#[tokio::test]
async fn what_is_no_url_of_a_web_server_is_refused_by_name() {
    for url in ["", "127.0.0.1:80", "ftp://127.0.0.1/", "http://", "http://a b/"] {
        let error = HttpClient::new(LIMITS, None).get(url, &[]).await.unwrap_err();
        assert!(matches!(error, HttpError::Url(_)), "{url}: {error}");
    }
}

#[tokio::test]
async fn redirections_and_odd_headers_are_taken_and_a_password_follows_none() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let heads = [
        format!("301 Moved\r\nLocation: http://127.0.0.1:{port}/b"),
        format!("302 Found\r\nLocation: http://localhost:{port}/c"),
        format!("200 OK\r\nA : b\r\nC: d,\r\n e{}", "\r\nSet-Cookie: a=b".repeat(120)),
    ];
    let serve = async {
        let mut had_password = Vec::new();
        for head in heads {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(stream.read_u8().await.unwrap());
            }
            had_password.push(String::from_utf8(request).unwrap().contains("Basic YTpi"));
            let answer = format!("HTTP/1.1 {head}\r\nContent-Length: 0\r\n\r\n");
            stream.write_all(answer.as_bytes()).await.unwrap();
        }
        had_password
    };
    let limits =
        Limits { connect_timeout: NO_TIMEOUT, request_timeout: NO_TIMEOUT, body_bytes_max: 10 };
    let url = format!("http://a:b@127.0.0.1:{port}/a");
    let ask = async {
        let client = HttpClient::new(limits, None).without_probes();
        assert_eq!(client.get(&url, &[]).await.unwrap().status, 200);
    };
    assert_eq!(tokio::join!(serve, ask).0, [true, false, false]);
}
