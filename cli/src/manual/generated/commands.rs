//! The reference of commands and flags, written from the texts of `--help`.

use std::collections::HashMap;
use std::sync::LazyLock;

use clap::builder::PossibleValue;
use clap::{Arg, ArgAction, Command};
use regex::Regex;

use crate::manual::Page;
use crate::manual::sections::slug;

/// Flags that an earlier command has too become a link if their descriptions have more bytes.
const REPEATED_BYTES_MAX: usize = 300;

/// Returns the global options and a section for each visible command.
pub(super) fn markdown(line: &Command) -> String {
    let line = built(line);
    let mut blocks = vec!["## Global options".to_owned()];
    blocks.extend(arguments(&line).map(entry));
    let mut homes = Homes::default();
    for (path, command) in commands(&line) {
        blocks.push(format!("{} {path}", "#".repeat(path.split(' ').count())));
        blocks.extend(command.get_long_about().or(command.get_about()).into_iter().flat_map(prose));
        blocks.push(usage(command));
        blocks.extend(homes.describe(&path, command));
        let after = command.get_after_long_help().or(command.get_after_help());
        blocks.extend(after.into_iter().flat_map(|text| after_help(&text.to_string())));
    }
    blocks.join("\n\n")
}

/// Returns the command line with what clap derives on use, such as defaults and the usage.
pub(super) fn built(line: &Command) -> Command {
    let mut line = line.clone();
    line.build();
    line
}

/// Returns the visible commands below `line`, each with its path, such as `fleetune sweep best`.
pub(super) fn commands(line: &Command) -> Vec<(String, &Command)> {
    let mut found = Vec::new();
    for command in line.get_subcommands().filter(|it| !it.is_hide_set() && it.get_name() != "help")
    {
        found.push((format!("{} {}", line.get_name(), command.get_name()), command));
        let below = commands(command).into_iter();
        found.extend(below.map(|(path, inner)| (format!("{} {path}", line.get_name()), inner)));
    }
    found
}

/// Returns the visible arguments and flags of a command, without `--help` and `--version`.
pub(super) fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    let is_built_in = |arg: &Arg| matches!(arg.get_action(), ArgAction::Help | ArgAction::Version);
    command.get_arguments().filter(move |arg| !arg.is_hide_set() && !is_built_in(arg))
}

/// Returns a flag's long name with its dashes, or the placeholder of an argument.
pub(super) fn name(arg: &Arg) -> String {
    arg.get_long().map_or_else(|| arg.to_string(), |long| format!("--{long}"))
}

fn usage(command: &Command) -> String {
    let usage = command.clone().render_usage().to_string();
    let lines: Vec<&str> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    format!("```text\n{}\n```", lines.join("\n"))
}

/// For each description of a flag, the path of the first command that has it.
#[derive(Default)]
struct Homes(HashMap<String, String>);

impl Homes {
    /// Returns the blocks for a command's own arguments and flags, under the headings of its help.
    fn describe(&mut self, path: &str, command: &Command) -> Vec<String> {
        let mut own: Vec<&Arg> = arguments(command).filter(|arg| !arg.is_global_set()).collect();
        own.sort_by_key(|arg| !arg.is_positional());
        let mut blocks = Vec::new();
        for (heading, members) in grouped(own, heading) {
            blocks.push(format!("**{}**", escaped(heading)));
            let mut links = Vec::new();
            let mut linked = Vec::new();
            let flags = members.iter().copied().filter(|arg| !arg.is_positional());
            for (home, shared) in grouped(flags, |arg| self.0.get(&entry(arg))) {
                let bytes: usize = shared.iter().map(|arg| entry(arg).len()).sum();
                if let Some(home) = home
                    && bytes > REPEATED_BYTES_MAX
                {
                    let names = quoted(shared.iter().map(|arg| name(arg)));
                    links.push(format!("- {names}: as for [`{home}`](#{}).", slug(home)));
                    linked.extend(shared.iter().map(|arg| arg.get_id()));
                }
            }
            for arg in members.iter().filter(|arg| !linked.contains(&arg.get_id())) {
                let text = entry(arg);
                self.0.entry(text.clone()).or_insert_with(|| path.to_owned());
                blocks.push(text);
            }
            blocks.extend(links);
        }
        blocks
    }
}

fn heading(arg: &Arg) -> &str {
    arg.get_help_heading().unwrap_or(if arg.is_positional() { "Arguments" } else { "Options" })
}

