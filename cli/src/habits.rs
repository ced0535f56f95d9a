//! Command lines that people know from other tools. Each works, or its error names what does.

use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use fleetune_shared::internal::RecipeKeys;
use fleetune_shared::recipe::keys::Key;

use crate::Failure;
use crate::output::{Mode, Output};
use crate::recipe::{Changes, keys_of};

/// Words that stand for a command.
pub(crate) const SYNONYMS: [(&str, &str); 12] = [
    ("agent list", "agents"),
    ("agents list", "agents"),
    ("job list", "jobs"),
    ("jobs list", "jobs"),
    ("logs", "job logs"),
    ("pipelines", "pipeline list"),
    ("pipeline run *", "pipeline"),
    ("sweep run *", "sweep"),
    ("sweeps", "sweep list"),
    ("job status", "job show"),
    ("status *", "job show"),
    ("status", "jobs"),
];
/// Names of `--out` in other tools.
const OUT_NAMES: [&str; 3] = ["output-dir", "output_dir", "out-dir"];

/// Returns the position of the command, after the program and the global options.
fn command_at(args: &[OsString]) -> usize {
    let mut at = 1;
    while let Some(flag) = args.get(at).filter(|arg| is_flag(arg)) {
        at += if flag == "--output" || flag == "--coordinator" { 2 } else { 1 };
    }
    at.min(args.len())
}

fn is_flag(arg: &OsString) -> bool {
    arg.as_encoded_bytes().starts_with(b"-")
}

/// Replaces one of the [`SYNONYMS`], in which `*` is an argument that stays.
pub(crate) fn without_synonym(mut args: Vec<OsString>) -> Vec<OsString> {
    let at = command_at(&args);
    let is_there = |(word, at): (&str, usize)| {
        args.get(at).is_some_and(|arg| if word == "*" { !is_flag(arg) } else { arg == word })
    };
    let found = SYNONYMS.iter().find(|(words, _)| words.split(' ').zip(at..).all(is_there));
    if let Some((words, command)) = found {
        let count = words.split(' ').filter(|word| *word != "*").count();
        args.splice(at..at + count, command.split(' ').map(OsString::from));
    }
    args
}

/// Gives `--out` its other names, in all commands where it is a folder.
pub(crate) fn with_aliases(command: Command) -> Command {
    command.mut_subcommands(with_aliases).mut_args(|arg| {
        let is_folder = arg.get_value_names().is_some_and(|names| names == ["DIR"]);
        if arg.get_long() == Some("out") && is_folder { arg.aliases(OUT_NAMES) } else { arg }
    })
}

/// Returns the error for a habit; `None` if the parser's own is right.
pub(crate) fn explain(line: &Command, args: &[OsString], error: &clap::Error) -> Option<Failure> {
    let text = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => Some(text.as_str()),
        _ => None,
    };
    let (mut command, mut path) = (line, line.get_name().to_owned());
    for word in &args[command_at(args)..] {
        let Some(inner) = command.find_subcommand(word) else { break };
        (command, path) = (inner, format!("{path} {}", inner.get_name()));
    }
    let has = |flag: &str| command.get_arguments().any(|arg| arg.get_long() == Some(flag));
    let out = || match ["out", "gguf", "answers", "csv"].into_iter().find(|flag| has(flag)) {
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
        ErrorKind::InvalidSubcommand if path == line.get_name() => {
            let word = text(ContextKind::InvalidSubcommand)?;
            let has_word = |it: &&str| {
                line.find_subcommand(it).is_some_and(|it| it.find_subcommand(word).is_some())
            };
            let group = ["job", "adapters", "agent"]
                .into_iter()
                .find(has_word)
                .filter(|_| word != "list")?;
            (format!("`{word}` is no command"), format!("the command is `{path} {group} {word}`"))
        }
        ErrorKind::InvalidValue
            if text(ContextKind::InvalidArg)?.starts_with("--output ") && has("out") =>
        {
            let value = text(ContextKind::InvalidValue)?;
            (format!("--output {value}: expected table, json or quiet"), out())
        }
        ErrorKind::UnknownArgument => {
            let flag = text(ContextKind::InvalidArg)?;
            let name = flag.strip_prefix("--").filter(|name| !has(name))?;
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
            } else {
                set(&key, value_of(flag, args))?
            };
            (format!("`{path}` has no option {flag}"), hint)
        }
        _ => return None,
    };
    Some(Failure::usage(&message).hint(hint))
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::command_line;

    /// Returns the command that a line runs, or the hint of its error.
    fn outcome(line: &mut Command, text: &str) -> String {
        let args = without_synonym(format!("fleetune {text}").split(' ').map(Into::into).collect());
        match line.try_get_matches_from_mut(&args) {
            Ok(found) => {
                let path = std::iter::successors(found.subcommand(), |(_, it)| it.subcommand());
                path.map(|(name, _)| name).collect::<Vec<_>>().join(" ")
            }
            Err(error) => match explain(line, &args, &error) {
                Some(Failure::Error(report)) => report.hint.unwrap(),
                _ => error.to_string(),
            },
        }
    }

    #[test]
    fn a_habit_works_or_gets_its_hint() {
        let mut line = command_line();
        for (text, expected) in [
            ("job list --all --json", "jobs"),
            ("--output json agent list", "agents"),
            ("--json sweeps", "sweep list"),
            ("logs 1 -f", "job logs"),
            ("status --all", "jobs"),
            ("status 1", "job show"),
            ("submit status", "submit"),
            ("train r --output-dir o", "train"),
            ("adapters pull 1 --output_dir=o", "adapters pull"),
            ("train r --output o", "--out names"),
            ("export m --out m.gguf", "--gguf names"),
            ("submit r --output-dir o", "the fleet stores results"),
            ("cancel 1", "the command is `fleetune job cancel`"),
            ("submit r --learning_rate 1e-4", "`--set learning_rate=1e-4`"),
            ("job clone 1 --lora-alpha=8", "`--set lora_alpha=8`"),
            ("sweep r --lr 0.1", "`--set lr=0.1`"),
            ("train r --packing --out o", "`--set packing=true`"),
            ("train r --resume_from_checkpoint x", "--resume continues"),
            ("submit --config r", "the file is an argument"),
            ("submit r --local_rank 0", "error: unexpected argument"),
            ("submit r --bf16", "`--set bf16=true`"),
            ("submit r lr=1e-4", "`--set lr=1e-4`"),
            ("sweep r lr=1e-4", "`--set lr=1e-4`"),
            ("pipeline run p", "pipeline"),
            ("submit r --dry_run", "write it as --dry-run"),
            ("submit r --wiat", "error: unexpected argument"),
            ("--output", "error: a value is required"),
        ] {
            let found = outcome(&mut line, text);
            assert!(found.starts_with(expected), "{text}: {found}");
        }
        for key in Key::all() {
            let found = outcome(&mut line, &format!("train r --out o --{} 1", key.name()));
            assert!(found.starts_with(&format!("`--set {}=1`", key.name())), "{found}");
        }
    }
}
