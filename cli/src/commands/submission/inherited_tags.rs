//! Note on the tags that a job with a changed recipe inherits.

use fleetune_shared::view::JobView;

use crate::output::{Output, sanitize_line};

/// Names the tags that a new job gets from `earlier`, since a tag such as `prod` may vouch for the
/// earlier weights alone. `remedy` is a clause.
pub(crate) fn note_inherited_tags(earlier: &JobView, remedy: &str, output: &Output) {
    let tags = Vec::from_iter(earlier.annotation.tags.iter().map(String::as_str)).join(", ");
    if !tags.is_empty() {
        output.note(&sanitize_line(&format!(
            "the new job trains other weights, but inherits the tags of job {}: {tags}; {remedy}",
            earlier.id
        )));
    }
}
