//! Chooses another advertised address, if the machine has lost it or it was only a guess.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use grapevine_net::task;
use tokio::time::Instant;

use super::address::{self, Source};
use super::stream::{Events, StreamEvent};
use super::{Handle, Shared};
use crate::cluster::Input;
use crate::config::ADDRESS_CHECK_PERIOD;

/// Members to which routes are looked up. Most have the same one.
const MEMBERS_TRIED: usize = 8;

#[derive(Debug)]
pub(super) struct AddressWatch {
    source: Source,
    check_at: Instant,
    is_choosing: bool,
    /// The first address that has gone, until it is back.
    lost: Option<IpAddr>,
}

impl AddressWatch {
    pub(super) fn new(source: Source) -> Self {
        let check_at = Instant::now() + ADDRESS_CHECK_PERIOD;
        Self { source, check_at, is_choosing: false, lost: None }
    }

    /// Checks the address. Choosing another takes time, so its result comes as an event.
    pub(super) fn check_if_due(&mut self, shared: &Arc<Shared>, events: &Events) {
        if self.source == Source::Translated || self.is_choosing || Instant::now() < self.check_at {
            return;
        }
        self.check_at = Instant::now() + ADDRESS_CHECK_PERIOD;
        let addresses = *shared.addresses.lock();
        let ip = addresses.advertised.ip();
        let is_gone = address::is_gone(ip);
        // Another network may have stood in for the lost one.
        let is_back = self.lost.take_if(|lost| !address::is_gone(*lost)).is_some();
        if is_gone {
            self.lost.get_or_insert(ip);
        }
        let wanted = match self.source {
            Source::Guessed { wanted } => wanted,
            Source::Chosen { wanted } if is_gone || is_back => wanted,
            Source::Chosen { .. } | Source::Flag | Source::Translated => {
                shared.addresses.lock().is_gone = is_gone;
                return;
            }
        };
        self.is_choosing = true;
        let shared = Arc::clone(shared);
        let events = events.clone();
        task::spawn(async move {
            let members = Handle { shared: Arc::clone(&shared) }.members().into_iter().skip(1);
            let members = members.take(MEMBERS_TRIED).map(|member| member.address).collect();
            let chosen =
                address::choose_again(&shared.seeds, members, wanted, addresses.bound).await;
            let _ = events.send(StreamEvent::AddressChosen(chosen)).await;
        });
    }

    /// Advertises the address that was chosen, or notes that there is none.
    pub(super) fn chosen(&mut self, shared: &Arc<Shared>, chosen: Option<IpAddr>) {
        self.is_choosing = false;
        if let Source::Guessed { wanted } = self.source
            && chosen.is_some()
        {
            self.source = Source::Chosen { wanted };
        }
        let mut addresses = shared.addresses.lock();
        let old = addresses.advertised;
        let Some(ip) = chosen.filter(|ip| *ip != old.ip()) else {
            addresses.is_gone = address::is_gone(old.ip());
            return;
        };
        let new = SocketAddr::new(ip, old.port());
        addresses.advertised = new;
        addresses.is_gone = false;
        drop(addresses);
        tracing::warn!(%old, %new, "this machine's address has changed; gossip uses the new one");
        shared.handle(Input::Moved(new));
        Handle { shared: Arc::clone(shared) }.update_remote_address();
    }
}
