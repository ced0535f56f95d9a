//! Tokenised rows in a file, which are read one by one. Only the offsets and [`PromptId`]s of the
//! rows are in memory, whatever the size of the dataset.
//!
//! ```text
//!   tokens, 4 bytes each │ row ends, 8 each │ prompts, 16 each │ Tail as JSON │ hash and length of Tail │ magic
//! ```
//!
//! A token is its id, with the highest bit set if the token is trained on. All numbers are
//! little-endian. The tokens of a prompt are followed by its record, which counts as a row and is
//! padded with spaces to whole tokens. Images are apart, in [`RowImages`].

use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fleetune_spec::BlobHash;
use fleetune_spec::progress;
use fleetune_spec::progress::ProgressReader;
use serde::{Deserialize, Serialize};

use super::prompt_id::{PromptId, PromptIds};
use super::row_images::RowImages;
use crate::batch::{IGNORED, Row, TokenRow};
use crate::record::Record;
use crate::tokens::Tokens;
use crate::{BasicError, Result};

const SUPERVISED: u32 = 1 << 31;
const TOKEN_BYTES: u64 = 4;
const MAGIC: &[u8; 8] = b"fltoken2";
const FOOTER_BYTES: u64 = 32 + 8 + 8;
/// Maximum size of the tail. The tail of a valid file is far smaller.
const TAIL_BYTES_MAX: u64 = 256 << 20;

fn encoded(row: &Row) -> impl Iterator<Item = u8> {
    let token = |(id, label): (&u32, &i64)| if *label == IGNORED { *id } else { *id | SUPERVISED };
    row.input_ids.iter().zip(&row.labels).map(token).flat_map(u32::to_le_bytes)
}

/// Largest input id that is recorded, far above those of published vocabularies.
const INPUT_ID_MAX: u32 = 1 << 22;

/// Token ids that rows are trained on, and all that they have.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Taught {
    labels: IdSet,
    inputs: IdSet,
}

impl Taught {
    fn add(&mut self, row: &Row) {
        // Nothing predicts the first token.
        self.labels.add(row.labels.iter().skip(1).filter_map(|id| usize::try_from(*id).ok()));
        let inputs = row.input_ids.iter().filter(|id| **id <= INPUT_ID_MAX);
        self.inputs.add(inputs.map(|id| *id as usize));
    }
}

/// Set of token ids, with one bit for each id.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct IdSet(Vec<u64>);

impl IdSet {
    fn add(&mut self, ids: impl Iterator<Item = usize>) {
        for id in ids {
            if self.0.len() <= id / 64 {
                self.0.resize(id / 64 + 1, 0);
            }
            self.0[id / 64] |= 1 << (id % 64);
        }
    }

    fn contains(&self, id: u32) -> bool {
        self.0.get(id as usize / 64).is_some_and(|bits| bits & (1 << (id % 64)) != 0)
    }
}

/// Rows with access by index.
#[derive(Debug)]
pub(crate) struct RowStore {
    tokens: TokenBytes,
    /// `None` if no row has one.
    images: Option<RowImages>,
    /// End offset of each row, in tokens.
    ends: Vec<u64>,
    /// Prompt of each row. They are no part of `hash`, which checkpoints have.
    prompts: Vec<PromptIds>,
    hash: BlobHash,
    taught: Taught,
}

#[derive(Debug)]
enum TokenBytes {
    Memory(Vec<u8>),
    File { file: File, path: PathBuf },
}

impl RowStore {
    /// Creates a store in memory, such as in a test.
    pub(crate) fn of(rows: &[Row]) -> Self {
        let mut bytes = Vec::new();
        let mut ends = Vec::with_capacity(rows.len());
        let mut taught = Taught::default();
        for row in rows {
            taught.add(row);
            bytes.extend(encoded(row));
            ends.push(bytes.len() as u64 / TOKEN_BYTES);
        }
        let mut hasher = blake3::Hasher::new();
        hasher.update(&bytes);
        let hash = checksum(hasher, &ends);
        let prompts = rows.iter().map(|row| PromptIds::from(PromptId::of_tokens(row))).collect();
        Self { tokens: TokenBytes::Memory(bytes), images: None, ends, prompts, hash, taught }
    }

