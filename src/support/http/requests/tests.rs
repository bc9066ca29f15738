//! Requests as clients write them, through hyper to a handler.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use parking_lot::Mutex;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

use crate::answer::empty;
use crate::body::read_body;
use crate::query::Query;
use crate::routes::{Remote, Routes};
use crate::serve::serve_connection;

/// Topic and body of each request, in order of arrival.
type Arrived = Arc<Mutex<Vec<(String, String)>>>;

/// How a body is sent.
#[derive(Clone, Debug)]
enum Form {
    Length,
    /// Chunks of this many bytes, with this extension of each size, and these trailers.
    Chunks(usize, &'static str, &'static str),
}

#[derive(Clone, Debug)]
struct Sent {
    topic: &'static str,
    body: String,
    form: Form,
    is_read: bool,
}

impl Sent {
    fn write(&self, stream: &mut String) {
        let Self { topic, body, form, is_read } = self;
        let path = if *is_read { "read" } else { "skip" };
        *stream += &format!("POST /{path}?topic={topic} HTTP/1.1\r\nHost: x\r\n");
        match form {
            Form::Length => {
                *stream += &format!("content-length: {}\r\n\r\n{body}", body.len());
            }
            Form::Chunks(size, extension, trailers) => {
                *stream += "Transfer-Encoding: Chunked\r\n\r\n";
                for chunk in body.as_bytes().chunks(*size) {
                    let chunk = std::str::from_utf8(chunk).expect("ASCII");
                    *stream += &format!("{:X}{extension}\r\n{chunk}\r\n", chunk.len());
                }
                *stream += &format!("0{extension}\r\n{trailers}\r\n");
            }
        }
    }
}

/// Bodies with text that looks like requests, ends of heads and chunks.
fn body() -> impl Strategy<Value = String> {
    let pieces = [
        "POST /read?topic=stolen HTTP/1.1\r\nContent-Length: 3\r\n\r\nabc",
        "GET /read?topic=stolen#x HTTP/1.1\r\n\r\n",
        "\r\n\r\n",
        "0\r\n\r\n",
        "\n",
        "5\r\nhello\r\n",
        "{\"order\": 1}",
    ];
    vec(select(pieces.to_vec()), 0..6).prop_map(|pieces| pieces.concat())
}

fn sent() -> impl Strategy<Value = Sent> {
    let topics = ["orders", "a#ephemeral", "#", "\"<a>\"", "caf\u{e9}", "a?b=c#d", "{`|^\\}[]"];
    let extensions = select(&["", ";a=b", "  ; x=\"y\""]);
    let trailers = select(&["", "X: y\r\n", "GET: 1\r\nHost: z\r\n"]);
    let form = prop_oneof![
        Just(Form::Length),
        (1..40_usize, extensions, trailers)
            .prop_map(|(size, extension, trailers)| Form::Chunks(size, extension, trailers)),
    ];
    (select(topics.to_vec()), body(), form, any::<bool>())
        .prop_map(|(topic, body, form, is_read)| Sent { topic, body, form, is_read })
}

async fn note(arrived: State<Arrived>, query: Query, mut body: Body) -> axum::response::Response {
    let body = read_body(&mut body, usize::MAX).await.expect("a whole body");
    let body = String::from_utf8(body.to_vec()).expect("as it was sent");
    arrived.lock().push((query.first("topic").unwrap_or_default().to_owned(), body));
    empty()
}

/// Sends `stream` in pieces; `cuts` repeats their sizes. Returns the requests and the answers.
async fn exchange(stream: &[u8], cuts: &[usize]) -> (Vec<(String, String)>, String) {
    let arrived = Arrived::default();
    let api = Routes::default()
        .publish("/read", note)
        .post("/skip", async |State(arrived): State<Arrived>, query: Query| {
            let topic = query.first("topic").unwrap_or_default().to_owned();
            arrived.lock().push((topic, "skipped".to_owned()));
            empty()
        })
        .with_state(Arc::clone(&arrived));
    let (client, server) = duplex(1 << 10);
    let served = serve_connection(server, Remote("test".into()), &api, std::future::pending());
    let (mut reader, mut writer) = tokio::io::split(client);
    let write = async {
        let mut rest = stream;
        let mut cuts = cuts.iter().cycle();
        while let (false, Some(cut)) = (rest.is_empty(), cuts.next()) {
            let (piece, after) = rest.split_at(rest.len().min(*cut));
            if writer.write_all(piece).await.is_err() {
                break; // refused
            }
            tokio::task::yield_now().await;
            rest = after;
        }
        let _ = writer.shutdown().await;
    };
    let mut answers = String::new();
    let read = reader.read_to_string(&mut answers);
    let (served, (), read) = tokio::join!(served, write, read);
    served.and(read.map(drop)).expect("both sides end");
    let arrived = arrived.lock().clone();
    (arrived, answers)
}

fn run<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(future)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn pipelined_requests_arrive_as_they_were_sent(
        all in vec(sent(), 1..12),
        cuts in vec(prop_oneof![1..20_usize, 20..9_000_usize], 1..8),
    ) {
        let mut stream = String::new();
        for sent in all.iter() {
            sent.write(&mut stream);
        }
        let (arrived, answers) = run(exchange(stream.as_bytes(), &cuts));
        let expected: Vec<_> = all
            .into_iter()
            .map(|sent| match sent.is_read {
                true => (sent.topic.to_owned(), sent.body),
                false => (sent.topic.to_owned(), "skipped".to_owned()),
            })
            .collect();
        prop_assert_eq!(answers.matches("HTTP/1.1 200 OK").count(), expected.len());
        prop_assert_eq!(arrived, expected);
    }
}

