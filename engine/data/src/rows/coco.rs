//! COCO's captions file: one object whose `annotations` refer to its `images` by their ids
//! (<https://cocodataset.org/#format-data>). Each annotation becomes a row with `image` and `caption`.

use std::collections::HashMap;
use std::io::{BufReader, Read};
use std::path::Path;

use fleetune_images::known;
use serde::Deserialize;
use serde_json::Map;

use super::{FileRow, Next, ROW_BYTES_MAX, Take, at, refusal, unreadable};
use crate::Result;

/// Largest file, since all its captions are in memory at once.
pub const BYTES_MAX: u64 = 512 << 20;

/// Content of a file, without the keys that no row needs.
#[derive(Deserialize)]
pub(super) struct Coco {
    images: Vec<ListedImage>,
    annotations: Vec<Annotation>,
}

#[derive(Deserialize)]
struct ListedImage {
    id: Id,
    file_name: String,
}

#[derive(Deserialize)]
struct Annotation {
    image_id: Id,
    caption: Option<String>,
}

#[derive(Deserialize, PartialEq, Eq, Hash)]
#[serde(untagged, expecting = "an id is neither an integer nor a text")]
enum Id {
    Number(i64),
    Text(String),
}

impl Coco {
    /// Returns whether a file that begins with `head` is worth parsing.
    pub(super) fn may_begin(head: &[u8]) -> bool {
        let head = String::from_utf8_lossy(head);
        let has = |key: &str| head.contains(&format!("\"{key}\""));
        head.trim_start().starts_with('{')
            && (has("images") && has("file_name") || has("annotations") && has("image_id"))
    }

    /// Parses a whole text that begins with `head`. Returns `None` for other JSON that may have an
    /// object per line, whose own reader names its defects.
    pub(super) fn parse(path: &Path, head: &[u8], text: impl Read) -> Result<Option<Self>> {
        let mut bounded = text.take(BYTES_MAX);
        let parsed = serde_json::from_reader::<_, Self>(BufReader::new(&mut bounded));
        let is_indented = head.starts_with(b"{\n") || head.starts_with(b"{\r");
        match parsed {
            Ok(coco) => Ok(Some(coco)),
            Err(error) if error.is_io() => Err(unreadable(path, error.into())),
            Err(_) if bounded.limit() == 0 => Err(refusal(
                path,
                format!("an object of more than {} MiB; write one row per line", BYTES_MAX >> 20),
            )),
            Err(error) if is_indented => Err(refusal(
                path,
                format!("{error}; expected COCO's format, an array of rows, or one row per line"),
            )),
            Err(_) => Ok(None),
        }
    }

    /// Passes the rows to `take` in the order of their images, so that a slice keeps the captions of an
    /// image together. Their paths are relative to `folder`, if images are read.
    pub(super) fn rows(
        &self,
        path: &Path,
        folder: Option<&Path>,
        take: &mut Take<'_>,
    ) -> Result<Next> {
        if self.annotations.iter().all(|it| it.caption.is_none()) {
            let why = "COCO annotations without a `caption`; boxes and masks are not read, so name \
                       a file of captions, or write rows with `image`, `question` and `answer`";
            return Err(refusal(path, why));
        }
        let mut positions = HashMap::new();
        for (position, image) in self.images.iter().enumerate() {
            let first = *positions.entry(&image.id).or_insert(position);
            if self.images[first].file_name != image.file_name {
                let (first, second) = (first + 1, position + 1);
                let why = format!("images {first} and {second} have one `id`; give each its own");
                return Err(refusal(path, why));
            }
        }
        let of_images = self.annotations.iter().map(|it| positions.get(&it.image_id).copied());
        let mut order = Vec::from_iter(of_images.zip(0_usize..));
        order.sort_unstable();
        let first = order.iter().find_map(|(position, _)| *position);
        let prefix = folder.zip(first).and_then(|(folder, position)| {
            published_folder(path, folder, &self.images[position].file_name)
        });
        let prefix = prefix.unwrap_or_default();
        for (position, index) in order {
            let place = format!("{}: annotation {}", path.display(), index + 1);
            let name = position.map(|position| &self.images[position].file_name);
            let row = match (name, &self.annotations[index].caption) {
                (None, _) => Err(at(&place, "no entry of `images` has its `image_id`")),
                (_, None) => Err(at(&place, "it has no `caption`")),
                (Some(name), Some(text)) if (name.len() + text.len()) as u64 > ROW_BYTES_MAX => {
                    Err(at(&place, format!("longer than {} MiB", ROW_BYTES_MAX >> 20)))
                }
                (Some(name), Some(text)) => {
                    let mut columns = Map::new();
                    columns.insert("image".into(), format!("{prefix}{name}").into());
                    columns.insert("caption".into(), text.trim().into());
                    Ok(FileRow { place, columns })
                }
            };
            if take(row)? == Next::Stop {
                return Ok(Next::Stop);
            }
        }
        Ok(Next::Row)
    }
}

/// Returns the way from `folder` to an image of `captions_SPLIT.json`, which COCO publishes in a folder
/// `SPLIT`. A job looks at no path.
fn published_folder(file: &Path, folder: &Path, image: &str) -> Option<String> {
    if known::is_confined() {
        return None;
    }
    let stem = file.file_name()?.to_str()?.split('.').next()?;
    let split = stem.strip_prefix("captions_")?;
    let mut ways = [String::new(), format!("{split}/"), format!("../{split}/")].into_iter();
    ways.find(|way| folder.join(way).join(image).exists())
}
