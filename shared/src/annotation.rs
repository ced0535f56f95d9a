//! Tags and the note of a job. They are no part of its specification, so no agent gets them and no
//! result depends on them.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use unicode_general_category::{GeneralCategory, get_general_category};

/// Members apply this limit to entries of the log, so another value needs a new protocol number.
pub const TAGS_MAX: usize = 20;
/// Maximum length of a tag.
pub const TAG_CHARS_MAX: usize = 64;
/// Characters of a tag beside letters and digits.
pub const TAG_SYMBOLS: &str = "-_.:/=+";
/// Maximum length of a note.
pub const NOTE_CHARS_MAX: usize = 1000;

/// Tags and the note of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Annotation {
    /// [Its tags](../train/jobs.md#tags-and-notes) as a sorted list.
    pub tags: BTreeSet<String>,
    /// Its note, or `""`.
    pub note: String,
}

/// Change that leaves other tags alone, so that two at once both count.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AnnotationChange {
    /// Tags to add.
    pub add: Vec<String>,
    /// Tags to remove first. The job need not have them.
    pub remove: Vec<String>,
    /// New note; `None` keeps the present one.
    pub note: Option<String>,
}

/// Tags or a note beyond the limits.
#[derive(Debug, Error, PartialEq, Eq)]
#[error("{0}")]
pub struct AnnotationError(String);

impl Annotation {
    /// Creates it without [a check](Self::check).
    #[must_use]
    pub fn new(tags: impl IntoIterator<Item = String>, note: String) -> Self {
        Self { tags: tags.into_iter().collect(), note }
    }

    /// Returns whether there is neither a tag nor a note.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.tags.is_empty() && self.note.is_empty()
    }

    /// Returns whether it has all these tags.
    #[must_use]
    pub fn has_tags(&self, tags: &[String]) -> bool {
        tags.iter().all(|tag| self.tags.contains(tag))
    }

    /// Returns the part that a clone inherits. A note is about one run, so it stays behind.
    #[must_use]
    pub fn for_clone(&self) -> Self {
        Self { tags: self.tags.clone(), note: String::new() }
    }

    /// Returns it after a change that has passed [its check](AnnotationChange::check).
    ///
    /// # Errors
    /// If it would have too many tags.
    pub fn changed(&self, change: &AnnotationChange) -> Result<Self, AnnotationError> {
        let kept = self.tags.iter().filter(|tag| !change.remove.contains(tag));
        let note = change.note.as_ref().unwrap_or(&self.note);
        let changed = Self::new(kept.chain(&change.add).cloned(), note.clone());
        check_count(changed.tags.len()).map(|()| changed)
    }

    /// Checks the limits.
    ///
    /// # Errors
    /// For the first limit that it breaks.
    pub fn check(&self) -> Result<(), AnnotationError> {
        check_tags(self.tags.iter()).and_then(|()| check_note(&self.note))
    }
}

impl AnnotationChange {
    /// Checks the limits that do not depend on a job.
    ///
    /// # Errors
    /// For the first limit that it breaks.
    pub fn check(&self) -> Result<(), AnnotationError> {
        check_tags(self.add.iter())?;
        check_tags(self.remove.iter())?;
        self.note.as_deref().map_or(Ok(()), check_note)
    }
}

fn check_count(tags: usize) -> Result<(), AnnotationError> {
    if tags > TAGS_MAX {
        return Err(AnnotationError(format!("{tags} tags, expected at most {TAGS_MAX} for a job")));
    }
    Ok(())
}

fn check_tags<'a>(
    mut tags: impl ExactSizeIterator<Item = &'a String>,
) -> Result<(), AnnotationError> {
    check_count(tags.len())?;
    // The first character keeps a tag from being a flag or a spreadsheet's formula.
    let is_valid = |tag: &str| {
        tag.starts_with(char::is_alphanumeric)
            && tag.chars().count() <= TAG_CHARS_MAX
            && tag.chars().all(|it| is_in_word(it) || TAG_SYMBOLS.contains(it))
    };
    let Some(tag) = tags.find(|tag| !is_valid(tag)) else { return Ok(()) };
    let shown: String = tag.escape_debug().take(2 * TAG_CHARS_MAX).collect();
    Err(AnnotationError(format!(
        "`{shown}` is not a tag, expected 1 to {TAG_CHARS_MAX} letters, digits or `{TAG_SYMBOLS}`, \
         with a letter or digit first"
    )))
}

/// Counts combining marks too, such as the virama in `हिन्दी`.
fn is_in_word(letter: char) -> bool {
    use GeneralCategory::{NonspacingMark, SpacingMark};
    letter.is_alphanumeric() || matches!(get_general_category(letter), NonspacingMark | SpacingMark)
}

fn check_note(note: &str) -> Result<(), AnnotationError> {
    match note.chars().count() {
        0..=NOTE_CHARS_MAX => Ok(()),
        count => Err(AnnotationError(format!(
            "the note has {count} characters, expected at most {NOTE_CHARS_MAX}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_may_have_combining_marks_after_its_first_letter() {
        let is_tag = |tag: &str| Annotation::new([tag.to_owned()], String::new()).check().is_ok();
        assert_eq!(
            ["हिन्दी", "e\u{301}", "\u{301}e", "a\u{202e}"].map(is_tag),
            [true, true, false, false]
        );
    }
}
