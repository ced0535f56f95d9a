//! Command line: one file per command in `commands`, all output in `output`, live view in `tui`.
//!
//! ```text
//!   argv ─▶ commands/cli ─▶ commands/<name> ─▶ fleet (client, following jobs) ─▶ output ─▶ stdout, stderr
//!                        └─▶ recipe (paths, sizes, uploads)
//! ```

mod commands;
mod context;
mod demo_assets;
mod failure;
mod fleet;
mod habits;
mod hub;
mod key_hint;
mod large_model;
mod limits;
mod manual;
mod metrics;
mod model_card;
mod output;
mod plot;
mod recipe;
mod remedy;
mod secrets;
mod stored;
mod terminal;
mod tui;

use std::ffi::OsString;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use clap::{CommandFactory, FromArgMatches};
use fleetune_agent::{Confined, confine};
use fleetune_compute::memory;
use fleetune_shared::phase::PhaseLog;

use commands::{Cli, Command, command_line, with_summary};
use context::Context;
use failure::Failure;
use fleet::Logins;
use output::{Mode, Output, Topic};

/// Runs the program with the arguments of the process.
pub fn run() -> ExitCode {
    let begun = Instant::now();
    let typed = Vec::from_iter(std::env::args_os());
    let readings = habits::readings(&typed, |path| path.exists() && !path.is_dir());
    let cli = match parse(&readings) {
        Ok(cli) => cli,
        Err(error) => return usage(&readings[0], &error),
    };
    let mode = if cli.global.json { Mode::Json } else { cli.global.output };
    let output = Output::new(mode).verbose_if(cli.global.verbose);
    let logins = match Logins::read() {
        Ok(logins) => logins,
        // It reports the error among its findings.
        Err(_) if matches!(cli.command, Command::Doctor(_)) => Logins::default(),
        // It needs no login, and must work when nothing else does.
        Err(_) if matches!(cli.command, Command::Docs(_)) => Logins::default(),
        Err(failure) => return output.fail(&failure),
    };
    // An empty environment variable is no address.
    let coordinator = cli.global.coordinator.filter(|address| !address.is_empty());
    let context = Context::new(begun, output, coordinator, logins);
    let confinement = confined(&cli.command);
    let run = |()| {
        if cli.command.computes() {
            // The stderr of a server is its log.
            show_phases(output.verbose_if(matches!(cli.command, Command::Serve(_))));
        }
        commands::run(cli.command, &context)
    };
    let outcome = confinement.and_then(run);
    output.end_long_phase();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => context.output.fail(&remedy::added_to(context.explain(failure))),
    }
}

/// Parses the first valid one of the [`habits::readings`]. Laying out the help takes longer than
/// that, so only an error or a request for help gets the whole [`command_line`].
fn parse(readings: &[Vec<OsString>]) -> Result<Cli, clap::Error> {
    let parse_with = |line: clap::Command, args: &[OsString]| {
        let line = habits::without_unused_variables(line, args);
        line.try_get_matches_from(args).and_then(|matches| Cli::from_arg_matches(&matches))
    };
    let plain = |args: &[OsString]| parse_with(habits::with_aliases(Cli::command()), args).ok();
    if let Some(cli) = readings.iter().find_map(|args| plain(args)) {
        return Ok(cli);
    }
    let args = &readings[0];
    let asks_for_all = args.iter().any(|arg| arg == "--help" || arg == "help");
    let line = command_line();
    parse_with(if asks_for_all { line } else { with_summary(line) }, args)
}

/// Runs commands that read untrusted files in a child process with resource limits. The parent
/// process only reports how the child ended.
fn confined(command: &Command) -> Result<(), Failure> {
    if !command.reads_files() {
        return Ok(());
    }
    match confine().map_err(|error| Failure::new("io", format!("the child process: {error}")))? {
        Confined::Child => {
            memory::pool_large_blocks();
            terminal::mark_confined();
            Ok(())
        }
        Confined::Parent(exit) => Err(Failure::from_child(exit)),
    }
}

/// Shows the progress of the engine's long phases until the process ends.
fn show_phases(output: Output) {
    thread::spawn(move || {
        let (begun, mut phases) = (Instant::now(), PhaseLog::default());
        loop {
            thread::sleep(Duration::from_millis(500));
            for line in phases.lines(begun.elapsed()) {
                output.progress(Topic::LongPhase, &line);
            }
        }
    });
}

/// Prints help and version to stdout, and errors to stderr, or to stdout if the output is JSON.
fn usage(args: &[OsString], error: &clap::Error) -> ExitCode {
    let mode = Mode::guess(args.iter().map(|arg| arg.to_string_lossy().into_owned()));
    if let Some(failure) = habits::explain(&command_line(), args, error) {
        return Output::new(mode).fail(&failure);
    }
    if error.use_stderr() && mode == Mode::Json {
        let text = error.to_string();
        let text = text.trim().strip_prefix("error: ").unwrap_or(text.trim());
        return Output::new(mode).fail(&Failure::usage(text));
    }
    let _ = error.print();
    ExitCode::from(if error.use_stderr() { 2 } else { 0 })
}
