//! What a server tells systemd, if its unit has `Type=notify`.

use sd_notify::NotifyState;

/// Whether systemd waits for this process to report the end of its start.
pub(crate) fn is_waiting() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
}

/// Reports that clients are served, which lets `systemctl start` return.
pub(crate) fn notify_ready() {
    if let Err(error) = sd_notify::notify(&[NotifyState::Ready]) {
        tracing::warn!(%error, "cannot tell systemd that the startup is complete");
    }
}
