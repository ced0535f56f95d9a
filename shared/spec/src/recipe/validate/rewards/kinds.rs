//! Kinds of rewards, and the options of each.

use std::time::Duration;

use serde_json::Value;

use super::super::range::{Rules, refuse};
use super::options::{Options, TEXTS, describe, nearest, one_of};
use super::text::{CHOICES, SYNONYMS, bleu, chrf, compared, rouge};
use crate::recipe::RecipeError;
use crate::recipe::reward::{Builtin, External, Extract, Numeric, PythonFunction, Target};
use crate::recipe::settings::encoder_score::{ClassifiedText, EncoderMeasure, EncoderScore};
use crate::recipe::settings::scorer::{Judge, ScorerKind};
use crate::recipe::settings::text_score::{RougeUnit, TextMeasure, TextScore};

const TOKENS_MAX: u64 = 1 << 24;
/// Bound of weights and of scores that a recipe chooses.
pub(super) const MAGNITUDE_MAX: f64 = 1e6;

type Read = Result<ScorerKind, RecipeError>;

/// Kind of reward.
pub(super) struct Kind {
    /// Keys that select it. The first is its default name in metrics.
    pub(super) names: &'static [&'static str],
    /// Option that a single value under the key stands for.
    main: &'static str,
    pub(super) read: fn(&mut Options<'_>) -> Read,
}

const fn kind(
    names: &'static [&'static str],
    main: &'static str,
    read: fn(&mut Options<'_>) -> Read,
) -> Kind {
    Kind { names, main, read }
}

/// The names that end in `_reward`, and their options, are those of `trl.rewards`.
static KINDS: [Kind; 29] = [
    kind(&["exact_match"], "column", exact_match),
    kind(&["numeric"], "column", |o| {
        builtin(Builtin::Numeric(numeric(o, "answer", Extract::LastNumber, &[])?))
    }),
    kind(&["regex"], "pattern", |o| {
        let pattern = o.pattern("pattern")?;
        builtin(Builtin::Regex(o.required("pattern", pattern, "a regular expression")?))
    }),
    kind(&["json"], "schema", json),
    kind(&["normalized_match"], "column", |o| compared(o, TextMeasure::NormalizedMatch)),
    kind(&["token_f1"], "column", |o| compared(o, TextMeasure::TokenF1)),
    kind(&["rouge1"], "column", |o| rouge(o, RougeUnit::Unigrams)),
    kind(&["rouge2"], "column", |o| rouge(o, RougeUnit::Bigrams)),
    kind(&["rougeL"], "column", |o| rouge(o, RougeUnit::Lcs)),
    kind(&["rougeLsum"], "column", |o| rouge(o, RougeUnit::SummaryLcs)),
    kind(&["chrf"], "column", chrf),
    kind(&["bleu"], "column", bleu),
    kind(&["json_fields"], "column", |o| compared(o, TextMeasure::JsonFields)),
    kind(&["label_f1"], "column", |o| compared(o, TextMeasure::LabelF1)),
    kind(&["length"], "max", |o| length(o, "max", "soft")),
    kind(&["repetition"], "ngram", |o| repetition(o, "ngram", "penalty")),
    kind(&["expression"], "source", |o| {
        let source = o.source("source")?;
        builtin(Builtin::Expression(o.required("source", source, "a Jinja expression")?))
    }),
    kind(&["model"], "model", model),
    kind(&["similarity"], "model", similarity),
    kind(&["python"], "source", python),
    kind(&["http"], "url", http),
    kind(&["command"], "args", command),
    kind(&["judge"], "model", judge),
    kind(&["think_format_reward"], "name", |_| builtin(Builtin::ThinkFormat)),
    kind(&["accuracy_reward"], "column", |o| {
        builtin(Builtin::Numeric(numeric(o, "solution", Extract::Boxed, &[])?))
    }),
    kind(&["reasoning_accuracy_reward"], "column", |o| {
        builtin(Builtin::Numeric(numeric(o, "solution", Extract::Boxed, &["</think>"])?))
    }),
    kind(&["cosine_scaled_reward", "get_cosine_scaled_reward"], "max_len", cosine_scaled),
    kind(
        &["soft_overlong_punishment_reward", "get_soft_overlong_punishment"],
        "max_completion_len",
        |o| length(o, "max_completion_len", "soft_punish_cache"),
    ),
    kind(&["repetition_penalty_reward", "get_repetition_penalty_reward"], "ngram_size", |o| {
        repetition(o, "ngram_size", "max_penalty")
    }),
];

