//! The list of commands in `--help`, grouped by purpose.

use clap::{Command, CommandFactory};

use super::Cli;
use super::lessons::with_lessons;
use crate::habits::with_aliases;
use crate::output::{Style, wrapped};

/// Headings with their commands. Every other command is listed under [`OTHER`].
const GROUPS: [(&str, &[&str]); 9] = [
    ("Start", &["demo", "docs", "example", "up", "init", "import", "data", "estimate"]),
    ("Train", &["submit", "sweep", "pipeline", "loop", "train"]),
    ("Watch and compare", &["jobs", "job", "compare", "top"]),
    ("Try and serve results", &["generate", "chat", "eval", "answers", "serve"]),
    ("Fetch and convert results", &["adapters", "merge", "merge-models", "export"]),
    ("Book a GPU for other work", &["book", "bookings", "booking"]),
    ("Use a shared fleet", &["login", "logout", "whoami", "env", "agents", "usage"]),
    ("Run a fleet", &["coordinator", "agent", "service", "token", "limits", "demand", "autoscale"]),
    ("Tools", &["doctor", "bench", "selftest", "schema", "reward-script", "completions"]),
];
const OTHER: &str = "Other";
/// Width of the help, which `Cli` gives clap too.
const COLUMNS_MAX: usize = 100;

/// Returns the program's command line with grouped help.
pub(crate) fn command_line() -> Command {
    let line = with_lessons(with_aliases(Cli::command()));
    let (heading, literal) = (*line.get_styles().get_header(), *line.get_styles().get_literal());
    let width = line.get_subcommands().map(|it| it.get_name().len()).max().unwrap_or(0);
    let columns = Style::of(&std::io::stdout()).width.map_or(COLUMNS_MAX, usize::from);
    let indent = " ".repeat(width + 4);
    let row = |command: &&Command| {
        let (name, about) = (command.get_name(), command.get_about().unwrap_or_default());
        let about = wrapped(&about.to_string(), columns.min(COLUMNS_MAX) - indent.len());
        let (gap, about) = (&indent[name.len() + 2..], about.join(&format!("\n{indent}")));
        format!("\n  {literal}{name}{literal:#}{gap}{about}")
    };
    let section = |(title, commands): (&str, Vec<&Command>)| {
        format!("{heading}{title}:{heading:#}{}", commands.iter().map(row).collect::<String>())
    };
    let sections: Vec<String> = grouped(&line).into_iter().map(section).collect();
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{{before-help}}\
         {heading}Global options:{heading:#}\n{{options}}{{after-help}}"
    );
    line.before_help(sections.join("\n\n"))
        .after_help(
            "`fleetune help COMMAND` describes a command, and `fleetune docs` is the manual.",
        )
        .help_template(template)
}

/// Returns the visible commands by their headings.
fn grouped(line: &Command) -> Vec<(&'static str, Vec<&Command>)> {
    let named = |names: &[&str]| names.iter().filter_map(|it| line.find_subcommand(it)).collect();
    let is_other = |command: &&Command| {
        !command.is_hide_set()
            && GROUPS.iter().all(|(_, names)| !names.contains(&command.get_name()))
    };
    let mut groups: Vec<(_, Vec<_>)> = GROUPS.map(|(title, names)| (title, named(names))).into();
    groups.push((OTHER, line.get_subcommands().filter(is_other).collect()));
    groups.retain(|(_, commands)| !commands.is_empty());
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_one_group() {
        let help = command_line().render_help().to_string();
        assert!(!help.contains(&format!("{OTHER}:")), "add the command to GROUPS:\n{help}");
        for command in Cli::command().get_subcommands() {
            let start = format!("  {} ", command.get_name());
            let rows = help.lines().filter(|line| line.starts_with(&start)).count();
            assert_eq!(rows, usize::from(!command.is_hide_set()), "{start}\n{help}");
        }
    }

    #[test]
    fn a_command_without_a_group_is_listed_too() {
        let line = Cli::command().subcommand(Command::new("new"));
        let (title, commands) = grouped(&line).pop().unwrap();
        assert_eq!((title, commands.last().unwrap().get_name()), (OTHER, "new"));
    }
}
