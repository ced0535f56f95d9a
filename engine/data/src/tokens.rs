//! The sequence of tokens that goes from the encoder to the model, and the rules for comparing,
//! cutting and joining it.
//!
//! [`Tokens`] adds images to any type that has ids, so these rules are written once for
//! `Tokens<Row>`, `Tokens<MicroBatch>`, `Tokens<Prompt>` or the decoder's `Tokens<Request>`.

use std::cmp::Ordering;
use std::ops::{Deref, Range};
use std::sync::Arc;

use fleetune_images::model_image::ModelImage;
use fleetune_spec::recipe::TruncationMode;

use crate::{BasicError, Result};

/// Refusal of the functions that return ids alone.
pub(crate) const IDS_LACK_IMAGES: &str =
    "this function returns token ids, which cannot hold images; leave the images out";

/// Tokens whose ids are in a `T`. It dereferences to the `T`, for reading; a pass of the model needs
/// the whole.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tokens<T = Vec<u32>> {
    pub(crate) held: T,
    /// Number of leading tokens that the encoder added to the text. `map`, `part` and a cut forget it.
    pub(crate) added: usize,
    /// The tokens that stand for images, in order. No id tells them from text.
    pub(crate) images: Vec<ImageRun>,
    /// Those tokens with the marks around and between them; ordered, adjacent ones joined. None of
    /// them is labelled, and no truncation or shared prefix ends among them.
    pub(crate) marked: Vec<Range<usize>>,
}

/// Neighbouring tokens that get rows of one image in place of embeddings. An image has several runs
/// if marks stand between its tiles or lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageRun {
    /// Indices of the tokens; never empty.
    pub tokens: Range<usize>,
    /// Row of the first token, among all that the tower gives for the image.
    pub first_row: usize,
    pub image: Arc<ModelImage>,
}

impl ImageRun {
    /// Returns the rows of the image that its tokens get.
    #[must_use]
    pub fn rows(&self) -> Range<usize> {
        self.first_row..self.first_row + self.tokens.len()
    }

    /// Returns its part within `indices`, counted from their start.
    fn within(&self, indices: &Range<usize>) -> Option<Self> {
        let (start, end) = (self.tokens.start.max(indices.start), self.tokens.end.min(indices.end));
        (start < end).then(|| Self {
            tokens: start - indices.start..end - indices.start,
            first_row: self.first_row + start - self.tokens.start,
            image: self.image.clone(),
        })
    }
}

/// Appends the runs of tokens that follow `offset` others. The parts of a cut run are joined again.
pub(crate) fn append_runs(all: &mut Vec<ImageRun>, runs: &[ImageRun], offset: usize) {
    for run in runs {
        let tokens = offset + run.tokens.start..offset + run.tokens.end;
        match all.last_mut() {
            Some(last)
                if last.tokens.end == tokens.start
                    && last.rows().end == run.first_row
                    && last.image == run.image =>
            {
                last.tokens.end = tokens.end;
            }
            _ => all.push(ImageRun { tokens, ..run.clone() }),
        }
    }
}

/// Appends the marked tokens of those that follow `offset` others.
pub(crate) fn append_marked(all: &mut Vec<Range<usize>>, marked: &[Range<usize>], offset: usize) {
    for range in marked {
        match all.last_mut() {
            Some(last) if last.end >= offset + range.start => last.end = offset + range.end,
            _ => all.push(offset + range.start..offset + range.end),
        }
    }
}

/// Takes ids that are all there is to their tokens.
impl<T> From<T> for Tokens<T> {
    fn from(held: T) -> Self {
        Self { held, added: 0, images: Vec::new(), marked: Vec::new() }
    }
}

impl<T> Deref for Tokens<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.held
    }
}

impl<T> Tokens<T> {
    /// Returns the same tokens in another holder. `hold` must keep the ids as they are.
    pub fn map<U>(self, hold: impl FnOnce(T) -> U) -> Tokens<U> {
        Tokens { held: hold(self.held), added: 0, images: self.images, marked: self.marked }
    }

