//! Finds where each request of a connection begins and ends, before hyper reads it.
//!
//! A body may contain text that looks like a request, so each body is followed to its end. hyper
//! gets the same heads and bodies. Input that the two could read differently is refused.

use std::borrow::Cow;
use std::mem::MaybeUninit;

use httparse::{Header, Request, Status};
use memchr::{memchr, memchr_iter};

use crate::refusal::Refusal;
use crate::target::normal_target;

/// Longest head of a request, in bytes, as Go's `http.DefaultMaxHeaderBytes`. Beyond it 431.
///
/// More than `HEADER_LINES_MAX` header lines are 431 too; Go counts bytes only.
pub const HEADER_BYTES_MAX: usize = 1 << 20;

/// The most bytes of an unfinished head at a port that requires TLS or a secret. Its sender is not
/// known yet.
pub(crate) const GUARDED_HEADER_BYTES_MAX: usize = 80 << 10;

/// Most header lines of a request, which is hyper's limit.
pub(crate) const HEADER_LINES_MAX: usize = 100;

/// Longest path and query, in bytes: what `http::Uri` can hold.
pub(crate) const TARGET_BYTES_MAX: usize = (u16::MAX - 1) as usize;

/// Longest method, in bytes.
const METHOD_BYTES_MAX: usize = 64;

/// Longest line with the size of a chunk, or of a trailer, in bytes. Go's `maxLineLength`.
const CHUNK_LINE_BYTES_MAX: usize = 4 << 10;

/// The kind of the next bytes of a connection.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
enum Next {
    /// The line and headers of a request.
    #[default]
    Head,
    /// A line with the size of a chunk.
    ChunkSize,
    /// A line after the last chunk.
    Trailer,
}

/// What to do with the first of the bytes that were read.
#[derive(Debug, Eq, PartialEq)]
pub(crate) enum Front {
    /// Read more: these bytes are too few to decide.
    Unclear,
    /// Pass this many bytes on unchanged, including those still to come.
    Settled(u64),
    /// Give hyper `text` in place of the first `head_bytes`, which are the head of a request. Then
    /// pass `body_bytes` on unchanged.
    Head { head_bytes: usize, text: Vec<u8>, body_bytes: u64 },
    /// Skip this many bytes: empty lines between two requests.
    Empty(usize),
}

/// How far the requests of a connection have been read.
#[derive(Debug, Default)]
pub(crate) struct Framing {
    next: Next,
    /// Bytes of an unfinished head in which its end was already searched for.
    searched: usize,
    /// The request line of an unfinished head is complete and valid.
    has_line: bool,
    /// An earlier request was read, so empty lines may follow.
    has_begun: bool,
}

impl Framing {
    /// Classifies the start of `bytes`, which begin where the last settled bytes ended.
    ///
    /// # Errors
    ///
    /// `bytes` begin with an invalid request or a broken chunk. The rest of the connection cannot
    /// be split into requests.
    pub(crate) fn next(&mut self, bytes: &[u8]) -> Result<Front, Refusal> {
        match self.next {
            Next::Head => self.head(bytes),
            Next::ChunkSize | Next::Trailer => self.chunk_line(bytes),
        }
    }

    /// The refusal if the connection ends after `rest`, in the middle of a head.
    pub(crate) fn end(&self, rest: &[u8]) -> Option<Refusal> {
        self.is_in_head(rest).then_some(Refusal::NotHttp)
    }

    /// Whether `rest`, which is not settled yet, is the beginning of a head.
    pub(crate) fn is_in_head(&self, rest: &[u8]) -> bool {
        self.next == Next::Head && !rest.is_empty()
    }

