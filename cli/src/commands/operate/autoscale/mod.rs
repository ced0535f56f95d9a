//! `fleetune autoscale`.
//!
//! ```text
//!   fleet: demand, agents ─┐                      ┌─▶ sbatch, scancel
//!   squeue ─▶ slurm_text ──┴─▶ scaler ─▶ policy ──┴─▶ memory in the folder
//! ```

mod announced;
mod folder;
mod policy;
mod scaler;
mod slurm;
mod slurm_text;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, FromArgMatches, Subcommand};
use fleetune_agent::{GpuChoice, GpuSettings};
use fleetune_loopback::names_loopback;
use fleetune_proto::client::{host_and_port, split_addresses};
use fleetune_shared::demand::{Announcement, GpuKind};
use fleetune_shared::{AgentName, ByteSize};

use super::agent::Agent;
use super::allowed_rewards::AllowedRewardArgs;
use super::demand::GpuKindArgs;
use crate::Failure;
use crate::commands::options::device::DeviceArg;
use crate::commands::options::duration::positive_duration;
use crate::commands::options::text_file;
use crate::context::Context;
use crate::fleet::data_folder;
use folder::Folder;
use scaler::Scaler;
use slurm::Slurm;
use slurm_text::{VARIABLES, directives, is_option, last_value, node_memory, refusal, yielding_to};

const SCRIPT: &str = include_str!("../../../../../packaging/slurm-agent.sbatch");

/// Start agents on a cluster while work waits for them.
#[derive(Debug, Subcommand)]
pub(crate) enum Autoscale {
    Slurm(AutoscaleSlurm),
}

/// Submit Slurm allocations while work waits for GPUs.
///
/// Run it on a login node. Each round asks for `fleetune demand` and
/// submits the allocations that are missing, each with one agent. It cancels its pending
/// allocations when no work is left, or when its options have changed. Running ones end by
/// themselves when their agents are idle.
///
/// A viewer's login is enough for that. With a submitter's, it also announces its GPUs, so that the
/// fleet accepts jobs that need their --vram, and lets a judge wait for a further allocation.
///
/// An allocation fails if it ends with an error, if Slurm holds it after a failure, or if its agent
/// is not seen with a job while work waits that no other agent takes. Submissions then pause for up
/// to an hour, and go on one at a time. They keep off a node with an error or a fault for a while.
/// No number of failures ends the command. Nothing is submitted while the coordinator or `squeue`
/// does not answer. `fleetune docs limits#autoscaling` has the numbers.
///
/// Allocations run this program, and get this environment without any user's token. They join the
/// address in `FLEETUNE_JOIN`, or else the coordinator that this command asks. The state is in
/// `~/.local/share/fleetune/autoscale-NAME`, which only one copy can use at a time.
#[derive(Debug, Args)]
pub(crate) struct AutoscaleSlurm {
    /// Maximum number of allocations, pending and running together
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max: u32,
    #[command(flatten)]
    gpu: GpuKindArgs,
    /// Run one round and exit, as from cron
    ///
    /// It fails if `sbatch` does. Rounds that are more frequent than an agent's --exit-after-idle
    /// notice sooner that allocations cannot take the waiting work.
    #[arg(long)]
    once: bool,
    /// Time between rounds
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = positive_duration, conflicts_with = "once")]
    every: Duration,
    /// Show what one round would do, let Slurm check the options, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Options for sbatch, such as "--partition=gpu --time=4:00:00"; may be given several times
    #[arg(long, value_name = "OPTIONS", allow_hyphen_values = true)]
    sbatch: Vec<String>,
    /// Batch script to submit in place of the built-in one
    ///
    /// It must pass its arguments to `fleetune agent`, which must exit when it is idle. Start from
    /// `packaging/slurm-agent.sbatch` in the repository.
    #[arg(long, value_name = "FILE")]
    script: Option<PathBuf>,
    /// Name of this autoscaler; each fleet and each kind of GPU needs its own
    ///
    /// An allocation's job name is fleetune-NAME and a random suffix. Its agent has the label
    /// allocation:JOB_NAME.
    #[arg(long, default_value = "auto", value_parser = name)]
    name: AgentName,
    /// Forget earlier failures, which ends a pause at once
    #[arg(long)]
    reset: bool,
    /// Arguments of `fleetune agent`; the demand follows their GPU, labels and allowed rewards
    #[arg(last = true, value_name = "AGENT_ARGUMENTS")]
    agent: Vec<String>,
}

fn name(text: &str) -> Result<AgentName, String> {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if is_plain && (1..=32).contains(&text.len()) {
        text.parse::<AgentName>().map_err(|error| error.to_string())
    } else {
        Err("expected 1 to 32 letters, digits, `-` or `_`".into())
    }
}

