//! Check that lines which begin with their labels are not taken for plain text. `init` applies it too.

use std::collections::BTreeSet;

/// Fewest rows of an average tag.
const TAG_ROWS_MIN: usize = 10;
/// Most tags. More different first words are ids or dates.
const TAGS_MAX: usize = 200;

/// First words of texts, as far as they can be labels such as `1` or `__label__spam`.
#[derive(Debug, Default)]
pub struct LeadingTags {
    tags: BTreeSet<String>,
    tagged: usize,
    texts: usize,
}

impl LeadingTags {
    /// Takes the next text.
    pub fn add(&mut self, text: &str) {
        self.texts += 1;
        let word = text.split_whitespace().next().filter(|_| !text.contains('\n'));
        let Some(tag) = word.filter(|it| !it.chars().all(char::is_alphabetic)) else { return };
        self.tagged += 1;
        if self.tags.len() <= TAGS_MAX {
            self.tags.insert(tag.to_owned());
        }
    }

    /// Says so if nine of ten texts are a line that begins with one of a few tags.
    #[must_use]
    pub fn evidence(&self) -> Option<String> {
        let are_few = (2..=TAGS_MAX.min(self.texts / TAG_ROWS_MIN)).contains(&self.tags.len());
        let tag = self.tags.first().filter(|_| are_few && 10 * self.tagged >= 9 * self.texts)?;
        Some(format!("the rows begin with a tag such as `{}`", tag.escape_debug()))
    }

    /// Describes the fault with its remedies, if there is [`Self::evidence`].
    pub(super) fn fault(&self) -> Option<String> {
        let evidence = self.evidence()?;
        Some(format!(
            "{evidence}, so they may be no plain text; to learn the tags as labels, write a table \
             with the columns `text` and `label`, and run `fleetune init` on it; to learn the whole \
             lines, set `dataset_text_field: text`"
        ))
    }
}
