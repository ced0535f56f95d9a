//! Check that the training files of a folder are the shards of one table, and that none is left out.

use fleetune_images::formats::is_image_file;

use super::marks::splits_of_files;
use super::splits::is_visible;
use super::{DataFolder, Selection, card, is_data_file, saved};
use crate::format::checks::splits::split_named;

/// Returns a warning if the `selection` from the data set `title` is a guess. It is none if a pattern,
/// a card, a state file or another split than `train` names the files.
///
/// # Errors
/// If the card or a state file cannot be read.
pub fn layout_warning<F: DataFolder>(
    folder: &mut F,
    title: &str,
    selection: &Selection,
) -> Result<Option<String>, F::Error> {
    if selection.split != "train"
        || folder.is_one_split()
        || saved::splits(folder, title)?.is_some()
        || !card::configs(folder, title)?.is_empty()
    {
        return Ok(None);
    }
    Ok(doubt(folder.names(), &selection.chosen).map(|doubt| {
        format!(
            "{title}: {doubt}; if answers or labels are in separate files or in the names of \
             folders, write them into one table with their texts; otherwise name the training file \
             as the data, or several with a quoted pattern"
        )
    }))
}

fn doubt(names: &[String], chosen: &[String]) -> Option<String> {
    // Folders of images have their own warnings.
    let first = chosen.first().filter(|it| is_data_file(it))?;
    if let Some(other) = chosen.iter().find(|it| series(it) != series(first)) {
        return Some(format!("{first} and {other} are read one after the other, as one table"));
    }
    let (folder, file) = folder_and_file(first);
    let other = names.iter().find(|name| {
        let (its_folder, its_file) = folder_and_file(name);
        let is_related = if is_for_training(file) {
            is_for_training(its_file) && !is_image_file(name)
        } else {
            // Names in capitals, such as `LICENSE.txt`, describe the data.
            is_data_file(name) && stem(its_file).contains(char::is_lowercase)
        };
        // The same stem is that of a shard, or of a copy in another format.
        let is_copy = is_data_file(name) && stem(&series(name).1) == stem(&series(first).1);
        let is_held_out = || splits_of_files(&[first.clone(), String::clone(name)]).is_some();
        its_folder == folder && is_visible(name) && is_related && !is_copy && !is_held_out()
    })?;
    Some(format!("{first} is read without {other}"))
}

fn folder_and_file(name: &str) -> (&str, &str) {
    name.rsplit_once('/').unwrap_or(("", name))
}

fn is_for_training(file: &str) -> bool {
    file.split(|c: char| !c.is_alphabetic()).any(|word| split_named(word) == Some(0))
}

fn stem(file: &str) -> &str {
    file.split_once('.').map_or(file, |(stem, _)| stem)
}

/// Returns the parts of a path that shards share: the folder, and the name without numbers or a hash.
fn series(name: &str) -> (&str, String) {
    let (folder, file) = folder_and_file(name);
    let file = file.split_once("-of-").map_or(file, |(front, _)| front);
    (folder, file.replace(|c: char| c.is_ascii_digit(), ""))
}

#[cfg(test)]
mod tests {
    use super::card;

    fn doubt(names: &str) -> Option<String> {
        let names = Vec::from_iter(names.split(' ').map(str::to_owned));
        let splits = card::splits(&[], &names, None, &mut Vec::new());
        super::doubt(&names, &splits.and_then(|splits| splits.files("train")).unwrap_or_default())
    }

    #[test]
    fn files_that_are_no_shards_are_named() {
        for (names, expected) in [
            ("train.json train.tok.json", "train.json and train.tok.json are"),
            ("source.txt target.txt", "source.txt and target.txt are"),
            ("0/1.txt 0/2.txt 1/3.txt", "0/1.txt and 1/3.txt are"),
            ("train-labels.lst train.jsonl", "train.jsonl is read without train-labels.lst"),
            ("train.labels train.txt", "train.txt is read without train.labels"),
            ("labels.txt rows.csv", "rows.csv is read without labels.txt"),
        ] {
            assert!(doubt(names).expect(names).starts_with(expected), "{names}");
        }
    }

    #[test]
    fn standard_folders_get_no_warning() {
        for names in [
            "readme.txt test.csv train.csv train.parquet train_1.png",
            "LICENSE.txt part1.jsonl part10.jsonl",
            "test.csv training.csv",
            "data/train-00000-of-00002-a1.parquet data/train-00001-of-00002-f2.parquet",
            "test/metadata.csv train/a.png train/metadata.csv",
        ] {
            assert_eq!(doubt(names), None, "{names}");
        }
    }
}
