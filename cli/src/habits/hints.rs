//! Errors for command lines that do not parse.

use std::ffi::OsString;
use std::path::Path;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::keys::Key;

use super::spellings::{OUT_NAMES, after_global_options, command_at, is_flag};
use super::{choices, other_tools};
use crate::Failure;
use crate::output::{Mode, Output};
use crate::recipe::{Changes, SetFlag, keys_of, search_hint};

/// Returns the error for a habit; `None` if the parser's own is right.
pub(crate) fn explain(line: &Command, args: &[OsString], error: &clap::Error) -> Option<Failure> {
    let text = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => Some(text.as_str()),
        _ => None,
    };
    let (command, path, next) = named_command(line, args);
    let has = |flag: &str| command.get_arguments().any(|arg| arg.get_long() == Some(flag));
    let out = || match ["out", "answers", "csv"].into_iter().find(|flag| has(flag)) {
        Some(flag) => format!("--{flag} names what the command writes"),
        None => {
            "the fleet stores results; `fleetune adapters pull JOB --out DIR` fetches one".into()
        }
    };
    let stray = text(ContextKind::InvalidArg).or_else(|| text(ContextKind::InvalidSubcommand));
    let set = |key: &str, value: &str| {
        (has("set") && has_effect(key, value)).then(|| set_hint(&path, SetFlag::of(key, value)))
    };
    let unknown = |word: &str| {
        let has_all = args.iter().any(|arg| arg == "--all");
        let hint = other_tools::command(&path, word, has_all).map(str::to_owned);
        let hint = hint.unwrap_or_else(|| choices_of(line, command, &path, word));
        (format!("`{path}` has no command `{word}`"), hint)
    };
    if let Some((key, value)) = stray.and_then(|word| word.split_once('='))
        && let Some(hint) = set(key, value)
    {
        return Some(
            Failure::usage(&format!("`{path}` takes no argument {key}={value}")).hint(hint),
        );
    }
    let (message, hint) = match error.kind() {
        ErrorKind::InvalidSubcommand => unknown(text(ContextKind::InvalidSubcommand)?),
        // `sweep` and `pipeline` have taken a mistyped verb for their file.
        ErrorKind::ArgumentConflict if text(ContextKind::InvalidSubcommand).is_some() => {
            let word = next.filter(|word| !is_flag(word) && !Path::new(word).is_file())?;
            unknown(word.to_str()?)
        }
        ErrorKind::InvalidValue
            if text(ContextKind::InvalidArg)?.starts_with("--output ") && has("out") =>
        {
            let value = text(ContextKind::InvalidValue)?;
            (format!("--output {value}: expected table, json or quiet"), out())
        }
        ErrorKind::UnknownArgument if command.get_name() == "merge" && !stray?.starts_with('-') => (
            format!("`{path}` takes one adapter, and merges it into its base"),
            "`fleetune adapters combine` takes several adapters, and `fleetune merge-models` whole models".to_owned(),
        ),
        ErrorKind::UnknownArgument => {
            let flag = text(ContextKind::InvalidArg)?;
            let name = flag.strip_prefix('-')?.trim_start_matches('-');
            // The parser explains a misplaced flag, and a value that begins with a dash.
            if has(name) || !name.starts_with(char::is_alphabetic) {
                return None;
            }
            let (key, dashed) = (name.replace('-', "_"), name.replace('_', "-"));
            let hint = if has(&dashed) {
                format!("write it as --{dashed}")
            } else if let Some(hint) = other_tools::flag(&path, name) {
                hint.into()
            } else if let Some(key) = other_tools::input_key(&dashed).filter(|_| takes_recipe(command))
                && let Some(hint) = set(key, &value_of(flag, args))
            {
                format!("`fleetune init MODEL DATA` writes the recipe that the command needs; {hint}")
            } else if name == "out" || OUT_NAMES.contains(&name) {
                out()
            } else if key == "resume_from_checkpoint" && has("resume") {
                "--resume continues from a checkpoint".into()
            } else if name == "config"
                && command
                    .get_positionals()
                    .any(|it| it.get_id() == "recipe" || it.get_id() == "file")
            {
                format!("the file is an argument: `{path} FILE`")
            } else if ["model", "adapter", "job"].contains(&name) && takes_model(command) {
                format!("the model is an argument: `{path} MODEL`")
            } else if ["at", "start", "from"].contains(&name) && command.get_name() == "book" {
                "a booking has no start time: it begins at its turn in the queue".into()
            } else if name == "csv" {
                "`fleetune compare --csv` writes jobs or a --sweep as CSV, and `fleetune job metrics JOB --format csv` their steps".into()
            } else if ["recipe", "config"].contains(&name) && command.get_name() == "show" {
                "`fleetune job clone JOB --print` prints a job's recipe".into()
            } else {
                set(&key, &value_of(flag, args))
                    .unwrap_or_else(|| choices::flags(command, &path, name))
            };
            (format!("`{path}` has no option {flag}"), hint)
        }
        _ => return None,
    };
    Some(Failure::usage(&message).hint(hint))
}

