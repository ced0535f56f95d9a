//! Other spellings of commands and flags. The help shows none of them.

use std::ffi::OsString;
use std::path::Path;

use clap::{Arg, Command};

/// Words that stand for a command, in the order in which they are replaced.
const SYNONYMS: [(&str, &str); 30] = [
    ("adapter", "adapters"),
    ("agents *", "agent"),
    ("node|nodes *", "agent"),
    ("agents|gpus|node|nodes|sinfo", "agent list"),
    ("bookings *", "booking"),
    ("bookings", "booking list"),
    ("jobs *", "job"),
    ("jobs|queue|squeue|ps", "job list"),
    ("pipelines *", "pipeline"),
    ("pipelines", "pipeline list"),
    ("sweeps *", "sweep"),
    ("sweeps", "sweep list"),
    ("adapters merge", "merge"),
    ("adapters export", "export"),
    ("adapters note", "job note"),
    ("adapters share", "job share"),
    ("adapters tag", "job tag"),
    ("booking submit|create|add", "book"),
    ("job compare|diff", "compare"),
    ("job ls", "job list"),
    ("job submit|create|run", "submit"),
    ("logs", "job logs"),
    ("models *", "model"),
    ("models", "model list"),
    ("model ls", "model list"),
    ("model create|add", "model register"),
    ("pipeline submit|create|run|start", "pipeline"),
    ("sweep submit|create|run|start", "sweep"),
    ("status *", "job show"),
    ("status", "job list"),
];
/// Verbs with their names in other tools. Each needs an argument, so `sweep NAME` stays a recipe.
const VERB_NAMES: [(&str, &[&str]); 6] = [
    ("clone", &["rerun"]),
    ("explain", &["why"]),
    ("logs", &["log"]),
    ("pull", &["download"]),
    ("remove", &["rm", "delete"]),
    ("show", &["status", "info", "describe"]),
];
/// Kinds of things that kubectl's `get` can name here, each with its command.
const KINDS: [(&str, &str); 9] = [
    ("adapter", "adapters"),
    ("agent", "agent"),
    ("booking", "booking"),
    ("gpu", "agent"),
    ("job", "job"),
    ("model", "model"),
    ("node", "agent"),
    ("pipeline", "pipeline"),
    ("sweep", "sweep"),
];
/// Names of `--out` in other tools.
pub(super) const OUT_NAMES: [&str; 3] = ["output-dir", "output_dir", "out-dir"];

/// Returns the position of the command, after the program, the global options and `help`.
pub(super) fn command_at(args: &[OsString]) -> usize {
    let mut at = after_global_options(args, 1);
    while args.get(at).is_some_and(|arg| is_flag(arg) || arg == "help") {
        at = after_global_options(args, at + 1);
    }
    at
}

pub(super) fn is_flag(arg: &OsString) -> bool {
    arg.as_encoded_bytes().starts_with(b"-")
}

/// Rewrites `get jobs` as `job list`, and `get job 7` as `job show 7`.
fn with_noun_first(mut args: Vec<OsString>) -> Vec<OsString> {
    let at = command_at(&args);
    let [verb, kind, rest @ ..] = &args[at..] else { return args };
    let kind = kind.to_str().map(|kind| kind.strip_suffix('s').unwrap_or(kind));
    if ["get", "describe", "list", "show"].iter().any(|it| verb == it)
        && let Some((_, noun)) = KINDS.into_iter().find(|(name, _)| Some(*name) == kind)
    {
        let verb = if rest.first().is_none_or(is_flag) { "list" } else { "show" };
        args.splice(at..at + 2, [noun, verb].map(OsString::from));
    }
    args
}

/// Replaces the [`SYNONYMS`], in which `*` is an argument that stays and `|` means "or".
fn without_synonym(args: Vec<OsString>) -> Vec<OsString> {
    let mut args = with_noun_first(args);
    let at = command_at(&args);
    for (words, command) in SYNONYMS {
        let is_there = |(word, at): (&str, usize)| {
            args.get(at).is_some_and(|arg| {
                if word == "*" { !is_flag(arg) } else { word.split('|').any(|it| arg == it) }
            })
        };
        if words.split(' ').zip(at..).all(is_there) {
            let count = words.split(' ').filter(|word| *word != "*").count();
            args.splice(at..at + count, command.split(' ').map(OsString::from));
        }
    }
    args
}

