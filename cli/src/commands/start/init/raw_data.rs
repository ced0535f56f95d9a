//! Evidence that data must be converted into a table first, and the hint that describes that table.

use std::path::Path;

use fleetune_data::DataFolder;
use fleetune_data::format::checks::tags::LeadingTags;
use fleetune_images::formats::is_image_file;
use fleetune_shared::Notice;
use serde_json::Value;

use super::table::{Column, is_code, text_of};
use crate::Failure;
use crate::recipe::Listings;

const TABLE: &str = "for any other layout, write a CSV file with a header or a JSONL file, with one \
    example per row and the columns `instruction` and `output`, or `text` and `label`, or \
    `instruction`, `chosen` and `rejected`; a column `image` takes a path relative to that file";
/// Characters that separate fields, and that prose does not have in every line.
const SEPARATORS: [char; 5] = ['\t', '|', ';', '@', '$'];
/// Fewest images that are data, and not the figures of a README.
const IMAGES_MIN: usize = 10;

/// Returns the way to use the images in `data`, if it is a folder with many.
pub(super) fn image_remedy(data: &Path, listings: &Listings) -> Result<Option<String>, Failure> {
    if !data.is_dir() {
        return Ok(None);
    }
    let folder = listings.open(data)?;
    let images = Vec::from_iter(folder.names().iter().filter(|it| is_image_file(it)));
    Ok((images.len() >= IMAGES_MIN).then(|| {
        format!(
            "to use the {} images (first: {}), write a table with the answers and a column \
             `image` of relative paths with their extensions",
            images.len(),
            images[0]
        )
    }))
}

/// Adds the table to write to the hint of a refusal of the data.
pub(super) fn with_remedy(mut failure: Failure) -> Failure {
    if let Failure::Error(report) = &mut failure
        && report.code == "input"
    {
        let own = report.hint.take();
        report.hint = Some(own.map_or_else(|| TABLE.to_owned(), |own| format!("{own}; {TABLE}")));
    }
    failure
}

/// Returns a doubt if the cells of plain text look like labels, or like lines with several fields.
pub(super) fn text_doubt(text: &Column) -> Option<String> {
    let codes = text.filled().filter(|cell| is_code(&text_of(cell))).count();
    // A book on one line has every separator.
    let separates = |c: &char| {
        text.cells > 1 && text.mostly(|cell| line(cell).is_some_and(|it| it.contains(*c)))
    };
    let evidence = if 4 * codes > text.filled().count() {
        "many rows are only a number".to_owned()
    } else if let Some(separator) = SEPARATORS.into_iter().find(separates) {
        format!("the rows have parts separated by {separator:?}")
    } else {
        let mut tags = LeadingTags::default();
        text.filled().for_each(|cell| tags.add(cell.as_str().unwrap_or_default()));
        tags.evidence()?
    };
    Some(format!(
        "{evidence}, so they may be no plain text; to learn labels or answers, write them into one \
         table with their texts and a header"
    ))
}

fn line(cell: &Value) -> Option<&str> {
    cell.as_str().filter(|it| !it.contains('\n'))
}

/// Warns of an answer that never varies, such as the name of the only folder of some images.
pub(super) fn constant_warning(answer: &[&Column]) -> Option<Notice> {
    let [column] = answer else { return None };
    let value = column.counts.keys().next()?;
    (column.counts.len() == 1 && column.cells > 1).then(|| {
        Notice::warning(format!(
            "every row that was read has the answer `{value}`; add other answers, or name a table \
             that has them as the data"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::super::table::{Row, Table};
    use super::*;

    fn column(cell: impl Fn(usize) -> String) -> Column {
        let mut table = Table::default();
        for n in 0..40 {
            table.add(Row::from_iter([("text".to_owned(), Value::from(cell(n)))]));
        }
        table.columns.remove(0)
    }

    #[test]
    fn lines_with_fields_are_no_plain_text() {
        let fields = text_doubt(&column(|n| format!("day {n} ||| Tag {n}")));
        assert!(fields.unwrap().contains("separated by '|'"));
        let tagged = text_doubt(&column(|n| format!("__label__{} day {n}", n % 2)));
        assert!(tagged.unwrap().contains("`__label__0`"));
        assert_eq!(text_doubt(&column(|n| format!("{n} days, at most."))), None);
        assert_eq!(text_doubt(&column(|n| format!("a = {n};\n\tb = a;"))), None);
    }

    #[test]
    fn only_many_images_are_data() {
        let folder = tempfile::tempdir().unwrap();
        for n in 1..=IMAGES_MIN {
            std::fs::write(folder.path().join(format!("{n}.png")), "").unwrap();
            let remedy = image_remedy(folder.path(), &Listings::default()).unwrap();
            assert_eq!(remedy.is_some(), n == IMAGES_MIN);
        }
    }

    #[test]
    fn a_constant_answer_is_named() {
        let warning = constant_warning(&[&column(|_| "images".into())]);
        assert!(warning.unwrap().to_string().contains("the answer `images`"));
        assert!(constant_warning(&[&column(|n| (n % 2).to_string())]).is_none());
    }

    #[test]
    fn only_a_refusal_of_input_names_the_table() {
        let said = |code| format!("{:?}", with_remedy(Failure::new(code, "no").hint("retry")));
        assert!(said("input").contains("retry; for any other layout"));
        assert!(!said("io").contains("layout"));
    }
}
