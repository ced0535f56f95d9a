//! The column `system`, whose meaning the author of a table may not know.

use fleetune_spec::recipe::DataSettings;

use super::checks::Finding;
use super::columns::Columns;
use super::filled::Filled;
use crate::column_names::Trait;

/// Returns a finding if a column became the system message although it is the answer, or in place of
/// the `default` one.
pub(super) fn check(
    columns: &Columns<'_>,
    filled: &Filled,
    settings: &DataSettings,
    default: Option<&str>,
) -> Option<Finding> {
    let mut read = Trait::System.columns().filter(|name| columns.was_read(name));
    let (name, text) = read.find_map(|name| {
        let text = columns.peek(name)?.as_str()?;
        (!text.is_empty()).then_some((name, text))
    })?;
    let written = settings.names.columns.get(name).map_or(name, String::as_str);
    if filled.reads(name, settings) {
        return Some(Finding::AnswerAsSystem(written.to_owned()));
    }
    (default? != text).then(|| Finding::OtherSystem(written.to_owned()))
}
