//! The images that this process has met, by their hash.
//!
//! A row names an image by its content, so it can be hashed, sliced and copied to another file like any
//! JSON. Only the place of each image stays in memory.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use fleetune_spec::{BlobHash, progress};
use parking_lot::Mutex;

use crate::decode::check_length;
use crate::image::{Image, read_exactly};
use crate::pack::Reader;

/// Error of [`add_file`] for a path without a file.
pub const MISSING: &str = "the image does not exist";

static IMAGES: Mutex<BTreeMap<BlobHash, Image>> = Mutex::new(BTreeMap::new());
/// An unlinked file with the images that had none of their own, and its length.
static SPOOL: Mutex<Option<(Arc<File>, u64)>> = Mutex::new(None);
static SPOOL_FOLDER: OnceLock<PathBuf> = OnceLock::new();
static IS_CONFINED: AtomicBool = AtomicBool::new(false);

/// Returns the image with this hash, if it was added.
#[must_use]
pub fn get(hash: &BlobHash) -> Option<Image> {
    IMAGES.lock().get(hash).cloned()
}

/// Makes [`add_file`] fail from now on, so that a row cannot name a file of this machine.
pub fn confine() {
    IS_CONFINED.store(true, Ordering::SeqCst);
}

/// Makes [`add_bytes`] write into `folder`, for a process that may not write into the temporary one.
/// Only the first call counts.
pub fn spool_in(folder: &Path) {
    SPOOL_FOLDER.get_or_init(|| folder.to_owned());
}

/// Returns whether [`confine`] was called.
#[must_use]
pub fn is_confined() -> bool {
    IS_CONFINED.load(Ordering::SeqCst)
}

/// Adds the image in a file.
///
/// # Errors
/// If the file cannot be read, is no image within the limits, or the process is confined. The message
/// does not name the file.
pub fn add_file(path: &Path) -> Result<Image, String> {
    if is_confined() {
        return Err("the image is a path, and a job opens none; submit the rows with a current \
                    `fleetune`, which sends their images along"
            .into());
    }
    let unreadable = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => MISSING.to_owned(),
        _ => format!("the image cannot be read: {error}"),
    };
    // Opening a pipe would wait for its writer.
    let metadata = std::fs::metadata(path).map_err(unreadable)?;
    if !metadata.is_file() {
        return Err("the image is no regular file".into());
    }
    check_length(metadata.len())?;
    let bytes = File::open(path).and_then(|mut file| read_exactly(&mut file, metadata.len()));
    let image = register(Image::without_place(&bytes.map_err(unreadable)?)?);
    let path = std::path::absolute(path).map_err(unreadable)?;
    image.places().lock().files.insert((path.into(), 0));
    Ok(image)
}

/// Adds an image that has no file of its own, such as a cell of a table.
///
/// # Errors
/// If it is no image within the limits, or the temporary folder is full.
pub fn add_bytes(bytes: &[u8]) -> Result<Image, String> {
    let image = register(Image::without_place(bytes)?);
    let mut places = image.places().lock();
    if places.spooled.is_none() {
        places.spooled = Some(spool(bytes).map_err(|error| {
            let remedy =
                if SPOOL_FOLDER.get().is_none() { "; set TMPDIR to another folder" } else { "" };
            format!("cannot keep the image in {}: {error}{remedy}", spool_folder().display())
        })?);
    }
    drop(places);
    Ok(image)
}

/// Adds all images of a pack.
///
/// # Errors
/// If the pack cannot be read or is damaged. The message names it.
pub fn add_pack(path: &Path) -> Result<(), String> {
    let add_all = || {
        let place: Arc<Path> = std::path::absolute(path).map_err(|it| it.to_string())?.into();
        let mut pack = Reader::new(BufReader::new(File::open(path).map_err(|it| it.to_string())?))?;
        while let Some(entry) = pack.next_entry()? {
            let image = register(Image::without_place(&pack.bytes_of(&entry)?)?);
            image.places().lock().files.insert((place.clone(), entry.offset));
            progress::advance();
        }
        Ok(())
    };
    add_all().map_err(|why: String| format!("{}: {why}", path.display()))
}

/// Returns the known image that equals `image`, which becomes it if there is none.
fn register(image: Image) -> Image {
    IMAGES.lock().entry(image.hash()).or_insert(image).clone()
}

fn spool_folder() -> PathBuf {
    SPOOL_FOLDER.get().cloned().unwrap_or_else(std::env::temp_dir)
}

fn spool(bytes: &[u8]) -> io::Result<(Arc<File>, u64)> {
    let mut spool = SPOOL.lock();
    let (file, offset) = match spool.clone() {
        Some(open) => open,
        None => (Arc::new(tempfile::tempfile_in(spool_folder())?), 0),
    };
    file.write_all_at(bytes, offset)?;
    *spool = Some((file.clone(), offset + bytes.len() as u64));
    Ok((file, offset))
}
