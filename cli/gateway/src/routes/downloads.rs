//! Signed URLs of a checkpoint's files, which scripts fetch without the API key.

use axum::Json;
use axum::body::Body;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::http::header::CONTENT_LENGTH;
use axum::response::IntoResponse;
use fleetune_shared::ByteSize;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Map, json};
use tokio_util::io::ReaderStream;

use super::checkpoints::CheckpointUrl;
use super::service::{JsonResult, Shared};
use crate::error::{Error, Result};

const URL_LIFETIME: SignedDuration = SignedDuration::from_hours(1);
const READ_BYTES: usize = 1 << 20;

pub(super) async fn urls(service: Shared, Path(url): Path<CheckpointUrl>) -> JsonResult {
    let path = url.path(&service)?;
    let view = service.jobs.client.loop_job(path.job).await?;
    let weights = view.saved(&path).map_err(Error::not_found)?.weights();
    let weights = weights.ok_or_else(|| Error::not_found(format!("{path} has no weights")))?;
    let expires = Timestamp::now() + URL_LIFETIME;
    let mut urls = Map::new();
    for file in &weights.files {
        let signed = format!("{}/{}/{}", file.blob, file.bytes.0, expires.as_second());
        let url = format!("{}/files/{signed}/{}", service.url, service.key.sign(&signed));
        urls.insert(file.name.to_string(), url.into());
    }
    Ok(Json(json!({"urls": urls, "expires": expires.to_string()})))
}

pub(super) async fn file(
    service: Shared,
    Path((blob, bytes, expires, signature)): Path<(String, u64, i64, String)>,
) -> Result<impl IntoResponse> {
    let expected = service.key.sign(&format!("{blob}/{bytes}/{expires}"));
    let is_signed = blake3::Hash::from_hex(signature).is_ok_and(|found| found == expected);
    if !is_signed || expires < Timestamp::now().as_second() {
        let message = "the URL is wrong or has expired; ask for a new one";
        return Err(Error::new(StatusCode::FORBIDDEN, message));
    }
    let failed =
        |error| Error::new(StatusCode::INTERNAL_SERVER_ERROR, format!("a temporary file: {error}"));
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    let folder = tempfile::Builder::new().permissions(private).tempdir().map_err(failed)?;
    let (blob, path) = (blob.parse().map_err(Error::refused)?, folder.path().join("file"));
    service.jobs.client.download(blob, ByteSize(bytes), &path, |_, _| {}).await?;
    // The open file outlives its folder.
    let file = tokio::fs::File::open(&path).await.map_err(failed)?;
    Ok((
        [(CONTENT_LENGTH, bytes)],
        Body::from_stream(ReaderStream::with_capacity(file, READ_BYTES)),
    ))
}
