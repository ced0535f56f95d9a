//! Command-line arguments.

use clap::{Args, Parser};

use super::Command;
use crate::output::Mode;

/// Distributed fine-tuning for a lab's spare GPUs.
///
/// Start with `fleetune demo`, then `fleetune up` on one machine, or `fleetune coordinator` and
/// `fleetune agent` on several. `fleetune init MODEL DATA` writes your first recipe.
#[derive(Debug, Parser)]
#[command(name = "fleetune", version = env!("FLEETUNE_VERSION"), propagate_version = true, max_term_width = 100)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Args)]
pub(crate) struct Global {
    /// Format of results on stdout
    #[arg(
        long,
        global = true,
        env = "FLEETUNE_OUTPUT",
        hide_env_values = true,
        default_value = "table",
        value_name = "MODE",
        help_heading = "Global options"
    )]
    pub(crate) output: Mode,
    /// Short for `--output json`
    #[arg(long, global = true, help_heading = "Global options")]
    pub(crate) json: bool,
    /// Print all details of a result, and every line of progress
    #[arg(long, global = true, help_heading = "Global options")]
    pub(crate) verbose: bool,
    /// Address of the coordinator, or several with commas [default: that of the login, or http://127.0.0.1:7070]
    #[arg(
        long,
        global = true,
        env = "FLEETUNE_COORDINATOR",
        hide_env_values = true,
        value_name = "ADDRESS",
        help_heading = "Global options"
    )]
    pub(crate) coordinator: Option<String>,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    /// clap accepts such an option, and panics or ignores the global one when the command runs.
    #[test]
    fn no_command_redefines_a_global_option() {
        let root = Cli::command();
        let globals: Vec<_> = root.get_arguments().filter(|it| it.is_global_set()).collect();
        assert_eq!(globals.len(), 4);
        let mut commands: Vec<_> = root.get_subcommands().collect();
        while let Some(command) = commands.pop() {
            for own in command.get_arguments() {
                let is_same = |it: &&clap::Arg| {
                    it.get_id() == own.get_id() || it.get_long() == own.get_long()
                };
                assert!(!globals.iter().any(is_same), "{} {own:?}", command.get_name());
            }
            commands.extend(command.get_subcommands());
        }
    }

    #[test]
    fn the_command_line_contradicts_itself_nowhere() {
        Cli::command().debug_assert();
    }

    #[test]
    fn verbs_read_as_people_write_them() {
        for line in [
            "demo --keep",
            "up --device cpu --vram 10GiB --gpu-name RTX3080",
            "agent --join http://10.0.0.5:7070",
            "agent --join 10.0.0.5:7070 --max-jobs-per-gpu 2 --label night",
            "agent drain bench-3 --undo",
            "train r.yaml --out out --resume latest",
            "train r.yaml --preview 2",
            "init m rows.jsonl --vram 10GiB --out - --set task=orpo",
            "submit - --set r=4 --set seed=1",
            "sweep - --set sweep.max_trials=8",
            "pipeline - --set sft:max_steps=2",
            "job clone sweep:tone --set r=4 --wait",
            "job retry 3-5 last --failed",
            "job retry --sweep tone",
            "submit r.yaml --wait --priority -3 --output json",
            "submit r.yaml --user ann --gpu 4000 --label night --label nvme",
            "sweep r.yaml --wait",
            "sweep show tone",
            "sweep r.yaml --sweep-file wandb.yaml --wait",
            "sweep extend tone --trials 8",
            "sweep priority tone -1",
            "sweep concurrency tone 2",
            "sweep retry tone --wait",
            "eval --sweep tone --best 3 --data test.csv --wait",
            "sweep best tone --submit",
            "sweep plot tone --out tone.svg",
            "pipeline stages.yaml --wait",
            "pipeline show stages",
            "loop --set max_length=512 --gpu 4000 -- python train.py --set x --output y",
            "job plot 3-5 --out loss.png",
            "eval last --fleet --data rows.jsonl --wait",
            "job list --all --phase queued --phase running",
            "job show 3-5 last",
            "job show 3 --verbose",
            "--verbose sweep show tone",
            "job logs last -f",
            "job remove 3-5 last --dry-run",
            "job remove --sweep tone --ended-before 30d --failed",
            "adapters remove 7 --ended-before 2026-03-01",
            "demand --vram 24GiB --label night --compute-capability 8.6",
            "autoscale slurm --max 3 --vram 2GiB --device cpu --every 1s -- --device cpu --vram 2GiB",
            "autoscale slurm --max 8 --once --sbatch --partition=gpu --sbatch -Alab",
            "agent remove bench-3",
            "agent --join gpu-box:7070 --token fleetune-agent-00112233445566778899aabbccddeeff-00112233445566778899aabbccddeeff",
            "coordinator --listen localhost:7070",
            "token create --member --coordinator gpu-box:7070",
            "coordinator remove gpu-box --coordinator a:7070,b:7070",
            "login gpu-box:7070 --token fleetune-user-00112233445566778899aabbccddeeff-00112233445566778899aabbccddeeff",
            "logout",
            "env --output json",
            "up --listen 0.0.0.0:7070 --tls-name a.example --tls-name ::1 --tls-cert c --tls-key k",
            "token create --agent",
            "token create --user ann --role submitter",
            "token list",
            "service install coordinator --listen 0.0.0.0:7070",
            "service install --dry-run agent --join gpu-box:7070 --gpu 1",
            "service uninstall agent --name box-1",
            "service logs -f",
            "token revoke --user ann",
            "estimate r.yaml --vram 10GiB",
            "adapters",
            "adapters pull last --out my-adapter",
            "adapters publish my-adapter --out public --base-model lab/base --overwrite",
            "merge a --base base --out merged",
            "merge a --base base --out merged --allow-other-base",
            "merge last --fleet --wait",
            "merge a --base b --out o --onto dequantized-4bit --bnb-4bit-quant-type fp4",
            "merge-models merge.yaml --out merged --no-compare",
            "adapters combine a b --weights 0.5,-0.5 --method ties --density 0.5 --out c",
            "export model --out model.gguf --type q8_0",
            "export adapter --base model --out adapter.gguf",
            "generate m What is this?",
            "serve m --adapters runs --listen 127.0.0.1:0 --quantization nf4-dq --adapter-memory 4GiB",
            "bench m --task dpo --seq 512 --micro-batch 2 --dtype bfloat16 --set beta=0.2",
        ] {
            let words = std::iter::once("fleetune").chain(line.split(' '));
            assert!(Cli::try_parse_from(words).is_ok(), "{line}");
        }
    }

    #[test]
    fn conflicting_options_are_refused() {
        for line in [
            "train r.yaml",
            "merge --base base",
            "merge 3 --fleet --base base",
            "merge 3 --fleet --allow-other-base",
            "merge a --base b --out o --wait",
            "sweep",
            "merge 3 --fleet --onto float32",
            "adapters combine a --out c",
            "adapters combine a b --method mean --out c",
            "export model --out m.gguf --type q9",
            "sweep show",
            "job show",
            "job show 0",
            "job retry",
            "job clone 3 --print --wait",
            "job remove",
            "job remove --dry-run",
            "job remove --ended-before soon",
            "adapters remove",
            "job list --phase asleep",
            "agent drain ../x",
            "agent --join 10.0.0.5:7070 --max-jobs-per-gpu 0",
            "generate",
            "chat a --compare a b",
            "eval a --sweep s --data d",
            "eval 3 --fleet --device cpu --data d",
            "merge 3 --fleet --out o",
            "merge 3 --out o --wait",
            "sweep remove",
            "pipeline remove",
            "serve m --max-num-seqs 0",
            "bench --method lora",
            "bench m --steps 0",
            "up --vram 10",
            "coordinator --tls-cert c.pem",
            "coordinator --tls-name gpu-box:7070",
            "token create",
            "token create --agent --user ann",
            "token create --user ann --role root",
            "login gpu-box:7070 --token secret",
        ] {
            let words = std::iter::once("fleetune").chain(line.split(' '));
            assert!(Cli::try_parse_from(words).is_err(), "{line}");
        }
    }
}
