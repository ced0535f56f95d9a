//! Output of the program. No other module prints. Results are written to stdout as a table, JSON or
//! bare ids; everything else is written to stderr. [`verbosity`] decides how much of both is shown.

mod adapter;
mod agent_history;
mod agents;
mod analysis;
mod answer_rows;
mod answers;
mod bar;
mod bench;
mod bookings;
mod compare;
pub(crate) mod conversation;
mod demand;
mod durations;
mod estimate;
mod explanation;
mod history;
mod identity;
mod idle_gpus;
mod images;
mod job;
mod job_ending;
mod job_line;
mod jobs;
mod json_reference;
pub(crate) mod json_sections;
mod labels;
mod limits;
mod live;
mod log_line;
mod markdown;
mod measure;
mod models;
mod oom_retry;
mod pager;
mod phase;
mod plans;
mod prediction;
mod progress;
mod provenance;
mod recipe;
mod removal;
mod samples;
pub(crate) mod selftest;
pub(crate) mod selftest_cases;
mod short_table;
mod shown_answers;
mod sparkline;
mod stored;
mod style;
mod sweep;
mod table;
mod text;
pub(crate) mod time;
mod trained;
mod typed_value;
mod usage;
mod verbosity;

#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeSet;
use std::io::{IsTerminal, Write};
use std::path::Path;
use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};

use clap::ValueEnum;
use fleetune_shared::Notice;
use serde_json::Value;

use crate::failure::Failure;

pub(crate) use adapter::AdapterCard;
pub(crate) use adapter::AdapterList;
pub(crate) use adapter::names_vision;
pub(crate) use agent_history::{AgentCard, AgentHours};
pub(crate) use agents::{AgentList, unavailable_reason};
pub(crate) use analysis::ErrorAnalysis;
pub(crate) use answers::{Answer, Answers};
pub(crate) use bar::{Bars, bar};
pub(crate) use bench::BenchResult;
pub(crate) use bookings::{BookingCard, BookingList, booking_line};
pub(crate) use compare::ComparisonReport;
pub(crate) use demand::{DemandTable, ScalingRound};
pub(crate) use durations::Durations;
pub(crate) use estimate::{EstimateReport, Estimates, Int8Report, Offloaded, Placed};
pub(crate) use explanation::{ExplanationReport, Refusals};
pub(crate) use fleetune_card::yaml_line;
pub(crate) use fleetune_scheduler::compare::value_texts::value_text;
pub(crate) use fleetune_scheduler::compare::wording::Wording;
pub(crate) use history::CalibrationReport;
pub(crate) use identity::{CredentialSource, Identity};
pub(crate) use idle_gpus::{attempts_may_overlap, generates_in_parts};
pub(crate) use images::{ImageSummary, LARGE_IMAGE_TOKENS};
pub(crate) use job::{
    JobCard, JobHistory, first_answer, first_samples, job_json, local_run_card, shown_recipe,
};
pub(crate) use job_ending::{describe_cancelled, describe_stopped, has_saved_step};
pub(crate) use job_line::job_line;
pub(crate) use jobs::{JobList, job_labels, keys as sweep_keys, labelled_name, score_mark, scores};
pub(crate) use json_reference::{Section, to_json};
pub(crate) use labels::{Labels, cut_apart, short_key};
pub(crate) use limits::{LimitList, limit_warning, loop_limit_warning};
pub(crate) use markdown::for_terminal;
pub(crate) use measure::{
    Measure, charted_score, chosen_by, kl_and_length, median, points, score_curve, sweep_curve,
};
pub(crate) use models::{
    MatchingModels, ModelDetails, ModelList, ModelTables, PromotionJson, RemovedVersions,
    TransferredModel, disclosure, promotion_lines, version_json,
};
pub(crate) use phase::{ending_colour, estimated_for, phase_word, placement};
pub(crate) use plans::plan_summary;
pub(crate) use prediction::{Prediction, gain_text};
pub(crate) use progress::Progress;
pub(crate) use recipe::JobRecipe;
pub(crate) use removal::{JobGroups, JobMarks, Removed, removed_part};
pub(crate) use samples::{SampleDetail, SamplePacer, sample_lines};
pub(crate) use selftest::SelftestReport;
pub(crate) use short_table::short_table;
pub(crate) use shown_answers::shown_answers;
pub(crate) use sparkline::sparkline;
pub(crate) use stored::{PrunedList, StoredTable};
pub(crate) use style::{Colour, Style};
pub(crate) use sweep::{SweepList, SweepTable};
pub(crate) use table::{Field, Table};
pub(crate) use text::{
    numbered_jobs, quantity, sanitize, sanitize_line, shortened, thousands, wrapped,
};
pub(crate) use time::{iso, local_time, now_ms, own_clock_ms, seconds, since};
pub(crate) use trained::trained_part;
pub(crate) use typed_value::typed_value;
pub(crate) use usage::{UsageGroup, UsageTables};
pub(crate) use verbosity::Topic;
use verbosity::{TopicLines, Verbosity};

