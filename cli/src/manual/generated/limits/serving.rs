//! Limits of the routes that serve models: OpenAI's and the hub's.

use fleetune_agent::documented_limits as agent;
use fleetune_coordinator::documented_limits as coordinator;
use fleetune_proto::serving::WINDOW_BYTES;
use fleetune_scheduler::documented_limits as scheduler;
use fleetune_serve::documented_limits as serve;
use fleetune_shared::spec_limits as spec;

use super::table::{Table, count, of, size, time};
use crate::limits as cli;

pub(super) fn tables() -> Vec<Table> {
    vec![requests(), schemas(), memory(), fleet(), hub()]
}

fn requests() -> Table {
    let stop = format!("{} of {} each", of(spec::STOPS_MAX, "texts"), size(spec::STOP_BYTES_MAX));
    Table::new("Serving")
        .row("the body of a request", size(spec::REQUEST_BODY_BYTES_MAX))
        .row("the same without its images", size(spec::REQUEST_TEXT_BYTES_MAX))
        .row("the time in which it must arrive", time(serve::BODY_TIME_MAX))
        .row(
            "the time that a client may read nothing before it is disconnected",
            time(serve::STALL_MAX),
        )
        .row("images of a request", count(spec::REQUEST_IMAGES_MAX))
        .row("`n`", count(serve::CHOICES_MAX))
        .row("`logprobs`, `top_logprobs` and `prompt_logprobs`", count(serve::TOP_LOGPROBS_MAX))
        .row("`logit_bias`", of(serve::LOGIT_BIASES_MAX, "token ids"))
        .row("`tools`, with those in namespaces", count(serve::TOOLS_MAX))
        .row("stored responses of `fleetune serve`", size(spec::SERVER_STORE_BYTES))
        .row("stored responses of a coordinator", size(spec::COORDINATOR_STORE_BYTES))
        .row("`stop`", stop)
        .row("`stop_token_ids`", count(spec::STOPS_MAX))
        .row(
            "the time for which `fleetune serve` reuses what a name such as `job:12` means",
            time(cli::ANSWER_LIFE),
        )
        .note("The flags of [`fleetune serve`](cli.md#fleetune-serve) set further limits.")
}

fn schemas() -> Table {
    let memory = format!("the memory for requests divided by {}", count(serve::WORKSPACE_DIVISOR));
    Table::new("Structured output")
        .row("nested schemas and references in a JSON Schema", count(serve::SCHEMA_DEPTH_MAX))
        .row("properties of an object", count(serve::PROPERTIES_MAX))
        .row("the estimated memory to compile a schema", memory)
        .row("the time to compile it", time(serve::COMPILE_TIME_MAX))
        .row(
            "the wait for a thread that compiles, before status `429`",
            time(serve::COMPILE_WAIT_MAX),
        )
        .row(
            "indentation of generated JSON for each level of the schema",
            of(serve::INDENT_SPACES, "spaces or one tab"),
        )
        .row(
            "levels of indentation; a schema of unknown depth gets all",
            count(serve::INDENT_LEVELS_MAX),
        )
        .note("Generated JSON has one space, or one line break with its indentation, at a time.")
}

fn memory() -> Table {
    let requests =
        format!("what its memory limit leaves, at most {}", size(serve::REQUEST_BYTES_MAX));
    let tokenizers = format!(
        "{} to {}, as memory allows",
        count(serve::TOKENIZERS_MIN),
        count(serve::TOKENIZERS_MAX)
    );
    Table::new("Memory of a server")
        .row("host memory for requests", requests)
        .row(
            "the least of it on a CPU; below that, the cache of adapters shrinks, with a warning",
            size(serve::REQUEST_BYTES_MIN),
        )
        .row("loaded tokenizers beside the base's", tokenizers)
        .note("Adapters with the same format share a tokenizer.")
        .note("A further tokenizer evicts the adapters of the least recently used one.")
}

fn fleet() -> Table {
    let open = |quota_bytes: usize| count(quota_bytes / WINDOW_BYTES);
    let ended = format!(
        "{} in {}",
        count(coordinator::ENDED_SERVERS_MAX),
        time(coordinator::ENDED_SERVERS_WITHIN)
    );
    Table::new("Serving from a fleet")
        .row("open requests of one caller to a coordinator", open(coordinator::CALLER_QUOTA_BYTES))
        .row("open requests of all callers", open(coordinator::QUOTA_BYTES))
        .row(
            "a body that counts as one request; a larger one counts as several",
            size(WINDOW_BYTES),
        )
        .row(
            "the time in which a body must arrive at a coordinator",
            time(coordinator::BODY_WITHIN),
        )
        .row("choices of a lone client that wait at a server", count(agent::SERVER_QUEUE))
        .row("servers that may fail under one request before it is refused", ended)
        .row("models in a coordinator's `/v1/models`", count(coordinator::LISTED_MODELS_MAX))
        .note(
            "[Serving](serving.md#capacity-and-fair-sharing) says how several clients share \
             a server.",
        )
}

fn hub() -> Table {
    Table::new("The fleet as a hub")
        .row("results on a page of `GET /api/models`", count(scheduler::PAGE_RESULTS_MAX))
        .row("the wait for a leader, before status `503`", time(coordinator::HUB_ELECTION_WAIT))
        .row("downloads at a time", count(coordinator::DOWNLOADS_MAX))
        .row(
            "the wait of a further download, before it gets status `429`",
            time(coordinator::DOWNLOAD_WAIT),
        )
        .row(
            "the same for a request above [the rate limit](#connections-and-rate-limits)",
            time(coordinator::HUB_RATE_WAIT),
        )
        .row(
            "newest jobs in which a moved name, such as `jobs/last`, finds an earlier commit",
            count(scheduler::EARLIER_JOBS_MAX),
        )
        .row(
            "the time that a replaced checkpoint's commit stays after each request for it",
            format!("at least {}", time(coordinator::BLOB_AGE_MIN)),
        )
        .row(
            "commits of checkpoints that a follower knows",
            format!("the latest {}", count(coordinator::COMMITS_MAX)),
        )
        .note("An earlier commit is served only as long as its files are stored.")
        .note(
            "The commit of a replaced checkpoint also stays if another coordinator takes over, \
             but a coordinator forgets such commits when it restarts.",
        )
}