    /// Opens a file written by [`RowWriter::finish`] and returns its rows and its note. Returns
    /// `None` if the file is missing or damaged.
    pub(crate) fn open<T: for<'de> Deserialize<'de>>(path: &Path) -> Option<(Self, T)> {
        let file = File::open(path).ok()?;
        let length = file.metadata().ok()?.len();
        let mut footer = [0; FOOTER_BYTES as usize];
        file.read_exact_at(&mut footer, length.checked_sub(FOOTER_BYTES)?).ok()?;
        let (tail_hash, rest) = footer.split_at(32);
        let (tail_length, magic) = rest.split_at(8);
        let tail_length = u64::from_le_bytes(tail_length.try_into().ok()?);
        if magic != MAGIC || tail_length > TAIL_BYTES_MAX {
            return None;
        }
        let tail_at = length.checked_sub(FOOTER_BYTES + tail_length)?;
        let mut tail = vec![0; tail_length as usize];
        file.read_exact_at(&mut tail, tail_at).ok()?;
        if blake3::hash(&tail).as_bytes() != tail_hash {
            return None;
        }
        let tail: Tail<T> = serde_json::from_slice(&tail).ok()?;
        let ends_at = tail_at.checked_sub(tail.rows.checked_mul(24)?)?;
        let mut hasher = blake3::Hasher::new();
        hasher.update_reader(ProgressReader((&file).take(ends_at))).ok()?;
        let mut bytes = vec![0; (tail_at - ends_at) as usize];
        file.read_exact_at(&mut bytes, ends_at).ok()?;
        let (ends, prompts) = bytes.split_at(bytes.len() / 3);
        if blake3::hash(prompts).as_bytes() != &tail.prompts_hash.0 {
            return None;
        }
        let ends: Vec<u64> = numbers(ends).collect();
        let (trimmed, written) = prompts.split_at(prompts.len() / 2);
        let pairs = numbers(trimmed).map(PromptId).zip(numbers(written).map(PromptId));
        let prompts = pairs.map(|(trimmed, written)| PromptIds { trimmed, written }).collect();
        let hash = checksum(hasher, &ends);
        let valid = hash == tail.hash && ends.last().map_or(0, |end| end * TOKEN_BYTES) == ends_at;
        let tokens = TokenBytes::File { file, path: path.to_owned() };
        let store = Self { tokens, images: None, ends, prompts, hash, taught: tail.taught };
        valid.then_some((store, tail.note))
    }

    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns a hash that identifies the rows and their order, with their images and the settings of these.
    pub(crate) fn hash(&self) -> BlobHash {
        self.hash
    }

    /// Returns whether some row is trained on the token `id`.
    pub(crate) fn teaches(&self, id: u32) -> bool {
        self.taught.labels.contains(id)
    }

    /// Returns whether some row has the token `id`; `true` for one that is not recorded.
    pub(crate) fn has_token(&self, id: u32) -> bool {
        id > INPUT_ID_MAX || self.taught.inputs.contains(id)
    }

    pub(crate) fn prompt_of(&self, row: usize) -> PromptId {
        self.prompts[row].trimmed
    }

    pub(crate) fn prompt_ids_of(&self, row: usize) -> PromptIds {
        self.prompts[row]
    }

    pub(crate) fn image_ids_of(&self, row: usize) -> impl Iterator<Item = PromptId> {
        self.images.iter().flat_map(move |images| images.ids_of(row))
    }

    /// Returns the start and end offset of row `row`, in tokens.
    fn token_range(&self, row: usize) -> (u64, u64) {
        (row.checked_sub(1).map_or(0, |before| self.ends[before]), self.ends[row])
    }

    pub(crate) fn tokens_of(&self, row: usize) -> usize {
        let (start, end) = self.token_range(row);
        (end - start) as usize
    }

    /// Reads a row that was written by [`RowWriter::push_record`].
    pub(crate) fn record(&self, row: usize) -> Result<Record> {
        self.bytes(row, 0, self.tokens_of(row)).map(Record)
    }

    fn bytes(&self, row: usize, start: usize, tokens: usize) -> Result<Vec<u8>> {
        let from = (self.token_range(row).0 + start as u64) * TOKEN_BYTES;
        let mut bytes = vec![0; tokens * TOKEN_BYTES as usize];
        match &self.tokens {
            TokenBytes::Memory(all) => {
                let until = from as usize + bytes.len();
                bytes.copy_from_slice(&all[from as usize..until]);
            }
            TokenBytes::File { file, path } => {
                file.read_exact_at(&mut bytes, from).map_err(|e| BasicError::io(path, e))?;
            }
        }
        progress::advance();
        Ok(bytes)
    }

    pub(crate) fn has_images(&self, row: usize) -> bool {
        self.images.as_ref().is_some_and(|images| images.has(row))
    }

    /// Reads the place of a row in its file and its images, if it has any.
    pub(crate) fn images_of(&self, row: usize) -> Result<Option<(String, Tokens<()>)>> {
        self.images.as_ref().map_or(Ok(None), |images| images.read(row))
    }

