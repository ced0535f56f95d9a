//! The list of commands in `--help`, grouped by purpose, and its summary in `-h`.

use clap::{Arg, Command, CommandFactory};

use super::Cli;
use super::lessons::with_lessons;
use crate::habits::with_aliases;
use crate::output::{Style, wrapped};

/// Headings with their commands. Every other command is listed under [`OTHER`].
const GROUPS: [(&str, &[&str]); 9] = [
    ("Start", &["demo", "docs", "example", "up", "init", "import", "data", "estimate"]),
    ("Train", &["submit", "sweep", "pipeline", "loop", "train"]),
    ("Watch and compare", &["job", "compare", "top"]),
    ("Try and serve results", &["generate", "chat", "eval", "answers", "serve"]),
    ("Keep, fetch and convert results", &["model", "adapters", "merge", "merge-models", "export"]),
    ("Book a GPU for other work", &["book", "booking"]),
    ("Use a shared fleet", &["login", "logout", "whoami", "env", "usage"]),
    ("Run a fleet", &["coordinator", "agent", "service", "token", "limits", "demand", "autoscale"]),
    ("Tools", &["doctor", "bench", "selftest", "schema", "reward-script", "completions"]),
];
/// Commands of an ordinary day, each with its usual arguments and its purpose.
const EVERYDAY: [(&str, &str, &str); 17] = [
    ("up", "", "Run a fleet on this machine"),
    ("init", "MODEL DATA", "Write a recipe; `estimate RECIPE` has its memory"),
    ("submit", "RECIPE", "Train on the fleet; --set KEY=VALUE sets a key"),
    ("sweep", "RECIPE", "Search for the best values"),
    ("top", "", "Show the fleet live"),
    ("job", "list", "List jobs; --mine, --phase failed, --tag TAG"),
    ("job", "VERB JOB", "show, logs, wait, stop, resume, cancel, remove"),
    ("job", "clone JOB", "Repeat it with --set, or --print its recipe"),
    ("job", "priority JOB NUMBER", "Reorder the queue; a higher one goes first"),
    ("compare", "JOB...", "Rank jobs, or a --sweep NAME; also as --csv"),
    ("generate", "MODEL PROMPT", "Complete it, or --data; also chat or serve MODEL"),
    ("eval", "MODEL --data FILE", "Score a model, here or with --fleet"),
    ("adapters", "pull JOB --out DIR", "Download a result"),
    ("merge", "MODEL --out DIR", "Merge an adapter into its base"),
    ("export", "MODEL --out FILE", "Write a GGUF file; --type q8_0 quantises it"),
    ("book", "2h [--agent NAME]", "Book a GPU for other work"),
    ("agent", "drain NAME", "Give a machine no new jobs, until drain --undo"),
];
const SUMMARY_END: &str = "\
sweep, pipeline, model, booking, agent and adapters take the verbs of job too.
MODEL is a folder, a hub name, or a result: 7, last, sweep:NAME, model:NAME.
--json prints JSON, --verbose more, --help all commands; manual: `fleetune docs`";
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
         {heading}Global options:{heading:#}\n{}{{after-help}}",
        global_rows(&line, columns.min(COLUMNS_MAX))
    );
    with_global_line(line)
        .before_help(sections.join("\n\n"))
        .after_help(
            "`fleetune help COMMAND` describes a command, and `fleetune docs` is the manual.",
        )
        .help_template(template)
}

fn global_options(line: &Command) -> impl Iterator<Item = &Arg> {
    line.get_arguments().filter(|arg| arg.is_global_set())
}

/// Returns the global options in the layout of `-h`, where each has its text beside its name.
fn global_rows(line: &Command, columns: usize) -> String {
    let options = Command::new("fleetune").args(global_options(line).cloned()).version("");
    let rows = options.help_template("{options}").term_width(columns).render_help();
    rows.ansi().to_string().trim_end().to_owned()
}

/// Replaces the global options in the help of each command by one line with their names.
fn with_global_line(line: Command) -> Command {
    let heading = *line.get_styles().get_header();
    let names = global_options(&line).filter_map(Arg::get_long).map(|long| format!("--{long}"));
    let template = format!(
        "{{before-help}}{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{{all-args}}\n\n\
         {heading}Global options:{heading:#} {}; see `fleetune --help`{{after-help}}",
        Vec::from_iter(names).join(" ")
    );
    let line = line.mut_args(|arg| {
        let is_global = arg.is_global_set();
        arg.hide_short_help(is_global).hide_long_help(is_global)
    });
    with_template(line, &template)
}

/// Gives all commands below `parent` a template for their help.
fn with_template(parent: Command, template: &str) -> Command {
    parent.mut_subcommands(|it| with_template(it, template).help_template(template.to_owned()))
}

/// Replaces the program's own help by one that fits a screen of 80 × 24.
pub(crate) fn with_summary(line: Command) -> Command {
    let literal = *line.get_styles().get_literal();
    let rows = EVERYDAY.map(|(name, arguments, purpose)| {
        let width = 27 - name.len();
        format!("  {literal}{name}{literal:#} {arguments:width$} {purpose}")
    });
    line.help_template(format!("{{about-with-newline}}\n{}\n\n{SUMMARY_END}", rows.join("\n")))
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
    fn the_summary_fits_one_screen_with_the_next_prompt() {
        let mut line = with_summary(command_line()).term_width(80);
        let help = line.render_help().to_string();
        assert!(help.lines().count() < 24 && help.lines().all(|it| it.len() <= 80), "{help}");
        for (name, ..) in EVERYDAY {
            assert!(line.find_subcommand(name).is_some() && help.contains(name), "{name}");
        }
    }

    #[test]
    fn global_options_take_one_line_of_a_command_and_few_of_the_program() {
        let help = |words: &str| {
            let line = command_line().term_width(100);
            line.try_get_matches_from(words.split(' ')).unwrap_err().to_string()
        };
        let expected =
            "Global options: --output --json --verbose --coordinator; see `fleetune --help`";
        for words in ["fleetune submit -h", "fleetune job show --help", "fleetune help sweep list"]
        {
            let help = help(words);
            let lines = Vec::from_iter(help.lines().filter(|it| it.contains("--coordinator")));
            assert_eq!(lines, [expected], "{help}");
        }
        let help = help("fleetune --help");
        let rows = help.split_once("Global options:\n").unwrap().1.split("\n\n").next().unwrap();
        assert!(rows.contains("[env: FLEETUNE_OUTPUT]") && rows.contains("--verbose"), "{rows}");
        assert!(rows.lines().count() <= 12, "{rows}");
    }

    #[test]
    fn a_command_without_a_group_is_listed_too() {
        let line = Cli::command().subcommand(Command::new("new"));
        let (title, commands) = grouped(&line).pop().unwrap();
        assert_eq!((title, commands.last().unwrap().get_name()), (OTHER, "new"));
    }
}
