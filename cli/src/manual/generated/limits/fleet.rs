//! Limits of a fleet: its jobs, its records and the connections to its coordinators.

use std::time::Duration;

use fleetune_agent::documented_limits as agent;
use fleetune_coordinator::documented_limits as coordinator;
use fleetune_data::documented_limits as data;
use fleetune_proto::documented_limits as proto;
use fleetune_scheduler::documented_limits as scheduler;
use fleetune_shared::{Samples, documented_limits as shared};
use fleetune_train::documented_limits as train;

use super::table::{Table, count, of, pauses, size, time};
use crate::limits as cli;

pub(super) fn tables() -> Vec<Table> {
    vec![
        submissions(),
        preflight(),
        jobs(),
        results(),
        tags(),
        models(),
        bookings(),
        retries(),
        notifications(),
        machines(),
        autoscaling(),
        waits(),
        connections(),
        web(),
    ]
}

fn submissions() -> Table {
    Table::new("Submissions")
        .row("jobs of one submission", count(coordinator::SPECS_PER_SUBMIT_MAX))
        .row("input files of a job", count(scheduler::INPUTS_PER_JOB_MAX))
}

fn preflight() -> Table {
    Table::new("Preflight checks")
        .row("data that is read whole", size(data::WHOLE_BYTES_MAX))
        .row("rows that are read of each dataset, if the data is larger", count(data::FIRST_ROWS))
        .row(
            "text that is read if more rows could avert a refusal, such as for too few rows",
            size(data::SCANNED_BYTES_MAX),
        )
        .row(
            "checks at a time on a coordinator, and only one for each user",
            count(coordinator::PREFLIGHTS_MAX),
        )
        .row("the wait for a turn", time(coordinator::PREFLIGHT_WAIT))
        .row("the time of a check on a coordinator", time(coordinator::PREFLIGHT_WITHIN))
        .row("its memory", agent::PREFLIGHT_BYTES_MAX)
        .row("its files", count(coordinator::PREFLIGHT_FILES_MAX))
        .row(
            "recipes and file lists of the trials or stages that are checked",
            size(scheduler::CHECKED_TRIALS_BYTES_MAX),
        )
        .note("A refusal that the unread rows could still avert becomes a warning.")
        .note(
            "A request that gets no turn is told to try again, which the command line does by \
             itself.",
        )
        .note("If a check exceeds its time, memory or files, the job is accepted with a warning.")
        .note("Trials beyond the last limit get no check, with a warning.")
}

fn jobs() -> Table {
    let rate = format!(
        "{} a second on average, and {} at once",
        count(agent::LINES_PER_SECOND as u64),
        count(agent::LINES_BURST as u64)
    );
    Table::new("Jobs in a fleet")
        .row("the log", size(coordinator::LOG_BYTES_MAX))
        .row("a line of the log", size(coordinator::LINE_BYTES_MAX))
        .row("lines that a trainer logs", rate)
        .row("the metrics of all steps", size(coordinator::METRICS_BYTES_MAX))
        .row("sample completions", format!("the latest {}", count(Samples::ANSWERS_MAX)))
        .row(
            "the prompt of a sample, and its completion",
            of(Samples::TEXT_CHARS_MAX, "characters each"),
        )
        .row("scores of a sample", count(Samples::REWARDS_MAX))
        .row("the name of such a score", of(Samples::NAME_CHARS_MAX, "characters"))
        .note("What exceeds these limits is dropped, and the job continues.")
}

fn models() -> Table {
    Table::new("Registered models")
        .row("characters of a model's name", count(shared::MODEL_NAME_CHARS_MAX))
        .row("characters of an alias", count(shared::ALIAS_CHARS_MAX))
        .row("names in a fleet, with the names of removed models", count(scheduler::MODELS_MAX))
        .row("versions of a model", count(scheduler::VERSIONS_PER_MODEL_MAX))
        .row("aliases of a model", count(scheduler::ALIASES_PER_MODEL_MAX))
        .row("latest changes of aliases that a model keeps", count(scheduler::ALIAS_MOVES_MAX))
        .row(
            "newest evaluations whose scores a version keeps",
            count(shared::TESTS_PER_VERSION_MAX),
        )
        .row("files on which one promotion is tested", count(shared::GATE_TESTS_MAX))
        .row("the card of a version, as JSON", size(coordinator::CARD_BYTES_MAX))
}

fn bookings() -> Table {
    Table::new("Bookings")
        .row("the duration of a booking", time(Duration::from_millis(scheduler::BOOKING_MS_MAX)))
        .row("waiting bookings of a user", count(scheduler::WAITING_BOOKINGS_MAX))
        .row("ended bookings that are kept", count(scheduler::ENDED_BOOKINGS_MAX))
}

