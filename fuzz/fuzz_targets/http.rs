//! A connection to an HTTP port, through our framing and hyper: the requests that reach a handler
//! must not depend on how the bytes are split, and the connection ends when its client does.
#![no_main]

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;
use grapevine_http::{Api, Remote, Routes, empty, read_body, serve_connection};
use libfuzzer_sys::fuzz_target;
use tokio::io::{AsyncWriteExt, duplex};

/// More than the fuzzer's inputs have, so that they fit into one read.
const BYTES_MAX: usize = 1 << 20;

/// The clock is paused, so this time passes only when both sides wait for ever.
const HANGS_AFTER: Duration = Duration::from_secs(3600);

/// The target and the body of each request that has arrived whole.
type Arrived = Arc<Mutex<Vec<(Uri, Vec<u8>)>>>;

fuzz_target!(|data: &[u8]| {
    let Some((&step, data)) = data.split_first() else { return };
    let arrived = Arrived::default();
    let routes = Routes::default().publish("/pub", note).get("/ping", note);
    let api = routes.with_state(Arc::clone(&arrived));
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().expect("a runtime");
    let [whole, parts] = [data.len(), usize::from(step)].map(|step| {
        runtime.block_on(exchange(&api, data, step.max(1)));
        std::mem::take(&mut *arrived.lock().expect("no panic"))
    });
    assert_eq!(whole, parts);
});

async fn note(State(arrived): State<Arrived>, uri: Uri, mut body: Body) -> Response {
    if let Ok(body) = read_body(&mut body, BYTES_MAX).await {
        arrived.lock().expect("no panic").push((uri, body.to_vec()));
    }
    empty()
}

/// Sends `data` in parts of `step` bytes, and reads until the server has closed.
async fn exchange(api: &Api, data: &[u8], step: usize) {
    let (client, server) = duplex(BYTES_MAX);
    let (mut reader, mut writer) = tokio::io::split(client);
    let served = serve_connection(server, Remote("fuzz".into()), api, std::future::pending());
    let write = async {
        for part in data.chunks(step) {
            if writer.write_all(part).await.is_err() {
                break; // refused
            }
            tokio::task::yield_now().await;
        }
        let _ = writer.shutdown().await;
    };
    let mut answers = tokio::io::sink();
    let all = async { tokio::join!(served, write, tokio::io::copy(&mut reader, &mut answers)) };
    let (served, (), read) = tokio::time::timeout(HANGS_AFTER, all).await.expect("it ends");
    served.and(read).expect("no stream fails");
}