/// Returns whether a key in an entry of `rewards` takes text. The schema does not describe entries.
pub(in crate::recipe) fn is_reward_text(key: &str) -> bool {
    let kind = KINDS.iter().find(|kind| kind.names.contains(&key));
    // A number after a reward without options is more likely meant as its weight than as its name.
    TEXTS.contains(&kind.map(|kind| kind.main).filter(|main| *main != "name").unwrap_or(key))
}

/// Returns the name of the kind that a word spells, whatever its letter case and separators.
pub(in crate::recipe) fn usual_kind(word: &str) -> Option<&'static str> {
    let letters = |text: &str| text.to_ascii_lowercase().replace(['_', '-'], "");
    let own = KINDS.iter().flat_map(|kind| kind.names).map(|name| (*name, *name));
    let found = own.chain(SYNONYMS).find(|(name, _)| letters(name) == letters(word));
    found.map(|(_, usual)| usual)
}

fn extract_of(text: &str) -> Extract {
    match text {
        "last_number" => Extract::LastNumber,
        "boxed" => Extract::Boxed,
        pattern => Extract::Regex(pattern.into()),
    }
}

/// Returns whether a value of `extract` is a word, and no regular expression.
pub(in crate::recipe) fn is_extract_word(text: &str) -> bool {
    !matches!(extract_of(text), Extract::Regex(_))
}

/// Splits an entry of `rewards` into its kind and its options.
pub(super) fn split<'a>(
    rules: Rules,
    place: &str,
    entry: &'a Value,
) -> Result<(&'static Kind, Options<'a>), RecipeError> {
    let mut keys: Vec<(&str, &Value)> = match entry {
        Value::String(word) => vec![(word.as_str(), &Value::Null)],
        Value::Object(keys) => keys.iter().map(|(key, value)| (key.as_str(), value)).collect(),
        other => return refuse(place, describe(other), "a reward, such as `json` or `regex: …`"),
    };
    let mut kinds = keys.iter().enumerate().filter_map(|(at, (key, _))| {
        Some((at, KINDS.iter().find(|kind| kind.names.contains(key))?))
    });
    let Some((at, kind)) = kinds.next() else { return unknown_kind(place, &keys) };
    if let Some((other, _)) = kinds.next() {
        let found = format!("both `{}` and `{}`", keys[at].0, keys[other].0);
        return refuse(place, found, "one reward; begin each with `-`");
    }
    let (key, value) = keys.remove(at);
    match value {
        // Submitting replaces the text directly under these keys, so they have no other form.
        Value::Object(inner) if !matches!(key, "model" | "python" | "similarity") => {
            keys.extend(inner.iter().map(|(key, value)| (key.as_str(), value)));
        }
        Value::Null => {}
        single => keys.push((kind.main, single)),
    }
    Ok((kind, Options::new(rules, format!("{place}.{key}"), keys)))
}

fn unknown_kind<T>(place: &str, keys: &[(&str, &Value)]) -> Result<T, RecipeError> {
    let known: Vec<&str> = KINDS.iter().map(|kind| kind.names[0]).collect();
    let mut words =
        keys.iter().map(|(key, _)| *key).filter(|key| !matches!(*key, "name" | "weight"));
    for (word, choices) in CHOICES {
        if words.clone().any(|it| it.eq_ignore_ascii_case(word)) {
            return refuse(place, format!("`{word}`"), choices);
        }
    }
    let similar = words.clone().find(|word| nearest(word, known.iter().copied()).is_some());
    let Some(word) = similar.or_else(|| words.next()) else {
        return refuse(place, "without a kind", one_of("", &known));
    };
    let shown = format!("{:.60}", word.escape_debug().to_string());
    let in_python = |function: &str| format!("`python: {function}` for a Python function");
    let expected = match similar {
        _ if word.contains(".py:") => in_python(&shown),
        Some(_) => one_of(word, &known),
        None => format!("{}, or {}", one_of(word, &known), in_python("FILE.py:FUNCTION")),
    };
    refuse(place, format!("`{shown}`"), expected)
}

