//! Upgrades a connection's stream after IDENTIFY: TLS first, then snappy or deflate.
//!
//! Each upgrade wraps the stream once.

mod handshake;
mod tls;

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use grapevine_net::{Deflate, Packed, Snappy};
use grapevine_protocol::{Negotiated, ServerSettings};

use super::transport::Transport;
use crate::client::Layers;

pub(crate) use self::handshake::{TlsSocket, accept};
pub(crate) use self::tls::{ServerTls, Tls};

/// The upgrades that IDENTIFY can still negotiate. Each kind is offered once, so that a client
/// cannot stack layers without end. Later requests for it are answered with `false`.
pub(crate) fn offer<'a>(layers: &Layers, server: &'a ServerSettings) -> Cow<'a, ServerSettings> {
    let is_packed = layers.is_snappy || layers.is_deflate;
    if layers.tls.is_none() && !is_packed {
        return Cow::Borrowed(server);
    }
    // TLS must be below compression, so it cannot be added after it.
    Cow::Owned(ServerSettings {
        tls_v1: false,
        snappy: server.snappy && !is_packed,
        deflate: server.deflate && !is_packed,
        ..server.clone()
    })
}

/// The upgrades that follow an IDENTIFY, in their order.
#[derive(Debug)]
pub(crate) struct Upgrades {
    /// Comes first, with this certificate.
    pub(crate) tls: Option<Arc<ServerTls>>,
    /// Comes second, inside TLS.
    pub(crate) compression: Option<Compression>,
}

/// A compression of both directions.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Compression {
    /// Snappy's framing format.
    Snappy,
    /// RFC 1951 at this level, 1 to 9.
    Deflate(u32),
}

impl Compression {
    /// Wraps `transport`, from which `early` is already read.
    pub(crate) fn wrap(self, transport: Transport, early: Bytes) -> Transport {
        match self {
            Self::Snappy => {
                Transport::Snappy(Box::new(Packed::new(transport, early, Snappy::new())))
            }
            Self::Deflate(level) => {
                Transport::Deflate(Box::new(Packed::new(transport, early, Deflate::new(level))))
            }
        }
    }
}

impl Upgrades {
    /// The negotiated upgrades; `None` if there are none.
    pub(crate) fn of(negotiated: &Negotiated, tls: Option<&Arc<ServerTls>>) -> Option<Self> {
        let compression = match (negotiated.snappy, negotiated.deflate) {
            (true, _) => Some(Compression::Snappy),
            (_, true) => {
                let level = u32::try_from(negotiated.deflate_level.clamp(1, 9)).unwrap_or(1);
                Some(Compression::Deflate(level))
            }
            (false, false) => None,
        };
        let tls = tls.filter(|_| negotiated.tls_v1).map(Arc::clone);
        (tls.is_some() || compression.is_some()).then_some(Self { tls, compression })
    }
}

/// Notes a compression among the `layers`.
pub(crate) const fn add(layers: &mut Layers, compression: Compression) {
    match compression {
        Compression::Snappy => layers.is_snappy = true,
        Compression::Deflate(_) => layers.is_deflate = true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::TlsFacts;

    #[test]
    fn every_kind_of_layer_is_offered_once() {
        let server =
            ServerSettings { tls_v1: true, snappy: true, deflate: true, ..Default::default() };
        let offer = |layers: Layers| {
            let offer = super::offer(&layers, &server).into_owned();
            (offer.tls_v1, offer.snappy, offer.deflate)
        };
        let tls = Some(TlsFacts { version: "TLS1.3", ..TlsFacts::default() });
        assert_eq!(offer(Layers::default()), (true, true, true));
        assert_eq!(offer(Layers { tls, ..Default::default() }), (false, true, true));
        assert_eq!(offer(Layers { is_snappy: true, ..Default::default() }), (false, false, false));
        assert_eq!(offer(Layers { is_deflate: true, ..Default::default() }), (false, false, false));
    }
}