/// Groups arguments by a key, in the order in which the keys first occur.
fn grouped<'a, K: PartialEq>(
    args: impl IntoIterator<Item = &'a Arg>,
    key_of: impl Fn(&'a Arg) -> K,
) -> Vec<(K, Vec<&'a Arg>)> {
    let mut groups: Vec<(K, Vec<&Arg>)> = Vec::new();
    for arg in args {
        let key = key_of(arg);
        match groups.iter_mut().find(|(other, _)| *other == key) {
            Some((_, members)) => members.push(arg),
            None => groups.push((key, vec![arg])),
        }
    }
    groups
}

/// Returns the list item for an argument or a flag. It names a variable, but never has its value.
fn entry(arg: &Arg) -> String {
    let short = arg.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
    let mut help = arg.get_long_help().or(arg.get_help()).into_iter().flat_map(prose);
    let mut first = format!("- {short}`{arg}`: {}", help.next().unwrap_or_default());
    let mut fact = |label: &str, words: String| {
        if !words.is_empty() {
            first += &format!(" {label}: {words}.");
        }
    };
    let mut values = Vec::new();
    if arg.get_action().takes_values() {
        values.extend(arg.get_possible_values().into_iter().filter(|it| !it.is_hide_set()));
        fact("Default", quoted(arg.get_default_values().iter().map(|it| it.to_string_lossy())));
    }
    let has_list = values.iter().any(|value| value.get_help().is_some());
    if !has_list {
        fact("Values", quoted(values.iter().map(PossibleValue::get_name)));
    }
    fact("Variable", quoted(arg.get_env().map(|name| name.to_string_lossy())));
    let mut blocks = vec![first];
    blocks.extend(help);
    if has_list {
        blocks.push(values.iter().map(value_entry).collect::<Vec<_>>().join("\n    "));
    }
    blocks.join("\n\n    ")
}

fn value_entry(value: &PossibleValue) -> String {
    let help = value.get_help().map(|help| format!(": {}", prose(help).join(" ")));
    format!("- `{}`{}", value.get_name(), help.unwrap_or_default())
}

/// Returns the words as code, with commas between them.
pub(super) fn quoted(words: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let words: Vec<String> = words.into_iter().map(|it| format!("`{}`", it.as_ref())).collect();
    words.join(", ")
}

/// Returns the paragraphs of a help text as Markdown, each on one line and with a full stop.
pub(super) fn prose(help: &impl ToString) -> Vec<String> {
    static DEFAULT: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"\.? \[default([^:\]]*: [^\]]*)\]").expect("a valid pattern"));
    let paragraph = |text: &str| {
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        let stop = if text.ends_with(['.', ':', '…']) { "" } else { "." };
        escaped(&DEFAULT.replace_all(&text, ". Default$1")) + stop
    };
    help.to_string().split("\n\n").filter(|text| !text.trim().is_empty()).map(paragraph).collect()
}

/// Returns plain text as Markdown. Code spans stay, and the names of flags become code.
fn escaped(text: &str) -> String {
    static SPECIAL: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"`[^`]*`|\B--[a-z0-9]+(-[a-z0-9]+)*|[<*\[\]\\]|\b_|_\b")
            .expect("a valid pattern")
    });
    let replacement = |found: &regex::Captures| match &found[0] {
        // Python-Markdown knows no backslash before this one.
        "<" => "&lt;".to_owned(),
        span if span.starts_with('`') => span.to_owned(),
        flag if flag.starts_with("--") => format!("`{flag}`"),
        sign => format!("\\{sign}"),
    };
    SPECIAL.replace_all(text, replacement).into_owned()
}

/// Returns the blocks for the text at the end of a help page. Lines that are indented by two
/// spaces are code, and after `Examples:` they are commands.
fn after_help(text: &str) -> Vec<String> {
    let mut runs: Vec<(bool, Vec<&str>)> = Vec::new();
    for line in text.lines() {
        let code = line.strip_prefix("  ");
        match runs.last_mut() {
            Some((is_code, lines)) if line.is_empty() || *is_code == code.is_some() => {
                lines.push(code.unwrap_or(line));
            }
            _ => runs.push((code.is_some(), vec![code.unwrap_or(line)])),
        }
    }
    let mut blocks: Vec<String> = Vec::new();
    for (is_code, lines) in runs {
        let text = lines.join("\n");
        if is_code {
            let is_shell = blocks.last().is_some_and(|last| last.ends_with("Examples:"));
            let language = if is_shell { "sh" } else { "text" };
            blocks.push(format!("```{language}\n{}\n```", text.trim_end()));
        } else {
            blocks.extend(prose(&text).into_iter().map(with_link));
        }
    }
    blocks
}

