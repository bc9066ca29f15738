//! Connecting to a host whose record in DNS may be missing or out of date.

use std::fmt::Debug;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use crate::sockets::{self, ATTEMPT_TIMEOUT};

/// A source of addresses beside DNS.
pub trait AddressHints: Debug + Send + Sync {
    /// The present address of `host`, if it is known.
    fn address_of(&self, host: &str) -> Option<IpAddr>;
}

/// As [`sockets::connect`]. If the name fails or is slow, the address from `hints` is tried too.
///
/// # Errors
///
/// The error of the attempt by name.
pub async fn connect_with_hints(
    host_port: &str,
    limit: Duration,
    hints: Option<&dyn AddressHints>,
) -> io::Result<TcpStream> {
    let deadline = Instant::now() + limit;
    let mut by_name = pin!(sockets::connect(host_port, limit));
    let Some(hints) = hints else { return by_name.await };
    let by_hint = async {
        let (host, port) = host_port.rsplit_once(':')?;
        let address = SocketAddr::new(hints.address_of(host)?, port.parse().ok()?);
        let time_left = deadline.saturating_duration_since(Instant::now());
        sockets::connect(&address.to_string(), time_left).await.ok()
    };
    let mut by_hint = pin!(by_hint);
    let result_by_name = match timeout(ATTEMPT_TIMEOUT, &mut by_name).await {
        Ok(result) => result,
        Err(_) => tokio::select! {
            result = &mut by_name => result,
            stream = &mut by_hint => return match stream {
                Some(stream) => Ok(stream),
                None => by_name.await,
            },
        },
    };
    match result_by_name {
        Ok(stream) => Ok(stream),
        Err(error) => by_hint.await.ok_or(error),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(120);

    /// Says that every host is at this address.
    #[derive(Debug)]
    struct AllAt(Option<IpAddr>);

    impl AddressHints for AllAt {
        fn address_of(&self, _: &str) -> Option<IpAddr> {
            self.0
        }
    }

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs a second loopback address")]
    async fn a_hint_counts_only_if_the_name_fails() {
        let present = IpAddr::from([127, 0, 0, 2]);
        let at_hint = sockets::listen(SocketAddr::new(present, 0)).unwrap();
        let port = at_hint.local_addr().unwrap().port();
        let name = format!("localhost:{port}");
        let reached = async |hints: AllAt| {
            let stream = connect_with_hints(&name, LIMIT, Some(&hints)).await;
            stream.map(|stream| stream.peer_addr().unwrap().ip()).map_err(|error| error.kind())
        };
        assert_eq!(reached(AllAt(Some(present))).await, Ok(present));
        assert!(reached(AllAt(None)).await.is_err());

        let _at_name = sockets::listen((Ipv4Addr::LOCALHOST, port).into()).unwrap();
        let unused = IpAddr::from([127, 0, 0, 3]);
        assert_eq!(reached(AllAt(Some(unused))).await, Ok(Ipv4Addr::LOCALHOST.into()));
    }
}
