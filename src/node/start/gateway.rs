//! `grapevine gateway`: a gateway without a node, in front of Grapevine or of stock nsqds.

use std::sync::Arc;

use grapevine_admin::health::Denial;
use grapevine_auth::http_auth::HttpAuth;
use grapevine_client::Lookup;
use grapevine_config::{GatewayOptions, TlsRequired};
use grapevine_executor::Stop;
use grapevine_net::task::{self, Tasks};
use grapevine_net::url::without_passwords;
use grapevine_net::{Credentials, HttpClient, Limits};
use grapevine_process::systemd;
use tokio::sync::watch;
use tracing::{info, warn};

use crate::gateway::Gateway;
use crate::gateway::directory::{Directory, POLL_INTERVAL, lookup_options};
use crate::handles::Handles;
use crate::http::gateway::GatewayBackend;
use crate::start::listeners::GatewayListeners;
use crate::start::{CLOSE_TIME_MAX, StartError, Stopping};
use crate::tcp::options::session_options;

use crate::tcp::auth::Authenticator;
use crate::tcp::upgrade::Tls;

/// Longest answer of a lookup.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// The lookups of the flags, with the gateway's own certificate and secret.
fn lookups(
    flags: &GatewayOptions,
    tls: &Tls,
    requires_tls: bool,
) -> Result<Vec<Lookup>, StartError> {
    let mut options = grapevine_client::Options {
        auth_secret: flags.secret.secret().unwrap_or_default().to_owned(),
        tls_v1: true,
        tls: tls.peer_options(),
        ..lookup_options()
    };
    options.tls.is_required_for_lookups = requires_tls;
    let lookups = flags.lookups.iter().map(|address| Lookup::new(address, &options));
    lookups.collect::<Result<_, _>>().map_err(|error| StartError::Gateway(error.to_string()))
}

/// Waits for the first answer of a lookup, and logs it if it keeps the gateway out. Clients would
/// only learn that no node is reachable.
async fn warn_if_denied(lookup: Lookup) {
    while let Err(error) = lookup.topics().await {
        let cause = error.cause();
        let advice = match Denial::of(&cause) {
            None => {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            Some(Denial::NoSecret | Denial::UnknownSecret) => {
                "give it the secret of any client with -secret-file"
            }
            Some(_) => "check -tls-root-ca-file, -tls-cert and -tls-key",
        };
        let lookup = without_passwords(lookup.base());
        return warn!(%lookup, cause, "a lookup does not let the gateway in; {advice}");
    }
}

/// Runs a gateway until SIGTERM or SIGINT.
///
/// # Errors
///
/// [`StartError`] if it cannot start.
pub async fn run_gateway(flags: GatewayOptions) -> Result<(), StartError> {
    let mut stopping = Stopping::listen().map_err(StartError::Load)?;
    let options = Arc::new(flags.of_port().map_err(StartError::Gateway)?);
    let tls = Tls::open(&options).map_err(StartError::Tls)?;
    tls.watch();
    let auth = Authenticator::open(&options, &tls)
        .map_err(|why| StartError::Auth(why).of_file(&options.auth_file))?;
    let requires_tls = options.tls_required == TlsRequired::Yes;
    let lookups = lookups(&flags, &tls, requires_tls)?;
    let mut checks = Tasks::default();
    for lookup in &lookups {
        checks.spawn(warn_if_denied(lookup.clone()));
    }
    let limits = Limits {
        connect_timeout: options.http_client_connect_timeout,
        request_timeout: options.http_client_request_timeout,
        body_bytes_max: ANSWER_BYTES_MAX,
    };
    let mut http = HttpClient::new(limits, Some(Arc::clone(&tls.peer))).keeping(16);
    if let Some(secret) = flags.secret.secret() {
        http = http.with_credentials(Credentials::new(secret.as_bytes()));
    }
    if requires_tls {
        http = http.requiring_tls_for_secrets();
    }
    let directory = Directory::of_lookups(lookups, flags.nodes, http, Arc::clone(&options));
    let gateway =
        Gateway::new(&options, &tls.peer, None, directory, Handles::of_process(Arc::default()));
    let listeners = GatewayListeners::open(&options).await?;
    let file = auth.as_ref().filter(|_| options.http_auth).and_then(|auth| auth.file());
    let backend = GatewayBackend {
        gateway: Arc::clone(&gateway),
        node: None,
        tls_files: tls.files().clone(),
        auth: file.map(|file| HttpAuth::new(file, None)),
    };
    let (stop, stopped) = watch::channel(false);
    let mut serving = Tasks::default();
    let session = session_options(&options, tls.server, auth.clone());
    listeners.serve(backend, session, &stopped, &mut serving);
    let watching = auth.map(|auth| task::spawn(auth.watch()));
    systemd::notify_ready();
    let reason = stopping.wait().await;
    info!(reason, "stopping");
    let clock = grapevine_clock::Clock::start();
    let steps = Stop::begin(clock.moment(), options.drain_on_stop, false);
    let steps = steps.with_stop_wait(options.stop_wait);
    gateway.stop(clock.instant(steps.end_of_new_jobs()));
    tokio::select! {
        () = gateway.await_consumers(clock.instant(steps.end_of_workers())) => {}
        _ = stopping.wait() => {}
    }
    gateway.dismiss_clients().await;
    stop.send_replace(true);
    if let Some(watching) = watching {
        watching.abort();
    }
    let _ = tokio::time::timeout(CLOSE_TIME_MAX, serving.join_all()).await;
    info!("stopped");
    Ok(())
}
