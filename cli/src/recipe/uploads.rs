//! Upload of the files of a submission.
//!
//! A submission is built and checked before any file is hashed, so its inputs have provisional
//! hashes. The upload replaces them.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use fleetune_proto::Client;
use fleetune_shared::{BlobHash, ByteSize, Input, StageWork, Submission, SweepSpec};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::folders::cache_folder;
use super::hub_model::{Delivered, deliver};
use super::inputs::{InputFile, Origin};
use super::known_hashes::KnownHashes;
use crate::Failure;
use crate::output::{Output, Progress};

/// Files that the coordinator may lack, by their provisional hashes.
#[derive(Debug, Default)]
pub(crate) struct Uploads(HashMap<BlobHash, InputFile>);

impl Uploads {
    /// Adds files, and returns them as provisional inputs.
    pub(crate) fn add(&mut self, files: Vec<InputFile>) -> Vec<Input> {
        let inputs = files.iter().map(InputFile::input).collect();
        let new = files.into_iter().filter(|file| !file.is_stored());
        self.0.extend(new.map(|file| (file.input().file.blob, file)));
        inputs
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the file of a provisional input; `None` for a stored one.
    pub(crate) fn file_of(&self, input: &Input) -> Option<&InputFile> {
        self.0.get(&input.file.blob)
    }

    /// Uploads each file of a submission once, and returns it with the real hashes.
    pub(crate) async fn send(
        &self,
        client: &Client,
        submission: Submission,
        output: &Output,
    ) -> Result<Submission, Failure> {
        self.identified(submission, |file| store(client, file, output)).await
    }

    /// Returns a submission with the real hashes of the files on this machine. Sends nothing.
    pub(crate) async fn hashed(
        &self,
        submission: Submission,
        output: &Output,
    ) -> Result<Submission, Failure> {
        self.identified(submission, |file| async move {
            match file.origin {
                Origin::Disk => hash(&file.path, file, output).await,
                _ => Ok((file.input().file.blob, file.bytes)),
            }
        })
        .await
    }

    /// Replaces provisional hashes and sizes. Calls `identify` once for each file.
    async fn identified<'a, F: Future<Output = Result<(BlobHash, ByteSize), Failure>>>(
        &'a self,
        mut submission: Submission,
        identify: impl Fn(&'a InputFile) -> F,
    ) -> Result<Submission, Failure> {
        let mut sent = HashMap::new();
        for input in inputs_of(&mut submission).into_iter().flatten() {
            let Some(file) = self.file_of(input) else { continue };
            (input.file.blob, input.file.bytes) = match sent.entry(input.file.blob) {
                Entry::Occupied(known) => *known.get(),
                Entry::Vacant(new) => *new.insert(identify(file).await?),
            };
        }
        Ok(submission)
    }
}

fn inputs_of(submission: &mut Submission) -> Vec<&mut Vec<Input>> {
    fn of_sweep(sweep: &mut SweepSpec) -> Vec<&mut Vec<Input>> {
        sweep.inputs.iter_mut().map(|inputs| &mut inputs.files).collect()
    }
    match submission {
        Submission::Jobs(specs) => specs.iter_mut().map(|spec| &mut spec.inputs).collect(),
        Submission::ResumeSaved { spec, .. } => vec![&mut spec.inputs],
        Submission::Resume { spec, .. } => spec.iter_mut().map(|spec| &mut spec.inputs).collect(),
        Submission::Sweep(sweep) => of_sweep(sweep),
        Submission::Pipeline(pipeline) => {
            let stages = pipeline.stages.iter_mut().flat_map(|stage| match &mut stage.work {
                StageWork::Job { spec } => vec![&mut spec.inputs],
                StageWork::Sweep { spec } => of_sweep(spec),
                StageWork::Register { .. } => Vec::new(),
            });
            stages.collect()
        }
    }
}

/// Brings files to the coordinator, and returns them with their real hashes.
pub(crate) async fn store_all(
    client: &Client,
    files: &[InputFile],
    output: &Output,
) -> Result<Vec<Input>, Failure> {
    let mut inputs = Vec::new();
    for file in files {
        let mut input = file.input();
        (input.file.blob, input.file.bytes) = store(client, file, output).await?;
        inputs.push(input);
    }
    Ok(inputs)
}

/// Brings a file to the coordinator, from its hub or from this machine.
async fn store(
    client: &Client,
    file: &InputFile,
    output: &Output,
) -> Result<(BlobHash, ByteSize), Failure> {
    let path = match &file.origin {
        Origin::Coordinator(blob) => return Ok((*blob, file.bytes)),
        Origin::Disk => file.path.clone(),
        Origin::Hub(remote) => match deliver(client, remote, output).await? {
            Delivered::Coordinator(blob) => return Ok((blob, file.bytes)),
            Delivered::Here(path) => path,
        },
    };
    let hashed = hash(&path, file, output).await?;
    let mut progress = Progress::bytes(output, &format!("upload {}", file.name));
    let mut moved = false;
    let on_progress = |done, total| {
        // A single call at the end means that the coordinator had the whole file.
        moved |= done < total;
        if moved {
            progress.at(done, total, "");
        }
    };
    let named = client.upload_hashed(&path, hashed, on_progress).await?;
    progress.clear();
    Ok(named)
}

/// Returns the hash and size of a file, and shows the progress if that takes long.
pub(super) async fn hash(
    at: &Path,
    file: &InputFile,
    output: &Output,
) -> Result<(BlobHash, ByteSize), Failure> {
    let (path, done) = (at.to_owned(), Arc::new(AtomicU64::new(0)));
    let (known, counter) = (KnownHashes(cache_folder("hashes").ok()), Arc::clone(&done));
    let count = move |bytes| _ = counter.fetch_add(bytes, Ordering::Relaxed);
    let mut hashing = spawn_blocking(move || known.hash(&path, SystemTime::now(), count));
    let mut progress = None;
    loop {
        if let Ok(hashed) = timeout(Duration::from_millis(500), &mut hashing).await {
            let hashed = hashed.map_err(io::Error::other).flatten();
            return hashed.map_err(|error| Failure::io(at, &error));
        }
        let begin = || Progress::bytes(output, &format!("hash {}", file.name));
        progress.get_or_insert_with(begin).at(done.load(Ordering::Relaxed), file.bytes.0, "");
    }
}
