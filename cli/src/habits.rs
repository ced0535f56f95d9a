//! Command lines that people know from other tools. Each works, or its error names what does.

use std::ffi::OsString;
use std::path::Path;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use fleetune_shared::internal::RecipeKeys;
use fleetune_shared::recipe::keys::Key;

use crate::Failure;
use crate::output::{Mode, Output};
use crate::recipe::{Changes, keys_of};

/// Words that stand for a command, in the order in which they are replaced. The help shows none.
const SYNONYMS: [(&str, &str); 17] = [
    ("adapter", "adapters"),
    ("agents *", "agent"),
    ("agents", "agent list"),
    ("bookings *", "booking"),
    ("bookings", "booking list"),
    ("jobs *", "job"),
    ("jobs", "job list"),
    ("pipelines *", "pipeline"),
    ("pipelines", "pipeline list"),
    ("sweeps *", "sweep"),
    ("sweeps", "sweep list"),
    ("adapters merge", "merge"),
    ("logs", "job logs"),
    ("pipeline run *", "pipeline"),
    ("sweep run *", "sweep"),
    ("status *", "job show"),
    ("status", "job list"),
];
/// Commands that share their verbs.
const NOUNS: [&str; 6] = ["job", "sweep", "pipeline", "booking", "agent", "adapters"];
/// Commands that end work or delete something. A mistyped word is never corrected to one of them.
const DESTRUCTIVE: [&str; 12] = [
    "cancel",
    "clear",
    "drain",
    "gc",
    "logout",
    "pause",
    "recover",
    "remove",
    "restore",
    "revoke",
    "stop",
    "uninstall",
];
/// Names of `--out` in other tools.
const OUT_NAMES: [&str; 3] = ["output-dir", "output_dir", "out-dir"];

/// Returns the position of the command, after the program, the global options and `help`.
fn command_at(args: &[OsString]) -> usize {
    let mut at = 1;
    while let Some(flag) = args.get(at).filter(|arg| is_flag(arg) || *arg == "help") {
        at += if flag == "--output" || flag == "--coordinator" { 2 } else { 1 };
    }
    at.min(args.len())
}

fn is_flag(arg: &OsString) -> bool {
    arg.as_encoded_bytes().starts_with(b"-")
}

