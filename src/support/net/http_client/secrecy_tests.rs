//! Tests of what the HTTP client lets a server, and the network, see.

use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};

use parking_lot::Mutex;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::known_servers::PLAIN_TIME;
use super::*;
use crate::members::tests::Lookups;
use crate::task::Tasks;
use crate::tls::{self, Admitted, Identity, PemFile, Trusted, Versions};

const LIMITS: Limits = Limits {
    connect_timeout: Duration::from_secs(60),
    request_timeout: Duration::from_secs(60),
    body_bytes_max: 100,
};
const SECRET: &str = "s3cret";
const BODY: &str = "a message";

/// What a node has seen, and how it answers.
#[derive(Default)]
struct State {
    /// The port that plain requests are sent to; 0: they are served.
    https_port: AtomicU16,
    is_open_to_all: AtomicBool,
    plain: Mutex<Vec<String>>,
    encrypted: Mutex<Vec<String>>,
}

/// A node with a plain port, which asks for a secret.
struct Node {
    address: String,
    state: Arc<State>,
    _plain: Tasks<()>,
    https: Tasks<()>,
}

impl Node {
    async fn start() -> Self {
        let state = Arc::default();
        let mut plain = Tasks::default();
        let address = format!("127.0.0.1:{}", listen(&state, None, &mut plain).await);
        Self { address, state, _plain: plain, https: Tasks::default() }
    }

    async fn require_tls(&mut self, admitted: Admitted) {
        let port = listen(&self.state, Some(server_tls(admitted)), &mut self.https).await;
        self.state.https_port.store(port, Ordering::Relaxed);
    }

    async fn end_tls(&mut self) {
        self.state.https_port.store(0, Ordering::Relaxed);
        self.https.shutdown().await;
    }

    async fn publish(&self, client: &HttpClient) -> Result<u16, HttpError> {
        let url = format!("http://{}/pub", self.address);
        Ok(client.post(&url, &[], BODY.into()).await?.status)
    }

    /// The requests without TLS since the last call, as one text.
    fn take_plain(&self) -> String {
        std::mem::take(&mut *self.state.plain.lock()).concat()
    }
}

async fn listen(state: &Arc<State>, tls: Option<Arc<ServerConfig>>, tasks: &mut Tasks<()>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let state = Arc::clone(state);
    tasks.spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            match tls.clone() {
                None => serve(stream, &state, false).await,
                Some(tls) => {
                    if let Ok(stream) = TlsAcceptor::from(tls).accept(stream).await {
                        serve(stream, &state, true).await;
                    }
                }
            }
        }
    });
    port
}

