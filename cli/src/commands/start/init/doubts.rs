//! Questions that a choice of columns leaves open.
//!
//! Lists of words only rank the guesses. A choice is certain if the layout is a standard one or no
//! other candidate exists, and if it leaves out no text and no rating.

use fleetune_shared::recipe::FinetuningTask::{Cpo, Dpo, Orpo, Reward, Simpo};
use fleetune_shared::recipe::{DataFormat, RecipeKeys};
use serde_json::{Value, json};

use super::answer::Kind;
use super::choice::{Basis, Choice, Role};
use super::columns::ColumnArgs;
use super::question::{Candidate, Flag, NOTHING_ELSE, Question};
use super::table::{Column, SENTENCE_WORDS_MIN, Table, contains, is_code, names, nested, text_of};
use super::turns::{self, has_messages};
use super::{guess, images, raw_data, words};
use crate::Failure;
use crate::output::shortened;

/// Number of cells that a candidate shows, and the characters of each.
const SAMPLES: usize = 3;
const SAMPLE_CHARS: usize = 60;
/// Fewest words of an average cell that is content under any name.
const CONTENT_WORDS_MIN: usize = 10;
/// Most values of a rating in words, such as `poor` to `excellent`.
const GRADES_MAX: usize = 5;
/// Most steps from a nested answer to a part that can be learned alone.
const PART_DEPTH_MAX: usize = 3;

/// A table, with the flags and keys that the user has given.
pub(super) struct Doubts<'a> {
    pub(super) table: &'a Table,
    pub(super) args: &'a ColumnArgs,
    pub(super) given: &'a RecipeKeys,
}

