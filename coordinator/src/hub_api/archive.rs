//! All files of a commit as one tar archive, which is streamed.

use std::io;

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use fleetune_shared::{ArtifactFile, BlobHash};
use futures::{StreamExt, TryStreamExt, stream};

use super::card::Described;
use super::download::Downloads;
use crate::error::Error;

const BLOCK_BYTES: u64 = 512;
const FOLDER_CHARS_MAX: usize = 80;

/// Piece of an archive.
#[derive(Debug)]
enum Piece {
    Bytes(Vec<u8>),
    /// A stored file, and its size.
    Blob(BlobHash, u64),
}

impl Piece {
    fn size(&self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::Blob(_, size) => *size,
        }
    }
}

/// Sends the files in a folder that is named after some `words`. The reply states its length, so a
/// client sees when a file that cannot be read breaks it off.
pub(super) fn reply(
    downloads: Downloads,
    Described { commit, texts, trained_prompts }: &Described,
    words: &[&str],
    now_ms: u64,
) -> Result<Response, Error> {
    let folder = folder_name(words);
    let text_of = |file: &ArtifactFile| texts.get(file.name.as_str()).cloned();
    // Without the hashes, an evaluation of the folder would count the rows that it has learned.
    let files = Vec::from_iter(commit.files.iter().chain(trained_prompts).cloned());
    let pieces = pieces(&folder, &files, text_of, now_ms / 1000)
        .map_err(|error| Error::Internal(format!("writing an archive: {error}")))?;
    let headers = [
        (header::CONTENT_LENGTH, pieces.iter().map(Piece::size).sum::<u64>().to_string()),
        (header::CONTENT_TYPE, "application/x-tar".into()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{folder}.tar\"")),
        (header::CACHE_CONTROL, "private, no-cache".into()),
    ];
    let bodies = stream::iter(pieces).then(move |piece| open(downloads.clone(), piece));
    let body = Body::from_stream(bodies.map_ok(Body::into_data_stream).try_flatten());
    Ok((headers, body).into_response())
}

async fn open(downloads: Downloads, piece: Piece) -> Result<Body, axum::Error> {
    match piece {
        Piece::Bytes(bytes) => Ok(bytes.into()),
        Piece::Blob(blob, size) => {
            downloads.body(blob, 0..size).await.map_err(|why| axum::Error::new(why.to_string()))
        }
    }
}

/// Joins words to a name that means nothing to a shell, a header or a path.
fn folder_name(words: &[&str]) -> String {
    let safe = |it: char| if it.is_ascii_alphanumeric() || it == '-' { it } else { '_' };
    let name: String = words.join("-").chars().map(safe).take(FOLDER_CHARS_MAX).collect();
    name.trim_start_matches('-').to_owned()
}

/// Returns the pieces in their order. `text_of` gives the content of a file that is not stored.
fn pieces(
    folder: &str,
    files: &[ArtifactFile],
    text_of: impl Fn(&ArtifactFile) -> Option<String>,
    seconds: u64,
) -> io::Result<Vec<Piece>> {
    let mut pieces = Vec::new();
    for file in files {
        let (size, mut head) = (file.bytes.0, tar::Header::new_gnu());
        head.set_size(size);
        head.set_mode(0o644);
        head.set_uid(0);
        head.set_gid(0);
        head.set_mtime(seconds);
        // Without data, the builder writes only the header, after an entry for a long name.
        let mut builder = tar::Builder::new(Vec::new());
        builder.append_data(&mut head, format!("{folder}/{}", file.name), io::empty())?;
        let padding = size.next_multiple_of(BLOCK_BYTES) - size;
        pieces.extend([
            Piece::Bytes(builder.get_ref().clone()),
            text_of(file).map_or(Piece::Blob(file.blob, size), |it| Piece::Bytes(it.into_bytes())),
            Piece::Bytes(vec![0; padding as usize]),
        ]);
    }
    pieces.push(Piece::Bytes(tar::Builder::new(Vec::new()).into_inner()?));
    pieces.retain(|piece| piece.size() > 0);
    Ok(pieces)
}

#[cfg(test)]
mod tests {
    use fleetune_shared::ByteSize;

    use super::*;

    #[test]
    fn an_archive_keeps_long_names_and_files_of_every_size() {
        let long = format!("sub/{}.json", "é".repeat(60));
        let given = [("empty", 0), ("block", 512), (long.as_str(), 513)];
        let files = given.map(|(name, size)| ArtifactFile {
            name: name.to_owned().try_into().unwrap(),
            blob: BlobHash([0; 32]),
            bytes: ByteSize(size),
        });
        let text_of = |file: &ArtifactFile| Some("x".repeat(file.bytes.0 as usize));
        let bytes = |piece| match piece {
            Piece::Bytes(bytes) => bytes,
            Piece::Blob(..) => unreachable!(),
        };
        let all = pieces("f", &files, text_of, 1).unwrap();
        let archive = Vec::from_iter(all.into_iter().flat_map(bytes));
        let mut archive = tar::Archive::new(archive.as_slice());
        let found = Vec::from_iter(archive.entries().unwrap().map(|entry| {
            let entry = entry.unwrap();
            let name = entry.path().unwrap().display().to_string();
            (name, io::read_to_string(entry).unwrap())
        }));
        assert_eq!(found, given.map(|(name, it)| (format!("f/{name}"), "x".repeat(it as usize))));
    }

    #[test]
    fn the_name_of_a_folder_is_no_path_or_option() {
        assert_eq!(folder_name(&["--x", "../\"a\r\n"]), "x-____a__");
    }
}
