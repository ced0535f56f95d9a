//! The answer that rows expect most often.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::labels::hash;

/// Finds the commonest text, whatever the order of the texts. Of equally common texts, the first in sorted order wins.
#[derive(Debug, Default)]
pub struct Commonest {
    /// Counts by hash, so that only the leading text is in memory.
    counts: BTreeMap<u64, u32>,
    leader: Option<(u32, Reverse<String>)>,
}

impl Commonest {
    /// Counts a text, unless the text is empty.
    pub fn add(&mut self, text: &str) {
        if text.is_empty() {
            return;
        }
        let count = self.counts.entry(hash(text)).or_default();
        *count += 1;
        self.leader = self.leader.take().max(Some((*count, Reverse(text.to_owned()))));
    }

    /// Returns `None` if no text was counted.
    #[must_use]
    pub fn into_text(self) -> Option<String> {
        self.leader.map(|(_, Reverse(text))| text)
    }

    /// Returns `None` unless a text was counted twice. Any other text is only the answer of its own row.
    #[must_use]
    pub fn into_repeated_text(self) -> Option<String> {
        self.leader.filter(|(count, _)| *count > 1).map(|(_, Reverse(text))| text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commonest_text_does_not_depend_on_the_order() {
        for (mut texts, expected) in
            [(["b", "a", "d", "c"], "a"), (["c", "a", "c", "b"], "c"), (["", "b", "", ""], "b")]
        {
            for _ in 0..4 {
                texts.rotate_left(1);
                let mut commonest = Commonest::default();
                for text in texts {
                    commonest.add(text);
                }
                assert_eq!(commonest.into_text().as_deref(), Some(expected), "{texts:?}");
            }
        }
    }
}
