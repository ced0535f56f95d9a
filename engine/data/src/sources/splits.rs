//! Splits of a data set, and their detection from paths as in `data_files.py` of `datasets`.

use std::collections::{BTreeMap, HashSet};

use super::formats::{endings, is_markdown, of_one_format, with_rows};
use super::marks::{SplitColumn, splits_of_files};
use super::split_spec::SplitSpec;
use crate::format::checks::splits::{KEYWORDS, split_named};

/// Where the names of splits come from.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Origin {
    /// There is one split, which answers to any name.
    Whole,
    /// A card or a state file.
    Declared,
    /// A column, or the names of the files that a pattern matches.
    Marks,
    /// Names of shards, such as `data/train_sft-00000-of-00003.parquet`.
    Shards,
    /// Words in these paths. Other words name splits too.
    Words(Vec<String>),
}

/// Files of each split, in reading order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Splits {
    splits: Vec<(String, Vec<String>)>,
    origin: Origin,
}

impl Splits {
    pub(super) fn whole(files: Vec<String>) -> Self {
        Self { splits: vec![("train".into(), files)], origin: Origin::Whole }
    }

    pub(super) fn declared(splits: Vec<(String, Vec<String>)>) -> Self {
        Self { splits, origin: Origin::Declared }
    }

    /// Detects the splits of the files whose paths begin with `prefix`. The first of these that
    /// finds any file decides: names of shards, words in folders, words in file names. Otherwise
    /// all files are `train`. Pages of Markdown are named for their topics, such as `training.md`, so their
    /// names count only if they give each page a split, and `train` is among these.
    pub(super) fn by_paths(names: &[String], prefix: &str) -> Result<Self, String> {
        let own = names.iter().filter_map(|name| name.strip_prefix(prefix));
        let own = with_rows(own.filter(|name| is_visible(name)));
        if own.is_empty() {
            return Err(format!(
                "a folder without a file of rows; expected names ending in {}; if prompts and \
                 answers are in separate files, join them into one table with a header",
                endings()
            ));
        }
        let full = |names: &[&str]| names.iter().map(|name| format!("{prefix}{name}")).collect();
        let mut shards: BTreeMap<(usize, &str), Vec<&str>> = BTreeMap::new();
        for (split, name) in own.iter().filter_map(|name| Some((split_of_shard(name)?, name))) {
            let rank = KEYWORDS.iter().position(|words| words[0] == split);
            shards.entry((rank.unwrap_or(KEYWORDS.len()), split)).or_default().push(name);
        }
        let origin = if shards.is_empty() { Origin::Words(full(&own)) } else { Origin::Shards };
        let shards = shards.into_iter().map(|((_, split), names)| (split, names)).collect();
        // `datasets` would train on Test.csv, because it knows only lower case.
        let by_words = [(true, false), (false, false), (true, true), (false, true)]
            .into_iter()
            .map(|(in_folders, ignores_case)| by_words(&own, in_folders, ignores_case));
        let are_pages = own.iter().all(|name| is_markdown(name));
        let decides = |splits: &Vec<(&str, Vec<&str>)>| {
            if !are_pages {
                return !splits.is_empty();
            }
            let named = HashSet::<_>::from_iter(splits.iter().flat_map(|(_, names)| names));
            named.len() == own.len() && splits.iter().any(|(split, _)| *split == "train")
        };
        let found = [shards].into_iter().chain(by_words).find(decides);
        let splits = found.unwrap_or_else(|| vec![("train", own.clone())]).into_iter();
        let splits = splits.map(|(split, names)| (split.to_owned(), of_one_format(full(&names))));
        Ok(Self { splits: splits.collect(), origin })
    }

    /// Returns the splits that a column marks. A file can belong to several.
    pub(super) fn by_column(column: &SplitColumn) -> Self {
        let all = KEYWORDS.iter().enumerate();
        let all = all.map(|(split, words)| (words[0].to_owned(), column.files_of(split)));
        Self { splits: all.filter(|(_, files)| !files.is_empty()).collect(), origin: Origin::Marks }
    }

