//! Tokens with their log-probabilities, packed for the time until a client reads them.

use std::sync::Arc;

use fleetune_model::decode::Token;

/// List of tokens, each with an offset. Clones share their memory.
///
/// The words of a token are its id, its offset and the number of the words that follow: its
/// log-probability, then id and log-probability of each alternative.
#[derive(Clone, Debug, Default)]
pub(crate) struct PackedTokens(Arc<Vec<u32>>);

/// Iterator over [`PackedTokens`].
#[derive(Default)]
pub(crate) struct Iter {
    tokens: PackedTokens,
    at: usize,
}

fn words(alternatives: Option<usize>) -> usize {
    3 + alternatives.map_or(0, |count| 1 + 2 * count)
}

impl PackedTokens {
    /// Returns the memory of one token, with its part of the spare capacity.
    pub(crate) fn bytes_each(alternatives: Option<usize>) -> usize {
        (4 * words(alternatives) * 9).div_ceil(8)
    }

    pub(crate) fn push(&mut self, token: &Token, offset: usize) {
        let all = Arc::make_mut(&mut self.0);
        let more = words(token.logprob.map(|_| token.top.len()));
        if all.len() + more > all.capacity() {
            all.reserve_exact(more.max(all.len() / 8));
        }
        all.extend([token.id, offset as u32, more as u32 - 3]);
        if let Some(logprob) = token.logprob {
            all.push(logprob.to_bits());
            all.extend(token.top.iter().flat_map(|(id, logprob)| [*id, logprob.to_bits()]));
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> Iter {
        Iter { tokens: self.clone(), at: 0 }
    }
}

impl FromIterator<(Token, usize)> for PackedTokens {
    fn from_iter<I: IntoIterator<Item = (Token, usize)>>(tokens: I) -> Self {
        let mut all = Self::default();
        tokens.into_iter().for_each(|(token, offset)| all.push(&token, offset));
        all
    }
}

impl Iterator for Iter {
    type Item = (Token, usize);

    fn next(&mut self) -> Option<Self::Item> {
        let (&[id, offset, count], rest) = self.tokens.0[self.at..].split_first_chunk()?;
        let own = &rest[..count as usize];
        self.at += 3 + own.len();
        let top = own.as_rchunks().1.iter().map(|[id, bits]| (*id, f32::from_bits(*bits)));
        let logprob = own.first().copied().map(f32::from_bits);
        Some((Token { id, logprob, top: top.collect(), entropy: None }, offset as usize))
    }
}