/// Returns the name of a Python function, also as the last argument of a command.
pub(super) fn python_function(kind: &ScorerKind) -> Option<&str> {
    let ScorerKind::External(External { target, .. }) = kind else { return None };
    match target {
        Target::Python(function) => Some(&function.name),
        Target::Command(args) => function_in(args.expose().last()?),
        Target::Http(_) => None,
    }
}

/// Returns the function in an argument of the form `FILE.py:FUNCTION`.
pub(super) fn function_in(argument: &str) -> Option<&str> {
    Some(argument.rsplit_once(".py:")?.1)
}

fn builtin(builtin: Builtin) -> Read {
    Ok(ScorerKind::Builtin(builtin))
}

fn exact_match(options: &mut Options<'_>) -> Read {
    builtin(Builtin::ExactMatch {
        column: options.text("column")?.unwrap_or_else(|| "answer".into()),
        extract: options.pattern("extract")?,
        ignore_case: options.switch("ignore_case")?,
    })
}

/// Reads the options of a comparison of numbers. The arguments are their defaults.
fn numeric(
    options: &mut Options<'_>,
    column: &str,
    extract: Extract,
    delimiters: &[&str],
) -> Result<Numeric, RecipeError> {
    let extract = options.pattern("extract")?.as_deref().map_or(extract, extract_of);
    // As a regular expression, a misspelt word would never find a number.
    if let Extract::Regex(pattern) = &extract
        && pattern.chars().all(|c| c.is_ascii_alphabetic() || c == '_')
    {
        let expected = "last_number, boxed or a regular expression";
        options.break_rule("extract", format!("`{pattern}`"), expected)?;
    }
    let written = options.texts("reasoning_delimiters", "['</think>']")?;
    if written.iter().flatten().any(String::is_empty) {
        options.break_rule("reasoning_delimiters", "a list with an empty text", "none")?;
    }
    Ok(Numeric {
        column: options.text("column")?.unwrap_or_else(|| column.into()),
        extract,
        tolerance: options.number("tolerance", Numeric::TOLERANCE, 0.0, MAGNITUDE_MAX)?,
        reasoning_delimiters: written
            .unwrap_or_else(|| delimiters.iter().map(|&text| text.into()).collect()),
    })
}

fn json(options: &mut Options<'_>) -> Read {
    let expected = "a JSON Schema, written into the recipe";
    builtin(Builtin::Json {
        schema: options.typed("schema", expected, |v| v.is_object().then(|| v.clone()))?,
        partial: options.number("partial", 0.5, 0.0, 1.0)?,
    })
}

fn length(options: &mut Options<'_>, max: &'static str, soft: &'static str) -> Read {
    let max = options.tokens(max, None, 1, TOKENS_MAX)?;
    let soft = options.tokens(soft, Some(max as u64 / 4), 0, max as u64)?;
    builtin(Builtin::Length { max, soft })
}

fn repetition(options: &mut Options<'_>, ngram: &'static str, penalty: &'static str) -> Read {
    builtin(Builtin::Repetition {
        ngram: options.tokens(ngram, Some(3), 1, 1024)?,
        penalty: options.number(penalty, -1.0, -MAGNITUDE_MAX, 0.0)?,
    })
}

fn cosine_scaled(options: &mut Options<'_>) -> Read {
    let numeric = numeric(options, "solution", Extract::Boxed, &[])?;
    let max = options.tokens("max_len", None, 1, TOKENS_MAX)?;
    let mut score = |key, default| options.number(key, default, -MAGNITUDE_MAX, MAGNITUDE_MAX);
    builtin(Builtin::CosineScaled {
        numeric,
        max,
        correct: [score("max_value_correct", 1.0)?, score("min_value_correct", 0.5)?],
        wrong: [score("min_value_wrong", -1.0)?, score("max_value_wrong", -0.5)?],
    })
}

fn model_name(options: &mut Options<'_>, expected: &str) -> Result<String, RecipeError> {
    let is_path = |text: &&str| !text.is_empty() && !text.contains('\0');
    let model = options.typed("model", expected, |value| value.as_str().filter(is_path))?;
    Ok(options.required("model", model, expected)?.into())
}