fn results() -> Table {
    let forecast = format!(
        "{} events, or {} jobs over all of them",
        count(scheduler::EVENTS_MAX),
        count(scheduler::JOB_VISITS_MAX)
    );
    Table::new("Results and reports")
        .row("jobs in a range such as `3-5`", count(shared::RANGE_JOBS_MAX))
        .row("running sweeps with an expected end, and pipelines", count(scheduler::FORECASTS_MAX))
        .row("jobs of `fleetune compare`", count(coordinator::COMPARED_JOBS_MAX))
        .row(
            "a file of saved completions that a coordinator analyses",
            coordinator::ANSWERS_BYTES_MAX,
        )
        .row(
            "files in the result of a `generate` job, from `rows-00000.jsonl` on",
            count(train::GENERATED_FILES_MAX),
        )
        .row("the forecast of start times", forecast)
        .row(
            "sums by day, agent and user in `fleetune usage`; the oldest days go first",
            count(scheduler::SUMS_MAX),
        )
        .row(
            "latest days of an agent's history that stay single days",
            count(scheduler::AGENT_DAYS_MIN),
        )
        .row("weeks of its history before them", count(scheduler::AGENT_WEEKS_MAX))
        .row("its latest faults and disappearances", count(scheduler::AGENT_INCIDENTS_MAX))
        .note("The checkpoints and the result of a `generate` job share its complete files.")
}

fn web() -> Table {
    let rows = format!(
        "{}; {} without `limit`",
        count(coordinator::API_ROWS_MAX),
        count(coordinator::API_ROWS)
    );
    Table::new("Web UI and HTTP API")
        .row("jobs in a reply", count(coordinator::API_JOBS_MAX))
        .row("completions in a reply", rows)
        .row(
            "points of a curve within a zoom, and on each side",
            count(coordinator::CURVE_POINTS_MAX),
        )
        .row("jobs with curves in a comparison", count(coordinator::CURVES_MAX))
        .row("results in one `POST /api/answers`", count(coordinator::COMPARED_RESULTS_MAX))
        .row("an answer of `POST /api/answers`", of(coordinator::ANSWER_TOKENS_MAX, "tokens"))
}

fn tags() -> Table {
    let tag =
        format!("{} letters, digits or `{}`", count(shared::TAG_CHARS_MAX), shared::TAG_SYMBOLS);
    Table::new("Tags and notes")
        .row("tags of a job", count(shared::TAGS_MAX))
        .row("a tag", tag)
        .row("the note of a job", of(shared::NOTE_CHARS_MAX, "characters"))
        .note("A tag begins with a letter or digit, and its case matters.")
}

fn retries() -> Table {
    let latest = |requests: usize, jobs: usize, what: &str| {
        format!("the latest {}, with {}", count(requests), of(jobs, what))
    };
    Table::new("Retries")
        .row(
            "pauses before a job starts again after machine failures in a row",
            pauses(scheduler::RETRY_MS.map(Duration::from_millis)),
        )
        .row(
            "the time for which a job avoids an agent after such a failure",
            time(Duration::from_millis(scheduler::AVOID_MS)),
        )
        .row(
            "machines on which only one job or sweep fails, until it awaits no allocation",
            count(scheduler::WITNESSES_MIN),
        )
        .row(
            "the time for which a job that fails in allocations waits for a better node",
            time(Duration::from_millis(scheduler::OTHER_NODE_WITHIN_MS)),
        )
        .row("nodes whose faults outlast their allocations", count(scheduler::FAULTY_MACHINES_MAX))
        .row(
            "the time that a server must run to get the first of these pauses again",
            time(Duration::from_millis(scheduler::SERVED_MS_MIN)),
        )
        .row(
            "submissions whose request ids are remembered",
            latest(scheduler::REPLIES_MAX, scheduler::REPLY_JOBS_MAX, "jobs"),
        )
        .row(
            "other changes whose request ids are remembered",
            latest(scheduler::RECEIPTS_MAX, scheduler::RECEIPT_JOBS_MAX, "removed jobs"),
        )
        .row(
            "log lines and metrics that an agent sends again after a lost connection",
            format!("those of the last {}", time(agent::RESEND_AGE_MAX)),
        )
        .note("A lasting CUDA error is such a machine failure.")
        .note("One more failure after the last pause fails a job that can get no other machine.")
}

fn notifications() -> Table {
    Table::new("Notifications")
        .row("a message", of(coordinator::NOTIFY_BYTES_MAX, "bytes"))
        .row(
            "receivers that are served at a time, each from its own queue",
            count(coordinator::RECEIVERS_MAX),
        )
        .row("those of one user", count(coordinator::RECEIVERS_PER_USER_MAX))
        .row("pauses before the retries of a message", pauses(coordinator::NOTIFY_DELAYS))
        .row("a longer pause that `Retry-After` asks for", time(coordinator::NOTIFY_PAUSE_MAX))
        .row(
            "the time for which an agent must be gone, faulty or back before a message",
            time(fleetune_coordinator::Settings::new("").lease * coordinator::NOTIFY_GRACE_LEASES),
        )
        .note(
            "A message is not retried if its receiver refuses or redirects it, as with status \
             `404` or `301`.",
        )
}