    /// Moves the files of `train` whose names show that they are held out to their own splits, unless a
    /// card or a state file has declared them.
    pub(super) fn separate_held_out(&mut self) {
        let joined = self.named("train").filter(|_| self.origin != Origin::Declared);
        let Some(joined) = joined.cloned() else { return };
        let Some(marks) = splits_of_files(&joined) else { return };
        self.splits.retain(|(name, _)| name != "train");
        for (split, words) in KEYWORDS.iter().enumerate() {
            let own = joined.iter().zip(&marks).filter(|(_, mark)| **mark == split);
            let own = Vec::from_iter(own.map(|(name, _)| name.clone()));
            // A split that `datasets` finds keeps its files.
            let prefix = if self.named(words[0]).is_some() { "train_" } else { "" };
            if !own.is_empty() {
                self.splits
                    .insert(split.min(self.splits.len()), (format!("{prefix}{}", words[0]), own));
            }
        }
        if self.origin == Origin::Whole {
            self.origin = Origin::Marks;
        }
    }

    /// Returns the files if they are one split.
    pub(super) fn only_files(&self) -> Option<&[String]> {
        let [(_, files)] = self.splits.as_slice() else { return None };
        Some(files)
    }

    fn named(&self, split: &str) -> Option<&Vec<String>> {
        self.splits.iter().find(|(name, _)| name == split).map(|(_, files)| files)
    }

    /// Returns the files of a split. Names that `datasets` refuses are looked for in the paths.
    pub(super) fn files(&self, split: &str) -> Result<Vec<String>, String> {
        let usual = KEYWORDS.iter().find(|words| words.contains(&split)).map(|words| words[0]);
        let files = match (self.named(split), &self.origin) {
            (Some(files), _) => Some(files.clone()),
            (None, Origin::Whole) => Some(self.all()),
            (None, _) if split == "all" => Some(self.all()),
            (None, Origin::Declared) => None,
            (None, Origin::Marks) => usual.and_then(|it| self.named(it)).cloned(),
            (None, Origin::Shards) => {
                let is_it = |name: &str| has_word(name, split) || usual == Some(name);
                let mut found = self.splits.iter().filter(|(name, _)| is_it(name));
                found.next().filter(|_| found.next().is_none()).map(|(_, files)| files.clone())
            }
            (None, Origin::Words(names)) => {
                usual.and_then(|it| self.named(it)).cloned().or_else(|| {
                    let own = names.iter().filter(|name| has_word(name, split)).cloned().collect();
                    Some(of_one_format(own)).filter(|own| !own.is_empty())
                })
            }
        };
        let names: Vec<&str> = self.splits.iter().map(|(name, _)| name.as_str()).collect();
        let mut files = files.ok_or_else(|| {
            format!(
                "none of its files belongs to the split `{split}`; its splits are {}",
                names.join(", ")
            )
        })?;
        if files.is_empty() {
            return Err(format!("the split `{split}` has no file that ends in {}", endings()));
        }
        let mut seen = HashSet::new();
        files.retain(|name| seen.insert(name.clone()));
        Ok(files)
    }

    fn all(&self) -> Vec<String> {
        self.splits.iter().flat_map(|(_, files)| files).cloned().collect()
    }

    /// Returns the name of the split if there is only one.
    pub(super) fn only(&self) -> Option<String> {
        let [(name, _)] = self.splits.as_slice() else { return None };
        Some(name.clone())
    }

    /// Returns the split for evaluation: `test_sft` beside `train_sft`, or else `validation`, `test`
    /// or another of their names.
    pub(super) fn held_out(&self, training: &str) -> Option<String> {
        self.first_held_out(["validation", "test"], training)
    }

    /// Returns the same beside `train`, but prefers `test`.
    pub(super) fn test(&self) -> Option<String> {
        self.first_held_out(["test", "validation"], "train")
    }

