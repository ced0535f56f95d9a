//! Commands, one file each.

mod account;
pub(crate) mod check;
mod cli;
mod help;
mod inference;
mod job_log;
mod json_page;
mod json_sections;
mod lessons;
mod local_run;
mod one_key;
mod operate;
mod options;
mod question;
mod remove;
mod results;
mod start;
mod submission;
mod tools;
mod training;
mod watch;

use clap::Subcommand;

pub(crate) use cli::Cli;
pub(crate) use help::{command_line, with_summary};

use crate::Failure;
use crate::context::{Context, block_on, block_on_to_the_end};
use crate::manual::Program;

/// Returns the definitions from which the manual generates its reference pages.
pub(crate) fn program() -> Program {
    Program { line: command_line(), json: json_page::SECTIONS }
}

/// Commands and their arguments, in the order of the manual.
// A command's help is the doc comment of its type. One on its variant would replace that.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Demo(start::demo::Demo),
    Example(start::example::Example),
    Coordinator(operate::coordinator::Coordinator),
    Agent(operate::agent::Agent),
    Up(operate::up::Up),
    #[command(subcommand)]
    Service(operate::service::Service),
    Demand(operate::demand::Demand),
    #[command(subcommand)]
    Autoscale(operate::autoscale::Autoscale),
    Doctor(operate::doctor::Doctor),
    Login(account::login::Login),
    Logout(account::login::Logout),
    Env(account::env::Env),
    #[command(subcommand)]
    Token(operate::token::Token),
    Init(start::init::Init),
    Whoami(account::whoami::Whoami),
    Limits(operate::limits::Limits),
    Usage(account::usage::Usage),
    Book(account::book::Book),
    #[command(subcommand)]
    Booking(account::booking::Booking),
    Train(training::train::Train),
    Submit(training::submit::Submit),
    Sweep(training::sweep::Sweep),
    Pipeline(training::pipeline::Pipeline),
    Loop(training::custom_loop::Loop),
    #[command(subcommand)]
    Job(watch::job::Job),
    Compare(watch::compare::Compare),
    Top(watch::top::Top),
    #[command(subcommand)]
    Data(check::data::Data),
    Estimate(check::estimate::Estimate),
    Adapters(results::adapters::Adapters),
    #[command(subcommand)]
    Model(results::model::Model),
    Merge(results::merge::Merge),
    MergeModels(results::merge_models::MergeModels),
    Export(results::export::Export),
    Generate(inference::generate::Generate),
    Chat(inference::chat::Chat),
    Serve(inference::serve::Serve),
    Eval(inference::eval::Eval),
    Answers(inference::eval::ListAnswers),
    Bench(tools::bench::Bench),
    Selftest(tools::selftest::Selftest),
    Import(start::import::Import),
    Docs(tools::docs::Docs),
    Schema(tools::schema::Schema),
    RewardScript(tools::reward_script::RewardScript),
    Completions(tools::completions::Completions),
    /// Run one attempt; started by agents
    #[command(hide = true)]
    Trainer(training::trainer::Trainer),
}

impl Command {
    /// Returns whether the command reads models, adapters, data or recipes in its own process.
    /// These files may be untrusted, so the command runs in a child process with resource limits.
    /// All other commands contact a fleet or start processes of their own.
    pub(crate) fn reads_files(&self) -> bool {
        if let Self::Loop(verb) = self {
            return verb.submits();
        }
        matches!(
            self,
            Self::Init(_)
                | Self::Job(
                    watch::job::Job::Clone(_)
                        | watch::job::Job::Retry(_)
                        | watch::job::Job::Resume(_)
                )
                | Self::Train(_)
                | Self::Submit(_)
                | Self::Sweep(_)
                | Self::Pipeline(_)
                | Self::Data(_)
                | Self::Estimate(_)
                | Self::Bench(_)
                | Self::Adapters(_)
                | Self::Model(
                    results::model::Model::Register(_) | results::model::Model::Promote(_)
                )
                | Self::Merge(_)
                | Self::MergeModels(_)
                | Self::Export(_)
                | Self::Generate(_)
                | Self::Chat(_)
                | Self::Serve(_)
                | Self::Eval(_)
                | Self::Import(_)
        )
    }

    /// Returns whether the command may load a model in this process.
    pub(crate) fn computes(&self) -> bool {
        matches!(
            self,
            Self::Bench(_)
                | Self::Merge(_)
                | Self::MergeModels(_)
                | Self::Export(_)
                | Self::Generate(_)
                | Self::Chat(_)
                | Self::Serve(_)
                | Self::Eval(_)
                | Self::Selftest(_)
        )
    }
}

/// Runs a command.
pub(crate) fn run(command: Command, context: &Context) -> Result<(), Failure> {
    match command {
        Command::Demo(verb) => verb.run(context),
        Command::Example(verb) => verb.run(context),
        Command::Up(verb) => verb.run(context),
        Command::Coordinator(verb) => verb.run(context),
        Command::Agent(verb) => verb.run(context),
        Command::Service(verb) => verb.run(context),
        Command::Demand(verb) => block_on(verb.run(context)),
        Command::Autoscale(verb) => block_on(verb.run(context)),
        Command::Doctor(verb) => block_on(verb.run(context)),
        Command::Login(verb) => block_on(verb.run(context)),
        Command::Logout(verb) => verb.run(context),
        Command::Env(verb) => block_on(verb.run(context)),
        Command::Token(verb) => block_on(verb.run(context)),
        Command::Init(verb) => verb.run(context),
        Command::Whoami(verb) => block_on(verb.run(context)),
        Command::Limits(verb) => block_on(verb.run(context)),
        Command::Usage(verb) => block_on(verb.run(context)),
        Command::Book(verb) => block_on(verb.run(context)),
        Command::Booking(verb) => block_on(verb.run(context)),
        Command::Train(verb) => verb.run(context),
        Command::Submit(verb) => block_on(verb.run(context)),
        Command::Sweep(verb) => block_on(verb.run(context)),
        Command::Pipeline(verb) => block_on(Box::pin(verb.run(context))),
        Command::Loop(verb) => block_on_to_the_end(Box::pin(verb.run(context))),
        Command::Job(verb) => block_on(verb.run(context)),
        Command::Compare(verb) => block_on(verb.run(context)),
        Command::Top(verb) => block_on_to_the_end(verb.run(context)),
        Command::Data(check::data::Data::Check(verb)) => verb.run(context),
        Command::Estimate(verb) => verb.run(context),
        Command::Adapters(verb) => block_on(verb.run(context)),
        Command::Model(verb) => verb.run(context),
        Command::Merge(verb) => verb.run(context),
        Command::MergeModels(verb) => verb.run(context),
        Command::Export(verb) => verb.run(context),
        Command::Generate(verb) => verb.run(context),
        Command::Chat(verb) => verb.run(context),
        Command::Serve(verb) => verb.run(context),
        Command::Answers(verb) => block_on(verb.run(context)),
        Command::Eval(verb) => verb.run(context),
        Command::Bench(verb) => verb.run(context),
        Command::Selftest(verb) => verb.run(context),
        Command::Import(verb) => verb.run(context),
        Command::Docs(verb) => verb.run(context),
        Command::Schema(verb) => verb.run(context),
        Command::RewardScript(verb) => verb.run(context),
        Command::Completions(verb) => verb.run(context),
        Command::Trainer(verb) => verb.run(),
    }
}