    /// Does the same as [`Self::map`] with a reference.
    pub fn map_ref<'a, U>(&'a self, hold: impl FnOnce(&'a T) -> U) -> Tokens<U> {
        Tokens {
            held: hold(&self.held),
            added: 0,
            images: self.images.clone(),
            marked: self.marked.clone(),
        }
    }

    /// Returns the tokens that stand for images, in order.
    pub fn image_runs(&self) -> &[ImageRun] {
        &self.images
    }

    /// Iterates over the images that begin among the tokens, in order.
    pub fn images(&self) -> impl Iterator<Item = &Arc<ModelImage>> {
        self.images.iter().filter(|run| run.first_row == 0).map(|run| &run.image)
    }

    /// Returns whether the token `at` stands for an image, or is one of its marks.
    pub fn is_of_image(&self, at: usize) -> bool {
        self.marked.iter().any(|range| range.contains(&at))
    }

    /// Declares which tokens stand for images.
    #[must_use]
    pub fn with_image_runs(self, images: Vec<ImageRun>) -> Self {
        let mut marked: Vec<Range<usize>> = Vec::new();
        for run in &images {
            match marked.last_mut() {
                Some(last) if run.first_row > 0 || last.end == run.tokens.start => {
                    last.end = run.tokens.end;
                }
                _ => marked.push(run.tokens.clone()),
            }
        }
        Self { images, marked, ..self }
    }

    /// Returns the images at these indices, counted from their start.
    pub(crate) fn images_within(&self, indices: &Range<usize>) -> Tokens<()> {
        let images = self.images.iter().filter_map(|run| run.within(indices)).collect();
        let inside = |at: usize| at.clamp(indices.start, indices.end) - indices.start;
        let marked = self.marked.iter().map(|range| inside(range.start)..inside(range.end));
        let marked = marked.filter(|range| !range.is_empty()).collect();
        Tokens { held: (), added: 0, images, marked }
    }

    /// Returns the marked tokens that a cut before the token `at` would part.
    pub(crate) fn marked_around(&self, at: usize) -> Option<&Range<usize>> {
        self.marked.iter().find(|range| range.start < at && at < range.end)
    }

    /// Returns the holder of tokens without images.
    ///
    /// # Errors
    /// If there are images, which it would lose.
    pub fn into_text(self) -> Result<T> {
        if self.images.is_empty() { Ok(self.held) } else { Err(BasicError::input(IDS_LACK_IMAGES)) }
    }

    /// Returns the holder, for changes to anything but its ids.
    pub fn holder_mut(&mut self) -> &mut T {
        &mut self.held
    }

    pub fn into_holder(self) -> T {
        self.held
    }
}

impl<T: AsRef<[u32]>> Tokens<T> {
    pub fn ids(&self) -> &[u32] {
        self.held.as_ref()
    }

    /// Returns the tokens at these indices, which may begin or end inside an image.
    pub fn part(&self, indices: Range<usize>) -> Tokens<&[u32]> {
        let ids = &self.ids()[indices.clone()];
        self.images_within(&indices).map(|()| ids)
    }

    /// Returns the indices of the tokens that a truncation to `count` keeps. They have no part of an
    /// image or its marks without the rest.
    pub(crate) fn kept(&self, count: usize, mode: TruncationMode) -> Range<usize> {
        let Range { start, end } = kept(self.ids().len(), count, mode);
        let start = self.marked_around(start).map_or(start, |marked| marked.end);
        start..self.marked_around(end).map_or(end, |marked| marked.start)
    }

    /// Returns whether a truncation to `count` keeps all images with their marks.
    pub fn keeps_images(&self, count: usize, mode: TruncationMode) -> bool {
        let kept = kept(self.ids().len(), count, mode);
        self.marked.iter().all(|marked| kept.start <= marked.start && marked.end <= kept.end)
    }