async fn serve(mut stream: impl AsyncRead + AsyncWrite + Unpin, state: &State, is_tls: bool) {
    let mut request = String::new();
    while !request.ends_with(if request.starts_with("POST") { BODY } else { "\r\n\r\n" }) {
        request.push(stream.read_u8().await.unwrap().into());
    }
    let is_let_in = request.contains(SECRET) || state.is_open_to_all.load(Ordering::Relaxed);
    let (status, body) = match state.https_port.load(Ordering::Relaxed) {
        port if port > 0 && !is_tls => (403, format!(r#"{{"https_port":{port}}}"#)),
        _ => (if is_let_in { 200 } else { 401 }, String::new()),
    };
    if is_tls { &state.encrypted } else { &state.plain }.lock().push(request);
    let answer = format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(answer.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
}

fn server_tls(admitted: Admitted) -> Arc<ServerConfig> {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("both.pem");
    std::fs::write(&path, made.cert.pem() + &made.signing_key.serialize_pem()).unwrap();
    let file = PemFile { flag: "", path: path.to_str().unwrap() };
    tls::server(Identity::read(file, file).unwrap(), admitted, Versions::Both).unwrap()
}

fn anonymous() -> HttpClient {
    HttpClient::new(LIMITS, tls::client(Trusted::All, None, Versions::Both).ok())
}

fn client() -> HttpClient {
    anonymous().with_credentials(Credentials::new(SECRET.as_bytes()))
}

#[track_caller]
fn assert_shows_nothing(plain: &str) {
    assert!(!plain.contains("Authorization") && !plain.contains(BODY), "{plain}");
}

#[tokio::test]
async fn no_secret_or_body_is_sent_before_the_scheme_is_known_which_is_then_remembered() {
    let mut node = Node::start().await;
    node.require_tls(Admitted::All).await;
    let client = client();
    assert_eq!(node.publish(&client).await.unwrap(), 200);
    let url = format!("http://{}/stats", node.address);
    let answer = anonymous().get(&url, &[("Authorization", SECRET)]).await;
    assert_eq!(answer.unwrap().status, 200);
    anonymous().get(&url.replace("//", "//me:word@"), &[]).await.unwrap();
    assert!(node.state.encrypted.lock().last().unwrap().contains("Authorization: Basic"));
    assert_shows_nothing(&node.take_plain());

    assert_eq!(node.publish(&client).await.unwrap(), 200);
    assert_eq!(node.take_plain(), "");
}

#[tokio::test]
async fn a_server_may_switch_tls_on_move_it_and_switch_it_off() {
    let mut node = Node::start().await;
    let client = client();
    assert_eq!(node.publish(&client).await.unwrap(), 200);
    node.take_plain();
    tokio::time::sleep(PLAIN_TIME).await; // the restart
    for _ in 0..2 {
        node.require_tls(Admitted::All).await;
        assert_eq!(node.publish(&client).await.unwrap(), 200);
        assert_shows_nothing(&node.take_plain());
        node.end_tls().await;
    }
    assert_eq!(node.publish(&client).await.unwrap(), 200);
}

#[tokio::test]
async fn a_client_that_requires_tls_sends_no_secret_or_body_without_it() {
    let mut node = Node::start().await;
    node.require_tls(Admitted::All).await;
    let client = client().requiring_tls(true);
    assert_eq!(node.publish(&client).await.unwrap(), 200);
    node.end_tls().await;
    let url = format!("http://{}/stats", node.address);
    assert!(matches!(node.publish(&client).await, Err(HttpError::Unencrypted)));
    assert!(matches!(client.get(&url, &[]).await, Err(HttpError::Unencrypted)));
    node.state.is_open_to_all.store(true, Ordering::Relaxed);
    assert_eq!(client.get(&url, &[]).await.unwrap().status, 200);
    assert_shows_nothing(&node.take_plain());
}

#[tokio::test]
async fn a_secret_goes_only_to_a_member_that_asks_for_it() {
    let node = Node::start().await;
    let lookups = Lookups::default();
    lookups.answer(&[Some("127.0.0.1:1")]);
    let client = client().among(Members::new(lookups.clone()));
    let error = node.publish(&client).await.unwrap_err();
    assert!(matches!(error, HttpError::SecretWithheld) && error.is_unsent(), "{error}");
    lookups.answer(&[Some(&node.address)]);
    node.state.is_open_to_all.store(true, Ordering::Relaxed);
    assert_eq!(node.publish(&client).await.unwrap(), 200);
    assert!(!node.take_plain().contains(SECRET));

    node.state.is_open_to_all.store(false, Ordering::Relaxed);
    let (one, two) = tokio::join!(node.publish(&client), node.publish(&client));
    assert_eq!((one.unwrap(), two.unwrap()), (200, 200));
    node.take_plain();
    assert_eq!(node.publish(&client).await.unwrap(), 200);
    assert_eq!(node.take_plain().matches("POST").count(), 1, "the challenge is remembered");
}

#[tokio::test]
async fn an_alert_is_reported_as_one_and_leads_to_no_plain_request() {
    let mut node = Node::start().await;
    node.require_tls(Admitted::WithCertificate).await;
    let client = client();
    // The alert races with the request.
    for _ in 0..20 {
        let error = node.publish(&client).await.unwrap_err();
        let alert = rustls::Error::AlertReceived(rustls::AlertDescription::CertificateRequired);
        assert!(matches!(&error, HttpError::Tls { source, .. } if *source == alert), "{error:?}");
        assert!(error.is_unsent() && error.cause().contains("alert: CertificateRequired"));
    }
    assert_shows_nothing(&node.take_plain());
}