/// Rows that one text of progress may take at a terminal.
const LIVE_ROWS_MAX: usize = 3;
/// Columns that progress leaves free, so that a typed `^C` begins no new row.
const LIVE_MARGIN: u16 = 3;

/// Output format of results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Mode {
    /// For people
    Table,
    /// For scripts: one JSON value, or one per line where results keep coming
    Json,
    /// Only ids or paths, one per line
    Quiet,
}

impl Mode {
    /// Determines the mode from arguments that could not be parsed.
    pub(crate) fn guess(args: impl Iterator<Item = String>) -> Self {
        let args: Vec<String> = args.collect();
        if args.iter().any(|arg| arg == "--json") {
            return Self::Json;
        }
        let flag =
            args.iter().enumerate().find_map(|(i, arg)| match arg.strip_prefix("--output=") {
                Some(mode) => Some(mode.to_owned()),
                None => (arg == "--output").then(|| args.get(i + 1).cloned()).flatten(),
            });
        let word = flag.or_else(|| std::env::var("FLEETUNE_OUTPUT").ok()).unwrap_or_default();
        Self::from_str(&word, true).unwrap_or(Self::Table)
    }
}

/// Result that can be shown in every mode.
pub(crate) trait Show {
    /// Returns text for people, without a newline at the end.
    fn table(&self, style: Style) -> String;
    /// Returns the part of [`Self::table`] that answers the command, with at most one next step.
    fn brief(&self, style: Style) -> String {
        self.table(style)
    }
    /// Returns JSON for scripts.
    fn json(&self) -> Value;
    /// Returns ids or paths, one per line.
    fn quiet(&self) -> String;
}

/// Records a notice, and returns whether it is a warning that was recorded before. A command may
/// read the same file several times, and each reader warns.
fn is_repeated_warning(notice: &Notice) -> bool {
    static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let mut printed = PRINTED.lock().unwrap_or_else(PoisonError::into_inner);
    notice.as_warning().is_some_and(|text| !printed.insert(text.to_owned()))
}

fn write_to_stderr(text: &str) {
    // There is no place left to report this error.
    let _ = live::above(text, || std::io::stderr().write_all(text.as_bytes()));
}

/// Output mode, styles and verbosity.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Output {
    pub(crate) mode: Mode,
    /// Style of stdout.
    style: Style,
    /// Style of stderr.
    style_notes: Style,
    /// Verbosity of stdout.
    verbosity: Verbosity,
    /// Verbosity of stderr.
    verbosity_notes: Verbosity,
    /// Whether stderr is a terminal that can erase a line.
    can_redraw: bool,
}

/// Item of a JSON list as it is printed, which takes less memory than its [`Value`].
pub(crate) struct ListItem(String);

impl From<Value> for ListItem {
    fn from(item: Value) -> Self {
        let text = serde_json::to_string_pretty(&item).expect("a value is JSON");
        Self(text.replace('\n', "\n  "))
    }
}

impl Output {
    pub(crate) fn new(mode: Mode) -> Self {
        let is_dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        let can_redraw = std::io::stderr().is_terminal() && !is_dumb;
        Self {
            mode,
            style: Style::of(&std::io::stdout()),
            style_notes: Style::of(&std::io::stderr()),
            verbosity: Verbosity::of_stream(std::io::stdout().is_terminal()),
            verbosity_notes: Verbosity::of_stream(can_redraw),
            can_redraw,
        }
    }

