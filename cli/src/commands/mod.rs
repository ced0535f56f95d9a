//! Commands, one file each.

mod adapters;
mod agent;
mod agents;
mod allowed_rewards;
mod backup;
mod bench;
mod chat;
mod cli;
mod combine;
mod compare;
mod completions;
mod coordinator;
mod data;
mod demo;
mod device;
mod env;
mod estimate;
mod eval;
mod example;
mod export;
mod generate;
mod help;
mod history;
mod import;
mod init;
mod job;
mod jobs;
mod length;
mod limits;
mod login;
mod members;
mod merge;
mod merge_models;
mod method;
mod overwrite;
mod owner;
mod pipeline;
mod preview;
mod pull;
mod remove;
mod reward_check;
mod reward_script;
mod schema;
mod scrub;
mod selftest;
mod serve;
mod service;
mod submit;
mod sweep;
mod token;
mod top;
mod train;
mod trainer;
mod up;
mod usage;
mod whoami;

use clap::Subcommand;

pub(crate) use cli::Cli;
pub(crate) use help::command_line;

use crate::Failure;
use crate::context::{Context, block_on, block_on_to_the_end};

/// Commands and their arguments.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show a complete workflow on this machine alone: train, store, merge and answer
    Demo(demo::Demo),
    /// Write the recipe and the data of a first job
    Example(example::Example),
    /// Run a coordinator and an agent on this machine
    Up(up::Up),
    /// Run a coordinator
    Coordinator(coordinator::Coordinator),
    /// Offer this machine's GPU to a fleet; pause, resume, drain or forget an agent
    Agent(agent::Agent),
    /// Run a coordinator or an agent as a service that starts with the machine
    #[command(subcommand)]
    Service(service::Service),
    /// Log in to a fleet on another machine
    Login(login::Login),
    /// Remove the login
    Logout(login::Logout),
    /// Print the variables with which Python, curl and OpenAI's clients reach the fleet
    Env(env::Env),
    /// Admit users and agents to a fleet, or revoke their access
    #[command(subcommand)]
    Token(token::Token),
    /// Write a recipe for a model and data that fits the fleet's GPUs
    Init(init::Init),
    /// Show your user, role, coordinator and limits
    Whoami(whoami::Whoami),
    /// List or change the limits of users: priority, GPUs, and hours a job
    Limits(limits::Limits),
    /// Report GPU-hours by user and by machine
    Usage(usage::Usage),
    /// Train a recipe on this machine, without a fleet
    Train(train::Train),
    /// Send a recipe to the fleet
    Submit(submit::Submit),
    /// Search for the best values of a recipe's `sweep`
    Sweep(sweep::Sweep),
    /// Run stages that use the results of each other, from one file
    Pipeline(pipeline::Pipeline),
    /// List jobs
    Jobs(jobs::Jobs),
    /// Show, follow, change, repeat or remove jobs
    #[command(subcommand)]
    Job(job::Job),
    /// Compare jobs or the trials of a sweep: keys that differ, held-out metrics, GPU-hours
    Compare(compare::Compare),
    /// List agents and their GPUs
    Agents(agents::Agents),
    /// Show the fleet live
    Top(top::Top),
    /// Check training data
    #[command(subcommand)]
    Data(data::Data),
    /// Estimate the memory that a recipe needs, and list GPUs it fits on
    Estimate(estimate::Estimate),
    /// List, download, inspect, combine and remove adapters
    Adapters(adapters::Adapters),
    /// Merge an adapter into its base model
    Merge(merge::Merge),
    /// Merge whole models into one
    MergeModels(merge_models::MergeModels),
    /// Write a model or an adapter as a GGUF file
    Export(export::Export),
    /// Generate an answer to a prompt
    Generate(generate::Generate),
    /// Chat with a model, with one adapter or several
    Chat(chat::Chat),
    /// Serve a model and its adapters behind OpenAI's API
    Serve(serve::Serve),
    /// Measure a model and its adapters on rows of your own
    Eval(eval::Eval),
    /// Measure the speed of whole training steps
    Bench(bench::Bench),
    /// Compare every operation of the engine with its reference, and time it
    Selftest(selftest::Selftest),
    /// Translate a config of Axolotl, LLaMA-Factory, TRL or torchtune to a recipe
    Import(import::Import),
    /// Print the recipe's JSON Schema
    Schema(schema::Schema),
    /// Print the script that runs a Python function as a reward
    RewardScript(reward_script::RewardScript),
    /// Print a script that completes commands in a shell
    Completions(completions::Completions),
    /// Run one attempt; started by agents
    #[command(hide = true)]
    Trainer(trainer::Trainer),
}

impl Command {
    /// Returns whether the command reads models, adapters, data or recipes in its own process.
    /// These files may be untrusted, so the command runs in a child process with resource limits.
    /// All other commands contact a fleet or start processes of their own.
    pub(crate) fn reads_files(&self) -> bool {
        matches!(
            self,
            Self::Init(_)
                | Self::Job(job::Job::Clone(_))
                | Self::Train(_)
                | Self::Submit(_)
                | Self::Sweep(_)
                | Self::Pipeline(_)
                | Self::Data(_)
                | Self::Estimate(_)
                | Self::Bench(_)
                | Self::Adapters(_)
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
        Command::Login(verb) => block_on(verb.run(context)),
        Command::Logout(verb) => verb.run(context),
        Command::Env(verb) => block_on(verb.run(context)),
        Command::Token(verb) => block_on(verb.run(context)),
        Command::Init(verb) => verb.run(context),
        Command::Whoami(verb) => block_on(verb.run(context)),
        Command::Limits(verb) => block_on(verb.run(context)),
        Command::Usage(verb) => block_on(verb.run(context)),
        Command::Train(verb) => verb.run(context),
        Command::Submit(verb) => block_on_to_the_end(verb.run(context)),
        Command::Sweep(verb) => block_on_to_the_end(verb.run(context)),
        Command::Pipeline(verb) => block_on_to_the_end(Box::pin(verb.run(context))),
        Command::Jobs(verb) => block_on(verb.run(context)),
        Command::Job(verb @ job::Job::Clone(_)) => block_on_to_the_end(verb.run(context)),
        Command::Job(verb) => block_on(verb.run(context)),
        Command::Compare(verb) => block_on(verb.run(context)),
        Command::Agents(verb) => block_on(verb.run(context)),
        Command::Top(verb) => block_on_to_the_end(verb.run(context)),
        Command::Data(verb) => verb.run(context),
        Command::Estimate(verb) => verb.run(context),
        Command::Adapters(verb) => block_on(verb.run(context)),
        Command::Merge(verb) => verb.run(context),
        Command::MergeModels(verb) => verb.run(context),
        Command::Export(verb) => verb.run(context),
        Command::Generate(verb) => verb.run(context),
        Command::Chat(verb) => verb.run(context),
        Command::Serve(verb) => verb.run(context),
        Command::Eval(verb) => verb.run(context),
        Command::Bench(verb) => verb.run(context),
        Command::Selftest(verb) => verb.run(context),
        Command::Import(verb) => verb.run(context),
        Command::Schema(verb) => verb.run(context),
        Command::RewardScript(verb) => verb.run(context),
        Command::Completions(verb) => verb.run(context),
        Command::Trainer(verb) => verb.run(),
    }
}
