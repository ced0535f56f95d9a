//! Limits of the code that a user brings: rewards, tools and training loops.

use fleetune_agent::documented_limits as agent;
use fleetune_coordinator::documented_limits as coordinator;
use fleetune_gateway::documented_limits as gateway;
use fleetune_model::documented_limits as model;
use fleetune_rewards::{PythonSandbox, documented_limits as rewards};
use fleetune_scheduler::documented_limits as scheduler;
use fleetune_shared::recipe::reward::PythonFunction;
use fleetune_shared::{ByteSize, documented_limits as shared, spec_limits as spec};

use super::table::{Table, count, fraction, of, size, time};

pub(super) fn tables() -> Vec<Table> {
    vec![functions(), logs(), sandbox(), tools(), loops()]
}

fn functions() -> Table {
    let memory = size(rewards::FUEL * rewards::BYTES_PER_FUEL);
    Table::new("Rewards")
        .row("rewards of a recipe, and its scorers", count(spec::REWARDS_MAX))
        .row(
            "a reward's `name`, of ASCII letters, digits and `_.-`",
            of(spec::REWARD_NAME_CHARS_MAX, "characters"),
        )
        .row("a regular expression or a Jinja expression", size(spec::SOURCE_BYTES_MAX))
        .row(
            "a reference of `rougeL` or `rougeLsum`, and the start of a reply that they score",
            size(rewards::LCS_BYTES_MAX),
        )
        .row("the start of a text that an encoder reads", of(model::ENCODER_TOKENS_MAX, "tokens"))
        .row("steps of a Jinja expression for one completion", count(rewards::FUEL))
        .row("its memory", format!("about {memory}"))
        .row("its time", time(rewards::TIME_MAX))
        .row("the Python file that a job uploads", size(PythonFunction::FILE_BYTES_MAX))
        .row("that file with its modules and `files`", of(rewards::PARTS_MAX, "files"))
        .row("their size", rewards::PARTS_BYTES_MAX)
        .row("the response of a program or server", size(rewards::REPLY_BYTES_MAX))
        .row("`timeout`", time(spec::TIMEOUT_MAX))
        .note("When an expression turns a list into text, that memory is counted only afterwards.")
        .note(
            "Printing a huge repeated list is therefore ended by the time limit, or by an \
             agent's memory limit.",
        )
}

fn logs() -> Table {
    Table::new("What rewards log")
        .row("names of `log_metric` that a run keeps", count(rewards::METRICS_MAX))
        .row("a line that a reward prints", of(rewards::LINE_BYTES_MAX, "bytes"))
        .row("lines for each generation", count(rewards::LINES_PER_CALL))
        .row("all lines of an attempt", size(rewards::LOG_BYTES_MAX))
        .row("the end of a program's stderr that an error shows", of(rewards::END_BYTES, "bytes"))
        .note("The log omits what exceeds these limits.")
        .note("A line without a line break ends when its function returns.")
}

fn sandbox() -> Table {
    let ByteSize(disk_bytes) = rewards::DISK_BYTES_MAX;
    Table::new("Sandbox of Python rewards")
        .row("memory", format!("{}, or what the owner sets", PythonSandbox::MEMORY))
        .row("processes and threads; starting another one fails", count(rewards::TASKS_MAX))
        .row("one file; beyond it, Python raises `OSError`", rewards::FILE_BYTES_MAX)
        .row(
            "open files of a process; beyond them, Python raises `OSError`",
            count(rewards::OPEN_FILES_MAX),
        )
        .row(
            "all files, with the copies of `files`; beyond that, the job fails",
            rewards::DISK_BYTES_MAX,
        )
        .row("the least that a file or folder counts for", size(rewards::ENTRY_BYTES))
        .row("files and folders, as a result", count(disk_bytes / rewards::ENTRY_BYTES))
        .note("The job gets a warning when its files reach half of their limit.")
        .note(
            "One process that exceeds the memory gets a `MemoryError`, and the job fails if \
             all together do.",
        )
}

fn tools() -> Table {
    Table::new("Tools")
        .row("entries of `tools`", count(spec::TOOLS_MAX))
        .row("a call of a tool that has no `timeout`", time(spec::TOOL_TIMEOUT))
        .row("the import of a file, unless a `timeout` is longer", time(rewards::IMPORT_TIME_MAX))
        .row("calls that run at once; further calls wait", count(rewards::RUNNING_CALLS_MAX))
        .row("calls of one turn; further calls fail", count(rewards::TURN_CALLS_MAX))
        .row("a result or an observation; the rest is cut", rewards::RESULT_BYTES_MAX)
        .row("environments at once; further episodes wait", count(rewards::ENVIRONMENTS_MAX))
        .row("the attributes of an environment that rewards get", rewards::ATTRIBUTES_BYTES_MAX)
        .row("a row for `reset`, in a training or a job", agent::TOOL_REQUEST_BYTES_MAX)
        .row("rows, calls and results of all open episodes", rewards::HELD_BYTES_MAX)
        .row("failed calls of each tool that the log explains", count(rewards::LOGGED_FAILURES_MAX))
        .row(
            "in the sandbox, the memory that a worker adds to the imported file",
            format!("{} of the sandbox's", fraction(rewards::MEMORY_SHARES)),
        )
        .row(
            "processes and threads in the sandbox of an environment",
            count(rewards::ENVIRONMENT_TASKS_MAX),
        )
        .row("open files of a process in that sandbox", count(rewards::ENVIRONMENT_OPEN_FILES_MAX))
        .note(
            "The other limits of the sandbox and of the log are those of rewards, with one call in \
             place of a generation.",
        )
}

fn loops() -> Table {
    let loops = |quota_bytes: usize| count(quota_bytes / coordinator::LOOP_BYTES);
    Table::new("Custom training loops")
        .row("a call; split a larger batch over several calls", size(gateway::BODY_BYTES_MAX))
        .row("calls without a result yet", size(gateway::RUNNING_BYTES_MAX))
        .row("`num_samples`", count(spec::LOOP_SAMPLES_MAX))
        .row("`user_metadata`", size(spec::METADATA_BYTES_MAX))
        .row("checkpoints that a script saves in a job", count(scheduler::SAVES_MAX))
        .row(
            "the name of such a checkpoint, which has no `/`",
            of(shared::SAVED_NAME_CHARS_MAX, "characters"),
        )
        .row("jobs of a script at a time", count(gateway::OPEN_JOBS_MAX))
        .row("loops of one user at a time", loops(coordinator::CALLER_QUOTA_BYTES))
        .row("loops of all users at a time", loops(coordinator::QUOTA_BYTES))
        .note(
            "While the calls without a result are at their limit, more get status `429`, which \
             the SDK retries for a few minutes.",
        )
        .note(
            "To stay within the number of jobs, give samplers a `ServiceClient` of their own, \
             and close it.",
        )
}
