//! Hints that list the verbs or flags of a command, for a word that is none of them.

use clap::{Arg, Command};

/// Commands that share their verbs.
pub(super) const NOUNS: [&str; 6] = ["job", "sweep", "pipeline", "booking", "agent", "adapters"];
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

/// Returns the hint for a word that is no command of the program.
pub(super) fn commands(line: &Command, word: &str) -> String {
    let with_verb = |noun: &Command| {
        Some(format!("`fleetune {} {}`", noun.get_name(), noun.find_subcommand(word)?.get_name()))
    };
    let nouns = NOUNS.iter().filter_map(|noun| line.find_subcommand(noun));
    let mut meant = Vec::from_iter(nouns.filter_map(with_verb));
    if meant.is_empty() {
        meant.extend(visible(line).filter_map(with_verb));
    }
    if !meant.is_empty() {
        format!("the command is {}", meant.join(" or "))
    } else if let Some(name) = harmless(line).find(|name| is_near_miss(word, name)) {
        format!("did you mean `fleetune {name}`?")
    } else {
        "`fleetune --help` lists the commands".to_owned()
    }
}

/// Returns the hint for a word that is no verb of `noun`, whose words are `path`.
pub(super) fn verbs(line: &Command, noun: &Command, path: &str, word: &str) -> String {
    if let Some(verb) = word.strip_prefix("un").and_then(|verb| noun.find_subcommand(verb))
        && let Some(flag) = verb
            .get_arguments()
            .filter_map(Arg::get_long)
            .find(|it| ["undo", "remove"].contains(it))
    {
        return format!("use `{path} {}` with --{flag}", verb.get_name());
    }
    if let Some(name) = harmless(noun).find(|name| is_near_miss(word, name)) {
        let verbs = Vec::from_iter(harmless(noun)).join(", ");
        return format!("did you mean `{path} {name}`? The verbs include {verbs}");
    }
    let verbs = Vec::from_iter(visible(noun).map(Command::get_name)).join(", ");
    // These nouns have no verb that starts one.
    let start = match noun.get_name() {
        "booking" => "; `fleetune book DURATION` books more time, as a new booking",
        "pipeline" => "; `fleetune pipeline FILE` runs the unfinished stages from their start",
        "sweep" => "; `fleetune sweep RECIPE` starts a sweep",
        _ => "",
    };
    if harmless(line).any(|name| name == word) {
        format!("its verbs are {verbs}{start}; `fleetune {word}` is a command of its own")
    } else {
        format!("its verbs are {verbs}{start}")
    }
}

/// Returns the hint for a `name`, without dashes, that is no flag of `command`.
pub(super) fn flags(command: &Command, path: &str, name: &str) -> String {
    let has_flag = |verb: &&Command| verb.get_arguments().any(|arg| arg.get_long() == Some(name));
    let mut verbs = harmless(command).filter_map(|verb| command.find_subcommand(verb));
    if let Some(verb) = verbs.find(has_flag) {
        return format!("`{path} {}` takes it", verb.get_name());
    }
    let shown = || command.get_arguments().filter(|arg| !arg.is_hide_set());
    let own = shown().filter(|arg| !arg.is_global_set()).filter_map(Arg::get_long);
    let flags = Vec::from_iter(own.filter(|it| !["help", "version"].contains(it)).chain(["json"]));
    let arguments = shown().filter(|arg| arg.is_positional());
    let arguments = arguments.filter_map(|arg| Some(arg.get_value_names()?.first()?.as_str()));
    let usage = Vec::from_iter(std::iter::once(path).chain(arguments)).join(" ");
    let list = format!("`{usage}` takes --{}", flags.join(", --"));
    match flags.iter().find(|flag| is_near_miss(name, flag)) {
        Some(flag) => format!("did you mean --{flag}? {list}"),
        None => list,
    }
}

fn visible(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|it| !it.is_hide_set() && it.get_name() != "help")
}

fn harmless(command: &Command) -> impl Iterator<Item = &str> {
    visible(command).map(Command::get_name).filter(|name| !DESTRUCTIVE.contains(name))
}

/// Returns whether one word begins with the other, of at least four letters, or they differ by one
/// letter or by a swap of two neighbours.
fn is_near_miss(word: &str, name: &str) -> bool {
    let same = word.bytes().zip(name.bytes()).take_while(|(a, b)| a == b).count();
    match (&word.as_bytes()[same..], &name.as_bytes()[same..]) {
        ([], rest) | (rest, []) => same >= 4 || rest.len() <= 1,
        (a, b) => {
            let is_swap = a.get(1) == b.first() && b.get(1) == a.first() && a[2..] == b[2..];
            is_swap || a[1..] == b[1..] || a[1..] == *b || *a == b[1..]
        }
    }
}
