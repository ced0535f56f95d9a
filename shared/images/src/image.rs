//! An image file, known by its content.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use fleetune_spec::BlobHash;
use fleetune_spec::vision::{Filter, Size};
use parking_lot::Mutex;

use crate::budget::Permit;
use crate::decode::Header;
use crate::encode::jpeg;
use crate::loss::Loss;
use crate::pixels::Pixels;

/// An image file within the limits. Clones share it, and equal files are equal images.
#[derive(Clone)]
pub struct Image(Arc<Content>);

struct Content {
    hash: BlobHash,
    header: Header,
    length: usize,
    places: Mutex<Places>,
}

/// Where the bytes of an image are.
#[derive(Default)]
pub(crate) struct Places {
    pub(crate) memory: Option<Arc<[u8]>>,
    /// A file of this process, and the offset in it.
    pub(crate) spooled: Option<(Arc<File>, u64)>,
    /// Files that had them, each with an offset. Any of them may have changed since.
    pub(crate) files: BTreeSet<(Arc<Path>, u64)>,
}

impl Image {
    /// Returns an image that keeps its file in memory.
    ///
    /// # Errors
    /// If the header is of no supported format, or beyond a limit.
    pub fn of_bytes(bytes: Vec<u8>) -> Result<Self, String> {
        let image = Self::without_place(&bytes)?;
        image.places().lock().memory = Some(bytes.into());
        Ok(image)
    }

    pub(crate) fn without_place(bytes: &[u8]) -> Result<Self, String> {
        let header = Header::read(bytes)?;
        let (hash, length) = (hash_of(bytes), bytes.len());
        Ok(Self(Arc::new(Content { hash, header, length, places: Mutex::default() })))
    }

    pub(crate) fn places(&self) -> &Mutex<Places> {
        &self.0.places
    }

    /// Returns the hash of the file.
    #[must_use]
    pub fn hash(&self) -> BlobHash {
        self.0.hash
    }

    /// Returns the size of the upright image.
    #[must_use]
    pub fn size(&self) -> Size {
        self.0.header.size
    }

    /// Returns the length of the file.
    #[must_use]
    pub fn file_bytes(&self) -> usize {
        self.0.length
    }

    /// Returns the memory that decoding it takes at most.
    #[must_use]
    pub fn decoding_bytes(&self) -> u64 {
        self.0.header.decoding_bytes
    }

    /// Returns the absolute path of a file that was read as this image, unless only packs or cells had it.
    #[must_use]
    pub fn file(&self) -> Option<Arc<Path>> {
        let places = self.places().lock();
        places.files.iter().find(|(_, offset)| *offset == 0).map(|(path, _)| path.clone())
    }

    /// Returns the media type of the file, such as `image/png`.
    #[must_use]
    pub fn mime(&self) -> &'static str {
        self.0.header.format.to_mime_type()
    }

    /// Returns the file.
    ///
    /// # Errors
    /// If no place has these bytes any more.
    pub fn bytes(&self) -> Result<Arc<[u8]>, String> {
        let places = self.places().lock();
        if let Some(bytes) = &places.memory {
            return Ok(bytes.clone());
        }
        let mut why = format!("the image {} has no file", self.hash().short());
        if let Some((file, offset)) = &places.spooled {
            match self.read_at(file, *offset) {
                Ok(bytes) => return Ok(bytes),
                Err(error) => why = format!("cannot read an image from a temporary file: {error}"),
            }
        }
        for (path, offset) in &places.files {
            match File::open(path).and_then(|file| self.read_at(&file, *offset)) {
                Ok(bytes) => return Ok(bytes),
                Err(error) => {
                    why = format!("{}: {error}; restore the image, or start again", path.display());
                }
            }
        }
        Err(why)
    }

    fn read_at(&self, file: &File, offset: u64) -> io::Result<Arc<[u8]>> {
        let mut bytes = vec![0; self.0.length];
        match file.read_exact_at(&mut bytes, offset) {
            Ok(()) if hash_of(&bytes) == self.hash() => Ok(bytes.into()),
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error),
            _ => Err(io::Error::other("it has changed since the rows were read")),
        }
    }

    /// Decodes the whole image, which finds damage after the header. Returns what a model does not see
    /// of it.
    ///
    /// # Errors
    /// As [`Self::bytes`]; also if the file cannot be decoded.
    pub fn check(&self) -> Result<Vec<Loss>, String> {
        let _permit = Permit::acquire(self.0.header.decoding_bytes);
        self.0.header.losses(&self.bytes()?)
    }

    /// Returns a new JPEG file of at most `side` pixels along each side. It has nothing of the original
    /// file but its pixels.
    ///
    /// # Errors
    /// As [`Self::check`].
    pub fn thumbnail(&self, side: usize) -> Result<Vec<u8>, String> {
        let Size { width, height } = self.size();
        let longest = width.max(height).max(side);
        let [width, height] = [width, height].map(|pixels| (pixels * side / longest).max(1));
        self.with_pixels(0, |pixels| {
            jpeg(&pixels.resized(Size { width, height }, Filter::Bilinear))
        })?
    }

    /// Decodes the image for `work`, which takes `more` bytes besides and waits for no other thread.
    pub(crate) fn with_pixels<T>(
        &self,
        more: u64,
        work: impl FnOnce(Pixels) -> T,
    ) -> Result<T, String> {
        let _permit = Permit::acquire(self.0.header.decoding_bytes + more);
        let pixels = self.0.header.decode(&self.bytes()?)?;
        Ok(work(pixels))
    }
}

fn hash_of(bytes: &[u8]) -> BlobHash {
    BlobHash(blake3::hash(bytes).into())
}

/// Reads `length` bytes, and allocates only as many as there are.
pub(crate) fn read_exactly(from: &mut impl Read, length: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(length).read_to_end(&mut bytes)?;
    if bytes.len() as u64 == length { Ok(bytes) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

impl PartialEq for Image {
    fn eq(&self, other: &Self) -> bool {
        self.hash() == other.hash()
    }
}

impl Eq for Image {}

impl fmt::Debug for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Size { width, height } = self.size();
        write!(f, "Image({}, {width} × {height})", self.hash().short())
    }
}
