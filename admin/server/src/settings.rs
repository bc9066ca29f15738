//! `/config/<option>`: shows and changes options while nsqadmin runs.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::Response;
use clap::CommandFactory as _;
use grapevine_config::{ConfigValue, is_host_port};
use grapevine_http::ApiError;
use grapevine_protocol::read_go_json;
use http::StatusCode;

use super::caller::Caller;
use super::{Admin, NsqadminOptions};
use crate::config_route::{answer, new_value};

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
    body: Body,
) -> Result<Response, ApiError> {
    let new = new_value(body, BODY_BYTES_MAX).await?;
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
    answer(match option {
        "base_path" if options.base_path.is_empty() => Some(ConfigValue::Text("/".to_owned())),
        "base_path" => Some(ConfigValue::Text(options.base_path.clone())),
        "log_level" => Some(ConfigValue::Number(options.live.log_level() as i64)),
        "nsqlookupd_http_addresses" => Some(ConfigValue::Texts(admin.upstreams.lookups().to_vec())),
        _ => ConfigValue::of_flag(&NsqadminOptions::command(), &options.basics.given, option),
    })
}