    fn head(&mut self, bytes: &[u8]) -> Result<Front, Refusal> {
        if self.has_begun && matches!(bytes, [b'\r' | b'\n', ..]) {
            let empty_lines = bytes.iter().take_while(|byte| matches!(byte, b'\r' | b'\n'));
            return Ok(Front::Empty(empty_lines.count()));
        }
        let Some(end) = self.end_of_head(bytes) else {
            return self.unfinished_head(bytes);
        };
        let line = RequestLine::of(bytes)?;
        let anew = line.anew(&bytes[..end]);
        let mut headers = [const { MaybeUninit::uninit() }; HEADER_LINES_MAX];
        let mut request = Request::new(&mut []);
        let head = anew.as_deref().unwrap_or(&bytes[..end]);
        if head.len() > HEADER_BYTES_MAX {
            return Err(Refusal::HeadTooLong);
        }
        match request.parse_with_uninit_headers(head, &mut headers) {
            Ok(Status::Complete(head_bytes)) if head_bytes == head.len() => {}
            Err(httparse::Error::TooManyHeaders) => return Err(Refusal::HeadTooLong),
            Ok(_) | Err(_) => return Err(Refusal::NotHttp),
        }
        let body = Body::of(request.version == Some(1), request.headers)?;
        *self = Self { has_begun: true, ..Self::default() };
        let body_bytes = match body {
            Body::Bytes(body_bytes) => body_bytes,
            Body::Chunks => {
                self.next = Next::ChunkSize;
                0
            }
        };
        Ok(match anew {
            None => Front::Settled(body_bytes.saturating_add(end as u64)),
            Some(text) => Front::Head { head_bytes: end, text, body_bytes },
        })
    }

    /// Refuses an invalid request before its head is complete, as its client may await an answer.
    fn unfinished_head(&mut self, bytes: &[u8]) -> Result<Front, Refusal> {
        if !self.has_line {
            self.has_line = memchr(b'\n', &bytes[self.searched..]).is_some();
            if self.has_line {
                RequestLine::of(bytes)?;
            } else if !may_begin_a_request(bytes) {
                return Err(Refusal::NotHttp);
            }
        }
        self.searched = bytes.len().saturating_sub(2); // the end may be split between two reads
        match bytes.len() > HEADER_BYTES_MAX {
            true => Err(Refusal::HeadTooLong),
            false => Ok(Front::Unclear),
        }
    }

    /// Finds the end of the first empty line. Skips the bytes that were already searched.
    fn end_of_head(&self, bytes: &[u8]) -> Option<usize> {
        memchr_iter(b'\n', &bytes[self.searched..]).find_map(|at| {
            let next_line = self.searched + at + 1;
            match &bytes[next_line..] {
                [b'\n', ..] => Some(next_line + 1),
                [b'\r', b'\n', ..] => Some(next_line + 2),
                _ => None,
            }
        })
    }

    /// Reads a line of the chunked coding. A line with a size settles the chunk after it too.
    fn chunk_line(&mut self, bytes: &[u8]) -> Result<Front, Refusal> {
        let Some(end) = memchr(b'\n', bytes) else {
            return match bytes.len() > CHUNK_LINE_BYTES_MAX {
                true => Err(Refusal::BrokenBody),
                false => Ok(Front::Unclear),
            };
        };
        let line = bytes[..end].strip_suffix(b"\r").ok_or(Refusal::BrokenBody)?;
        if end > CHUNK_LINE_BYTES_MAX || memchr(b'\r', line).is_some() {
            return Err(Refusal::BrokenBody);
        }
        let line_bytes = end as u64 + 1;
        if self.next == Next::Trailer {
            if line.is_empty() {
                self.next = Next::Head;
            }
            return Ok(Front::Settled(line_bytes));
        }
        let chunk_bytes = chunk_size(line).ok_or(Refusal::BrokenBody)?;
        if chunk_bytes == 0 {
            self.next = Next::Trailer;
            return Ok(Front::Settled(line_bytes));
        }
        let with_line_end = chunk_bytes.checked_add(2).ok_or(Refusal::BrokenBody)?;
        Ok(Front::Settled(line_bytes.saturating_add(with_line_end)))
    }
}

