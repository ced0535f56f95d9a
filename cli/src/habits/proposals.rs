//! Test that the command line parses each `fleetune …` that a message or a help text of the source
//! proposes. The end-to-end test `hints` runs proposed commands against a fleet.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use regex::Regex;

use super::{readings, with_aliases};
use crate::commands::Cli;

/// Folders of the repository that hold programs.
const ROOTS: [&str; 7] = ["agent", "cli", "coordinator", "engine", "packaging", "proto", "shared"];
/// Placeholders for which a number cannot stand, each with its examples.
const EXAMPLES: [(&str, &[&str]); 14] = [
    ("ADDRESS", &["127.0.0.1:7070"]),
    ("ALIAS", &["prod"]),
    ("COMMAND", &["submit"]),
    ("DURATION", &["2h"]),
    ("TOKEN", &[TOKEN]),
    ("VERB", &["show"]),
    ("{alias}", &["prod"]),
    ("{declared}", &[""]),
    ("{flag}", &[""]),
    ("{kind}", &["sweep", "pipeline"]),
    ("{listen}", &[""]),
    ("{noun}", &["sweep", "pipeline"]),
    ("{option}", &[""]),
    ("{whose}", &["--user ann"]),
];
const TOKEN: &str =
    "fleetune-agent-00112233445566778899aabbccddeeff-00112233445566778899aabbccddeeff";
/// Texts that name a flag with its value, and leave the rest of the command to the reader.
const FRAGMENTS: [&str; 1] = ["job show --output json"];

/// Collects the files of source code below `folder`, without those of tests.
fn collect_sources(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.file_stem().is_some_and(|it| it == "tests" || it == "proposals") {
            continue;
        }
        if path.is_dir() {
            collect_sources(&path, found);
        } else if path.extension().is_some_and(|it| it == "rs" || it == "js" || it == "py") {
            found.push(path);
        }
    }
}

/// Returns the commands in the texts and doc comments of a file, without the program's name.
fn proposals_in(source: &str) -> Vec<String> {
    let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    if !code.contains("`fleetune") {
        return Vec::new();
    }
    let is_shown = |line: &&str| line.starts_with("///") || !line.starts_with("//");
    let lines = code.lines().map(str::trim).filter(is_shown);
    let lines = lines.map(|line| line.trim_start_matches("///").trim_end_matches('\\').trim());
    let text = Vec::from_iter(lines).join(" ");
    // A template of JavaScript may have several lines, and a constant only the start of a command.
    let text = text.replace("\\nfleetune ", "` `fleetune ");
    let commands = text.split("`fleetune ").skip(1).filter_map(|rest| rest.split_once(['`', '"']));
    commands.map(|(command, _)| command.trim_end_matches(['\\', ' ']).to_owned()).collect()
}

/// Returns a command with each of the [`EXAMPLES`] for its placeholders, and with 1 for the others.
fn filled_in(command: &str, other_placeholder: &Regex) -> Vec<String> {
    let command = command.split(" > ").next().unwrap_or_default();
    let mut lines = vec![command.to_owned()];
    for (name, examples) in EXAMPLES.into_iter().filter(|(name, _)| command.contains(name)) {
        let fill = |line: &String| Vec::from_iter(examples.iter().map(|it| line.replace(name, it)));
        lines = lines.iter().flat_map(fill).collect();
    }
    lines.iter().map(|line| other_placeholder.replace_all(line, "1").into_owned()).collect()
}

/// Returns whether words only name a command, or a flag of one, and so may lack arguments.
fn is_mention(line: &Command, words: &[String]) -> bool {
    let mut command = line;
    words.iter().all(|word| match command.find_subcommand(word) {
        Some(inner) => {
            command = inner;
            true
        }
        None => word.starts_with("--"),
    })
}

fn lacks_arguments(error: &clap::Error) -> bool {
    match error.kind() {
        ErrorKind::InvalidValue => {
            error.get(ContextKind::InvalidValue) == Some(&ContextValue::String(String::new()))
        }
        ErrorKind::MissingRequiredArgument
        | ErrorKind::MissingSubcommand
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => true,
        _ => false,
    }
}

/// Returns why the command line refuses `text`.
fn refusal(line: &mut Command, text: &str, is_fragment: bool) -> Option<String> {
    let words = shell_words::split(text).unwrap();
    let typed = std::iter::once("fleetune").chain(words.iter().map(String::as_str));
    let args = readings(&Vec::from_iter(typed.map(OsString::from)), |_| false).remove(0);
    let error = line.try_get_matches_from_mut(args).err().filter(clap::Error::use_stderr)?;
    let is_excused = lacks_arguments(&error) && (is_fragment || is_mention(line, &words));
    (!is_excused).then(|| error.to_string())
}

fn command_line() -> Command {
    with_aliases(<Cli as clap::CommandFactory>::command())
}

#[test]
fn every_command_that_the_source_proposes_parses() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut files = Vec::new();
    ROOTS.iter().for_each(|folder| collect_sources(&root.join(folder), &mut files));
    let placeholder = Regex::new(r"\$?\{[^}]*\}|\b[A-Z]+\b").unwrap();
    let (mut line, mut count, mut faults) = (command_line(), 0, String::new());
    for file in files {
        for command in proposals_in(&fs::read_to_string(&file).unwrap()) {
            // The program computes such a command from its own list.
            if command.starts_with('{') && !EXAMPLES.iter().any(|it| command.starts_with(it.0)) {
                continue;
            }
            count += 1;
            for text in filled_in(&command, &placeholder) {
                if let Some(why) = refusal(&mut line, &text, FRAGMENTS.contains(&command.as_str()))
                {
                    faults += &format!("{}: `fleetune {command}`: {why}\n", file.display());
                }
            }
        }
    }
    assert!(faults.is_empty(), "{faults}");
    assert!(count > 300, "only {count} commands were found");
}

#[test]
fn a_wrong_proposal_is_found() {
    let source = "// `fleetune a`\nlet hint = \"run `fleetune job \\\n    list --all`\";";
    assert_eq!(proposals_in(source), ["job list --all"]);
    let mut line = command_line();
    for (text, is_refused) in [
        ("job clone", false),
        ("submit --set", false),
        ("job hold", true),
        ("job list --every", true),
        ("train r.yaml", true),
    ] {
        assert_eq!(refusal(&mut line, text, false).is_some(), is_refused, "{text}");
    }
}