    /// Reads `tokens` tokens of a row, beginning with its token `start`.
    pub(crate) fn read(&self, row: usize, start: usize, tokens: usize) -> Result<TokenRow> {
        let bytes = self.bytes(row, start, tokens)?;
        let mut out =
            Row { input_ids: Vec::with_capacity(tokens), labels: Vec::with_capacity(tokens) };
        for token in bytes.as_chunks::<{ TOKEN_BYTES as usize }>().0 {
            let token = u32::from_le_bytes(*token);
            let id = token & !SUPERVISED;
            out.input_ids.push(id);
            out.labels.push(if token & SUPERVISED == 0 { IGNORED } else { i64::from(id) });
        }
        Ok(match self.images_of(row)? {
            Some((_, images)) => images.images_within(&(start..start + tokens)).map(|()| out),
            None => out.into(),
        })
    }
}

fn numbers(bytes: &[u8]) -> impl Iterator<Item = u64> {
    bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes)
}

fn checksum(mut hasher: blake3::Hasher, ends: &[u64]) -> BlobHash {
    for end in ends {
        hasher.update(&end.to_le_bytes());
    }
    BlobHash(*hasher.finalize().as_bytes())
}

#[derive(Serialize, Deserialize)]
struct Tail<T> {
    rows: u64,
    hash: BlobHash,
    prompts_hash: BlobHash,
    taught: Taught,
    note: T,
}

/// Writes a store row by row.
#[derive(Debug)]
pub(crate) struct RowWriter {
    file: BufWriter<tempfile::NamedTempFile>,
    /// Whether the file may serve later runs.
    is_reusable: bool,
    images: Option<RowImages>,
    ends: Vec<u64>,
    prompts: Vec<PromptIds>,
    /// Prompt of the next rows.
    prompt: PromptIds,
    hasher: blake3::Hasher,
    taught: Taught,
}

impl RowWriter {
    /// Creates a store in `folder`, or in the folder for temporary files. The file is deleted with
    /// its last reader unless [`Self::finish`] names it.
    pub(crate) fn new(folder: Option<&Path>) -> Result<Self> {
        let made = match folder {
            Some(folder) => std::fs::create_dir_all(folder)
                .and_then(|()| tempfile::Builder::new().prefix(".tokens-").tempfile_in(folder)),
            None => tempfile::NamedTempFile::new(),
        };
        let place = || folder.map_or_else(std::env::temp_dir, Path::to_owned);
        let file = made.map_err(|e| BasicError::io(&place(), e))?;
        let file = BufWriter::with_capacity(1 << 20, file);
        Ok(Self {
            file,
            is_reusable: true,
            images: None,
            ends: Vec::new(),
            prompts: Vec::new(),
            prompt: PromptIds::default(),
            hasher: blake3::Hasher::new(),
            taught: Taught::default(),
        })
    }

    /// Sets the prompt of the rows that follow.
    pub(crate) fn begin_line(&mut self, prompt: PromptIds) {
        self.prompt = prompt;
    }

    /// Keeps the file from later runs, because its rows depend on images, which its name does not cover.
    pub(crate) fn forbid_reuse(&mut self) {
        self.is_reusable = false;
    }

    /// Appends the row that its file has at `place`.
    pub(crate) fn push(&mut self, row: &TokenRow, place: &str) -> Result<()> {
        if let Some(first) = row.images().next() {
            self.forbid_reuse();
            let images = match self.images.take() {
                Some(images) => images,
                None => {
                    let folder = self.file.get_ref().path().parent().unwrap_or(Path::new("."));
                    RowImages::new(folder, Arc::clone(first.processor()))?
                }
            };
            self.images.insert(images).push(self.ends.len(), row, place)?;
            self.hasher.update(&row.view().hash_after(&[0; 32]));
        }
        self.taught.add(row);
        self.push_bytes(&encoded(row).collect::<Vec<_>>())
    }

    /// Appends a record as a row of its own.
    pub(crate) fn push_record(&mut self, Record(mut bytes): Record) -> Result<()> {
        bytes.resize(bytes.len().next_multiple_of(TOKEN_BYTES as usize), b' ');
        self.push_bytes(&bytes)
    }

    fn push_bytes(&mut self, bytes: &[u8]) -> Result<()> {
        self.hasher.update(bytes);
        self.file.write_all(bytes).map_err(|e| self.to_error(e))?;
        let end = self.ends.last().copied().unwrap_or_default() + bytes.len() as u64 / TOKEN_BYTES;
        self.ends.push(end);
        self.prompts.push(self.prompt);
        Ok(())
    }