/// Replaces the [`SYNONYMS`], in which `*` is an argument that stays.
pub(crate) fn without_synonym(mut args: Vec<OsString>) -> Vec<OsString> {
    let at = command_at(&args);
    for (words, command) in SYNONYMS {
        let is_there = |(word, at): (&str, usize)| {
            args.get(at).is_some_and(|arg| if word == "*" { !is_flag(arg) } else { arg == word })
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
pub(crate) fn with_verb_as_file(
    args: &[OsString],
    is_file: impl Fn(&Path) -> bool,
) -> Option<Vec<OsString>> {
    let (start, rest) = args.split_at_checked(command_at(args) + 1)?;
    let (noun, (verb, flags)) = (start.last()?, rest.split_first()?);
    let flags = flags.strip_suffix(&[OsString::from("--")]).unwrap_or(flags);
    // A second word would become the verb.
    let takes_file = (noun == "sweep" || noun == "pipeline") && flags.first().is_none_or(is_flag);
    let end = [OsString::from("--"), verb.clone()];
    (takes_file && is_file(Path::new(verb))).then(|| [start, flags, end.as_slice()].concat())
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

/// Gives their other names to `show`, and to `--out` in all commands where it is a folder.
pub(crate) fn with_aliases(command: Command) -> Command {
    let command = if command.get_name() == "show" { command.alias("status") } else { command };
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
    let mut next = None;
    for word in &args[command_at(args)..] {
        let Some(inner) = command.find_subcommand(word) else {
            next = Some(word);
            break;
        };
        (command, path) = (inner, format!("{path} {}", inner.get_name()));
    }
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
            unknown_command(command, &path, text(ContextKind::InvalidSubcommand)?)
        }
        // `sweep` and `pipeline` have taken a mistyped verb for their file.
        ErrorKind::ArgumentConflict if text(ContextKind::InvalidSubcommand).is_some() => {
            let word = next.filter(|word| !is_flag(word) && !Path::new(word).is_file())?;
            unknown_command(command, &path, word.to_str()?)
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
            } else if ["model", "adapter", "job"].contains(&name) && takes_model(command) {
                format!("the model is an argument: `{path} MODEL`")
            } else {
                set(&key, value_of(flag, args))?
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
fn unknown_command(command: &Command, path: &str, word: &str) -> (String, String) {
    let nouns = Vec::from_iter(NOUNS.iter().filter_map(|noun| command.find_subcommand(noun)));
    let meant = Vec::from_iter(nouns.iter().filter_map(|noun| {
        Some(format!("`{path} {} {}`", noun.get_name(), noun.find_subcommand(word)?.get_name()))
    }));
    let hint = if !meant.is_empty() {
        format!("the command is {}", meant.join(" or "))
    } else if let Some(name) = most_similar(command, word).filter(|it| !DESTRUCTIVE.contains(it)) {
        format!("did you mean `{path} {name}`?")
    } else {
        format!("`{path} --help` lists the commands")
    };
    (format!("`{path}` has no command `{word}`"), hint)
}

/// Returns the visible subcommand that clap finds most similar to a word.
fn most_similar<'a>(command: &'a Command, word: &str) -> Option<&'a str> {
    let visible = command.get_subcommands().filter(|it| !it.is_hide_set()).cloned();
    let bare = Command::new("bare").disable_help_subcommand(true).subcommands(visible);
    let error = bare.try_get_matches_from(["bare", word]).err()?;
    let ContextValue::Strings(names) = error.get(ContextKind::SuggestedSubcommand)? else {
        return None;
    };
    command.find_subcommand(names.last()?).map(Command::get_name)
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
    fn the_nouns_share_their_verbs() {
        let mut line = command_line();
        let verbs = [
            "logs wait stop cancel remove",
            "logs wait stop cancel remove",
            "logs wait cancel remove",
            "wait cancel",
            "remove",
            "remove",
        ];
        for (noun, verbs) in NOUNS.into_iter().zip(verbs) {
            let singular = noun.trim_end_matches('s');
            for typed in [singular.to_owned(), format!("{singular}s")] {
                assert_eq!(outcome(&mut line, &format!("{typed} list")), format!("{noun} list"));
                assert_eq!(
                    outcome(&mut line, &format!("{typed} status 1")),
                    format!("{noun} show")
                );
                for verb in verbs.split(' ').chain(["show"]) {
                    let found = outcome(&mut line, &format!("{typed} {verb} 1"));
                    assert_eq!(found, format!("{noun} {verb}"));
                }
            }
        }
    }

    #[test]
    fn a_released_spelling_runs_the_command_of_the_shown_one() {
        let mut line = command_line();
        for (command, arguments, released) in [
            ("job list", "--all", "jobs --all"),
            ("booking list", "--all", "bookings --all"),
            ("booking cancel", "1", "booking end 1"),
            ("agent remove", "a", "agent forget a"),
            ("chat", "23", "chat --adapter 23"),
            ("generate", "a --base m Hello there", "generate --model m --adapter a Hello there"),
            ("generate", "7 --data d --out o", "generate --model 7 --data d --out o"),
            ("eval", "a b --data d", "eval --adapter a --adapter b --data d"),
            ("eval", "7 --fleet --data d", "eval --job 7 --data d"),
            ("merge", "a --out o", "merge --adapter a --out o"),
            ("merge", "7@best --fleet --wait", "merge --job 7 --weights best --wait"),
            ("export", "m --out f", "export m --gguf f"),
            ("init", "m d --overwrite", "init m d --force"),
            ("bench", "m --task dpo", "bench --model m --method dpo"),
        ] {
            assert_eq!(outcome(&mut line, &format!("{command} {arguments}")), command);
            assert_eq!(outcome(&mut line, released), command);
        }
    }

    #[test]
    fn a_mistyped_command_is_offered_no_destructive_one() {
        let mut line = command_line();
        for text in ["adapters move 1", "job remote 1", "sweep top x", "agent forge a", "logot"] {
            let hint = outcome(&mut line, text);
            assert!(hint.ends_with("--help` lists the commands"), "{text}: {hint}");
        }
    }

    #[test]
    fn only_an_agent_that_starts_reads_its_variables() {
        for (text, expected) in [("fleetune agents", false), ("fleetune agent --join a", true)] {
            let args = without_synonym(text.split(' ').map(OsString::from).collect());
            let line = without_unused_variables(command_line(), &args);
            let mut flags = line.find_subcommand("agent").unwrap().get_arguments();
            let token = flags.find(|it| it.get_id() == "token").unwrap();
            assert_eq!(token.get_env().is_some(), expected, "{text}");
        }
    }

    #[test]
    fn a_file_may_have_the_name_of_a_verb() {
        let swapped = ["fleetune", "sweep", "s", "remove"].map(OsString::from);
        assert_eq!(with_verb_as_file(&swapped, |_| true), None);
        let mut line = command_line();
        for (noun, id) in [("sweep", "recipe"), ("pipeline", "file")] {
            for verb in ["logs", "wait", "remove", "status"] {
                let args = ["fleetune", noun, verb, "--dry-run"].map(OsString::from);
                assert!(line.try_get_matches_from_mut(&args).is_err());
                assert_eq!(with_verb_as_file(&args, |_| false), None);
                let args = with_verb_as_file(&args, |_| true).unwrap();
                let found = line.try_get_matches_from_mut(args).unwrap();
                let mut values = found.subcommand_matches(noun).unwrap().get_raw(id).unwrap();
                assert_eq!(values.next().unwrap(), verb);
            }
        }
    }

    #[test]
    fn a_habit_works_or_gets_its_hint() {
        let mut line = command_line();
        for (text, expected) in [
            ("job list --all --json", "job list"),
            ("--output json agents", "agent list"),
            ("--json sweeps", "sweep list"),
            ("logs 1 -f", "job logs"),
            ("status --all", "job list"),
            ("status 1", "job show"),
            ("submit status", "submit"),
            ("train r --output-dir o", "train"),
            ("adapters pull 1 --output_dir=o", "adapters pull"),
            ("train r --output o", "--out names"),
            ("serve --model m", "the model is an argument"),
            ("adapters merge a b --out c", "`fleetune adapters combine`"),
            ("sweep shwo x", "did you mean `fleetune sweep show`?"),
            ("sumbit r", "did you mean `fleetune submit`?"),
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
