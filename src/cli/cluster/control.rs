//! The control port, to which a test posts commands.
//!
//! A browser lets any page post to loopback. So the URL has a random token, and a request from a
//! page is refused even with it.

use std::io;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::header::ORIGIN;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use grapevine_http::{Api, Query, Remote, Routes, plain, read_body, serve_connection};
use grapevine_net::sockets::{self, Accepting};
use grapevine_net::task::{self, Tasks};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};

use super::action::COMMAND_BYTES_MAX;
use super::commands::Input;
use super::ports::loopback;

/// Most connections at a time. Further ones wait.
const CONNECTIONS_MAX: usize = 256;

#[derive(Clone)]
struct Control {
    token: Arc<str>,
    inputs: mpsc::Sender<Input>,
}

/// Serves the port until the program ends. Returns its URL.
pub(super) fn serve(inputs: mpsc::Sender<Input>) -> io::Result<String> {
    let listener = sockets::listen(loopback(0))?;
    let token = format!("{:032x}", rand::random::<u128>());
    let url = format!("http://{}/command?token={token}", listener.local_addr()?);
    let routes = Routes::default().post("/command", command).with_body();
    let api = routes.with_state(Control { token: token.into(), inputs });
    task::spawn(accept(listener, Arc::new(api)));
    Ok(url)
}

async fn accept(listener: TcpListener, api: Arc<Api>) {
    let mut accepting = Accepting::at("the control port".to_owned());
    let mut connections = Tasks::default();
    loop {
        let has_capacity = connections.len() < CONNECTIONS_MAX;
        tokio::select! {
            (stream, remote) = accepting.next(|cx| listener.poll_accept(cx)), if has_capacity => {
                let api = Arc::clone(&api);
                let remote = Remote(remote.to_string().into());
                connections.spawn(async move {
                    serve_connection(stream, remote, &api, std::future::pending()).await
                });
            }
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn command(
    State(control): State<Control>,
    headers: HeaderMap,
    query: Query,
    mut body: Body,
) -> Response {
    // Browsers send this header with every POST.
    if headers.contains_key(ORIGIN) {
        return plain(StatusCode::FORBIDDEN, "web pages cannot control a cluster\n");
    }
    if query.first("token") != Some(&control.token) {
        return plain(StatusCode::FORBIDDEN, "wrong token; use the URL that the cluster printed\n");
    }
    let waits = match query.first("wait") {
        None | Some("true") => true,
        Some("false") => false,
        Some(_) => return plain(StatusCode::BAD_REQUEST, "wait must be true or false\n"),
    };
    let Ok(line) = read_body(&mut body, COMMAND_BYTES_MAX).await else {
        let limit = format!("the body must be a command of at most {COMMAND_BYTES_MAX} bytes\n");
        return plain(StatusCode::BAD_REQUEST, limit);
    };

    let line = String::from_utf8_lossy(&line).into_owned();
    let (answer, answered) = oneshot::channel();
    // If nobody takes the command, its answer is dropped, which the last arm below notices.
    let _ = control.inputs.send(Input::Posted { line, waits, answer }).await;
    match answered.await {
        Ok(Ok(report)) => grapevine_http::json(&report),
        Ok(Err(why)) => plain(StatusCode::BAD_REQUEST, format!("{}\n", why.trim_end())),
        Err(_) => plain(StatusCode::SERVICE_UNAVAILABLE, "the cluster is stopping\n"),
    }
}