impl Doubts<'_> {
    /// Returns the open questions, in the order in which they are asked.
    pub(super) fn about(&self, choice: &Choice<'_>) -> Vec<Question> {
        if choice.basis == Basis::AsWritten {
            return Vec::from_iter(self.side_of_pair(choice).or_else(|| self.unread(choice)));
        }
        if let [text] = self.with_role(choice, Role::Text)[..] {
            return Vec::from_iter(self.plain_text(choice, text));
        }
        [self.answer(choice), self.part(choice), self.prompt(choice)]
            .into_iter()
            .flatten()
            .collect()
    }

    /// Returns the question whose answer can overcome a refusal to choose.
    pub(super) fn about_refusal(&self, failure: &Failure) -> Option<Question> {
        let Failure::Error(report) = failure else { return None };
        let (none, doubt) = (Choice::default(), report.message.clone());
        if report.code != "input" || self.contents().len() < 2 {
            None
        } else if self.is_answer_chosen() {
            (!self.is_prompt_chosen()).then(|| self.which_prompt(&none, doubt))
        } else {
            Some(self.which_answer(&none, doubt))
        }
    }

    fn is_answer_chosen(&self) -> bool {
        self.args.answers().next().is_some() || self.given.completion_template.is_some()
    }

    fn is_prompt_chosen(&self) -> bool {
        self.args.names_prompt() || self.given.prompt_template.is_some()
    }

    fn needs_pairs(&self) -> bool {
        matches!(self.given.task, Some(Dpo | Orpo | Cpo | Simpo | Reward))
    }

    fn with_role(&self, choice: &Choice<'_>, role: Role) -> Vec<&Column> {
        self.table.those(|it| choice.role_of(&it.name) == role)
    }

    /// Returns the columns that a task can be about.
    fn contents(&self) -> Vec<&Column> {
        self.table.those(|it| {
            let is_constant = it.counts.len() == 1 && it.cells > 1 && !it.has_sentences();
            let is_fact = it.is_metadata()
                || is_constant && !it.is_named(words::LABELS)
                || match self.table.has_images() {
                    true => it.is_named(words::FILE_FACTS),
                    // Images that the model cannot see have their own warning.
                    false => images::has_files(it),
                };
            it.cells > 0 && (!is_fact || it.has_phrases() && it.mean_words() >= CONTENT_WORDS_MIN)
        })
    }

    /// Returns [`Self::contents`], and any column with more text than the prompt, whatever its name.
    fn contents_beside(&self, choice: &Choice<'_>) -> Vec<&Column> {
        let asked = self.table.those(|it| choice.role_of(&it.name).is_asked());
        let prompt_words: usize = asked.iter().map(|it| it.mean_words()).sum();
        let contents = self.contents();
        self.table.those(|it| {
            let words = it.mean_words_of_phrases();
            let is_longer = prompt_words > 0 && words > prompt_words && words >= SENTENCE_WORDS_MIN;
            it.is_among(&contents) || is_longer
        })
    }

    /// Returns whether the question and the answer have standard names.
    fn is_standard(&self, choice: &Choice<'_>) -> bool {
        let is_squad = self.table.column("question").is_some()
            && choice.answer.as_ref().is_some_and(|it| matches!(it.kind, Kind::Accepted(_)));
        choice.basis == Basis::AsWritten
            || is_squad
            || guess::question_and_answer_of(self.table)
                .is_some_and(|(_, it)| choice.role_of(&it.name) == Role::Answer)
    }

    /// Returns the columns that are left out, although they have text that the others lack.
    fn missed(&self, choice: &Choice<'_>) -> Vec<&Column> {
        let used = self.table.those(|it| choice.role_of(&it.name) != Role::LeftOut);
        let is_standard = self.is_standard(choice);
        let mut missed = self.contents_beside(choice);
        missed.retain(|it| {
            // A short part of a text can be the subject of a label, such as a word or an aspect.
            let is_copy = (is_standard || it.has_sentences())
                && used.iter().any(|whole| contains(whole, it))
                || used.len() > 1 && used.iter().all(|part| contains(it, part));
            let is_tag = is_standard && it.has_classes();
            !(it.is_among(&used) || is_copy || is_tag || has_numbers(it))
        });
        missed
    }

    /// Returns the doubt about left-out columns that can mark an answer as bad, or as the better one.
    fn ratings(&self, choice: &Choice<'_>) -> Option<String> {
        let is_class = choice.answer.as_ref().is_some_and(|it| it.kind == Kind::Class);
        let contents = self.contents();
        // Under any name, two numbers can stand for the sides of a pair.
        let may_rank = |it: &Column| self.needs_pairs() && it.counts.len() == 2 && has_numbers(it);
        let mut ratings = self.table.those(|it| it.is_among(&contents) || may_rank(it));
        ratings.retain(|it| {
            let has_grades =
                it.has_classes() && it.counts.len() <= GRADES_MAX && !it.is_named(words::LABELS);
            choice.role_of(&it.name) == Role::LeftOut
                && (has_numbers(it) || it.is_named("label") || has_grades && !is_class)
        });
        // These formats say themselves which answers are good.
        let is_rated = matches!(choice.format, Some(DataFormat::Preference | DataFormat::Kto));
        (self.is_standard(choice) && !is_rated && !ratings.is_empty()).then(|| {
            format!(
                "training ignores {} (remove or correct any rows whose answer is marked as bad there)",
                the_columns(&ratings)
            )
        })
    }

    fn plain_text(&self, choice: &Choice<'_>, text: &Column) -> Option<Question> {
        let mut others = self.contents();
        others.retain(|it| it.name != text.name);
        let doubt = match others.len() {
            0 if has_messages(text) => format!("the column `{}` has messages", text.name),
            0 => {
                let mut question = self.which_answer(choice, raw_data::text_doubt(text)?);
                // As the answer, the only column would have no prompt.
                question.candidates.retain(|it| it.is_guess);
                return Some(question);
            }
            _ => format!("the rows are learned as plain text, without {}", the_columns(&others)),
        };
        Some(self.which_answer(choice, doubt))
    }

    fn answer(&self, choice: &Choice<'_>) -> Option<Question> {
        let answers = self.with_role(choice, Role::Answer);
        let mut others = self.contents();
        others.retain(|it| !it.is_among(&answers) && choice.role_of(&it.name) != Role::Options);
        let is_standard = self.is_standard(choice);
        let is_rival = |it: &&Column| it.is_named(words::ANSWERS) && !it.is_named(words::INPUTS);
        let is_certain = if is_standard || answers.iter().all(|it| it.is_named("label labels")) {
            // Beside a question and two answers, a label can say which of them is better.
            let may_rank =
                !is_standard && others.iter().filter(|it| it.has_sentences()).count() > 2;
            !may_rank && !others.iter().any(is_rival)
        } else {
            choice.basis == Basis::Evidence && others.len() + self.table.image_columns.len() < 2
        };
        let ratings = self.ratings(choice);
        let is_open = !is_certain || ratings.is_some() || answers.iter().any(|it| has_messages(it));
        let ratings = ratings.map(|it| format!(", and {it}")).unwrap_or_default();
        let order =
            turns::row_doubt(self.table).map(|it| format!(", and {it}")).unwrap_or_default();
        let doubt = format!("the answer {} is a guess{ratings}{order}", names(&answers));
        (is_open && !self.is_answer_chosen()).then(|| self.which_answer(choice, doubt))
    }

    fn which_answer(&self, choice: &Choice<'_>, doubt: String) -> Question {
        let answers = self.with_role(choice, Role::Answer);
        let flag = |it: &&Column| Flag::Answer(it.name.clone());
        let mut candidates = Vec::new();
        if let [first, ..] = answers[..] {
            let name = Vec::from_iter(answers.iter().map(|it| it.name.as_str())).join(", ");
            let flags = answers.iter().map(flag).collect();
            candidates.push(Candidate { name, ..candidate(first, flags, true) });
        }
        let contents = self.contents();
        let others = contents.iter().filter(|it| !it.is_among(&answers));
        candidates.extend(others.map(|it| candidate(it, vec![flag(it)], false)));
        if !self.is_prompt_chosen() {
            candidates.extend(self.table.columns.iter().flat_map(turns::readings));
        }
        let texts = self.table.those(|it| it.is_among(&contents) && it.has_phrases());
        let chats = self.table.those(has_messages);
        if texts.len() + self.table.image_columns.len() > 2 || chats.len() > 1 {
            candidates.push(pairs());
        }
        if !self.is_prompt_chosen() {
            let plain = self.with_role(choice, Role::Text).pop();
            let text = plain.or_else(|| texts.iter().copied().max_by_key(|it| it.mean_words()));
            if let Some(Column { name, .. }) = text.filter(|_| !self.table.has_images()) {
                candidates.push(Candidate {
                    name: "(plain text)".into(),
                    sample: format!("all of `{name}`"),
                    flags: vec![Flag::Set(format!("dataset_text_field={name}"))],
                    is_guess: plain.is_some(),
                });
            }
        }
        Question {
            text: "What should the model learn to write?",
            doubt,
            candidates,
            takes_several: false,
        }
    }

    /// Asks whether a list or an object is learned whole. It can also hold alternatives or records.
    fn part(&self, choice: &Choice<'_>) -> Option<Question> {
        let answer = choice.answer.as_ref().filter(|it| it.kind == Kind::Json)?;
        let column = answer.columns[0];
        let cells = Vec::from_iter(column.filled().filter_map(nested));
        let is_written_out = !column.is_nested && cells.iter().all(Value::is_object);
        if self.given.completion_template.is_some()
            || column.is_named("json")
            || is_written_out && (self.is_standard(choice) || self.table.has_images())
        {
            return None;
        }
        let flags = |template: String| {
            let named =
                self.args.answers().next().is_none().then(|| Flag::Answer(column.name.clone()));
            Vec::from_iter(
                named.into_iter().chain([Flag::Set(format!("completion_template={template}"))]),
            )
        };
        let mut candidates = vec![candidate(column, flags(answer.template()), true)];
        for (path, sample) in parts(&Vec::from_iter(&cells), PART_DEPTH_MAX) {
            let mut flags = flags(format!("{{{{ {}{path} }}}}", column.nested_variable()));
            if !self.given.has_scorers() {
                flags.push(Flag::Score("rougeL".into()));
            }
            let name = format!("{}{path}", column.name);
            candidates.push(Candidate { name, sample, flags, is_guess: false });
        }
        let doubt = format!("each cell of `{}` is learned whole, as JSON", column.name);
        Some(Question {
            text: "Which part is the answer?",
            doubt,
            candidates,
            takes_several: false,
        })
    }

    fn prompt(&self, choice: &Choice<'_>) -> Option<Question> {
        let mut asked = self.with_role(choice, Role::Prompt);
        asked.retain(|it| !choice.reserved.contains(&it.name));
        let missed = self.missed(choice);
        // The columns that give a class away are known, but a second text can be another answer.
        let is_class = choice.answer.as_ref().is_some_and(|it| it.kind == Kind::Class);
        let is_single = asked.len() + usize::from(self.table.has_images()) < 2;
        let doubt = if self.is_prompt_chosen() {
            return None;
        } else if asked.len() > 1
            && !self.with_role(choice, Role::Options).is_empty()
            && !self.is_standard(choice)
        {
            let without =
                (!missed.is_empty()).then(|| format!(", without {},", the_columns(&missed)));
            format!(
                "the prompt {}{} is a guess (leave out any column that explains the right option)",
                names(&asked),
                without.unwrap_or_default()
            )
        } else if !missed.is_empty() {
            format!("the model does not see {}", the_columns(&missed))
        } else if is_single || is_class || self.is_standard(choice) {
            return None;
        } else {
            format!("the prompt {} is a guess", names(&asked))
        };
        Some(self.which_prompt(choice, doubt))
    }

    /// Returns flags with the task that the rows show, since they have another meaning for SFT.
    fn with_task(&self, choice: &Choice<'_>, flags: Vec<Flag>) -> Vec<Flag> {
        let task = choice.keys.iter().find(|(key, ..)| *key == "task" && self.given.task.is_none());
        let task = task.and_then(|(_, name, _)| name.as_str());
        task.map(|name| Flag::Set(format!("task={name}"))).into_iter().chain(flags).collect()
    }

    fn which_prompt(&self, choice: &Choice<'_>, doubt: String) -> Question {
        let flags = |name: &String| self.with_task(choice, vec![Flag::Prompt(name.clone())]);
        let mut candidates = Vec::from_iter(self.table.image_columns.iter().map(|name| {
            let sample = "images, which it always sees".into();
            Candidate { name: name.clone(), sample, flags: flags(name), is_guess: true }
        }));
        let contents = self.contents_beside(choice);
        for column in &self.table.columns {
            let role = choice.role_of(&column.name);
            let is_taken = choice.reserved.contains(&column.name)
                || self.args.answers().any(|it| words::key(it) == column.key());
            if !is_taken && (role.is_asked() || role == Role::LeftOut && column.is_among(&contents))
            {
                candidates.push(candidate(column, flags(&column.name), role.is_asked()));
            }
        }
        Question { text: "What should the model read?", doubt, candidates, takes_several: true }
    }

    /// Asks for a column of preference pairs that has another name.
    fn side_of_pair(&self, choice: &Choice<'_>) -> Option<Question> {
        if !self.needs_pairs()
            || choice.format == Some(DataFormat::Preference)
            || self.given.init_adapter.is_some()
        {
            return None;
        }
        let renamed = self.given.dataset_columns.clone().unwrap_or_default();
        let sides = [("chosen", "Which answer is better?"), ("rejected", "Which answer is worse?")];
        let (side, text) = sides
            .into_iter()
            .find(|(side, _)| !renamed.contains_key(*side) && self.table.column(side).is_none())?;
        let mut free = self.contents();
        free.retain(|it| !renamed.values().any(|name| *name == it.name));
        let flag = |it: &Column| Flag::Set(format!("dataset_columns.{side}={}", it.name));
        let candidates = free.into_iter().map(|it| candidate(it, vec![flag(it)], false)).collect();
        let doubt = format!(
            "the pairs have no column `{side}` (name the column that always has this answer; if that \
             column differs by row, write `chosen` and `rejected` into the rows)"
        );
        Some(Question { text, doubt, candidates, takes_several: false })
    }

    /// Asks about columns that a standard format does not read, unless keys describe the rows.
    fn unread(&self, choice: &Choice<'_>) -> Option<Question> {
        let given = self.given;
        let mut renamed = given.dataset_columns.iter().flat_map(|all| all.keys());
        let missed = if self.is_prompt_chosen() { Vec::new() } else { self.missed(choice) };
        let mut doubts = Vec::from_iter(self.ratings(choice));
        if !missed.is_empty() {
            doubts.push(format!("the model does not see {}", the_columns(&missed)));
        }
        if doubts.is_empty()
            || given.prompt_template.is_some()
            || self.is_answer_chosen()
            || given.dataset_format.is_some()
            || given.dataset_text_field.is_some()
            || given.init_adapter.is_some()
            || renamed.any(|it| !["chosen", "rejected", "image"].contains(&it.as_str()))
        {
            return None;
        }
        let is_used = |it: &Column| choice.role_of(&it.name) != Role::LeftOut;
        let has_turns = self.table.columns.iter().any(|it| is_used(it) && has_messages(it));
        let format =
            choice.format.filter(|_| !self.needs_pairs()).unwrap_or(DataFormat::Preference);
        let pair = format!("dataset_format={}", json!(format).as_str()?);
        let sample = "the rows as they are".into();
        let kept = Candidate {
            name: NOTHING_ELSE.into(),
            sample,
            flags: self.with_task(choice, vec![Flag::Set(pair)]),
            is_guess: true,
        };
        let mut question = self.which_prompt(choice, doubts.join(", and "));
        if missed.is_empty() {
            return Some(Question { candidates: vec![kept], takes_several: false, ..question });
        }
        if let [column] = missed[..]
            && format == DataFormat::Preference
            && !has_turns
            && question.guess().is_empty()
            && let Some(mut chat) = turns::readings(column).pop().filter(|_| has_messages(column))
        {
            chat.flags = self.with_task(choice, chat.flags);
            return Some(Question {
                candidates: vec![kept, chat],
                takes_several: false,
                ..question
            });
        }
        // A template would take the place of the messages.
        if has_turns || !matches!(format, DataFormat::Preference | DataFormat::Kto) {
            question.doubt += ", unless you copy that text into the prompts";
            (question.candidates, question.takes_several) = (vec![kept], false);
            if format != DataFormat::Preference && missed.iter().any(|it| has_messages(it)) {
                question.candidates.push(pairs());
            }
        } else if question.guess().is_empty() {
            question.candidates.push(kept);
        }
        Some(question)
    }
}

