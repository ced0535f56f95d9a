//! Errors for command lines that do not parse.

use std::ffi::OsString;
use std::path::Path;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use fleetune_shared::internal::RecipeKeys;
use fleetune_shared::recipe::keys::Key;

use super::choices;
use super::spellings::{OUT_NAMES, after_global_options, command_at, is_flag};
use crate::Failure;
use crate::output::{Mode, Output};
use crate::recipe::{Changes, keys_of};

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
        (has("set") && has_effect(key, value))
            .then(|| format!("`--set {key}={value}` changes this key of the recipe"))
    };
    if let Some((key, value)) = stray.and_then(|word| word.split_once('='))
        && let Some(hint) = set(key, value)
    {
        return Some(
            Failure::usage(&format!("`{path}` takes no argument {key}={value}")).hint(hint),
        );
    }
    let (message, hint) = match error.kind() {
        ErrorKind::InvalidSubcommand => {
            unknown_command(line, command, &path, text(ContextKind::InvalidSubcommand)?)
        }
        // `sweep` and `pipeline` have taken a mistyped verb for their file.
        ErrorKind::ArgumentConflict if text(ContextKind::InvalidSubcommand).is_some() => {
            let word = next.filter(|word| !is_flag(word) && !Path::new(word).is_file())?;
            unknown_command(line, command, &path, word.to_str()?)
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
                set(&key, value_of(flag, args))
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

/// Returns the message and the hint for a word that is no subcommand of `command`.
fn unknown_command(line: &Command, command: &Command, path: &str, word: &str) -> (String, String) {
    let hint = if path == line.get_name() {
        choices::commands(line, word)
    } else {
        choices::verbs(line, command, path, word)
    };
    (format!("`{path}` has no command `{word}`"), hint)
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

/// Returns the value that the arguments give a flag; `true` if it has none.
fn value_of<'a>(flag: &str, args: &'a [OsString]) -> &'a str {
    let words = || args.iter().filter_map(|arg| arg.to_str());
    let joined = words().find_map(|word| word.strip_prefix(flag)?.strip_prefix('='));
    let next = words().skip_while(|word| *word != flag).nth(1).filter(|it| !it.starts_with("--"));
    joined.or(next).unwrap_or("true")
}
