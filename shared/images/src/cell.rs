//! Images in JSON: `data:` URLs (RFC 2397), and references to known images.

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use fleetune_spec::BlobHash;
use serde_json::{Value, json};

use crate::decode::check_length;
use crate::image::Image;
use crate::known;

/// Key of the hash in a reference.
const HASH: &str = "blake3";
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

impl Image {
    /// Reads a `data:` URL with base64. Its media type does not count.
    ///
    /// # Errors
    /// For any other URL, and as [`Self::of_bytes`]. No message quotes the URL.
    pub fn of_data_url(url: &str) -> Result<Self, String> {
        let is_data = url.get(.."data:".len()).is_some_and(|it| it.eq_ignore_ascii_case("data:"));
        if !is_data {
            return Err("the image is no `data:` URL, and no URL is fetched; give it as \
                        `data:image/png;base64,…`"
                .into());
        }
        let parts = url.split_once(',').filter(|(head, _)| head.ends_with(";base64"));
        let (_, text) =
            parts.ok_or("the image's `data:` URL lacks `;base64,` before its content")?;
        let digits = Vec::from_iter(text.bytes().filter(|byte| !byte.is_ascii_whitespace()));
        check_length((digits.len() as u64 / 4 * 3).saturating_sub(2))?;
        let bytes = BASE64.decode(digits);
        Self::of_bytes(bytes.map_err(|why| format!("the image's `data:` URL is no base64: {why}"))?)
    }

    /// Returns the file as a `data:` URL.
    ///
    /// # Errors
    /// As [`Self::bytes`].
    pub fn to_data_url(&self) -> Result<String, String> {
        Ok(format!("data:{};base64,{}", self.mime(), BASE64.encode(self.bytes()?)))
    }

    /// Reads a reference of [`Self::to_cell`], or a `data:` URL. It opens no path.
    ///
    /// # Errors
    /// If this process does not know the image, and as [`Self::of_data_url`].
    pub fn of_cell(cell: &Value) -> Result<Self, String> {
        if let Some(url) = cell.as_str() {
            return Self::of_data_url(url);
        }
        let hash =
            Self::hash_in_cell(cell).ok_or("the image is neither a file nor a `data:` URL")?;
        known::get(&hash).ok_or_else(|| {
            format!(
                "the image {} is not among the inputs; give its file in its place",
                hash.short()
            )
        })
    }

    /// Returns the hash that a reference of [`Self::to_cell`] names; `None` for any other value.
    #[must_use]
    pub fn hash_in_cell(cell: &Value) -> Option<BlobHash> {
        cell.get(HASH)?.as_str()?.parse().ok()
    }

    /// Returns a reference to the image, with the path by which a row has named it.
    #[must_use]
    pub fn to_cell(&self, written_path: Option<&str>) -> Value {
        let mut cell = json!({HASH: self.hash().to_string()});
        if let Some(path) = written_path {
            cell["path"] = path.into();
        }
        cell
    }
}
