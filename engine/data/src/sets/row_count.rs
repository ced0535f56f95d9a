//! Counting of a run's rows, which is much quicker than tokenising them.

use fleetune_spec::{DataFiles, Recipe, progress};

use crate::Result;
use crate::encoding::scan::Extent;
use crate::rows::options::FileOptions;
use crate::rows::{self, Next, bytes_of};
use crate::stored::RowRules;

/// Returns whether the training files have more than `count` rows within `extent`, which here only
/// limits the text that is read. It reads no row beyond that number, and opens no image.
///
/// # Errors
/// If the recipe names an unknown encoding. A file that cannot be read further ends the count
/// instead, because loading it reports all its faults in their order.
pub fn has_more_rows(
    files: &DataFiles,
    recipe: &Recipe,
    count: u64,
    extent: Extent,
) -> Result<bool> {
    let mut reader = FileOptions::of_recipe(recipe).reader()?;
    let (mut found, mut text_bytes) = (0, 0);
    for path in files.sets.iter().flatten() {
        reader.unopened_rows = u64::MAX;
        let next = rows::read(&mut reader, path, RowRules::Current, &mut |row| {
            found += 1;
            text_bytes += row?.columns.values().map(bytes_of).sum::<usize>();
            progress::advance();
            Ok(if found > count || extent.ends_after(text_bytes) { Next::Stop } else { Next::Row })
        });
        if !matches!(next, Ok(Next::Row)) {
            break;
        }
    }
    Ok(found > count)
}
