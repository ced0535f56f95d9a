//! The header of a GGUF file, which has the configuration and the tokenizer of a model.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;

use fleetune_spec::{GgufError, GgufHeader};

use crate::file::{refusal, refuse_lfs_pointer};
use crate::{BasicError, Result};

/// Reads the header of the GGUF file at `path`, in chunks of increasing size.
///
/// # Errors
/// [`BasicError::Io`], or [`BasicError::Input`] if the file is not in GGUF format.
pub fn gguf_header(path: &Path) -> Result<GgufHeader> {
    let io = |e| BasicError::io(path, e);
    let mut file = File::open(path).map_err(io)?;
    let file_bytes = file.seek(SeekFrom::End(0)).map_err(io)?;
    let mut want = 1 << 20;
    loop {
        file.seek(SeekFrom::Start(0)).map_err(io)?;
        let mut bytes = Vec::new();
        Read::by_ref(&mut file).take(want).read_to_end(&mut bytes).map_err(io)?;
        refuse_lfs_pointer(path, &bytes)?;
        match GgufHeader::parse(&bytes, file_bytes) {
            Err(GgufError::Truncated(_)) if want < file_bytes => want *= 4,
            parsed => {
                return parsed.map_err(|e| refusal(path, e));
            }
        }
    }
}