/// Sends `stream` after a good request. Only that one may arrive. Returns the last answer's text.
fn refusal(stream: &str) -> String {
    let good = "POST /read?topic=good HTTP/1.1\r\nContent-Length: 1\r\n\r\nx";
    let (arrived, answers) = run(exchange(format!("{good}{stream}").as_bytes(), &[usize::MAX]));
    assert_eq!(arrived, [("good".to_owned(), "x".to_owned())], "{stream:?}");
    let (first, last) = answers.split_once("\r\n\r\n").expect("two answers");
    assert!(first.starts_with("HTTP/1.1 200 OK"), "{answers}");
    assert!(last.contains("\r\nConnection: close\r\n"), "{answers}");
    last.split_once("\r\n\r\n").expect("a text").1.to_owned()
}

#[test]
fn a_body_whose_end_is_in_doubt_is_refused() {
    let head = "POST /read?topic=t HTTP/1.1\r\n";
    let length = "Content-Length: 5\r\n";
    let chunked = "Transfer-Encoding: chunked\r\n";
    for (headers, text) in [
        (
            format!("{length}Content-Length: 6\r\n"),
            "400 Bad Request: no single valid Content-Length",
        ),
        ("Content-Length: +5\r\n".into(), "400 Bad Request: no single valid Content-Length"),
        ("Content-Length: 5, 5\r\n".into(), "400 Bad Request: no single valid Content-Length"),
        ("Content-Length:\r\n".into(), "400 Bad Request: no single valid Content-Length"),
        ("Content-Length : 5\r\n".into(), "400 Bad Request"),
        (format!("X: y\r\n {length}"), "400 Bad Request"),
    ] {
        assert_eq!(refusal(&format!("{head}{headers}\r\nhello")), text, "{headers:?}");
    }
    let old = format!("POST /read?topic=t HTTP/1.0\r\n{chunked}\r\n0\r\n\r\n");
    assert_eq!(refusal(&old), "400 Bad Request: Transfer-Encoding in HTTP/1.0");
}

#[test]
fn chunks_count_where_a_length_is_given_too_and_the_connection_ends() {
    let length = "Content-Length: 3\r\n";
    let chunked = "Transfer-Encoding: chunked\r\n";
    for headers in [[length, chunked], [chunked, length]] {
        let request = format!("POST /read?topic=t HTTP/1.1\r\n{}\r\n", headers.concat());
        let stream = format!("{request}2\r\nhi\r\n0\r\n\r\n{request}1\r\nx\r\n0\r\n\r\n");
        let (arrived, answers) = run(exchange(stream.as_bytes(), &[usize::MAX]));
        assert_eq!(arrived, [("t".to_owned(), "hi".to_owned())]);
        assert!(answers.contains("\r\nConnection: close\r\n"), "{answers}");
        assert_eq!(answers.matches("HTTP/1.1").count(), 1, "{answers}");
    }
}

#[test]
fn a_transfer_coding_but_chunked_is_not_implemented() {
    let text = "Unsupported transfer encoding: only chunked is accepted";
    for coding in [
        "gzip, chunked",
        "gzip",
        "identity",
        "chunked, chunked",
        "",
        "chunked\r\nTE: x\r\nTransfer-Encoding: chunked",
    ] {
        let request =
            format!("POST /read HTTP/1.1\r\nTransfer-Encoding: {coding}\r\n\r\n0\r\n\r\n");
        assert_eq!(refusal(&request), text, "{coding:?}");
    }
}

#[test]
fn what_is_no_request_is_refused_behind_one_too() {
    for garbage in
        ["  V2", "GET\r\n", "GET /\u{1} HTTP/1.1\r\n\r\n", "GET ping HTTP/1.1\r\n\r\n", "GE"]
    {
        assert_eq!(refusal(garbage), "400 Bad Request", "{garbage:?}");
    }
    let long = format!("GET /read?topic={} HTTP/1.1\r\n\r\n", "x".repeat(1 << 16));
    assert_eq!(refusal(&long), "414 URI Too Long");
}

#[test]
fn nothing_behind_a_broken_chunk_is_a_request() {
    let next = "POST /read?topic=stolen HTTP/1.1\r\nContent-Length: 1\r\n\r\nx";
    for chunks in [
        "5\nhello\r\n0\r\n\r\n",
        "5 5\r\nhello\r\n",
        "x\r\n",
        "\r\n",
        "-1\r\n",
        "5;\rX\r\n",
        "ffffffffffffffff\r\n",
        "10000000000000000\r\n",
        "0\r\nX: y\n\r\n",
    ] {
        let stream =
            format!("POST /skip HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n{chunks}{next}");
        let (arrived, answers) = run(exchange(stream.as_bytes(), &[usize::MAX]));
        assert_eq!(arrived, [(String::new(), "skipped".to_owned())], "{chunks:?}");
        assert!(answers.contains("\r\nConnection: close\r\n"), "{chunks:?}: {answers}");
    }
}

#[test]
fn the_limits_of_a_method_and_a_chunk_line_hold_however_the_bytes_arrive() {
    let next = "POST /skip?topic=next HTTP/1.1\r\n\r\n";
    let method = |bytes| format!("{} /skip HTTP/1.1\r\n\r\n{next}", "M".repeat(bytes));
    let chunked = "POST /nothing HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n";
    let chunk_line = |bytes: usize| format!("{chunked}0;{}\r\n\r\n{next}", "x".repeat(bytes - 3));
    let streams = [(method(64), 1), (method(65), 0), (chunk_line(4096), 1), (chunk_line(4097), 0)];
    for (stream, served) in streams {
        for cut in [1, usize::MAX] {
            let (arrived, _) = run(exchange(stream.as_bytes(), &[cut]));
            assert_eq!(arrived.len(), served, "{} bytes in parts of {cut}", stream.len());
        }
    }
}
