//! Images of rows and prompts, which travel beside their request.

use serde::{Deserialize, Serialize};

use super::request::{Request, unreadable};

/// Start of the JSON of a request with images.
const WITH_IMAGES: &[u8] = br#"{"images":"#;

/// Image among the tokens of a row or a prompt. The trainer inserts its tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoopImage {
    /// Index of its row; 0 in a prompt.
    pub row: usize,
    /// Number of the row's tokens of text that precede it.
    pub after_tokens: usize,
    /// Its file.
    pub base64: String,
    /// Number of tokens that the script has counted for it.
    pub expected_tokens: Option<usize>,
}

/// Request, command or sample with its images. Its `tokens` or its `prompt` have only the text, while
/// the targets, weights and log-probabilities of a row also cover the tokens of its images.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WithImages<T> {
    /// In the order of the rows, and of their places in a row.
    pub images: Vec<LoopImage>,
    /// All but the images.
    pub text: T,
}

impl<T> From<T> for WithImages<T> {
    fn from(text: T) -> Self {
        Self { images: Vec::new(), text }
    }
}

impl<T> WithImages<T> {
    /// Returns the same images beside another value with the same tokens.
    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> WithImages<U> {
        WithImages { images: self.images, text: change(self.text) }
    }
}

impl WithImages<Request> {
    /// Returns the body of a message. Without images, it is that of [`Request::encode`].
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        if self.images.is_empty() {
            return self.text.encode();
        }
        serde_json::to_vec(self).expect("a request has no maps")
    }

    /// Reads the body of a message.
    ///
    /// # Errors
    /// As [`Request::decode`].
    pub fn decode(body: &[u8]) -> Result<Self, String> {
        if !body.starts_with(WITH_IMAGES) {
            return Request::decode(body).map(Self::from);
        }
        serde_json::from_slice(body).map_err(unreadable)
    }
}

/// Returns the images of one row. `images` must be in the order of their rows.
#[must_use]
pub fn images_of_row(images: &[LoopImage], row: usize) -> &[LoopImage] {
    let [start, end] = [row, row + 1].map(|row| images.partition_point(|it| it.row < row));
    &images[start..end]
}

/// Reason why a loop without the key `use_images` refuses an image.
pub const LOOP_WITHOUT_IMAGES: &str = "the job takes no images; start the script with `fleetune loop \
    --set use_images=true`, which loads the model's vision tower";