fn takes_model(command: &Command) -> bool {
    command.get_positionals().any(|it| it.get_value_names().is_some_and(|names| names == ["MODEL"]))
}

fn takes_recipe(command: &Command) -> bool {
    command.get_positionals().any(|it| it.get_id() == "recipe" && it.is_required_set())
}

/// Returns the hint that proposes `flag` to a user of the command `path`.
fn set_hint(path: &str, flag: SetFlag) -> String {
    match (path, flag) {
        ("fleetune sweep extend", SetFlag::Value(flag) | SetFlag::Search(flag)) => {
            format!("`{flag}` adds to the values of this key")
        }
        ("fleetune sweep", SetFlag::Search(flag)) => format!("`{flag}` searches these values"),
        (_, SetFlag::Search(flag)) => search_hint(&flag),
        (_, SetFlag::Value(flag)) => format!("`{flag}` changes this key of the recipe"),
    }
}

/// Returns the hint for a word that is no subcommand of `command`.
fn choices_of(line: &Command, command: &Command, path: &str, word: &str) -> String {
    if path == line.get_name() {
        choices::commands(line, word)
    } else {
        choices::verbs(line, command, path, word)
    }
}

/// Returns the innermost command that the arguments name, its words, and the argument after them.
fn named_command<'a>(
    line: &'a Command,
    args: &'a [OsString],
) -> (&'a Command, String, Option<&'a OsString>) {
    let (mut command, mut path) = (line, line.get_name().to_owned());
    let mut at = command_at(args);
    while let Some(inner) = args.get(at).and_then(|word| command.find_subcommand(word)) {
        (command, path) = (inner, format!("{path} {}", inner.get_name()));
        at = after_global_options(args, at + 1);
    }
    (command, path, args.get(at))
}

/// Returns whether `--set` with this key changes a recipe. It ignores some keys of other tools.
fn has_effect(key: &str, value: &str) -> bool {
    let changed = || Changes::parse([&*format!("{key}={value}")])?.apply(&RecipeKeys::default());
    key.split('.').next().and_then(Key::spelled).is_some()
        || changed().is_ok_and(|it| !keys_of(&it.announced(&Output::new(Mode::Quiet))).is_empty())
}

/// Returns the value that the arguments give a flag; `true` if it has none. Several numbers after the
/// flag are joined by commas.
fn value_of(flag: &str, args: &[OsString]) -> String {
    let words = || args.iter().filter_map(|arg| arg.to_str());
    let joined = words().find_map(|word| word.strip_prefix(flag)?.strip_prefix('='));
    let following = || words().skip_while(|word| *word != flag).skip(1);
    let numbers = Vec::from_iter(following().take_while(|word| word.parse::<f64>().is_ok()));
    if numbers.len() > 1 {
        return numbers.join(",");
    }
    let next = following().next().filter(|it| !it.starts_with("--"));
    joined.or(next).unwrap_or("true").to_owned()
}