impl Autoscale {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let Self::Slurm(command) = self;
        let options = sbatch_options(&command.sbatch)?;
        // Slurm reads the script's lines, then the variables, then the options.
        let of_variable =
            |(name, option): &(&str, &str)| Some(format!("{option}={}", std::env::var(name).ok()?));
        let asked: Vec<String> =
            VARIABLES.iter().filter_map(of_variable).chain(options.iter().cloned()).collect();
        let script = command.script(&asked)?;
        let words = Vec::from_iter(directives(&script).chain(asked.iter().map(String::as_str)));
        let host_memory_bytes = node_memory(&words);
        let (kind, max_jobs_per_gpu) = kind_of_agent(&command.agent)?;
        let kind = command.gpu.applied_to(GpuKind { host_memory_bytes, ..kind });
        let client = context.client()?;
        let join = std::env::var("FLEETUNE_JOIN").ok().filter(|address| !address.is_empty());
        let join = join.unwrap_or_else(|| context.coordinator.clone());
        if split_addresses(&join).map(host_and_port).any(names_loopback) {
            context.output.warn(&format!("other nodes cannot join {join}; set FLEETUNE_JOIN"));
        }

        let folder = Folder(data_folder(&format!("autoscale-{}", command.name))?);
        let _lock = if command.dry_run { None } else { Some(folder.lock()?) };
        let mut memory = folder.read()?;
        if command.reset {
            memory.reset();
        }
        let purpose = serde_json::json!([join, kind]).to_string();
        if memory.has_allocations() && memory.purpose != purpose {
            context.output.warn(
                "earlier allocations of this --name were for another fleet or kind of GPU; give \
                 each autoscaler its own name",
            );
        }
        let request = hash_of_request(&purpose, &words, &command.agent);
        let must_list = memory.ask_for(request) || command.dry_run;
        memory.purpose = purpose;

        let mut path = folder.programs().into_os_string();
        path.push(":");
        path.push(std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into()));
        let labels = command.gpu.labels.iter().map(|label| format!("--label={label}"));
        let slurm = Slurm {
            prefix: format!("fleetune-{}-", command.name),
            options,
            excluded: last_value(&words, "--exclude", Some("-x")).map(str::to_owned),
            script: folder.script(),
            agent_arguments: labels.chain(command.agent.iter().cloned()).collect(),
            variables: vec![("PATH", path), ("FLEETUNE_JOIN", OsString::from(join))],
        };
        let folder = if command.dry_run {
            let arguments = slurm.sbatch_arguments(&slurm.new_name(), &memory.excluded_nodes());
            let line = shell_words::join(arguments);
            context.output.note(&format!("a submission would be: sbatch {line}"));
            Box::pin(slurm.check(&script)).await?;
            None
        } else {
            folder.install(script.as_bytes())?;
            folder.write(&memory)?;
            Some(folder)
        };
        let supply = Announcement {
            name: command.name,
            kind,
            allocations_max: command.max,
            max_jobs_per_gpu,
            is_failing: false,
        };
        let output = context.output;
        let scaler = Scaler { output, client, supply, slurm, memory, must_list, folder };
        if command.once || command.dry_run {
            Box::pin(scaler.run_once()).await
        } else {
            Box::pin(scaler.run_every(command.every)).await
        }
    }
}

impl AutoscaleSlurm {
    /// Returns the content of the batch script. The built-in one gives way to the user's options.
    fn script(&self, options: &[String]) -> Result<String, Failure> {
        let Some(path) = &self.script else { return Ok(yielding_to(options, SCRIPT)) };
        let script = text_file::read(path)?;
        let refused = directives(&script).find_map(refusal);
        match refused {
            Some(why) => Err(Failure::usage(&format!("{}: {why}", path.display()))),
            None => Ok(script),
        }
    }
}

/// Returns a hash of all that a submission asks for, also by this process's variables.
fn hash_of_request(purpose: &str, options: &[&str], agent_arguments: &[String]) -> String {
    let variables = std::env::vars_os()
        .map(|(name, value)| format!("{}={}", name.to_string_lossy(), value.to_string_lossy()));
    let variables = BTreeSet::from_iter(variables.filter(|it| it.starts_with("SBATCH_")));
    let request = serde_json::json!([purpose, options, agent_arguments, variables]);
    blake3::hash(request.to_string().as_bytes()).to_string()
}

/// Splits the values of `--sbatch` into words, and checks them.
fn sbatch_options(texts: &[String]) -> Result<Vec<String>, Failure> {
    let mut options = Vec::new();
    for text in texts {
        let invalid = |why: &str| Failure::usage(&format!("--sbatch `{text}`: {why}"));
        let words = shell_words::split(text).map_err(|error| invalid(&error.to_string()))?;
        if let Some(why) = words.iter().find_map(|word| refusal(word)) {
            return Err(invalid(&why));
        }
        if words.iter().any(|word| is_option(word, "--export")) {
            return Err(invalid("allocations get this command's environment; set variables there"));
        }
        if words.iter().any(|word| is_option(word, "--job-name") || word.starts_with("-J")) {
            return Err(invalid("allocations are found by their job names; use --name"));
        }
        if !words.first().is_some_and(|word| word.starts_with('-')) {
            return Err(invalid("expected options such as --partition=gpu"));
        }
        options.extend(words);
    }
    Ok(options)
}

