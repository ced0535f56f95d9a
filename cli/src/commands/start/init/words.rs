//! Usual words in the names of columns, as lists with spaces between them.

pub(super) use fleetune_data::column_names::column_key as key;

/// Classes and sets of them.
pub(super) const LABELS: &str = "label labels category categories class classes intent intents \
    sentiment target topic topics emotion emotions tags genres y";
/// Other answers.
pub(super) const ANSWERS: &str = "answer answers answerkey output response completion solution \
    target tgt reply assistant summary highlights tldr translation sql json correction corrected \
    caption captions transcription";
/// Words that make a name of [`ANSWERS`] that of an input, as in `sql_prompt`.
pub(super) const INPUTS: &str = "input source src prompt context";
/// Facts about the file of an image.
pub(super) const FILE_FACTS: &str = "file filename path width height size format";
/// Verdicts on an answer.
pub(super) const RATINGS: &str = "label score rating reward rewards quality correct correctness";
/// Content of a row, even beside a word of [`METADATA`], as in `user_message`.
pub(super) const CONTENTS: &str =
    "text sentence message input question prompt query review comment";
/// Prompts that need not be questions.
pub(super) const INSTRUCTIONS: &str = "instruction prompt";
/// Texts that a question is about.
pub(super) const PASSAGES: &str = "input context passage paragraph article document story text \
    body content dialogue dialog schema table title premise sentence";
/// Other texts that a model reads, unless the row has a question.
pub(super) const SUBJECTS: &str = "hypothesis subject description headline tweet source src user";
/// Facts about a row.
pub(super) const METADATA: &str = "id ids qid idx index uid uuid guid unnamed url date time timestamp \
    timezone created updated split fold lang language locale license author annotator username \
    location coord coordinates latitude longitude confidence count meta metadata";
/// Metadata, unless the column has sentences.
pub(super) const ORIGINS: &str = "source user system";
/// Texts that are written with knowledge of the answer.
pub(super) const EXPLANATIONS: &str = "explanation rationale reasoning justification";
/// Lists of the options of a question.
pub(super) const OPTION_LISTS: &str = "choices options endings candidates";
/// Beginnings of the name of one option, which a letter or a digit ends.
const OPTION_STEMS: &str = "option choice ending answer opt op sol";
pub(super) const LANGUAGES: &str = "ar bn cs da de el en es fa fi fr he hi hu it ja ko nl pl pt ro \
    ru sv sw th tr uk vi zh deu eng fra spa rus zho arabic chinese dutch english french german \
    hindi italian japanese korean polish portuguese russian spanish turkish";

/// Returns the position of a word in a list, in any letter case.
pub(super) fn position(list: &str, word: &str) -> Option<usize> {
    list.split_whitespace().position(|it| it.eq_ignore_ascii_case(word))
}

/// Returns the position of the first word of a list that a name such as `TicketID` has.
pub(super) fn first_in(list: &str, name: &str) -> Option<usize> {
    let mut spaced = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && spaced.ends_with(char::is_lowercase) {
            spaced.push(' ');
        }
        spaced.push(letter);
    }
    spaced.split(|c: char| !c.is_alphabetic()).filter_map(|word| position(list, word)).min()
}

/// Returns the letter or digit of the name of one option, such as `B`, `option_b` or `ending1`.
pub(super) fn option_mark(name: &str) -> Option<char> {
    let mut stem = key(name);
    let mark = stem.pop()?;
    let is_letter = ('a'..='j').contains(&mark);
    let is_option = match stem.trim_end_matches('_') {
        "" => is_letter,
        stem => (is_letter || mark.is_ascii_digit()) && position(OPTION_STEMS, stem).is_some(),
    };
    is_option.then_some(mark)
}

/// Returns whether a template names a column.
pub(super) fn is_in_template(name: &str, template: &str) -> bool {
    let mut tags = template.split('{').skip(1).filter_map(|it| Some(it.split_once('}')?.0));
    let name = key(name);
    !name.is_empty()
        && tags.any(|tag| {
            let mut words = tag.split(|c: char| !c.is_alphanumeric() && c != '_');
            words.any(|it| key(it) == name) || tag.split(['"', '\'']).any(|it| key(it) == name)
        })
}

pub(super) fn is_han(letter: char) -> bool {
    matches!(letter, '\u{3400}'..='\u{9fff}')
}

/// Returns whether a letter is Han, kana, Thai, Lao, Burmese or Khmer, which have no spaces.
pub(super) fn is_unspaced(letter: char) -> bool {
    is_han(letter)
        || matches!(letter, '\u{3040}'..='\u{30ff}' | '\u{e00}'..='\u{eff}')
        || matches!(letter, '\u{1000}'..='\u{109f}' | '\u{1780}'..='\u{17ff}')
}

/// Counts the words of a text. Two letters of a script without spaces count as one.
pub(super) fn count(text: &str) -> usize {
    text.split_whitespace().count().max(text.chars().filter(|it| is_unspaced(*it)).count() / 2)
}
