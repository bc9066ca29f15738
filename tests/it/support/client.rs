//! A client of protocol V2 that sends and reads literal bytes, over TCP, TLS or compression.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::wait::LIMIT;

/// The result of reading from a connection.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Frame {
    /// Frame type 0.
    Response(Vec<u8>),
    /// Frame type 1, as text.
    Error(String),
    /// Frame type 2.
    Message { timestamp: i64, attempts: u16, id: String, body: Vec<u8> },
    /// The server closed (or reset) the connection.
    Closed,
    /// Nothing came in time.
    Silence,
}

/// The body of a message frame; panics on anything else.
#[track_caller]
pub(crate) fn message_body_of(frame: &Frame) -> String {
    match frame {
        Frame::Message { body, .. } => String::from_utf8_lossy(body).into_owned(),
        other => panic!("wanted a message, got {other:?}"),
    }
}

/// One command line and, if there is one, its body with its length.
pub(crate) fn command(line: &str, body: Option<&[u8]>) -> Vec<u8> {
    let mut bytes = format!("{line}\n").into_bytes();
    if let Some(body) = body {
        bytes.extend_from_slice(&(body.len() as u32).to_be_bytes());
        bytes.extend_from_slice(body);
    }
    bytes
}

/// Count, then each message with its length: the content of MPUB and of `/mpub?binary=true`.
pub(crate) fn mpub_body<T: AsRef<[u8]>>(messages: &[T]) -> Vec<u8> {
    let mut body = (messages.len() as u32).to_be_bytes().to_vec();
    for message in messages {
        let message = message.as_ref();
        body.extend_from_slice(&(message.len() as u32).to_be_bytes());
        body.extend_from_slice(message);
    }
    body
}

/// A socket, or TLS on one.
pub(crate) trait Stream: Read + Write + Send {}
impl<T: Read + Write + Send> Stream for T {}

/// One stream that a reader and a writer share.
#[derive(Clone)]
struct Shared(Arc<Mutex<dyn Stream>>);

impl Read for Shared {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        self.0.lock().expect("nobody panicked").read(buffer)
    }
}

impl Write for Shared {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().expect("nobody panicked").write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.0.lock().expect("nobody panicked").flush()
    }
}

/// A socket with several owners. Unlike a clone of the stream, it takes no second file descriptor.
struct Socket(Arc<TcpStream>);

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        self.0.as_ref().read(buffer)
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.as_ref().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.0.as_ref().flush()
    }
}

/// A connection to a node.
pub(crate) struct RawClient {
    /// Sets timeouts; `None` if the stream already has one.
    socket: Option<Arc<TcpStream>>,
    reader: Box<dyn Read + Send>,
    writer: Box<dyn Write + Send>,
    buffer: Vec<u8>,
}

impl RawClient {
    /// Connects and sends nothing.
    #[track_caller]
    pub(crate) fn connect(address: &str) -> Self {
        let stream = TcpStream::connect(address)
            .unwrap_or_else(|error| panic!("cannot connect to {address}: {error}"));
        stream.set_nodelay(true).expect("no delay");
        stream.set_write_timeout(Some(LIMIT)).expect("write timeout");
        let socket = Arc::new(stream);
        Self { socket: Some(Arc::clone(&socket)), ..Self::over(Socket(socket)) }
    }

    /// Uses a connected stream that already has a timeout.
    pub(crate) fn over(stream: impl Stream + 'static) -> Self {
        let shared = Shared(Arc::new(Mutex::new(stream)));
        let reader = Box::new(shared.clone());
        let writer = Box::new(shared);
        Self { socket: None, reader, writer, buffer: Vec::new() }
    }

    /// The same with `snappy` or `deflate` both ways, without the product's own code.
    pub(crate) fn packed(stream: impl Stream + 'static, kind: &str) -> Self {
        let shared = Shared(Arc::new(Mutex::new(stream)));
        let (reader, writer): (Box<dyn Read + Send>, Box<dyn Write + Send>) = match kind {
            "snappy" => (
                Box::new(snap::read::FrameDecoder::new(shared.clone())),
                Box::new(snap::write::FrameEncoder::new(shared)),
            ),
            _ => (
                Box::new(flate2::read::DeflateDecoder::new(shared.clone())),
                Box::new(flate2::write::DeflateEncoder::new(shared, flate2::Compression::new(6))),
            ),
        };
        Self { socket: None, reader, writer, buffer: Vec::new() }
    }

    /// Connects and sends the magic.
    #[track_caller]
    pub(crate) fn v2(address: &str) -> Self {
        let mut client = Self::connect(address);
        client.send(b"  V2");
        client
    }

    /// Sends these bytes in one write.
    #[track_caller]
    pub(crate) fn send(&mut self, bytes: &[u8]) {
        self.try_send(bytes).expect("the server takes the bytes");
    }

    /// Sends these bytes unless the connection is gone.
    pub(crate) fn try_send(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.writer.write_all(bytes)?;
        self.writer.flush()?;
        // flate2 leaves the flush marker out after much data, and nsqd waits for it.
        self.writer.flush()
    }

    /// Sends one command line and, if there is one, its body with its length.
    #[track_caller]
    pub(crate) fn command(&mut self, line: &str, body: Option<&[u8]>) {
        self.send(&command(line, body));
    }

