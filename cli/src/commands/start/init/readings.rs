//! Questions about data that can be read in several ways, with the flags of each way.

use fleetune_shared::recipe::FinetuningTask::{Cpo, Dpo, Orpo, Reward, Simpo};
use fleetune_shared::recipe::{DataFormat, RecipeKeys};
use serde_json::{Value, json};

use super::answer::{Answer, Kind};
use super::choice::{Choice, Role};
use super::column_args::ColumnArgs;
use super::question::{Candidate, Flag, Question, WHICH_ANSWER, WHICH_PROMPT, sample};
use super::roles::Task;
use super::table::{Column, Table, contains, names, nested};
use super::turns::{self, has_messages};
use super::{known, online, words};

/// Most steps from a nested answer to a part that can be learned alone.
const PART_DEPTH_MAX: usize = 3;

/// A table, with the flags and keys that the user has given.
#[derive(Clone, Copy)]
pub(super) struct Readings<'a, 'b> {
    pub(super) table: &'a Table,
    pub(super) args: &'b ColumnArgs,
    pub(super) given: &'b RecipeKeys,
}

impl<'a> Readings<'a, '_> {
    pub(super) fn is_prompt_chosen(self) -> bool {
        self.args.names_prompt() || self.given.prompt_template.is_some()
    }

    /// Asks which column that is not `asked` has the answer.
    pub(super) fn of_answer(self, asked: &[&Column], doubt: String) -> Question {
        let table = self.table;
        let mut possible = known::possible_answers(table, asked);
        if known::contents(table).is_empty() && !table.has_images() {
            // The names of all texts suggest metadata, as `source_language` does.
            let others = table.those(|it| {
                it.has_phrases() && !it.is_split() && !it.is_among(asked) && !it.is_among(&possible)
            });
            possible.extend(others);
        }
        possible.retain(|it| !turns::lacks_replies(it));
        let binary = Some(known::binary_labels(table)).filter(|all| !all.is_empty());
        let single = possible.iter().copied().map(|it| known::read(table, it));
        let answers = binary.map(Answer::of_binary).into_iter().chain(single);
        let mut candidates = Vec::from_iter(answers.filter_map(|it| self.with_answer(it)));
        if !self.is_prompt_chosen() {
            // Messages come first, because they are a whole example.
            let chats = possible.iter().copied().flat_map(turns::readings);
            candidates = chats.chain(candidates).collect();
        }
        let sides = self.possible_sides();
        if sides.len() + table.image_columns.len() > 2
            || sides.iter().filter(|it| has_messages(it)).count() > 1
        {
            candidates.push(self.pairs());
        }
        let is_plain = |it: &Column| table.first.get(&it.name).is_some_and(Value::is_string);
        let texts = possible.iter().copied().filter(|it| it.has_phrases() && is_plain(it));
        let text = texts.max_by_key(|it| it.mean_words());
        if !self.is_prompt_chosen() && !table.has_images() {
            candidates.extend(text.map(plain_text));
        }
        Question::one_of(WHICH_ANSWER, doubt, candidates)
    }

    /// Returns the candidate for an answer; `None` if no column is left for its prompt.
    fn with_answer(self, answer: Answer<'a>) -> Option<Candidate> {
        let all = Vec::from_iter(answer.columns.iter().map(|it| it.name.clone()));
        let (name, sample) = (all.join(", "), sample(answer.columns[0].filled()));
        let candidate = Candidate::new(&name, sample, all.into_iter().map(Flag::Answer).collect());
        if self.is_prompt_chosen() {
            return Some(candidate);
        }
        let next = Task::new(self.table, answer, Vec::new(), None).open_prompt().ok()?;
        let is_unlisted = next.as_ref().is_some_and(|it| it.readings().is_empty());
        Some(Candidate { is_unlisted, ..candidate.followed_by(next.as_ref()) })
    }

    /// Asks whether a list or an object is learned whole, if it can also hold alternatives or records.
    pub(super) fn of_part(self, answer: &Answer<'a>) -> Option<Question> {
        let column = answer.columns[0];
        let cells = Vec::from_iter(column.filled().filter_map(nested));
        let may_have_more = cells.iter().all(Value::is_array) && !column.is_named("json")
            || column.is_nested && column.is_called("answer answers");
        if answer.kind != Kind::Json || !may_have_more {
            return None;
        }
        let whole = self.with_answer(Answer::of(column, false))?;
        let mut candidates = Vec::new();
        for (path, sample) in parts(&Vec::from_iter(&cells), PART_DEPTH_MAX) {
            let template = format!("{{{{ {}{path} }}}}", column.nested_variable());
            let mut flags = whole.flags.clone();
            flags.push(Flag::Set(format!("completion_template={template}")));
            flags.extend((!self.given.has_scorers()).then(|| Flag::Score("rougeL".into())));
            let part = Candidate::new(&format!("{}{path}", column.name), sample, flags);
            candidates.push(Candidate {
                sequels: whole.sequels.clone(),
                is_unlisted: whole.is_unlisted,
                ..part
            });
        }
        candidates.insert(0, whole);
        let doubt = format!("cannot tell whether all of a cell of `{}` is the answer", column.name);
        (candidates.len() > 1)
            .then(|| Question::one_of("Which part is the answer?", doubt, candidates))
    }

    /// Returns the question that rows leave open which training reads as they are written.
    pub(super) fn of_format(self, choice: &Choice<'_>) -> Option<Question> {
        let needs_pairs = matches!(self.given.task, Some(Dpo | Orpo | Cpo | Simpo | Reward));
        let is_named = ["chosen", "rejected"].iter().all(|side| self.side(side).is_some());
        if self.given.init_adapter.is_some() {
            None
        } else if needs_pairs && choice.format != Some(DataFormat::Preference) {
            (!is_named).then(|| self.of_sides()).filter(|it| !it.candidates.is_empty())
        } else {
            self.of_unread(choice, choice.format.filter(|it| *it != DataFormat::Tokenized)?)
        }
    }

    /// Returns the column that has one side of the pairs.
    fn side(self, side: &str) -> Option<&'a Column> {
        let renamed = self.given.dataset_columns.as_ref().and_then(|all| all.get(side));
        self.table.column(renamed.map_or(side, String::as_str))
    }

    fn possible_sides(self) -> Vec<&'a Column> {
        let mut sides = known::contents(self.table);
        sides.retain(|it| (it.has_phrases() || has_messages(it)) && !known::is_reserved(it));
        sides
    }

    fn pairs(self) -> Candidate {
        let flags = vec![Flag::Set("task=dpo".into())];
        Candidate::new("(pairs)", "a better and a worse answer", flags)
            .followed_by(Some(&self.of_sides()))
    }

    /// Asks for the columns of preference pairs that have other names. The other texts are their prompt.
    fn of_sides(self) -> Question {
        let texts = self.possible_sides();
        let fits = |side: &str, it: &Column| match self.side(side) {
            Some(named) => named.name == it.name,
            None => !it.is_called("question prompt instruction"),
        };
        let mut candidates = Vec::new();
        // A prompt usually precedes its answers.
        for (at, first) in texts.iter().copied().enumerate().rev() {
            let orders = texts[at + 1..].iter().flat_map(|it| [(first, *it), (*it, first)]);
            for (better, worse) in
                orders.filter(|it| fits("chosen", it.0) && fits("rejected", it.1))
            {
                let mut flags =
                    Vec::from_iter([("chosen", better), ("rejected", worse)].map(|(side, it)| {
                        Flag::Set(format!("dataset_columns.{side}={}", it.name))
                    }));
                let is_asked = |it: &&&Column| {
                    !self.is_prompt_chosen() && !it.is_among(&[better, worse]) && !has_messages(it)
                };
                flags.extend(texts.iter().filter(is_asked).map(|it| Flag::Prompt(it.name.clone())));
                let name = format!("{} over {}", better.name, worse.name);
                candidates.push(Candidate::new(&name, sample(better.filled()), flags));
            }
        }
        let doubt = "the pairs need the columns `chosen` and `rejected`; if the better answer is not \
            always in the same column, write these into the rows";
        Question::one_of("Which answer is better?", doubt.into(), candidates)
    }

    /// Asks about texts and ratings that a standard `format` does not read, unless keys describe the rows.
    fn of_unread(self, choice: &Choice<'_>, format: DataFormat) -> Option<Question> {
        let (table, given) = (self.table, self.given);
        // Rewards can read any column.
        if online::is_asked(given)
            || self.is_prompt_chosen()
            || self.args.answers().next().is_some()
            || given.completion_template.is_some()
            || given.dataset_format.is_some()
            || given.dataset_text_field.is_some()
            || given.dataset_columns.is_some()
        {
            return None;
        }
        let used = table.those(|it| choice.role_of(&it.name) != Role::LeftOut);
        let mut unread = known::contents(table);
        unread.retain(|it| !it.is_among(&used) && !it.is_named(words::EXPLANATIONS));
        // These formats say themselves which answers are good.
        let is_rated = matches!(format, DataFormat::Preference | DataFormat::Kto);
        let rating = unread.iter().copied().find(|it| !is_rated && known::is_rating(it));
        unread.retain(|it| {
            let is_text = it.is_called(words::PASSAGES) && it.has_sentences()
                || known::is_long_text(it)
                || has_messages(it);
            let is_copy = used.iter().any(|whole| contains(whole, it))
                || used.iter().all(|part| contains(it, part));
            // In preference data, an `output` column is the answer from which the pair was made.
            let is_answer = format == DataFormat::Preference && it.is_called(words::ANSWERS);
            is_text && !is_copy && !is_answer
        });
        let mut doubts = Vec::from_iter(rating.map(known::rating_doubt));
        if !unread.is_empty() {
            doubts.push(format!("the model would not see {}", names(&unread)));
        }
        if doubts.is_empty() {
            return None;
        }
        // The flags of columns have another meaning without the task that the rows show.
        let task = choice.keys.iter().find(|(key, ..)| *key == "task" && given.task.is_none());
        let task = task.and_then(|(_, name, _)| name.as_str());
        let task = Vec::from_iter(task.map(|name| Flag::Set(format!("task={name}"))));
        let has_turns = used.iter().chain(&unread).any(|it| has_messages(it));
        let is_asked = |it: &Column| {
            choice.role_of(&it.name).is_asked() && !choice.reserved.contains(&it.name)
        };
        let kept = match table.those(is_asked)[..] {
            // Training leaves a passage out only by a template.
            [question] if !has_turns && unread.iter().any(|it| it.is_called(words::PASSAGES)) => {
                format!("prompt_template={}", question.template(table, 1))
            }
            _ => format!("dataset_format={}", json!(format).as_str()?),
        };
        let mut candidates =
            vec![Candidate::new("(nothing else)", "the rows as they are", vec![Flag::Set(kept)])];
        if is_rated && !has_turns {
            let asked = table.those(|it| it.is_among(&unread) || is_asked(it));
            let flags = asked.iter().map(|it| Flag::Prompt(it.name.clone())).collect();
            candidates.push(Candidate::new("(all)", names(&asked), flags));
        } else if format == DataFormat::Preference && !used.iter().any(|it| has_messages(it)) {
            candidates.extend(unread.iter().copied().flat_map(turns::readings));
        } else if !is_rated && unread.iter().any(|it| has_messages(it)) {
            candidates.push(self.pairs());
        } else if !unread.is_empty() {
            doubts.push("copy into the prompts what it needs".into());
        }
        for candidate in &mut candidates {
            candidate.flags = [&task[..], &candidate.flags[..]].concat();
        }
        Some(Question::one_of(WHICH_PROMPT, doubts.join("; "), candidates))
    }
}

/// Asks whether a column that does not look like plain text is learned as such.
pub(super) fn of_plain_text(text: &Column, doubt: String) -> Question {
    Question::one_of(WHICH_ANSWER, doubt, vec![plain_text(text)])
}

fn plain_text(Column { name, .. }: &Column) -> Candidate {
    let flags = vec![Flag::Set(format!("dataset_text_field={name}"))];
    Candidate::new("(plain text)", format!("all of `{name}`"), flags)
}

/// Returns the question among the folders that have the images of the rows.
pub(super) fn of_image_folder(folders: &[String]) -> Option<Question> {
    // A folder outside that of the rows can belong to another data set with the same file names.
    let is_open = folders.len() > 1 || folders.first()?.starts_with("..");
    let candidate =
        |name: &String| Candidate::new(name, "", vec![Flag::Set(format!("image_folder={name}"))]);
    let doubt = format!("cannot tell whether the images are those in `{}`", folders.join("` or `"));
    let candidates = folders.iter().map(candidate).collect();
    is_open.then(|| Question::one_of("Which folder has the images?", doubt, candidates))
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