fn machines() -> Table {
    let free =
        format!("{} % of the disk, at most {}", proto::WARNING_PERCENT, proto::WARNING_BYTES_MAX);
    Table::new("Machines")
        .row("coordinators of a fleet", count(coordinator::MEMBERS_MAX))
        .row("agents of one workstation", count(scheduler::AGENTS_PER_KEY_MAX))
        .row(
            "the time for which a temporary agent that is gone is listed, and its GPUs count",
            time(Duration::from_millis(scheduler::TEMPORARY_KEPT_MS)),
        )
        .row("listed temporary agents that are gone", count(scheduler::GONE_AGENTS_MAX))
        .row("GPUs of temporary agents that work can wait for", count(scheduler::RECENT_GPUS_MAX))
        .row(
            "temporary names that stay admitted after that time",
            count(scheduler::DORMANT_NAMES_MAX),
        )
        .row("temporary names with one key", count(scheduler::SIBLINGS_MAX))
        .row("free space below which a disk gets a warning, without `--warn-disk-below`", free)
        .row("the time for which a join token is valid", time(coordinator::JOIN_WITHIN_MAX))
}

fn autoscaling() -> Table {
    let trials = format!(
        "{} of a sweep, and an equal part of {} for each running sweep",
        count(scheduler::DEMAND_TRIALS_PER_SWEEP_MAX),
        count(scheduler::DEMAND_TRIALS_MAX)
    );
    let hourly = of(cli::AUTOSCALE_SUBMISSIONS_PER_HOUR, "times `--max`");
    let starting = format!("{}, or one after a failure", count(cli::AUTOSCALE_STARTING_MAX));
    Table::new("Autoscaling")
        .row("GPUs in the demand", count(scheduler::DEMAND_GPUS_MAX))
        .row("new trials that the demand counts", trials)
        .row("submissions of `autoscale` in an hour", hourly)
        .row("its allocations that have not got work yet", starting)
        .row("the run time in which an allocation must get work", time(cli::AUTOSCALE_PROOF_TIME))
        .row("the time for a command of Slurm", time(cli::AUTOSCALE_COMMAND_TIME))
        .row("pauses after failures in a row", pauses(cli::AUTOSCALE_PAUSES))
        .row("failures in a row before `doctor` warns", count(cli::AUTOSCALE_FAILING_AFTER))
        .row("the time for which it keeps off a failed node", time(cli::AUTOSCALE_EXCLUSION_TIME))
        .row("allocations in a row that may be unneeded", count(cli::AUTOSCALE_UNNEEDED_MAX))
        .row("the time between its announcements", time(cli::AUTOSCALE_ANNOUNCE_EVERY))
        .row(
            "the time for which one counts",
            time(Duration::from_millis(scheduler::ANNOUNCEMENT_KEPT_MS)),
        )
        .row("announced autoscalers of one user", count(scheduler::AUTOSCALERS_PER_USER_MAX))
}

fn waits() -> Table {
    Table::new("Waiting commands")
        .row("the time without the coordinator, for a wait or `--follow`", time(proto::WAIT_PERIOD))
        .row("that time for any other command", time(proto::RECONNECT_PERIOD))
        .row(
            "jobs whose fetching and loading a wait shows at a time",
            count(cli::PROGRESS_JOBS_MAX),
        )
        .note("Both times apply once the coordinator has responded.")
        .note("A wait with `--timeout` has only that limit.")
}

fn connections() -> Table {
    let rate = format!(
        "{} a second on average, and {} at once",
        count(coordinator::REQUESTS_PER_SECOND as u64),
        count(coordinator::REQUESTS_BURST as u64)
    );
    Table::new("Connections and rate limits")
        .row(
            "the time in which a connection to a coordinator must begin",
            time(proto::HANDSHAKE_WITHIN),
        )
        .row("its TLS handshake", time(proto::TLS_HANDSHAKE_WITHIN))
        .row(
            "its silence, unless an admitted request waits for its response",
            time(proto::SILENCE_MAX),
        )
        .row("all connections", "what `ulimit -n` leaves")
        .row(
            "connections from one address",
            format!("all connections divided by {}", count(proto::PEER_DIVISOR)),
        )
        .row("open streams of a connection", count(coordinator::STREAMS_PER_CONNECTION_MAX))
        .row(
            "requests of a connection that are handled at a time",
            count(coordinator::REQUESTS_PER_CONNECTION_MAX),
        )
        .row(
            "a user's gRPC request, such as a submission",
            size(coordinator::FLEET_REQUEST_BYTES_MAX),
        )
        .row(
            "the URL and headers of a request; more gets status `431`",
            size(coordinator::HEADER_BYTES_MAX),
        )
        .row("requests of a user or agent", rate)
        .row("a file of `--tls-cert` or `--tls-key`", size(proto::TLS_FILE_BYTES_MAX))
        .note("Only a coordinator that other machines can reach limits the rate of requests.")
        .note(
            "More requests get status `429`, and on OpenAI's routes the code \
             `rate_limit_exceeded`.",
        )
        .note("A user may send as many again to [the hub's routes](#the-fleet-as-a-hub).")
}
