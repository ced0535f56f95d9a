//! Download of one file through Xet or plain HTTP: resumed, and verified by its size and hash.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::ops::Range;
use std::path::Path;

use futures::StreamExt;
use sha1::Sha1;
use sha2::{Digest as _, Sha256};

use crate::remote::{Body, Failed};
use crate::retry::{RetryPolicy, Transient};
use crate::{HubError, HubErrorKind, Observer, Remote, RemoteFile, Result};

enum Hasher {
    Lfs(Sha256),
    Git(Sha1),
}

impl Hasher {
    fn of(file: &RemoteFile) -> Self {
        if file.digest.is_sha256() {
            return Self::Lfs(Sha256::new());
        }
        Self::Git(Sha1::new_with_prefix(format!("blob {}\0", file.bytes)))
    }

    fn update(&mut self, bytes: &[u8]) {
        match self {
            Self::Lfs(hasher) => hasher.update(bytes),
            Self::Git(hasher) => hasher.update(bytes),
        }
    }

    fn hex(&self) -> String {
        let bytes = match self {
            Self::Lfs(hasher) => hasher.clone().finalize().to_vec(),
            Self::Git(hasher) => hasher.clone().finalize().to_vec(),
        };
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

/// The first bytes of a file on disk, and their hash.
struct Part {
    file: File,
    bytes: u64,
    hasher: Hasher,
}

impl Part {
    fn open(path: &Path, of: &RemoteFile) -> io::Result<Self> {
        let file = File::options().read(true).append(true).create(true).open(path)?;
        let mut part = Self { file, bytes: 0, hasher: Hasher::of(of) };
        let mut buffer = vec![0; 1 << 20];
        part.file.rewind()?;
        loop {
            let count = part.file.read(&mut buffer)?;
            if count == 0 {
                return Ok(part);
            }
            part.hasher.update(&buffer[..count]);
            part.bytes += count as u64;
        }
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.hasher.update(bytes);
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    /// Returns the range that is missing; `None` for the whole file.
    fn rest(&self, of: &RemoteFile) -> Option<Range<u64>> {
        (self.bytes > 0).then_some(self.bytes..of.bytes)
    }

    fn is_all(&self, of: &RemoteFile) -> bool {
        self.bytes == of.bytes && self.hasher.hex() == of.digest.as_str()
    }

    fn clear(&mut self, of: &RemoteFile) -> io::Result<()> {
        (self.bytes, self.hasher) = (0, Hasher::of(of));
        self.file.set_len(0)
    }
}

/// Number of complete downloads with a wrong hash after which the hub's copy counts as damaged.
pub const MISMATCHES_MAX: u32 = 2;

impl Remote {
    /// Completes the file at `path`, which is absent or holds the first bytes. Afterwards it has the
    /// right hash and is durable. The caller keeps other writers away.
    ///
    /// # Errors
    /// After six failures in a row without progress, or if the hash is wrong twice. What was
    /// received stays for the next call, unless it is damaged.
    pub fn download(
        &self,
        file: &RemoteFile,
        path: &Path,
        observer: &mut dyn Observer,
    ) -> Result<()> {
        let io = HubError::io(path);
        let mut part = Part::open(path, file).map_err(&io)?;
        let (mut failures, mut mismatches, mut bytes_best) = (0, 0, part.bytes);
        loop {
            if part.bytes < file.bytes
                && let Err(failed) = self.receive(file, &mut part, path, observer)
            {
                // A server without ranges starts again, so only a new best counts as progress.
                failures = if part.bytes > bytes_best { 1 } else { failures + 1 };
                bytes_best = bytes_best.max(part.bytes);
                failed.wait(failures, RetryPolicy::Full, observer)?;
                continue;
            }
            if part.is_all(file) {
                return part.file.sync_all().map_err(&io);
            }
            part.clear(file).map_err(&io)?;
            mismatches += 1;
            if mismatches == MISMATCHES_MAX {
                let why = "the bytes do not have the size and hash that the hub lists";
                return Err(HubError::invalid(format!("{}: {why}", file.title()))
                    .hint("a proxy or a mirror may have a damaged copy; nothing was kept"));
            }
        }
    }

    /// Tries once to get the rest of a file. Plain HTTP takes over at once where Xet fails.
    fn receive(
        &self,
        file: &RemoteFile,
        part: &mut Part,
        path: &Path,
        observer: &mut dyn Observer,
    ) -> Result<(), Failed> {
        if let Some((xet, hash)) = self.xet_client(file, observer)? {
            let body = xet.open_xet(file, hash, part.rest(file));
            let what = match body.and_then(|body| xet.store(body, file, part, path, observer)) {
                Ok(()) if part.is_all(file) => return Ok(()),
                Ok(()) => {
                    part.clear(file).map_err(HubError::io(path))?;
                    "ended with a wrong hash"
                }
                Err(failed) => match failed.error.kind {
                    HubErrorKind::Io | HubErrorKind::ReadOnly | HubErrorKind::Stopped => {
                        return Err(failed);
                    }
                    HubErrorKind::Denied => "was refused",
                    _ => "failed or stalled",
                },
            };
            self.disable_xet(&format!("{}: the Xet transfer {what}", file.title()), observer);
        }
        self.store(self.open(file, part.rest(file))?, file, part, path, observer)
    }

    /// Appends the answer to one request, up to the file's size or the first chunk beyond it.
    fn store(
        &self,
        (length, mut body): Body,
        file: &RemoteFile,
        part: &mut Part,
        path: &Path,
        observer: &mut dyn Observer,
    ) -> Result<(), Failed> {
        let (io, title) = (HubError::io(path), file.title());
        if part.bytes > 0 && length == Some(file.bytes) {
            // The server ignores ranges.
            part.clear(file).map_err(&io)?;
        }
        while part.bytes < file.bytes {
            if observer.progress(&title, part.bytes, file.bytes).is_break() {
                return Err(
                    HubError::new(HubErrorKind::Stopped, format!("{title}: stopped")).into()
                );
            }
            let next = async { body.next().await.transpose() };
            let Some(chunk) = self.answer(&title, next)? else {
                let why = format!("the answer ends after {} of {} bytes", part.bytes, file.bytes);
                return Err(self.unreachable(&title, &why, Transient::Fault));
            };
            part.append(&chunk).map_err(&io)?;
        }
        // The file is complete, so there is nothing to stop.
        let _ = observer.progress(&title, file.bytes, file.bytes);
        Ok(())
    }
}