/// The first line of a head.
struct RequestLine<'a> {
    method: &'a [u8],
    target: &'a [u8],
    /// The target in the form that hyper accepts.
    normal: Cow<'a, str>,
}

impl<'a> RequestLine<'a> {
    /// Parses the line at the start of `bytes`, which contain all of it.
    fn of(bytes: &'a [u8]) -> Result<Self, Refusal> {
        let line = bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let mut words = line.strip_suffix(b"\r").unwrap_or(line).splitn(3, |byte| *byte == b' ');
        let method = words.next().unwrap_or_default();
        let target = words.next().unwrap_or_default();
        let is_http = matches!(words.next(), Some(b"HTTP/1.1" | b"HTTP/1.0"));
        let is_method = (1..=METHOD_BYTES_MAX).contains(&method.len());
        if !is_http || !is_method || !method.iter().all(is_token) {
            return Err(Refusal::NotHttp);
        }
        let normal = normal_target(method, target).ok_or(Refusal::NotHttp)?;
        match normal.len() > TARGET_BYTES_MAX {
            true => Err(Refusal::TargetTooLong),
            false => Ok(Self { method, target, normal }),
        }
    }

    /// Rewrites `head`, which begins with this line, for hyper; `None` if no change is needed.
    fn anew(&self, head: &[u8]) -> Option<Vec<u8>> {
        let Self { method, target, normal } = self;
        let behind = &head[method.len() + 1 + target.len()..];
        (normal.as_bytes() != *target)
            .then(|| [method, &b" "[..], normal.as_bytes(), behind].concat())
    }
}

/// How long the body of a request is.
enum Body {
    /// This many bytes; 0 means no body.
    Bytes(u64),
    /// Chunks, each with its size before it.
    Chunks,
}

impl Body {
    /// Source: `parseTransferEncoding` and `fixLength`, Go's net/http/transfer.go.
    fn of(is_http_1_1: bool, headers: &[Header<'_>]) -> Result<Self, Refusal> {
        let mut length = None;
        let mut is_chunked = false;
        for Header { name, value } in headers {
            if name.eq_ignore_ascii_case("Content-Length") {
                let this = decimal(value.trim_ascii());
                if this.is_none() || length.is_some_and(|other| Some(other) != this) {
                    return Err(Refusal::Ambiguous("no single valid Content-Length"));
                }
                length = this;
            } else if name.eq_ignore_ascii_case("Transfer-Encoding") {
                if is_chunked || !value.trim_ascii().eq_ignore_ascii_case(b"chunked") {
                    return Err(Refusal::UnknownCoding);
                }
                is_chunked = true;
            }
        }
        match is_chunked {
            false => Ok(Self::Bytes(length.unwrap_or(0))),
            // A Content-Length beside it is ignored, and hyper closes after the answer.
            true if is_http_1_1 => Ok(Self::Chunks),
            true => Err(Refusal::Ambiguous("Transfer-Encoding in HTTP/1.0")),
        }
    }
}

/// Parses digits only: no sign, no list.
fn decimal(text: &[u8]) -> Option<u64> {
    let digits = text.iter().all(u8::is_ascii_digit).then_some(text)?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Parses the size in the line before a chunk, and ignores its extensions.
fn chunk_size(line: &[u8]) -> Option<u64> {
    let digits = line.iter().take_while(|byte| byte.is_ascii_hexdigit()).count();
    if !matches!(line.get(digits), None | Some(b' ' | b'\t' | b';')) {
        return None;
    }
    u64::from_str_radix(std::str::from_utf8(&line[..digits]).ok()?, 16).ok()
}

/// Whether an incomplete line may become a request line.
fn may_begin_a_request(start: &[u8]) -> bool {
    let method_bytes =
        start.iter().take(METHOD_BYTES_MAX).take_while(|byte| is_token(byte)).count();
    start.is_empty() || method_bytes > 0 && matches!(start.get(method_bytes), None | Some(b' '))
}

/// Letters of an HTTP method (RFC 9110, `token`).
fn is_token(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(byte)
}
