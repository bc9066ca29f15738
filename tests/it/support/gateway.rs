//! The gateway of a node.

use super::{Nsqd, eventually};

/// Flags that let a gateway listen on any free ports.
pub(crate) const GATEWAY_PORTS: [&str; 2] =
    ["-gateway-tcp-address=127.0.0.1:0", "-gateway-http-address=127.0.0.1:0"];

/// The address of the gateway's port of this kind, from the node's log.
pub(crate) fn gateway_address(node: &Nsqd, kind: &str) -> String {
    let start = format!("gateway {kind}: listening");
    eventually("the gateway listens", || node.log().contains(&start));
    let log = node.log();
    let rest = &log[log.rfind(&start).expect("it is there")..];
    let port = rest.split("127.0.0.1:").nth(1).expect("an address");
    format!("127.0.0.1:{}", String::from_iter(port.chars().take_while(char::is_ascii_digit)))
}