    /// Returns an output that prints everything, as `--verbose` asks.
    pub(crate) fn verbose(self) -> Self {
        Self { verbosity: Verbosity::Full, verbosity_notes: Verbosity::Full, ..self }
    }

    pub(crate) fn verbose_if(self, is_verbose: bool) -> Self {
        if is_verbose { self.verbose() } else { self }
    }

    pub(crate) fn is_verbose(&self) -> bool {
        self.verbosity_notes == Verbosity::Full
    }

    /// Returns whether stdout gets only the answer of a command.
    pub(crate) fn has_brief_result(&self) -> bool {
        self.verbosity == Verbosity::Brief
    }

    /// Returns whether stderr gets only what a person at a terminal needs.
    pub(crate) fn has_brief_notes(&self) -> bool {
        self.verbosity_notes == Verbosity::Brief
    }

    /// Returns an output that prints no notes.
    pub(crate) fn silent(self) -> Self {
        Self { mode: Mode::Quiet, ..self }
    }

    pub(crate) fn style(&self) -> Style {
        self.style
    }

    /// Returns the style of stderr.
    pub(crate) fn style_notes(&self) -> Style {
        self.style_notes
    }

    /// Returns whether progress bars are shown.
    pub(crate) fn is_watched(&self) -> bool {
        self.mode != Mode::Quiet && self.can_redraw
    }

    /// Prints a result.
    pub(crate) fn show(&self, what: &impl Show) -> Result<(), Failure> {
        match self.mode {
            Mode::Table if self.has_brief_result() => self.line(&what.brief(self.style)),
            Mode::Table => self.line(&what.table(self.style)),
            Mode::Json => self.json(what.json()),
            Mode::Quiet => match what.quiet() {
                text if text.is_empty() => Ok(()),
                text => self.line(&text),
            },
        }
    }

    /// Prints a list. If filters have left it empty, a table says so instead of how to add to it.
    pub(crate) fn show_list(&self, list: &impl Show, has_no_match: bool) -> Result<(), Failure> {
        if has_no_match && self.mode == Mode::Table {
            return self.line("nothing matches the filters");
        }
        self.show(list)
    }

    /// Prints a result that needs no type of its own. The arguments are as in [`Show`].
    ///
    /// `json` is called only in its mode, because JSON cannot hold a path that is not UTF-8.
    pub(crate) fn result(
        &self,
        text: &str,
        quiet: &str,
        json: impl FnOnce() -> Value,
    ) -> Result<(), Failure> {
        match self.mode {
            Mode::Table => self.line(text),
            Mode::Json => self.json(json()),
            Mode::Quiet if quiet.is_empty() => Ok(()),
            Mode::Quiet => self.line(quiet),
        }
    }

    /// Prints the result of a command that has written `path`, which is all that quiet mode prints.
    pub(crate) fn wrote(
        &self,
        path: &Path,
        text: &str,
        json: impl FnOnce() -> Value,
    ) -> Result<(), Failure> {
        self.result(text, &path.display().to_string(), json)
    }

    /// Prints one JSON value.
    pub(crate) fn json(&self, value: Value) -> Result<(), Failure> {
        self.line(&format!("{value:#}"))
    }

    /// Prints a JSON list, with one item in memory at a time.
    pub(crate) fn json_list(
        &self,
        items: impl Iterator<Item = impl Into<ListItem>>,
    ) -> Result<(), Failure> {
        let (mut before, mut end) = ("[", "[]");
        for ListItem(text) in items.map(Into::into) {
            self.raw(&format!("{before}\n  {text}"))?;
            (before, end) = (",", "\n]");
        }
        self.line(end)
    }

    /// Prints one result of a stream: one line of JSON in JSON mode, nothing in quiet mode.
    pub(crate) fn event(&self, table: &str, json: &Value) -> Result<(), Failure> {
        match self.mode {
            Mode::Table => self.line(table),
            Mode::Json => self.line(&json.to_string()),
            Mode::Quiet => Ok(()),
        }
    }

    /// Prints data unchanged, with a newline.
    pub(crate) fn line(&self, text: &str) -> Result<(), Failure> {
        self.raw(&format!("{text}\n"))
    }