    /// Returns for each token what tells it from any other.
    fn identities(&self) -> impl Iterator<Item = Identity<'_>> {
        let mut runs = self.images.iter().peekable();
        self.ids().iter().enumerate().map(move |(at, id)| {
            runs.next_if(|run| run.tokens.end <= at);
            match runs.peek().filter(|run| run.tokens.start <= at) {
                Some(run) => {
                    Identity::Image(run.image.key(), run.first_row + at - run.tokens.start)
                }
                None => Identity::Text(*id),
            }
        })
    }

    /// Returns the number of tokens with which `other` also begins.
    pub(crate) fn common_prefix(&self, other: &Self) -> usize {
        self.identities().zip(other.identities()).take_while(|(own, other)| own == other).count()
    }

    /// Compares token by token, so that sorting makes neighbours of those with a common prefix.
    pub(crate) fn compare(&self, other: &Self) -> Ordering {
        self.identities().cmp(other.identities())
    }

    /// Returns the hash of these tokens after those with the hash `before`. It is cryptographic, so
    /// no prompt can be made to pass for another.
    pub fn hash_after(&self, before: &[u8; 32]) -> [u8; 32] {
        let mut bytes = Vec::new();
        for identity in self.identities() {
            match identity {
                Identity::Text(id) => bytes.extend(id.to_le_bytes()),
                Identity::Image(key, row) => {
                    // No vocabulary has this id.
                    bytes.extend(u32::MAX.to_le_bytes());
                    bytes.extend(key);
                    bytes.extend((row as u64).to_le_bytes());
                }
            }
        }
        blake3::keyed_hash(before, &bytes).into()
    }
}

/// Identity of a token in comparisons.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Identity<'a> {
    Text(u32),
    /// The key of an image, and a row of it.
    Image(&'a [u8; 32], usize),
}

/// Returns the indices among `all` tokens of text that a truncation to `count` keeps.
pub(crate) fn kept(all: usize, count: usize, mode: TruncationMode) -> Range<usize> {
    match mode {
        TruncationMode::KeepStart => 0..count.min(all),
        TruncationMode::KeepEnd => all.saturating_sub(count)..all,
    }
}

impl Tokens {
    /// Joins parts of sequences.
    pub fn concat<'a>(parts: impl IntoIterator<Item = Tokens<&'a [u32]>>) -> Self {
        let mut all = Self::default();
        for part in parts {
            append_runs(&mut all.images, &part.images, all.held.len());
            append_marked(&mut all.marked, &part.marked, all.held.len());
            all.held.extend(part.held);
        }
        all
    }

    /// Appends a token of text.
    pub fn push(&mut self, id: u32) {
        self.held.push(id);
    }

    /// Keeps at most `count` tokens, at one end. Returns whether there were more. An image goes whole,
    /// so callers ask [`Self::keeps_images`] first.
    pub fn truncate(&mut self, count: usize, mode: TruncationMode) -> bool {
        let is_cut = count < self.len();
        if is_cut {
            *self = self.part(self.kept(count, mode)).map(<[u32]>::to_vec);
        }
        is_cut
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncation_keeps_one_end_and_forgets_the_added_tokens() {
        let truncated = |count, mode| {
            let mut tokens = Tokens { added: 1, ..Tokens::from(vec![1, 2, 3]) };
            (tokens.truncate(count, mode), tokens.added, tokens.into_holder())
        };
        assert_eq!(truncated(2, TruncationMode::KeepStart), (true, 0, vec![1, 2]));
        assert_eq!(truncated(2, TruncationMode::KeepEnd), (true, 0, vec![2, 3]));
        assert_eq!(truncated(3, TruncationMode::KeepEnd), (false, 1, vec![1, 2, 3]));
    }

    #[test]
    fn hashes_are_equal_as_far_as_the_prefix_is_common() {
        let [one, other] = [vec![1, 2, 3, 4], vec![1, 2, 9, 4]].map(Tokens::from);
        assert_eq!(one.common_prefix(&other), 2);
        for count in 0..=4 {
            let hash = |tokens: &Tokens| tokens.part(0..count).hash_after(&[0; 32]);
            assert_eq!(hash(&one) == hash(&other), count <= 2, "{count}");
        }
    }

    /// Checkpoints of rollouts have their prompts in this form.
    #[test]
    fn text_is_stored_as_a_list_of_ids() {
        let tokens = Tokens::from(vec![1, 2]);
        assert_eq!(serde_json::to_string(&tokens).unwrap(), "[1,2]");
        assert_eq!(serde_json::from_str::<Tokens>("[1,2]").unwrap(), tokens);
    }
}
