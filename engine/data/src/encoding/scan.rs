//! Reading for a check: it goes on after unusable rows, and can leave out the rest of large data.

use std::path::PathBuf;

use crate::{BasicError, Result};

/// Number of unusable rows after which the next one ends the reading.
pub const PROBLEMS_MAX: usize = 20;
/// Size of files up to which [`Extent::FirstRows`] reads them whole.
pub const WHOLE_BYTES_MAX: u64 = 16 << 20;
/// Rows that it reads of larger ones.
pub const FIRST_ROWS: u64 = 1_000;
/// Most text that is read unless all is, whatever the files take on disk.
pub const TEXT_BYTES_MAX: usize = 256 << 20;

/// Part of the data that a check reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Extent {
    /// As [`Self::Bounded`], but only 1,000 rows of each data set if the files exceed 16 MiB.
    FirstRows,
    /// Up to 256 MiB of text.
    Bounded,
    #[default]
    All,
}

impl Extent {
    /// Returns the number of rows that are read of each data set in `files`; `None` for all.
    ///
    /// # Errors
    /// If a file cannot be opened.
    pub fn rows_max<'a>(self, files: impl IntoIterator<Item = &'a PathBuf>) -> Result<Option<u64>> {
        if self != Self::FirstRows {
            return Ok(None);
        }
        let sizes = files.into_iter().map(|path| Ok(crate::file::open(path)?.1));
        Ok((sizes.sum::<Result<u64>>()? > WHOLE_BYTES_MAX).then_some(FIRST_ROWS))
    }

    pub(crate) fn ends_after(self, text_bytes: usize) -> bool {
        self != Self::All && text_bytes > TEXT_BYTES_MAX
    }
}

/// Limits and findings of a reading.
#[derive(Debug, Default)]
pub(crate) struct Scan {
    pub(crate) extent: Extent,
    /// Folder for the tokens; `None` for that of temporary files.
    pub(crate) folder: Option<PathBuf>,
    /// Unusable rows.
    pub(crate) problems: Vec<String>,
    /// Whether the extent ended the reading.
    pub(crate) is_partial: bool,
    /// Whether it ended before any row was kept.
    pub(crate) is_inconclusive: bool,
}

impl Scan {
    /// Returns what was `loaded`, or the list of the unusable rows if there are any.
    pub(crate) fn refuse_problems<T>(&self, loaded: Result<T>) -> Result<T> {
        match loaded {
            Ok(_) | Err(BasicError::Input(_)) if !self.problems.is_empty() => {
                Err(BasicError::Input(list_problems(&self.problems)))
            }
            loaded => loaded,
        }
    }
}

/// Returns one line for each kind of problem in a file: its first row, and the numbers of the others.
/// Problems that differ only in their numbers are of one kind.
#[must_use]
pub fn list_problems(problems: &[String]) -> String {
    let mut kinds: Vec<(_, &str, Vec<&str>)> = Vec::new();
    for problem in problems {
        let (place, number, cause) = split(problem).unwrap_or((problem, "", ""));
        let kind = (place, cause.replace(|c: char| c.is_ascii_digit(), ""));
        match kinds.iter_mut().find(|(other, ..)| *other == kind) {
            Some((.., numbers)) => numbers.extend(Some(number).filter(|it| !it.is_empty())),
            None => kinds.push((kind, problem, Vec::new())),
        }
    }
    let lines = kinds.into_iter().map(|((place, _), first, numbers)| {
        let first = first.replace(char::is_control, " ");
        let unit = place.rsplit(' ').next().unwrap_or_default();
        match &numbers[..] {
            [] => first,
            [number] => format!("{first} (likewise {unit} {number})"),
            _ => format!("{first} (likewise {unit}s {})", numbers.join(", ")),
        }
    });
    let count = problems.len();
    let end = (count > PROBLEMS_MAX).then(|| format!("the check ended after {count} problems"));
    Vec::from_iter(lines.chain(end)).join("\n")
}

/// Splits `rows.csv: line 3: cause` around the number.
fn split(problem: &str) -> Option<(&str, &str, &str)> {
    problem.match_indices(": ").find_map(|(end, _)| {
        let (place, number) = problem[..end].rsplit_once(' ')?;
        let is_row = place.ends_with(" line") || place.ends_with(" row");
        (is_row && number.parse::<u64>().is_ok()).then_some((place, number, &problem[end..]))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_of_one_kind_and_file_share_a_line() {
        let problems = [
            "a1: line 2: 9 tokens",
            "a1: line 3: é\n",
            "a1: line 4: 12 tokens",
            "a2: line 2: 9 tokens",
            "b: cut",
        ];
        assert_eq!(
            list_problems(&problems.map(String::from)),
            "a1: line 2: 9 tokens (likewise line 4)\na1: line 3: é \na2: line 2: 9 tokens\nb: cut"
        );
    }
}
