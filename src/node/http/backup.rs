//! `/backup`. No request names a path: the backup has one place in the data path.

use std::io;
use std::sync::Arc;

use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use grapevine_http::{ApiError, json};
use grapevine_net::task;
use grapevine_storage::{BackupError, is_disk_full};
use http::StatusCode;
use serde::Serialize;
use tracing::warn;

use crate::backup::{self, Manifest};
use crate::{Node, Registry};

#[derive(Debug, Serialize)]
struct BackupDocument {
    path: String,
    #[serde(flatten)]
    manifest: Manifest,
}

/// `GET /backup`
pub(super) async fn show(State(node): State<Arc<Node>>) -> Response {
    answer(&node, "read", |registry| {
        Ok(match backup::last(registry)? {
            Some(manifest) => document(registry, manifest),
            None => ApiError::not_found("NO_BACKUP").into_response(),
        })
    })
    .await
}

/// `POST /backup`: answers when the backup is complete.
pub(super) async fn make(State(node): State<Arc<Node>>) -> Response {
    answer(&node, "make", |registry| Ok(document(registry, backup::make(registry)?))).await
}

/// `DELETE /backup`
pub(super) async fn remove(State(node): State<Arc<Node>>) -> Response {
    answer(&node, "remove", |registry| {
        Ok(json(&serde_json::json!({ "removed": registry.data_path().remove_backup()? })))
    })
    .await
}

fn document(registry: &Registry, manifest: Manifest) -> Response {
    let path = registry.data_path().backup_dir();
    let path = std::path::absolute(&path).unwrap_or(path).display().to_string();
    json(&BackupDocument { path, manifest })
}

/// Runs `work`, which waits for the disk. It goes on if the client hangs up.
async fn answer(
    node: &Node,
    verb: &'static str,
    work: fn(&Registry) -> Result<Response, BackupError>,
) -> Response {
    let registry = Arc::clone(&node.registry);
    let done = task::blocking(move || {
        work(&registry).unwrap_or_else(|error| {
            warn!(%error, "cannot {verb} the backup");
            refusal(&error)
        })
    });
    done.await.unwrap_or_else(|_| ApiError::INTERNAL_ERROR.into_response())
}

fn refusal(error: &BackupError) -> Response {
    let (status, code) = match error {
        BackupError::Busy | BackupError::InUse(_) => (StatusCode::CONFLICT, "BACKUP_IN_USE"),
        BackupError::Foreign(_) => (StatusCode::CONFLICT, "NOT_A_BACKUP"),
        BackupError::NoSpace { .. } => (StatusCode::INSUFFICIENT_STORAGE, "DISK_FULL"),
        BackupError::Disk(error) if is_disk_full(error) => {
            (StatusCode::INSUFFICIENT_STORAGE, "DISK_FULL")
        }
        BackupError::Disk(error) if error.kind() == io::ErrorKind::Unsupported => {
            (StatusCode::NOT_IMPLEMENTED, "NO_HARD_LINKS")
        }
        BackupError::Disk(_) => (StatusCode::INTERNAL_SERVER_ERROR, "BACKUP_FAILED"),
    };
    let mut response = json(&serde_json::json!({ "message": format!("{code}: {error}") }));
    *response.status_mut() = status;
    response
}