/// Returns the question among the folders that have the images of the rows; the first is best.
pub(super) fn image_folder(folders: &[String]) -> Option<Question> {
    // A folder outside that of the rows can belong to another data set with the same file names.
    let best = folders.first().filter(|it| folders.len() > 1 || it.starts_with(".."))?;
    let candidates = Vec::from_iter(folders.iter().map(|name| Candidate {
        name: name.clone(),
        sample: String::new(),
        flags: vec![Flag::Set(format!("image_folder={name}"))],
        is_guess: name == best,
    }));
    let doubt = format!("the image folder `{best}` is a guess");
    Some(Question { text: "Which folder has the images?", doubt, candidates, takes_several: false })
}

fn pairs() -> Candidate {
    Candidate {
        name: "(pairs)".into(),
        sample: "a better and a worse answer".into(),
        flags: vec![Flag::Set("task=dpo".into())],
        is_guess: false,
    }
}

fn candidate(column: &Column, flags: Vec<Flag>, is_guess: bool) -> Candidate {
    Candidate { name: column.name.clone(), sample: sample(column.filled()), flags, is_guess }
}

fn sample<'a>(cells: impl Iterator<Item = &'a Value>) -> String {
    Vec::from_iter(cells.take(SAMPLES).map(|it| shortened(&text_of(it), SAMPLE_CHARS))).join(" | ")
}