/// Checks the arguments of the agents, and returns their GPU and their `--max-jobs-per-gpu`.
fn kind_of_agent(arguments: &[String]) -> Result<(GpuKind, Option<u32>), Failure> {
    let invalid = |error: clap::Error| {
        let text = error.to_string();
        let why = text.lines().next().unwrap_or_default().trim_start_matches("error: ");
        Failure::usage(&format!("the agent's arguments after `--`: {why}"))
            .hint("`fleetune agent --help` lists them")
    };
    let line = Agent::augment_args(clap::Command::new("agent").no_binary_name(true));
    let matches = line.try_get_matches_from(arguments).map_err(invalid)?;
    let is_given = |id: &&str| matches.contains_id(id);
    if matches.subcommand().is_some() || ["join", "name", "data_dir"].iter().any(is_given) {
        return Err(Failure::usage(
            "the agent's arguments after `--` cannot have a command, --join, --name or --data-dir",
        )
        .hint("the batch script sets these; FLEETUNE_JOIN gives it another address"));
    }
    let gpu = GpuSettings {
        device: matches.get_one::<DeviceArg>("device").copied().unwrap_or(DeviceArg::Auto).into(),
        vram: matches.get_one::<ByteSize>("vram").copied(),
        name: matches.get_one::<String>("gpu_name").cloned(),
        gpu: GpuChoice::default(),
        max_jobs: None,
        labels: matches.get_many::<String>("labels").into_iter().flatten().cloned().collect(),
    };
    let rewards = AllowedRewardArgs::from_arg_matches(&matches).map_err(invalid)?;
    let kind = GpuKind {
        vram_bytes: gpu.vram,
        host_memory_bytes: None,
        device: gpu.computing_device(),
        name: gpu.name.unwrap_or_default(),
        compute_capability: None,
        labels: gpu.labels,
        allowed_rewards: rewards.permissions()?,
    };
    Ok((kind, matches.get_one::<u32>("max_jobs_per_gpu").copied()))
}

#[cfg(test)]
mod tests {
    use fleetune_shared::Device;

    use super::*;

    fn words(line: &str) -> Vec<String> {
        shell_words::split(line).unwrap()
    }

    #[test]
    fn the_demand_follows_the_arguments_of_the_agent() {
        assert_eq!(kind_of_agent(&[]).unwrap(), (GpuKind::default(), None));
        let line = "--vram 2GiB --label night --allow-reward-python python3 --max-jobs-per-gpu 2";
        let (kind, max_jobs) = kind_of_agent(&words(line)).unwrap();
        assert_eq!(max_jobs, Some(2));
        assert_eq!((kind.vram_bytes, kind.device), (Some(ByteSize(2 << 30)), Device::Cpu));
        assert!(kind.labels.contains("night") && kind.allowed_rewards.python);
        for line in ["--vran 2GiB", "--vram 2", "--name same", "--join a:1", "drain desk"] {
            assert!(kind_of_agent(&words(line)).is_err(), "{line}");
        }
    }

    #[test]
    fn the_script_gives_way_to_every_option_for_the_same_resource() {
        assert_eq!(yielding_to(&words("-p cpu --gres-flags=x --mem-bind=local"), SCRIPT), SCRIPT);
        assert_eq!(yielding_to(&words("--time-min=1:00:00"), SCRIPT), SCRIPT);
        for (options, dropped) in [
            ("--mem-per-cpu 2G", "--mem=32G"),
            ("-p gpu --mem-per-gpu=8G", "--mem=32G"),
            ("--cpus-per-gpu=2", "--cpus-per-task=4"),
            ("--tres-per-task cpu=2", "--cpus-per-task=4"),
            ("--gpus-per-node=a100:1", "--gres=gpu:1"),
            ("-G1", "--gres=gpu:1"),
            ("-t 10:00:00", "--time=08:00:00"),
        ] {
            let script = yielding_to(&words(options), SCRIPT);
            let lacks = |word: &&str| directives(&script).all(|it| it != *word);
            assert_eq!(Vec::from_iter(directives(SCRIPT).filter(lacks)), [dropped]);
        }
    }

    #[test]
    fn options_of_sbatch_are_split_and_checked() {
        let options = sbatch_options(&words(r#""-p gpu --comment='a b'" --exclusive"#)).unwrap();
        assert_eq!(options, ["-p", "gpu", "--comment=a b", "--exclusive"]);
        for text in ["--array=1-4", "--export=NONE", "-J mine", "partition=gpu", "-p 'gpu"] {
            assert!(sbatch_options(&[text.to_owned()]).is_err(), "{text}");
        }
        assert_eq!(directives(SCRIPT).find_map(refusal), None);
    }
}