/// Rewrites a line that does not parse so that its verb is a file, if `is_file` says that one has
/// that name. `sweep stop --wait` ran the recipe `stop` before that was a verb, and still does.
fn with_verb_as_file(args: &[OsString], is_file: impl Fn(&Path) -> bool) -> Option<Vec<OsString>> {
    let (start, rest) = args.split_at_checked(command_at(args) + 1)?;
    let (noun, (verb, flags)) = (start.last()?, rest.split_first()?);
    let flags = flags.strip_suffix(&[OsString::from("--")]).unwrap_or(flags);
    // A second word would become the verb.
    let takes_file = (noun == "sweep" || noun == "pipeline") && flags.first().is_none_or(is_flag);
    let end = [OsString::from("--"), verb.clone()];
    (takes_file && is_file(Path::new(verb))).then(|| [start, flags, end.as_slice()].concat())
}

/// Returns the position of the first argument from `at` on that is no global option.
pub(super) fn after_global_options(args: &[OsString], mut at: usize) -> usize {
    while let Some(arg) = args.get(at).and_then(|arg| arg.to_str()) {
        let (flag, words) = arg.split_once('=').map_or((arg, 2), |(flag, _)| (flag, 1));
        at += match flag {
            "--json" | "--verbose" => 1,
            "--output" | "--coordinator" => words,
            _ => break,
        };
    }
    at.min(args.len())
}

/// Moves the global options between a noun and its verb before the noun. The parser takes no verb
/// after an option if the noun is also a command, as `sweep` and `agent` are.
///
/// A word that names a file is no verb there: `sweep --json list` runs a recipe of that name.
fn with_options_first(args: &[OsString], is_file: impl Fn(&Path) -> bool) -> Vec<OsString> {
    let mut args = args.to_vec();
    let noun = command_at(&args);
    let verb = after_global_options(&args, noun + 1);
    if args.get(verb).is_some_and(|word| !is_flag(word) && !is_file(Path::new(word))) {
        args[noun..verb].rotate_left(1);
    }
    args
}

/// Returns what the typed arguments may mean, in the parser's spelling. The first reading that
/// parses counts, and errors describe the very first.
pub(crate) fn readings(typed: &[OsString], is_file: impl Fn(&Path) -> bool) -> Vec<Vec<OsString>> {
    let in_place = without_synonym(typed.to_vec());
    let mut all = vec![without_synonym(with_options_first(typed, &is_file)), in_place.clone()];
    all.extend([typed, &in_place].into_iter().filter_map(|args| with_verb_as_file(args, &is_file)));
    all.push(without_synonym(with_options_first(typed, |_| false)));
    all.dedup();
    all
}

/// Makes `agent VERB` ignore the environment variables that configure an agent, which may be invalid.
pub(crate) fn without_unused_variables(line: Command, args: &[OsString]) -> Command {
    match &args[command_at(args)..] {
        [noun, verb, ..] if noun == "agent" && !is_flag(verb) => {
            line.mut_subcommand("agent", |agent| agent.mut_args(|arg| arg.env(None::<&str>)))
        }
        _ => line,
    }
}

/// Gives their other names to all verbs and flags.
pub(crate) fn with_aliases(command: Command) -> Command {
    let name = command.get_name().to_owned();
    let verbs = VERB_NAMES.into_iter().filter(|(verb, _)| *verb == name);
    let command = command.aliases(verbs.flat_map(|(_, names)| names.iter().copied()));
    command.mut_subcommands(with_aliases).mut_args(|arg| {
        let names = flag_names(&name, &arg);
        arg.aliases(names.iter().copied())
    })
}

/// Returns the names that a flag of a command has in other tools, with the same meaning.
fn flag_names(command: &str, arg: &Arg) -> &'static [&'static str] {
    match (command, arg.get_long().unwrap_or_default()) {
        (_, "out") if arg.get_value_names().is_some_and(|names| names == ["DIR"]) => &OUT_NAMES,
        ("list" | "cancel", "phase") => &["state", "status"],
        ("export", "type") => &["quantize", "quantization", "quant", "outtype"],
        ("serve", "quantization") => &["quantize", "quant"],
        ("chat" | "eval" | "generate", "max-new-tokens") => &["max-tokens"],
        ("chat" | "eval" | "generate", "system") => &["system-prompt"],
        ("eval" | "generate", "data") => &["dataset"],
        _ => &[],
    }
}