fn model(options: &mut Options<'_>) -> Read {
    let model = model_name(options, "a folder or a job, such as `model: job:7`")?;
    if let Some(label) = options.text("label")? {
        let text = match (options.switch("text_pair")?, options.switch("with_prompt")?) {
            (true, _) => ClassifiedText::Pair,
            (false, true) => ClassifiedText::Joined,
            (false, false) => ClassifiedText::Reply,
        };
        let measure = EncoderMeasure::Label { label, text };
        return Ok(ScorerKind::Encoder(EncoderScore { model, measure }));
    }
    options.typed("config", "it to be left out: the command line writes it", super::config_of)?;
    Ok(ScorerKind::Model(model))
}

fn similarity(options: &mut Options<'_>) -> Read {
    let expected = "a model, such as `similarity: sentence-transformers/all-MiniLM-L6-v2`";
    let model = model_name(options, expected)?;
    let score = TextScore { measure: TextMeasure::Similarity, column: options.text("column")? };
    Ok(ScorerKind::Encoder(EncoderScore { model, measure: EncoderMeasure::Similarity(score) }))
}

fn python(options: &mut Options<'_>) -> Read {
    let expected = "a file and its function, such as `python: rewards.py:is_polite`";
    let function = python_with_files(options, "source", expected)?;
    external(options, Target::Python(function))
}

/// Reads the `FILE.py:NAME` under `key`, and the option `files`.
pub(in crate::recipe::validate) fn python_with_files(
    options: &mut Options<'_>,
    key: &'static str,
    expected: &str,
) -> Result<PythonFunction, RecipeError> {
    let function = options.typed(key, expected, |it| PythonFunction::parse(it.as_str()?))?;
    let function = options.required(key, function, expected)?;
    let files = options.texts("files", "[shop.sqlite, tables/]")?.unwrap_or_default();
    if files.iter().any(|path| path.is_empty() || path.contains(char::is_control)) {
        options.break_rule("files", "invalid", "paths of files and folders beside the recipe")?;
    }
    Ok(PythonFunction { files, ..function })
}

fn judge(options: &mut Options<'_>) -> Read {
    let model = options.text("model")?;
    let rubric = options.source("rubric")?;
    let in_range = |value: &Value| value.as_u64().filter(|best| (2..=10).contains(best));
    Ok(ScorerKind::Judge(Judge {
        model: options.required("model", model, "a served model, such as job:7 or base:7")?,
        rubric: options.required("rubric", rubric, "a text that says what the grades mean")?,
        scale: options.typed("scale", "the best grade, from 2 to 10", in_range)?.unwrap_or(5),
        column: options.text("column")?,
        // A server may have to wait for a GPU, and then download and load its base.
        timeout: options.timeout_or(Duration::from_secs(30 * 60))?,
    }))
}

fn http(options: &mut Options<'_>) -> Read {
    let expected = "a URL such as http://127.0.0.1:9000/score";
    let url = options.text("url")?;
    let url = options.required("url", url, expected)?;
    if !is_url(&url) {
        options.break_rule("url", "invalid", expected)?;
    }
    external(options, Target::Http(url.into()))
}

/// Returns whether a text is an HTTP URL whose host all parsers read alike.
fn is_url(text: &str) -> bool {
    let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    let authority = rest.and_then(|rest| rest.split(['/', '?']).next()).unwrap_or_default();
    let host = authority.split_once('@').map_or(authority, |(_, host)| host);
    text.chars().all(|c| c.is_ascii_graphic() && !matches!(c, '\\' | '#'))
        && host.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '[')
        && host.chars().all(|c| c.is_ascii_alphanumeric() || "._-:[]".contains(c))
}

fn command(options: &mut Options<'_>) -> Read {
    let args = options.texts("args", "[python3, score.py]; no shell splits a command")?;
    let args = args.filter(|args| args.first().is_some_and(|p| !p.is_empty()));
    let expected = "a program and its arguments, such as [python3, score.py]";
    let args = options.required("args", args, expected)?;
    if args.iter().any(|word| word.contains(char::is_control)) {
        let expected = "words without line breaks or control characters; put a script into a file";
        options.break_rule("args", "invalid", expected)?;
    }
    external(options, Target::Command(args.into()))
}

fn external(options: &mut Options<'_>, target: Target) -> Read {
    Ok(ScorerKind::External(External { target, timeout: options.timeout()? }))
}
