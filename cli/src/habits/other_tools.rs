//! Hints for commands and flags of Slurm, kubectl, W&B and Ollama that have no exact counterpart here.

const CANCEL_ALL: &str = "`fleetune job cancel --mine` cancels all your jobs, sweeps and pipelines";

/// Commands, with `|` for "or", and what to run instead.
const COMMANDS: [(&str, &str); 8] = [
    (
        "run|sbatch|srun|apply|launch|finetune",
        "`fleetune submit RECIPE` trains on the fleet, `fleetune train RECIPE --out DIR` trains on \
         this machine, and `fleetune chat MODEL` talks to a model",
    ),
    (
        "dashboard|ui|web|webui|board|tensorboard",
        "`fleetune top` shows the fleet live; for the web UI, open the coordinator's address in a \
         browser, as `fleetune docs monitor#web-ui` describes",
    ),
    ("get|describe", "`fleetune job list` lists the jobs, and `fleetune agent list` the GPUs"),
    ("sacct", "`fleetune job list --all` lists past jobs, and `fleetune usage` their GPU hours"),
    (
        "scancel|kill",
        "`fleetune job cancel JOB` cancels a job, and `fleetune job cancel --mine` all your jobs",
    ),
    (
        "cordon|uncordon",
        "`fleetune agent drain AGENT` gives an agent no new jobs, until you add --undo",
    ),
    (
        "scontrol",
        "`fleetune job show JOB` shows a job, `fleetune job priority JOB 1` changes its place in the \
         queue, and `fleetune agent drain AGENT` gives an agent no new jobs",
    ),
    (HOLDING, HOLD),
];
const HOLDING: &str = "hold|unhold|release|suspend";
const HOLD: &str = "a job cannot be held; `fleetune job priority JOB -1` lets other jobs go first, and \
    `fleetune job cancel JOB` takes a job off the queue until `fleetune job retry JOB`";

fn is_one_of(word: &str, names: &str) -> bool {
    names.split('|').any(|name| name == word)
}

/// Returns the hint for a `word` that is no command below `path`. `has_all` says whether the line
/// has the flag `--all`.
pub(super) fn command(path: &str, word: &str, has_all: bool) -> Option<&'static str> {
    match path {
        "fleetune" if has_all && is_one_of(word, "cancel|scancel|kill") => Some(CANCEL_ALL),
        "fleetune" => COMMANDS.iter().find(|(names, _)| is_one_of(word, names)).map(|it| it.1),
        "fleetune job" => is_one_of(word, HOLDING).then_some(HOLD),
        _ => None,
    }
}

/// Returns the hint for a `flag`, without its dashes, that the command `path` lacks.
pub(super) fn flag(path: &str, flag: &str) -> Option<&'static str> {
    match (path.strip_prefix("fleetune ")?, flag) {
        ("job cancel" | "sweep cancel" | "pipeline cancel", "all" | "a" | "mine") => {
            Some(CANCEL_ALL)
        }
        ("submit" | "sweep", "dependency" | "depends-on" | "after" | "needs" | "d") => Some(
            "`fleetune pipeline FILE` runs jobs that need each other, as `fleetune docs pipelines` \
             describes; in a script, run `fleetune job wait JOB` before you submit",
        ),
        ("submit", "hold") => Some(HOLD),
        ("submit" | "sweep", "time" | "time-limit" | "t") => Some(
            "a job needs no time limit; the recipe's `max_steps` or `num_train_epochs` sets its length, \
             and `fleetune job stop JOB` ends it early with a result",
        ),
        _ => None,
    }
}

/// Returns the recipe key of a flag by which other tools take the model or the data.
pub(super) fn input_key(flag: &str) -> Option<&'static str> {
    match flag {
        "model" | "base-model" => Some("model_name_or_path"),
        "data" | "dataset" | "train-file" => Some("dataset_name"),
        _ => None,
    }
}
