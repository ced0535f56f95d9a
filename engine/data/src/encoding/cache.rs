//! Cache of tokenised rows: names and removal of the files.
//!
//! The name of a file is a hash of everything its rows depend on, including the content of the data
//! files. So the cache never returns outdated rows, and two runs that write the same file write the
//! same bytes.

use std::fs::File;
use std::path::Path;
use std::time::SystemTime;

use fleetune_spec::BlobHash;
use fleetune_spec::progress::ProgressReader;
use fleetune_spec::recipe::DataSettings;

use super::source::RowSource;
use crate::reading::{takes_all_rows, takes_several_splits};
use crate::rows::options::FileOptions;
use crate::{BasicError, Result};

/// Version of the tokenisation. It must increase whenever the same files produce other rows, or
/// another note beside them.
const VERSION: u32 = 23;
/// Size limit of the folder. The least recently used files are removed first.
const FOLDER_BYTES_MAX: u64 = 32 << 30;

/// Returns the name under which the tokenised rows of a source are stored. Rows refer to nothing
/// outside their files, so the content of these covers all cells.
pub(crate) fn key(source: RowSource<'_>) -> Result<BlobHash> {
    // Without `..`, a new field does not compile until it is in the key.
    let RowSource { sets, settings, tokenizer, spec, reading, order, options, tools } = source;
    // The settings decide which columns are images, and rows with images are not stored.
    // Splits are chosen before, and decide the files.
    let FileOptions {
        encoding,
        guesses_encoding,
        quoting,
        keeps_joined_rows,
        sample_by,
        marked_splits: _,
        images: _,
        image_folder: _,
    } = options;
    let DataSettings { rows_max, max_length, over_length, truncation, .. } = settings;
    let DataSettings { packing, inherited, .. } = settings;
    let prompting = settings.prompting();
    let mut hasher = blake3::Hasher::new();
    let splits = packing.splits();
    let text = format!(
        "{VERSION} {rows_max:?} {max_length} {over_length:?} {truncation:?} \
         {splits} {} {:?} {encoding:?} {prompting:?} {inherited:?}",
        spec.vocab_size, spec.eos_token_ids
    );
    hasher.update(text.as_bytes());
    hasher.update(
        format!(" {guesses_encoding} {quoting:?} {keeps_joined_rows} {order:?}").as_bytes(),
    );
    hasher.update(format!(" {:?}", reading.rules()).as_bytes());
    if let Some(unit) = sample_by {
        hasher.update(format!(" {unit:?}").as_bytes());
    }
    if reading.is_prompts() {
        hasher.update(b" prompts");
    }
    hasher.update(format!(" {:?}", source.call_text()).as_bytes());
    if let Some(lengths) = reading.prefix() {
        hasher.update(format!(" {lengths:?}").as_bytes());
    }
    if let Some(schemas) = tools {
        hasher.update(format!(" tools {}", serde_json::Value::from(schemas)).as_bytes());
    }
    if source.sees() {
        hasher.update(b" with vision");
    }
    if settings.names_text_field {
        hasher.update(b" with a named text");
    }
    if settings.generates {
        hasher.update(b" with their rows");
    }
    if let Some(tokenizer) = tokenizer {
        hasher.update(&tokenizer.fingerprint()?.0);
    }
    for (set, paths) in sets.iter().enumerate() {
        let taken = [takes_all_rows(settings, set), takes_several_splits(settings, set)];
        hasher.update(&taken.map(u8::from));
        hasher.update(&(paths.len() as u64).to_le_bytes());
        for path in paths {
            // CSV is recognised by its file name.
            hasher.update(path.file_name().unwrap_or_default().as_encoded_bytes());
            let mut content = blake3::Hasher::new();
            let (file, _) = crate::file::open(path)?;
            content.update_reader(ProgressReader(file)).map_err(|e| BasicError::io(path, e))?;
            hasher.update(content.finalize().as_bytes());
        }
    }
    Ok(BlobHash(*hasher.finalize().as_bytes()))
}

/// Marks a file as used.
pub fn touch(path: &Path) {
    // A failure only shortens the time that the file is kept.
    let _ = File::options().append(true).open(path).and_then(|f| f.set_modified(SystemTime::now()));
}

/// Removes the least recently used files of a folder above its size limit, but never `kept`.
pub fn trim(folder: &Path, kept: &Path) {
    trim_to(folder, kept, FOLDER_BYTES_MAX);
}

fn trim_to(folder: &Path, kept: &Path, bytes_max: u64) {
    let Ok(entries) = std::fs::read_dir(folder) else { return };
    let of = |entry: std::fs::DirEntry| {
        let meta = entry.metadata().ok().filter(std::fs::Metadata::is_file)?;
        Some((meta.modified().ok()?, meta.len(), entry.path()))
    };
    let mut files: Vec<_> = entries.flatten().filter_map(of).collect();
    files.sort();
    let mut total: u64 = files.iter().map(|(_, bytes, _)| bytes).sum();
    for (_, bytes, path) in files {
        if total > bytes_max && path != kept && std::fs::remove_file(&path).is_ok() {
            total -= bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn eviction_is_lru() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        for (name, age) in [("old", 30), ("used", 40), ("new", 10), ("kept", 50)] {
            std::fs::write(path(name), [0; 100]).unwrap();
            let then = SystemTime::now() - Duration::from_secs(age);
            File::options().append(true).open(path(name)).unwrap().set_modified(then).unwrap();
        }
        touch(&path("used"));
        trim_to(folder.path(), &path("kept"), 250);
        let left = ["old", "used", "new", "kept"].map(|name| path(name).exists());
        assert_eq!(left, [false, true, false, true]);
    }
}
