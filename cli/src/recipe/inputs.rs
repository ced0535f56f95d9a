//! Input files of a job and their upload.

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use fleetune_proto::Client;
use fleetune_shared::{ArtifactFile, BlobHash, ByteSize, FileName, Input, InputRole};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::known_hashes::KnownHashes;
use crate::Failure;
use crate::hub::cache_folder;
use crate::output::{Output, Progress};

/// Input file and its role in the job.
#[derive(Debug)]
pub(crate) struct InputFile {
    pub(crate) role: InputRole,
    pub(crate) name: FileName,
    pub(crate) path: PathBuf,
    pub(crate) bytes: ByteSize,
}

impl InputFile {
    /// Creates an input file. Its name is that of the local file unless `name` is given.
    pub(crate) fn new(
        role: InputRole,
        path: PathBuf,
        name: Option<String>,
    ) -> Result<Self, Failure> {
        let meta = std::fs::metadata(&path).map_err(|error| Failure::io(&path, &error))?;
        let own = || path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let name = FileName::try_from(name.unwrap_or_else(own))
            .map_err(|error| Failure::new("input", format!("{}: {error}", path.display())))?;
        Ok(Self { role, name, path, bytes: ByteSize(meta.len()) })
    }
}

/// Uploads the files that the coordinator does not have. `sent` contains the files that were
/// uploaded for earlier jobs.
pub(crate) async fn upload(
    client: &Client,
    files: &[InputFile],
    sent: &mut HashMap<PathBuf, (BlobHash, ByteSize)>,
    output: &Output,
) -> Result<Vec<Input>, Failure> {
    let mut inputs = Vec::with_capacity(files.len());
    for file in files {
        let (blob, bytes) = match sent.get(&file.path) {
            Some(known) => *known,
            None => {
                let hashed = hash(file, output).await?;
                let mut progress = Progress::bytes(output, &format!("upload {}", file.name));
                let mut moved = false;
                let named = client
                    .upload_hashed(&file.path, hashed, |done, total| {
                        // A single call at the end means that the coordinator had the whole file.
                        moved |= done < total;
                        if moved {
                            progress.at(done, total, "");
                        }
                    })
                    .await?;
                progress.clear();
                sent.insert(file.path.clone(), named);
                named
            }
        };
        let name = file.name.clone();
        inputs.push(Input { role: file.role, file: ArtifactFile { name, blob, bytes } });
    }
    Ok(inputs)
}

/// Returns the hash and size of a file, and shows the progress if that takes long.
async fn hash(file: &InputFile, output: &Output) -> Result<(BlobHash, ByteSize), Failure> {
    let (path, done) = (file.path.clone(), Arc::new(AtomicU64::new(0)));
    let (known, counter) =
        (KnownHashes(cache_folder().map(|it| it.join("hashes"))), Arc::clone(&done));
    let count = move |bytes| _ = counter.fetch_add(bytes, Ordering::Relaxed);
    let mut hashing = spawn_blocking(move || known.hash(&path, SystemTime::now(), count));
    let mut progress = None;
    loop {
        if let Ok(hashed) = timeout(Duration::from_millis(500), &mut hashing).await {
            let hashed = hashed.map_err(io::Error::other).flatten();
            return hashed.map_err(|error| Failure::io(&file.path, &error));
        }
        let begin = || Progress::bytes(output, &format!("hash {}", file.name));
        progress.get_or_insert_with(begin).at(done.load(Ordering::Relaxed), file.bytes.0, "");
    }
}