    /// Prints data unchanged.
    pub(crate) fn raw(&self, text: &str) -> Result<(), Failure> {
        let write = || {
            let mut stdout = std::io::stdout().lock();
            stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush())
        };
        live::above(text, write).map_err(|error| {
            if error.kind() == std::io::ErrorKind::BrokenPipe {
                Failure::PipeClosed
            } else {
                Failure::new("io", format!("stdout: {error}"))
            }
        })
    }

    /// Clears the terminal, if stdout is one.
    pub(crate) fn clear_screen(&self) {
        if self.mode == Mode::Table && std::io::stdout().is_terminal() {
            let _ = self.raw("\x1b[H\x1b[2J");
        }
    }

    /// Prints a part of a line to stderr.
    pub(crate) fn raw_note(&self, text: &str) {
        if self.mode != Mode::Quiet {
            write_to_stderr(text);
        }
    }

    /// Prints a note to stderr.
    pub(crate) fn note(&self, text: &str) {
        self.raw_note(&format!("{text}\n"));
    }

    /// Prints a note that belongs into a log, but is no part of the answer at a terminal.
    pub(crate) fn aside(&self, text: &str) {
        if !self.has_brief_notes() {
            self.note(text);
        }
    }

    /// Shows a line of progress. At a terminal, it lasts until the next output.
    pub(crate) fn progress(&self, topic: Topic, text: &str) {
        if self.admits_line(topic) {
            self.note(text);
        } else if self.has_brief_notes() && self.is_watched() {
            live::set_status(self.live_rows(text));
        }
    }

    /// Returns whether a further line of progress on `topic` stays, and counts the line if so.
    fn admits_line(&self, topic: Topic) -> bool {
        static LINES: Mutex<TopicLines> = Mutex::new(TopicLines::new());
        let mut lines = LINES.lock().unwrap_or_else(PoisonError::into_inner);
        self.mode != Mode::Quiet && lines.admits(self.verbosity_notes, topic)
    }

    /// Removes the last line of [`Self::progress`] from a terminal.
    pub(crate) fn end_long_phase(&self) {
        if self.is_watched() {
            live::set_status(Vec::new());
        }
    }

    /// Returns the rows that a text of progress gets at a terminal; at least one.
    fn live_rows(&self, text: &str) -> Vec<String> {
        let width = self.style_notes.width.unwrap_or(80) - LIVE_MARGIN;
        let mut rows = wrapped(&sanitize_line(text), width.into());
        rows.truncate(LIVE_ROWS_MAX);
        rows
    }

    /// Prints a warning to stderr.
    pub(crate) fn warn(&self, text: &str) {
        self.note(&Notice::warning(text).to_string());
    }

    /// Prints a notice to stderr, on one line and with control characters escaped. A warning that
    /// came this way before is left out.
    pub(crate) fn notice(&self, notice: &Notice) {
        if self.mode != Mode::Quiet && !is_repeated_warning(notice) {
            self.note(&sanitize_line(&notice.to_string()));
        }
    }

    /// Prints a note of a client or another task, on one line and with control characters escaped.
    pub(crate) fn interject(&self, text: &str) {
        self.note(&sanitize_line(text));
    }

    /// Ends a command that has no table: prints a note for people, or `json` for scripts.
    pub(crate) fn done(&self, note: &str, json: Value) -> Result<(), Failure> {
        self.note(note);
        if self.mode == Mode::Json { self.json(json) } else { Ok(()) }
    }

    /// Prints the error and returns the exit status.
    pub(crate) fn fail(&self, failure: &Failure) -> ExitCode {
        match failure {
            Failure::PipeClosed => ExitCode::SUCCESS,
            Failure::Status(status) => *status,
            Failure::Interrupted(what) => {
                if let Some(what) = what {
                    self.note(&sanitize_line(what));
                }
                ExitCode::from(130)
            }
            Failure::Error(report) => {
                if self.mode == Mode::Json {
                    let _ = self.json(report.json());
                } else {
                    write_to_stderr(&(text::error(report, self.style_notes) + "\n"));
                }
                ExitCode::from(report.status)
            }
        }
    }
}