    /// Completes the store. With a `name`, the file is kept for [`RowStore::open`], which also
    /// returns `note`. An existing file of this name has the same source and is replaced. Rows
    /// with images are never kept, because the file lacks them.
    pub(crate) fn finish(mut self, name: Option<&Path>, note: &impl Serialize) -> Result<RowStore> {
        let hash = checksum(self.hasher.clone(), &self.ends);
        let trimmed = self.prompts.iter().map(|it| it.trimmed);
        let ids = trimmed.chain(self.prompts.iter().map(|it| it.written));
        let prompts = Vec::from_iter(ids.flat_map(|it| it.0.to_le_bytes()));
        let prompts_hash = BlobHash(*blake3::hash(&prompts).as_bytes());
        let tail = Tail {
            rows: self.ends.len() as u64,
            hash,
            prompts_hash,
            taught: self.taught.clone(),
            note,
        };
        let place = self.file.get_ref().path().to_owned();
        let mut write = || -> io::Result<()> {
            let tail = serde_json::to_vec(&tail)?;
            for end in &self.ends {
                self.file.write_all(&end.to_le_bytes())?;
            }
            self.file.write_all(&prompts)?;
            self.file.write_all(&tail)?;
            self.file.write_all(blake3::hash(&tail).as_bytes())?;
            self.file.write_all(&(tail.len() as u64).to_le_bytes())?;
            self.file.write_all(MAGIC)?;
            self.file.flush()
        };
        write().map_err(|e| BasicError::io(&place, e))?;
        let named = self.file.into_inner().map_err(|e| BasicError::io(&place, e.into_error()))?;
        let (file, path) = match name {
            Some(name) if self.is_reusable => {
                let kept = named.persist(name).map_err(|e| BasicError::io(name, e.error))?;
                (kept, name.to_owned())
            }
            _ => (named.into_file(), place),
        };
        Ok(RowStore {
            tokens: TokenBytes::File { file, path },
            images: self.images,
            ends: self.ends,
            prompts: self.prompts,
            hash,
            taught: self.taught,
        })
    }

    fn to_error(&self, error: io::Error) -> BasicError {
        BasicError::io(self.file.get_ref().path(), error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows() -> Vec<Row> {
        vec![
            Row { input_ids: vec![1, 2, 3], labels: vec![IGNORED, 2, 3] },
            Row { input_ids: vec![7], labels: vec![7] },
            Row { input_ids: vec![0, 1 << 30], labels: vec![0, IGNORED] },
        ]
    }

    fn written(path: &Path) -> RowStore {
        let mut writer = RowWriter::new(path.parent()).unwrap();
        for row in rows() {
            writer.begin_line(PromptId::of_tokens(&row).into());
            writer.push(&row.into(), "").unwrap();
        }
        writer.finish(Some(path), &"note").unwrap()
    }

    fn all(store: &RowStore) -> Vec<Row> {
        (0..store.len())
            .map(|row| store.read(row, 0, store.tokens_of(row)).unwrap().into_holder())
            .collect()
    }

    #[test]
    fn rows_round_trip_in_memory_and_on_disk() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("deeper/tokens");
        let (memory, file) = (RowStore::of(&rows()), written(&path));
        let (opened, note) = RowStore::open::<String>(&path).unwrap();
        assert_eq!(note, "note");
        for store in [&memory, &file, &opened] {
            assert_eq!(all(store), rows());
            assert_eq!((store.hash(), &store.prompts), (memory.hash(), &memory.prompts));
            assert_eq!((0..99).filter(|id| store.teaches(*id)).collect::<Vec<_>>(), [2, 3]);
        }
        let piece = opened.read(0, 1, 2).unwrap().into_holder();
        assert_eq!((piece.input_ids, piece.labels), (vec![2, 3], vec![2, 3]));
        assert_eq!(std::fs::read_dir(path.parent().unwrap()).unwrap().count(), 1);
    }

    #[test]
    fn a_damaged_file_is_no_store() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("tokens");
        written(&path);
        let valid = std::fs::read(&path).unwrap();
        assert!(RowStore::open::<String>(&path).is_some());
        for at in 0..valid.len() {
            let mut bytes = valid.clone();
            bytes[at] ^= 1;
            std::fs::write(&path, &bytes).unwrap();
            assert!(RowStore::open::<String>(&path).is_none(), "byte {at}");
            std::fs::write(&path, &valid[..at]).unwrap();
            assert!(RowStore::open::<String>(&path).is_none(), "cut at {at}");
        }
    }
}
