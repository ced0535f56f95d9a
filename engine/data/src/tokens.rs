//! The sequence of tokens that goes from the encoder to the model, and the rules for comparing,
//! cutting and joining it.
//!
//! Released types have their ids in a public `Vec`, so [`Tokens`] holds such a type instead of being
//! its field: `Tokens<Row>`, `Tokens<MicroBatch>`, `Tokens<Prompt>` or the decoder's `Tokens<Request>`.

use std::ops::{Deref, Range};

use fleetune_spec::recipe::TruncationMode;
use serde::{Deserialize, Serialize};

/// Tokens whose ids are in a `T`. It dereferences to the `T`, for reading; a pass of the model needs
/// the whole.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Tokens<T = Vec<u32>> {
    pub(crate) held: T,
    /// Number of leading tokens that the encoder added to the text. `map`, `part` and a cut forget it.
    #[serde(skip)]
    pub(crate) added: usize,
}

/// Takes ids that are all there is to their tokens.
impl<T> From<T> for Tokens<T> {
    fn from(held: T) -> Self {
        Self { held, added: 0 }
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
        hold(self.held).into()
    }

    /// Does the same as [`Self::map`] with a reference.
    pub fn map_ref<'a, U>(&'a self, hold: impl FnOnce(&'a T) -> U) -> Tokens<U> {
        hold(&self.held).into()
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

    /// Returns the tokens at these indices.
    pub fn part(&self, indices: Range<usize>) -> Tokens<&[u32]> {
        Tokens::from(&self.ids()[indices])
    }

    /// Returns the indices of the tokens that a truncation to `count` keeps.
    pub(crate) fn kept(&self, count: usize, mode: TruncationMode) -> Range<usize> {
        kept(self.ids().len(), count, mode)
    }

    /// Returns for each token what tells it from any other.
    fn identities(&self) -> impl Iterator<Item = [u8; 4]> {
        self.ids().iter().map(|id| id.to_le_bytes())
    }

    /// Returns the number of tokens with which `other` also begins.
    pub(crate) fn common_prefix(&self, other: &Self) -> usize {
        self.identities().zip(other.identities()).take_while(|(own, other)| own == other).count()
    }

    /// Returns the hash of these tokens after those with the hash `before`. It is cryptographic, so
    /// no prompt can be made to pass for another.
    pub fn hash_after(&self, before: &[u8; 32]) -> [u8; 32] {
        blake3::keyed_hash(before, &Vec::from_iter(self.identities().flatten())).into()
    }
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
        Vec::from_iter(parts.into_iter().flat_map(|part| part.held).copied()).into()
    }

    /// Appends a token of text.
    pub fn push(&mut self, id: u32) {
        self.held.push(id);
    }

    /// Keeps at most `count` tokens, at one end. Returns whether there were more.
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
            let mut tokens = Tokens { held: vec![1, 2, 3], added: 1 };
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
