//! Notices as the labelled lines that release da1a9e7 returned.

use fleetune_shared::internal::WARNING_LABEL;
use fleetune_shared::{EvalOrder, Notice};

use super::Preflight;
use crate::Result;
use crate::tasks::EvalOptions;

#[doc(hidden)]
pub fn warnings_among<'a>(
    notes: impl IntoIterator<Item = &'a String>,
) -> impl Iterator<Item = &'a str> {
    notes.into_iter().filter_map(|note| note.strip_prefix(WARNING_LABEL))
}

#[doc(hidden)]
impl Preflight {
    pub fn evaluation(&mut self, order: &EvalOrder, options: &EvalOptions) -> Result<Vec<String>> {
        Ok(self.check_evaluation(order, options)?.iter().map(Notice::to_string).collect())
    }
}