    /// Publishes and waits for the `OK`.
    #[track_caller]
    pub(crate) fn publish(&mut self, topic: &str, body: &[u8]) {
        self.command(&format!("PUB {topic}"), Some(body));
        self.expect_ok();
    }

    /// The next frame within `limit`, heartbeats included.
    #[track_caller]
    pub(crate) fn frame_within(&mut self, limit: Duration) -> Frame {
        let end = Instant::now() + limit;
        loop {
            if let Some(frame) = self.take_frame() {
                return frame;
            }
            let left = end.saturating_duration_since(Instant::now()).max(Duration::from_millis(1));
            self.set_timeout(left);
            // Read no further byte, because it may belong to another layer.
            let mut chunk = vec![0; self.missing()];
            match self.reader.read(&mut chunk) {
                Ok(0) => return Frame::Closed,
                Ok(len) => self.buffer.extend_from_slice(&chunk[..len]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error)
                    if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) =>
                {
                    return Frame::Silence;
                }
                Err(_) => return Frame::Closed,
            }
        }
    }

    fn set_timeout(&self, limit: Duration) {
        if let Some(socket) = &self.socket {
            socket.set_read_timeout(Some(limit)).expect("read timeout");
        }
    }

    /// How many bytes are missing for the next frame, or for its size.
    fn missing(&self) -> usize {
        let size = self.buffer.first_chunk().map_or(0, |size| u32::from_be_bytes(*size) as usize);
        4 + size - self.buffer.len()
    }

    fn take_frame(&mut self) -> Option<Frame> {
        let size = u32::from_be_bytes(self.buffer.get(..4)?.try_into().ok()?) as usize;
        let frame = self.buffer.get(4..4 + size)?.to_vec();
        self.buffer.drain(..4 + size);
        let (kind, data) = frame.split_at(4);
        Some(match kind {
            [0, 0, 0, 0] => Frame::Response(data.to_vec()),
            [0, 0, 0, 1] => Frame::Error(String::from_utf8_lossy(data).into_owned()),
            [0, 0, 0, 2] => {
                assert!(data.len() > 26, "a message frame has a header and a body: {data:?}");
                Frame::Message {
                    timestamp: i64::from_be_bytes(data[..8].try_into().expect("eight bytes")),
                    attempts: u16::from_be_bytes(data[8..10].try_into().expect("two bytes")),
                    id: String::from_utf8_lossy(&data[10..26]).into_owned(),
                    body: data[26..].to_vec(),
                }
            }
            other => panic!("unknown frame type {other:?}"),
        })
    }

    /// The next frame that is not a heartbeat; heartbeats are answered.
    #[track_caller]
    pub(crate) fn frame(&mut self) -> Frame {
        self.frame_or_silence(LIMIT)
    }

    /// As [`frame`](Self::frame), but waits only `limit` for a frame.
    #[track_caller]
    pub(crate) fn frame_or_silence(&mut self, limit: Duration) -> Frame {
        let end = Instant::now() + limit;
        loop {
            let frame = self.frame_within(end.saturating_duration_since(Instant::now()));
            if frame != Frame::Response(b"_heartbeat_".to_vec()) {
                return frame;
            }
            // If the server has closed the connection since, the next read says so.
            let _ = self.try_send(b"NOP\n");
        }
    }

    /// Exactly `count` bytes from the wire.
    #[track_caller]
    pub(crate) fn bytes(&mut self, count: usize) -> Vec<u8> {
        self.set_timeout(LIMIT);
        while self.buffer.len() < count {
            let mut chunk = [0; 4_096];
            let len = self.reader.read(&mut chunk).expect("the server answers");
            assert!(len > 0, "closed after {:?}", self.buffer);
            self.buffer.extend_from_slice(&chunk[..len]);
        }
        self.buffer.drain(..count).collect()
    }

    /// Expects the response `OK` as the next frame.
    #[track_caller]
    pub(crate) fn expect_ok(&mut self) {
        assert_eq!(self.frame(), Frame::Response(b"OK".to_vec()));
    }

    /// Expects this error as the next frame.
    #[track_caller]
    pub(crate) fn expect_error(&mut self, text: &str) {
        assert_eq!(self.frame(), Frame::Error(text.to_owned()));
    }

    /// Expects this error as the next frame, and then the end of the connection.
    #[track_caller]
    pub(crate) fn expect_fatal(&mut self, text: &str) {
        self.expect_error(text);
        assert_eq!(self.frame(), Frame::Closed, "after {text}");
    }

    /// The id, attempts and body of the next frame, which is a message.
    #[track_caller]
    pub(crate) fn message(&mut self) -> (String, u16, String) {
        match self.frame() {
            Frame::Message { attempts, id, body, .. } => {
                (id, attempts, String::from_utf8_lossy(&body).into_owned())
            }
            other => panic!("wanted a message, got {other:?}"),
        }
    }

    /// Takes a message and finishes it; returns its body.
    #[track_caller]
    pub(crate) fn take(&mut self) -> String {
        let (id, _, body) = self.message();
        self.command(&format!("FIN {id}"), None);
        body
    }
}
