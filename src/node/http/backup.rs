//! `/backup`. No request names a path: the backup has one place in the data path.

use std::io;
use std::sync::Arc;

use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use grapevine_http::{ApiError, Outcome, Query, json};
use grapevine_net::task;
use grapevine_storage::{BackupError, BackupFiles, is_disk_full};
use http::StatusCode;
use serde::Serialize;
use tracing::warn;

use crate::backup::{self, Manifest};
use crate::{Node, Registry};

/// Most bytes in one answer of `/backup/data`.
const PIECE_BYTES: u64 = 4 << 20;

const NO_BACKUP: ApiError = ApiError::not_found("NO_BACKUP");
const BACKUP_CHANGED: ApiError = ApiError { status: StatusCode::CONFLICT, code: "BACKUP_CHANGED" };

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
            None => NO_BACKUP.into_response(),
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
        Ok(json(&serde_json::json!({ "removed": backup::remove(registry)? })))
    })
    .await
}

/// `GET /backup/files`
pub(super) async fn files(State(node): State<Arc<Node>>) -> Response {
    answer(&Arc::clone(&node), "list", move |_| {
        let Some(list) = list_of(&node)? else { return Ok(NO_BACKUP.into_response()) };
        let files = Vec::from_iter(list.files());
        Ok(json(&serde_json::json!({ "id": list.id(), "folders": list.folders(), "files": files })))
    })
    .await
}

/// `GET /backup/data`: a piece of the listed files, which follow each other without a gap.
pub(super) async fn data(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    let id = query.require("id", "MISSING_ARG_ID")?.to_owned();
    let offset = query.require("offset", "MISSING_ARG_OFFSET")?;
    let offset = offset.parse().map_err(|_| ApiError::bad_request("INVALID_OFFSET"))?;
    let reader = Arc::clone(&node);
    let read = answer(&node, "read", move |_| {
        let Some(list) = list_of(&reader)?.filter(|list| list.id() == id) else {
            return Ok(BACKUP_CHANGED.into_response());
        };
        let piece = list.read(offset, PIECE_BYTES);
        // Another backup may have taken this one's place during the read.
        if !list.is_current()? {
            return Ok(BACKUP_CHANGED.into_response());
        }
        let piece = piece?;
        Ok(([("x-nsq-crc32c", crc32c::crc32c(&piece).to_string())], piece).into_response())
    });
    Ok(read.await)
}

/// The files of the present backup, if there is one.
fn list_of(node: &Node) -> io::Result<Option<Arc<BackupFiles>>> {
    let last = node.backup_files.lock().clone();
    if let Some(list) = last
        && list.is_current()?
    {
        return Ok(Some(list));
    }
    let list = BackupFiles::list(&node.registry.data_path().backup_dir())?.map(Arc::new);
    node.backup_files.lock().clone_from(&list);
    Ok(list)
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
    work: impl FnOnce(&Registry) -> Result<Response, BackupError> + Send + 'static,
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