    fn first_held_out(&self, usual: [&'static str; 2], training: &str) -> Option<String> {
        let words = usual
            .into_iter()
            .chain(KEYWORDS[1..].iter().flat_map(|words| words[1..].iter().copied()));
        let twins = words.clone().map(|word| training.replacen("train", word, 1));
        let exists = |name: &String| match &self.origin {
            Origin::Words(_) if !KEYWORDS.concat().contains(&name.as_str()) => {
                self.files(name).is_ok()
            }
            _ => self.named(name).is_some(),
        };
        twins.chain(words.map(str::to_owned)).filter(|name| name != training).find(exists)
    }

    /// Refuses a sum of different splits where one split answers to every name.
    pub(super) fn check_sum(&self, spec: &SplitSpec) -> Result<(), String> {
        let differ = spec.parts.windows(2).any(|pair| pair[0].split != pair[1].split);
        if self.origin == Origin::Whole && differ {
            return Err("it is one split, so a sum of splits would repeat its rows".into());
        }
        Ok(())
    }
}

/// Returns whether no part of a path is hidden, and no folder is one like `__pycache__`.
pub(super) fn is_visible(name: &str) -> bool {
    let mut parts = name.rsplit('/');
    parts.next().is_some_and(|file| !file.starts_with('.'))
        && parts.all(|folder| !folder.starts_with('.') && !folder.starts_with("__"))
}

/// Returns whether a folder has the bare name of a split, in any letter case.
pub(super) fn is_split_name(folder: &str) -> bool {
    split_named(folder).is_some()
}

/// Returns the split of `data/SPLIT-00000-of-00002.ENDING`.
fn split_of_shard(name: &str) -> Option<&str> {
    let file = name.strip_prefix("data/").filter(|file| !file.contains('/'))?;
    let (front, back) = file.rsplit_once("-of-")?;
    let (split, number) = front.rsplit_once('-')?;
    let is_number = |text: &str| text.len() == 5 && text.bytes().all(|c| c.is_ascii_digit());
    (is_number(number) && back.get(..5).is_some_and(is_number)).then_some(split)
}

fn is_separator(c: char) -> bool {
    "-._ ".contains(c) || c.is_ascii_digit()
}

/// Returns whether a path has `word` between separators or slashes, in any letter case.
pub(super) fn has_word(path: &str, word: &str) -> bool {
    let (path, word) = (path.to_lowercase(), word.to_lowercase());
    let is_apart = |c: Option<char>| c.is_none_or(|c| !c.is_alphanumeric());
    path.match_indices(&word).any(|(at, _)| {
        is_apart(path[..at].chars().next_back()) && is_apart(path[at + word.len()..].chars().next())
    })
}

/// Returns the splits that keywords name in folders or in file names. Files are in the order of
/// `datasets`: by keyword, then by its place in the name, then by path.
fn by_words<'a>(
    names: &[&'a str],
    in_folders: bool,
    ignores_case: bool,
) -> Vec<(&'a str, Vec<&'a str>)> {
    let place = |name: &str, keyword: &str| {
        let name = if ignores_case { name.to_lowercase() } else { name.to_owned() };
        let (folders, file) = name.rsplit_once('/').unwrap_or(("", &name));
        let parts = if in_folders { folders } else { file };
        parts.split('/').filter_map(|part| place_in(part, keyword)).min()
    };
    let split = |keywords: &&'a [&'a str]| {
        let rank = |name: &str| {
            keywords.iter().enumerate().find_map(|(i, keyword)| Some((i, place(name, keyword)?)))
        };
        let mut found: Vec<_> =
            names.iter().filter_map(|name| Some((rank(name)?, *name))).collect();
        found.sort_unstable();
        let files: Vec<&str> = found.into_iter().map(|(_, name)| name).collect();
        (!files.is_empty()).then_some((keywords[0], files))
    };
    KEYWORDS.iter().filter_map(split).collect()
}

/// Returns 0 if `part` is the keyword, 1 if it begins with it, 2 if it ends with it, and 3 if it has
/// it in the middle.
fn place_in(part: &str, keyword: &str) -> Option<u8> {
    let place = |(at, _): (usize, &str)| {
        let (before, after) =
            (part[..at].chars().next_back(), part[at + keyword.len()..].chars().next());
        (before.is_none_or(is_separator) && after.is_none_or(is_separator))
            .then(|| 2 * u8::from(before.is_some()) + u8::from(after.is_some()))
    };
    part.match_indices(keyword).filter_map(place).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parallel_files_are_refused_with_a_remedy() {
        let error = Splits::by_paths(&["dev.src".into(), "dev.ref0".into()], "").unwrap_err();
        assert!(error.ends_with("join them into one table with a header"), "{error}");
    }
}