/// Returns the paragraph as a link if it names a page of the manual, and otherwise unchanged.
fn with_link(paragraph: String) -> String {
    let topic = paragraph.strip_prefix("Manual: `fleetune docs ");
    let page = topic.and_then(|rest| rest.strip_suffix("`.")).and_then(Page::named);
    page.map_or(paragraph, |page| format!("Manual: [{}](../{}.md).", page.title(), page.path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{command_line, program};
    use crate::manual::Section;

    #[test]
    fn the_page_has_every_command_with_all_its_flags() {
        fn check(path: &str, command: &Command, sections: &[Section]) {
            for inner in command.get_subcommands().filter(|it| !it.is_hide_set()) {
                let path = format!("{path}-{}", inner.get_name());
                let section = sections.iter().find(|it| it.anchor == path).expect(&path);
                assert!(inner.get_about().is_some(), "{path} has no help");
                for arg in inner.get_arguments().filter(|it| !it.is_hide_set()) {
                    assert!(arg.get_help().is_some(), "{path}: {} has no help", arg.get_id());
                    let Some(long) = arg.get_long() else { continue };
                    let is_there = |end| section.own.contains(&format!("`--{long}{end}"));
                    assert!([' ', '`'].into_iter().any(is_there), "{path} lacks --{long}");
                }
                check(&path, inner, sections);
            }
        }
        let line = command_line();
        let page = Page::named("cli").unwrap().markdown(&program());
        check("fleetune", &line, &Section::all(&page));
        assert!(page.contains("\n### fleetune sweep best\n"));
        assert!(page.contains("```text\nfleetune sweep best [OPTIONS] <NAME>\n```"));
        assert!(!page.contains("--only-kernels") && !page.contains("### fleetune trainer"));
        assert!(page.contains("](../train/sweeps.md).") && !page.contains("Manual: `"));
        assert_eq!(page.matches("- `--coordinator <ADDRESS>`").count(), 1);
        assert!(!page.contains("fleetune trainer") && !page.contains("--new-job"));
    }

    #[test]
    fn the_help_of_a_command_has_the_details_of_its_type() {
        let line = command_line();
        let chat = line.find_subcommand("chat").unwrap();
        assert!(!chat.get_about().unwrap().to_string().contains("/reset"));
        assert!(chat.get_long_about().unwrap().to_string().contains("/reset"));
    }

    #[test]
    fn a_flag_has_its_values_default_and_variable_but_no_alias() {
        let flag = Arg::new("MODE").long("mode").short('m').alias("kind").env("PATH");
        let flag = flag.value_parser(["a", "b"]).default_value("a").long_help("How\n\nMore.");
        let page = markdown(&Command::new("fleetune").subcommand(Command::new("run").arg(flag)));
        let expected = "**Options**\n\n- `-m`, `--mode <MODE>`: How. Default: `a`. \
            Values: `a`, `b`. Variable: `PATH`.\n\n    More.";
        assert!(page.ends_with(expected), "{page}");
    }

    #[test]
    fn a_long_description_stands_once_and_a_short_one_is_repeated() {
        let long = Arg::new("long").long("long").help("word ".repeat(REPEATED_BYTES_MAX));
        let short = Arg::new("short").long("short").help("Brief");
        let page = markdown(&Command::new("fleetune").subcommands([
            Command::new("a").args([&long, &short]),
            Command::new("b").arg(&long),
            Command::new("c").arg(&short),
        ]));
        assert_eq!(page.matches("word.").count(), 1);
        assert_eq!(page.matches("Brief.").count(), 2);
        assert!(page.contains("- `--long`: as for [`fleetune a`](#fleetune-a)."), "{page}");
    }

    #[test]
    fn help_text_does_not_turn_into_markup() {
        for (help, expected) in [
            ("a * <b> [c] _d_ e_f `*_<`", r"a \* &lt;b> \[c\] \_d\_ e_f `*_<`."),
            ("With --top-k, not `a --b`.", "With `--top-k`, not `a --b`."),
            ("Last day [default: today]", "Last day. Default: today."),
            ("Rows [default split: test]", "Rows. Default split: test."),
        ] {
            assert_eq!(prose(&help), [expected]);
        }
    }

    #[test]
    fn indented_lines_after_the_help_are_code() {
        assert_eq!(
            after_help("Examples:\n  # One\n  fleetune a\n\n  fleetune b\n\nOr:\n\n  a:\n    - b"),
            [
                "Examples:",
                "```sh\n# One\nfleetune a\n\nfleetune b\n```",
                "Or:",
                "```text\na:\n  - b\n```"
            ]
        );
    }
}
