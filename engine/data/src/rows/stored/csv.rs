//! CSV files as the releases read them: one delimiter, the names in the first line, quotation marks
//! that may stay open, and cells that are lists by their name or their look.

use std::io::Read;
use std::path::Path;

use csv::ReaderBuilder;
use serde_json::Value;

use crate::rows::{FileRow, Next, Take};
use crate::{BasicError, Result};

/// Reads a file that a release accepted. Its size and its cells were checked then.
pub(in crate::rows) fn rows(
    path: &Path,
    reader: impl Read,
    delimiter: u8,
    take: &mut Take<'_>,
) -> Result<Next> {
    let refuse = |error: csv::Error| match error.kind() {
        csv::ErrorKind::Io(cause) if cause.raw_os_error().is_some() => {
            BasicError::io(path, error.into())
        }
        _ => BasicError::input(format!("{}: {error}", path.display())),
    };
    let mut csv = ReaderBuilder::new().delimiter(delimiter).from_reader(reader);
    let names = csv.headers().map_err(refuse)?.clone();
    for record in csv.records() {
        let record = record.map_err(refuse)?;
        let line = record.position().map_or(0, csv::Position::line);
        let cells = names.iter().zip(&record);
        let columns = cells.map(|(name, cell)| (name.to_owned(), value(name, cell))).collect();
        let place = format!("{}: line {line}", path.display());
        if take(Ok(FileRow { place, columns }))? == Next::Stop {
            return Ok(Next::Stop);
        }
    }
    Ok(Next::Row)
}

/// Parses the cells that the current rules might leave as text.
fn value(name: &str, cell: &str) -> Value {
    let trimmed = cell.trim();
    let is_list = match name {
        "tools" => true,
        "prompt" | "completion" | "chosen" | "rejected" => {
            trimmed.starts_with("[{") && trimmed.ends_with("}]")
        }
        _ => false,
    };
    let list = is_list.then(|| serde_json::from_str(trimmed).ok()).flatten();
    list.unwrap_or_else(|| cell.into())
}