fn the_columns(columns: &[&Column]) -> String {
    format!("the column{} {}", if columns.len() == 1 { "" } else { "s" }, names(columns))
}

fn has_numbers(column: &Column) -> bool {
    column.mostly(|cell| is_code(&text_of(cell)))
}

/// Returns the paths at which all cells have text, such as `[0]["answer"]`, each with a sample.
fn parts(cells: &[&Value], depth: usize) -> Vec<(String, String)> {
    let steps: Vec<Option<&String>> = match cells.first().copied() {
        Some(Value::String(_)) => return vec![(String::new(), sample(cells.iter().copied()))],
        Some(Value::Array(_)) if depth > 0 => vec![None],
        Some(Value::Object(members)) if depth > 0 => members.keys().map(Some).collect(),
        _ => Vec::new(),
    };
    let mut found = Vec::new();
    for key in steps {
        let inner = cells.iter().map(|cell| key.map_or_else(|| cell.get(0), |key| cell.get(key)));
        let inner = inner.collect::<Option<Vec<&Value>>>().unwrap_or_default();
        let step = key.map_or_else(|| json!(0), |key| json!(key));
        let below = parts(&inner, depth - 1).into_iter();
        found.extend(below.map(|(path, sample)| (format!("[{step}]{path}"), sample)));
    }
    found
}
