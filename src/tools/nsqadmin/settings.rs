//! `/config/<option>`: shows and changes options while nsqadmin runs.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::Response;
use grapevine_http::{ApiError, BodyError, discard, json, read_body, text};
use grapevine_protocol::read_go_json;
use http::StatusCode;

use super::Admin;
use super::caller::Caller;
use crate::config::is_host_port;

/// Maximum size of a new value, as in nsqadmin.
const BODY_BYTES_MAX: usize = 1 << 20;

/// Maximum number of lookups. Each costs a connection for every page.
const LOOKUPS_MAX: usize = 64;

/// `GET`: the value as text or JSON.
pub(super) async fn show(
    State(admin): State<Arc<Admin>>,
    Path(option): Path<String>,
    caller: Caller,
) -> Result<Response, ApiError> {
    check(&admin, &caller)?;
    value(&admin, &option)
}

/// `PUT`: changes `log_level` or `nsqlookupd_http_addresses`, and answers with the new value.
pub(super) async fn change(
    State(admin): State<Arc<Admin>>,
    Path(option): Path<String>,
    caller: Caller,
    mut body: Body,
) -> Result<Response, ApiError> {
    let new = match read_body(&mut body, BODY_BYTES_MAX).await {
        Ok(new) if !new.is_empty() => new,
        Ok(_) => return Err(ApiError::too_large("INVALID_VALUE")),
        Err(BodyError::TooLong) => {
            discard(&mut body).await;
            return Err(ApiError::too_large("INVALID_VALUE"));
        }
        Err(BodyError::Broken) => return Err(ApiError::INTERNAL_ERROR),
    };
    check(&admin, &caller)?;
    caller.check_change()?;
    let invalid = ApiError::bad_request("INVALID_VALUE");
    match option.as_str() {
        "log_level" => {
            let level = std::str::from_utf8(&new).ok().and_then(|text| text.parse().ok());
            admin.options.live.set_log_level(level.ok_or(invalid)?);
        }
        "nsqlookupd_http_addresses" => {
            let lookups: Vec<String> = read_go_json(&new).map_err(|_| invalid)?;
            let is_good = lookups.iter().all(|address| is_host_port(address));
            // With lookups, the nodes of `-nsqd-http-address` are no longer asked.
            if !is_good || lookups.is_empty() || lookups.len() > LOOKUPS_MAX {
                return Err(invalid);
            }
            admin.upstreams.set_lookups(lookups);
        }
        _ => return Err(ApiError::bad_request("INVALID_OPTION")),
    }
    value(&admin, &option)
}

/// Checks that the caller's address is within `-allow-config-from-cidr`.
fn check(admin: &Admin, caller: &Caller) -> Result<(), ApiError> {
    let Some(network) = admin.options.config_network else { return Ok(()) };
    let address: Option<IpAddr> = caller.remote.parse().ok().map(|from: SocketAddr| from.ip());
    let address = address.ok_or(ApiError::bad_request("INVALID_REMOTE_ADDR"))?;
    match network.contains(address) {
        true => Ok(()),
        false => Err(ApiError { status: StatusCode::FORBIDDEN, code: "FORBIDDEN" }),
    }
}

fn value(admin: &Admin, option: &str) -> Result<Response, ApiError> {
    let options = &admin.options;
    let nanos = |duration: std::time::Duration| json(&(duration.as_nanos() as u64));
    let words = match option {
        "http_address" => &options.http_address,
        "base_path" if options.base_path.is_empty() => "/",
        "base_path" => &options.base_path,
        "dev_static_dir" => &options.dev_static_dir,
        "acl_http_header" => &options.acl_http_header,
        "allow_config_from_cidr" => &options.allow_config_from_cidr,
        "notification_http_endpoint" => &options.notification_http_endpoint,
        "http_client_tls_root_ca_file" => &options.http_client_tls_root_ca_file,
        "http_client_tls_cert" => &options.http_client_tls_cert,
        "http_client_tls_key" => &options.http_client_tls_key,
        "graphite_url" => &options.graphite_url,
        "statsd_counter_format" => &options.statsd_counter_format,
        "statsd_gauge_format" => &options.statsd_gauge_format,
        "statsd_prefix" => &options.statsd_prefix,
        "statsd_interval" => return Ok(nanos(options.statsd_interval)),
        "http_client_connect_timeout" => return Ok(nanos(options.http_client_connect_timeout)),
        "http_client_request_timeout" => return Ok(nanos(options.http_client_request_timeout)),
        "log_level" => return Ok(json(&(options.live.log_level() as u64))),
        "auth_file" => &options.auth_file,
        "secret_file" => &options.secret.secret_file,
        "http_auth" => return Ok(json(&options.http_auth)),
        "proxy_graphite" => return Ok(json(&options.proxy_graphite)),
        "http_client_tls_insecure_skip_verify" => {
            return Ok(json(&options.http_client_tls_insecure_skip_verify));
        }
        "nsqlookupd_http_addresses" => return Ok(json(&*admin.upstreams.lookups())),
        "nsqd_http_addresses" => return Ok(json(&options.nsqds)),
        "admin_users" => return Ok(json(&options.admin_users)),
        _ => return Err(ApiError::bad_request("INVALID_OPTION")),
    };
    Ok(text(words.to_owned()))
}
