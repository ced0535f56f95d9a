//! The list of classes in a system prompt. `init` writes it, and a later stage adds its new classes.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

use super::label::Label;
use super::set::LabelSet;

const ONE_OF: &str = "Answer with one of: ";
const ALL_OF: &str = "Answer with all that apply of: ";
const COMMA: &str = ", ";
/// Most bytes between two items of a list, which suffice for `", and "` with its quotes.
const GAP_BYTES_MAX: usize = 8;

/// State of a system prompt beside the classes that rows teach.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClassList {
    /// It names all classes, or is no list of classes.
    Fits,
    /// Its list lacks the `new` classes, which `prompt` has too.
    Extended {
        /// Classes that the list lacked.
        new: Vec<String>,
        /// The whole prompt with them.
        prompt: String,
    },
    /// It names the earlier classes and lacks these, but has no plain list that could take them.
    Lacks(Vec<String>),
}

impl ClassList {
    /// Returns the prompt that asks for one class of a `list` with commas, or for a set of them.
    #[must_use]
    pub fn instruction(list: &str, is_set: bool) -> String {
        format!("{}{list}.", if is_set { ALL_OF } else { ONE_OF })
    }

    /// Returns whether a prompt has the form of [`Self::instruction`].
    #[must_use]
    pub fn is_instruction(prompt: &str) -> bool {
        list_in(prompt).is_some()
    }

    /// Returns the rest of a text whose first line has that form.
    #[must_use]
    pub fn after_instruction(text: &str) -> Option<&str> {
        let (first, rest) = text.split_once('\n')?;
        Self::is_instruction(first).then_some(rest)
    }

    /// Compares a prompt with the `known` classes of earlier stages and the `taught` ones of this stage.
    #[must_use]
    pub fn of(prompt: &str, known: &[String], taught: &[String]) -> Self {
        let list = list_in(prompt);
        let is_named = |name: &String| match list {
            Some(list) => has_item(list, name),
            None => !places(prompt, name).is_empty(),
        };
        let is_about_classes = match list {
            Some(_) => known.iter().chain(taught).any(is_named),
            None => known.len() > 1 && known.iter().all(is_named),
        };
        let mut new = BTreeSet::<String>::new();
        for name in taught {
            // An answer can be a set of labels.
            let set = LabelSet::of_reply(name);
            let parts = Vec::from_iter(set.labels().iter().map(Label::to_string));
            let is_set = parts.is_empty() || parts.iter().any(is_named);
            new.extend(if is_set && !is_named(name) { parts } else { vec![name.clone()] });
        }
        new.retain(|name| !is_named(name));
        if !is_about_classes || new.is_empty() {
            return Self::Fits;
        }
        let new = Vec::from_iter(new);
        let place = match list {
            Some(_) => Some((prompt.len() - 1, COMMA.to_owned())),
            None => place_for_items(prompt, known),
        };
        let Some((at, separator)) = place else { return Self::Lacks(new) };
        let items = new.join(&separator);
        let prompt = format!("{}{separator}{items}{}", &prompt[..at], &prompt[at..]);
        Self::Extended { new, prompt }
    }
}

fn list_in(prompt: &str) -> Option<&str> {
    let rest = prompt.strip_prefix(ONE_OF).or_else(|| prompt.strip_prefix(ALL_OF))?;
    rest.strip_suffix('.').filter(|list| !list.contains('\n') && !list.contains(". "))
}

/// Returns whether a list with commas has a name, which may have commas itself.
fn has_item(list: &str, name: &str) -> bool {
    format!("{COMMA}{list}{COMMA}").contains(&format!("{COMMA}{name}{COMMA}"))
        || list.split(COMMA).any(|item| Label::of(item) == Label::of(name))
}

/// Returns the places where a text has `name`, other than as a part of a word.
fn places(text: &str, name: &str) -> Vec<Range<usize>> {
    let is_letter = |it: char| it.is_ascii_alphanumeric() || it == '_';
    let all = text.match_indices(name).map(|(start, found)| start..start + found.len());
    all.filter(|it| {
        !text[..it.start].ends_with(is_letter) && !text[it.end..].starts_with(is_letter)
    })
    .collect()
}

/// Finds the list of two or more `names` in a text. Returns the place for further items, and the separator
/// before each.
fn place_for_items(text: &str, names: &[String]) -> Option<(usize, String)> {
    let mut items = Vec::from_iter(names.iter().flat_map(|name| places(text, name)));
    items.sort_by_key(|it| (it.start, Reverse(it.end)));
    // One name can be a word of another.
    items.dedup_by(|later, earlier| later.start < earlier.end);
    let mut lists = items.chunk_by(|a, b| {
        let gap = &text[a.end..b.start];
        gap.len() <= GAP_BYTES_MAX && matches!(word_in(gap), "" | "or" | "and")
    });
    let [.., before, last] = lists.find(|list| list.len() >= names.len())? else { return None };
    let gap = &text[before.end..last.start];
    Some(match word_in(gap) {
        "" => (last.end, gap.to_owned()),
        word => (before.end, gap.replace(',', "").replace(&format!(" {word} "), COMMA)),
    })
}

fn word_in(gap: &str) -> &str {
    gap.trim_matches(|it: char| !it.is_alphanumeric())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(prompt: &str, taught: &[&str]) -> ClassList {
        let taught = Vec::from_iter(taught.iter().copied().map(String::from));
        ClassList::of(prompt, &["gold".into(), "old gold".into()], &taught)
    }

    #[test]
    fn a_list_gets_new_classes_in_its_own_style() {
        for (old, expected) in [
            (
                "Answer with one of: gold, old gold, tin.",
                "Answer with one of: gold, old gold, tin, rum.",
            ),
            ("Is it gold or old gold? Be brief.", "Is it gold, rum or old gold? Be brief."),
            ("Say `gold`, or `old gold`.", "Say `gold`, `rum`, or `old gold`."),
            (
                "Kinds:\n- gold\n- old gold\nName one.",
                "Kinds:\n- gold\n- old gold\n- rum\nName one.",
            ),
        ] {
            let expected = ClassList::Extended { new: vec!["rum".into()], prompt: expected.into() };
            assert_eq!(after(old, &["gold", "rum"]), expected);
            assert_eq!(after(old, &["gold, rum", "(none)"]), expected);
            assert_eq!(after(old, &["gold"]), ClassList::Fits);
        }
    }

    #[test]
    fn descriptions_cannot_be_extended_and_other_prompts_need_not() {
        let described = "Say gold if it shines, and old gold if it is dull.";
        assert_eq!(after(described, &["rum"]), ClassList::Lacks(vec!["rum".into()]));
        for prompt in ["Name the cargo, such as gold.", "Answer with one of: no, yes."] {
            assert_eq!(after(prompt, &["rum"]), ClassList::Fits, "{prompt}");
        }
    }
}
