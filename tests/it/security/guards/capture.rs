//! Records all IP packets of a network namespace that the test has for itself.

use std::io::Read as _;
use std::net::UdpSocket;
use std::thread::JoinHandle;

use data_encoding::BASE64;
use memchr::memmem;
use socket2::{Domain, Protocol, Socket, Type};

use crate::support::{LIMIT, eventually};

/// `ETH_P_IP`, in the byte order of the network. It shows each packet of loopback once.
const IPV4: u16 = 0x0800_u16.to_be();

/// The body of the packet that ends a capture.
const END: &[u8] = b"the capture ends here";

/// Bytes that an error shows before and after a finding.
const CONTEXT_BYTES: usize = 150;

/// A capture that is running.
pub(super) struct Capture {
    recording: JoinHandle<Vec<Vec<u8>>>,
}

impl Capture {
    pub(super) fn start() -> Self {
        assert_eq!(packets_of_loopback(), 0, "the namespace is new, and has no other users");
        let protocol = Protocol::from(i32::from(IPV4));
        let socket = Socket::new(Domain::PACKET, Type::DGRAM, Some(protocol));
        let mut socket = socket.expect("a packet socket");
        socket.set_recv_buffer_size(64 << 20).expect("the largest buffer that the system allows");
        socket.set_read_timeout(Some(LIMIT)).expect("a timeout");
        let recording = std::thread::spawn(move || {
            let mut packets = Vec::new();
            let mut buffer = vec![0; 1 << 17];
            loop {
                let length = socket.read(&mut buffer).expect("a packet");
                if buffer[..length].ends_with(END) {
                    return packets;
                }
                packets.push(buffer[..length].to_vec());
            }
        });
        Self { recording }
    }

    pub(super) fn finish(self) -> Packets {
        let sent = packets_of_loopback();
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a socket");
        eventually("the capture ends", || {
            socket.send_to(END, socket.local_addr().expect("an address")).expect("a packet");
            self.recording.is_finished()
        });
        let packets = self.recording.join().expect("the capture has not failed");
        // The kernel drops packets while the reader waits for a processor.
        eprintln!("captured {} of {sent} packets", packets.len());
        assert!(packets.len() > sent / 2, "the capture has too few packets to prove anything");
        Packets(packets)
    }
}

fn packets_of_loopback() -> usize {
    let table = std::fs::read_to_string("/proc/net/dev").expect("the counters of the devices");
    let counters = table.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
    let packets = counters.and_then(|counters| counters.split_whitespace().nth(1)?.parse().ok());
    packets.expect("the packets that loopback has received")
}

/// All packets of a capture, each from its IP header on.
pub(super) struct Packets(Vec<Vec<u8>>);

impl Packets {
    /// Describes each packet that has `text`, as it is or in Base64.
    pub(super) fn showing(&self, text: &str) -> Vec<String> {
        let text = text.as_bytes();
        // Wherever the text is in what was encoded, one of these begins a group of three bytes.
        let in_base64 = (0..3).map(|skipped| {
            let rest = &text[skipped..];
            BASE64.encode(&rest[..rest.len() / 3 * 3]).into_bytes()
        });
        let forms = Vec::from_iter(in_base64.chain([text.to_vec()]));
        let forms = Vec::from_iter(forms.iter().map(memmem::Finder::new));
        let finding = |packet: &Vec<u8>| {
            forms.iter().find_map(|form| form.find(packet)).map(|at| describe(packet, at))
        };
        self.0.iter().filter_map(finding).collect()
    }
}

/// The ports of a packet, and its bytes around `at`.
fn describe(packet: &[u8], at: usize) -> String {
    let header_bytes = usize::from(packet[0] & 0x0f) * 4;
    let port = |index: usize| u16::from_be_bytes([packet[index], packet[index + 1]]);
    let around = &packet[at.saturating_sub(CONTEXT_BYTES)..packet.len().min(at + CONTEXT_BYTES)];
    format!("port {} to {}: {}", port(header_bytes), port(header_bytes + 2), around.escape_ascii())
}
