//! Table of the HTTP routes: the rule of each, and its description for the manual.
//!
//! The gate refuses a route that is not here, so every route has a description.

use axum::http::Method;
use fleetune_proto::routes::rule::{
    ANNOTATE, CANCEL, CHANGE_SWEEP, Open, READ_JOB, READ_MODELS, REGISTER, RESUME, Rule, SET_ALIAS,
    STOP, STOP_PIPELINE, STOP_SWEEP, SUBMIT, allow, read,
};
use fleetune_shared::Endpoint;
use fleetune_shared::Role::{self, Submitter};

/// Routes for one kind of client or task.
#[derive(Debug)]
pub struct RouteGroup {
    /// Heading in the manual.
    pub heading: &'static str,
    /// Facts about all its routes, as Markdown; may be empty.
    pub text: &'static str,
    /// Its rows.
    pub rows: &'static [RouteRow],
}

/// Routes that share a rule and a description.
#[derive(Debug)]
pub struct RouteRow {
    /// Heading in the manual.
    pub heading: &'static str,
    /// Method and path of each, such as `GET /api/jobs/{id}`.
    pub routes: &'static [&'static str],
    rule: Rule,
    /// Query, body and reply, as Markdown.
    pub text: &'static str,
}

impl RouteRow {
    /// Returns the roles of the users who may call the routes; `None` if they need no token.
    #[must_use]
    pub fn roles(&self) -> Option<Vec<Role>> {
        match self.rule.open {
            Open::All => None,
            Open::Users(least) | Open::AgentsAnd(least) => {
                Some(Role::ALL.into_iter().filter(|role| *role >= least).collect())
            }
            Open::Agents | Open::Members => Some(Vec::new()),
        }
    }
}

/// Returns the rule of an HTTP route. `pattern` is its path as the router has it.
pub(super) fn rule(method: &Method, pattern: &str) -> Option<Rule> {
    let route = match Endpoint::at(pattern) {
        Some(endpoint) => (method.as_str(), endpoint.path()),
        None if method == Method::HEAD => ("GET", pattern),
        None => (method.as_str(), pattern),
    };
    let mut rows = HTTP_ROUTES.iter().flat_map(|group| group.rows);
    let row = rows.find(|row| row.routes.iter().any(|it| it.split_once(' ') == Some(route)))?;
    Some(row.rule)
}

/// Not a `change` rule, so that the handler ends when its client hangs up.
const USE_MODELS: Rule = allow(Open::Users(Submitter), "use models");
const DOWNLOAD: Rule = read("download models");

/// All HTTP routes, in the order of the manual.
pub const HTTP_ROUTES: &[RouteGroup] = &[READING, CHANGES, REGISTRY, INFERENCE, HUB, WEB_UI];

const READING: RouteGroup = RouteGroup {
    heading: "Read the fleet and its jobs",
    text: "",
    rows: &[
        RouteRow {
            heading: "Overview of the fleet",
            routes: &["GET /api/fleet"],
            rule: read("see the fleet"),
            text: "\
The reply has `agents`, the jobs that are `running`, `queued` and `failed`, `queued_total` and
`coordinators`.
It also has the active and waiting `bookings`, the newest running `pipelines`, and `pipelines_total`.",
        },
        RouteRow {
            heading: "History of an agent",
            routes: &["GET /api/agents/{agent}/history"],
            rule: read("see the history of agents"),
            text: "\
The query takes `since_ms`, a time in the first day, and `by_week=true`.
The reply has `now_ms` and `history`, with `agent`, `known_since_ms`, `since_ms`, `total`, `periods`,
`incidents` and `lacks_incidents`.
A period has `start_ms`, `days` and `time`.
`time` and `total` have `jobs_ms`, `booked_ms`, `idle_ms`, `owner_ms`, `drained_ms`, `faulty_ms` and
`offline_ms`.
An [incident](json.md#history-of-agents) has `at_ms`, `kind`, `message` and `jobs`.
`readable_jobs` lists those of the jobs that you may read.",
        },
        RouteRow {
            heading: "List jobs",
            routes: &["GET /api/jobs"],
            rule: read("list jobs"),
            text: "\
The reply has `jobs`, each with its `metrics`; `total`; `next`; all `tags`; and in `metrics` the
goal of each metric.
Each job has the name of the `pipeline` that has started it, or `null`.
A job with `use_idle_gpus` has `agents`: those that work on it, or after its end those that did.
The query takes these keys:

- `phase`: one phase.
- `status`: one word of a job in tables, such as `stopped`.
- `tag`: tags with commas, which must all match.
- `find`: words in the number, name, user, agent, GPU, sweep, pipeline, tags, note or `--set` values.
- `sort`: `id`, `name`, `phase`, `user`, `agent`, `steps`, `ended_ms` or an `eval_*` metric, after
    `-` for descending order. Jobs without the value come last. The default is `-id`.
- `scores`: a metric sorts trainings and evaluations apart, and `test` puts the evaluations first.
    The default is `validation`.
- `limit`, `offset`: how many jobs to return, and how many to skip.
- `after`: only older jobs. Give it the `next` of the previous page.

`find`, `status`, `sort` and `offset` visit every job, and give no `next` and no reasons for waiting.",
        },
        RouteRow {
            heading: "Read a job",
            routes: &["GET /api/jobs/{id}"],
            rule: READ_JOB,
            text: "\
The reply has `job`, `scores`, `curves`, `log`, `samples`, `weights`, `explanation`, `evaluates`,
`evaluated_by` and `written_recipe_json`.
`job` has `pipeline` and `agents`, as in the list of jobs.
`tests` has the main score of each evaluation of its last weights, with `job`, `data`, `name`, `value` and `mark`.
`sweep_in_command` is the name that means its sweep in a command.

In `curves`, each metric has a list of `[step, value]`.
It has a limited number of points between the steps `from` and `to` of the query, and as many on
each side.
A point `[step, value, lowest, highest]` is the median of several steps, with their range.",
        },
        RouteRow {
            heading: "Download a file of a job",
            routes: &["GET /api/jobs/{id}/files/{*name}"],
            rule: READ_JOB,
            text: "\
The reply is a file of the result, or with `weights=best` or `weights=latest` in the query a file
of those weights.
`README.md` is the model card.",
        },
        RouteRow {
            heading: "Error analysis of a job",
            routes: &["GET /api/jobs/{id}/analysis"],
            rule: READ_JOB,
            text: "\
The query takes `weights`, and `metric` for another score than the main one.
The reply has the [`analysis`](json.md#error-analysis) of the job's completions, that of its
`base`, and their `difference`; each may be `null`.
`contrasts` has [the tests](json.md#test-of-a-score) against the base.
`lower_is_better` names the scores whose highest rows are the worst.",
        },
        RouteRow {
            heading: "Completions of a job",
            routes: &["GET /api/jobs/{id}/answers"],
            rule: READ_JOB,
            text: "\
The reply has [`rows`](json.md#saved-completions), `total` and `next`.
The query takes these keys:

- `verdict`: `wrong`, `right` or `any`.
- `expected`, `answered`: only rows with this expected or given answer.
- `metric`, `order`: a score by which the rows are listed, and `worst` or `best` for the first rows.
    With `against`, the largest differences come first.
- `marks`: with `true`, a row's `marks` have `expected`, `answer` and `other` as lists of parts, each
    with its `text` and whether it is `changed`.
- `weights`: `best` or `latest`.
- `limit`, `offset`: how many rows to return, and how many to skip.
- `against`: a job or `base`. Only the rows that disagree remain, each with `other`, and the reply
    also has `difference` and `common`.",
        },
        RouteRow {
            heading: "Thumbnail of an image of a job",
            routes: &["GET /api/jobs/{id}/images/{hash}"],
            rule: READ_JOB,
            text: "\
`{hash}` is the `blake3` of an image in the job's completions or rows.
The reply is a small JPEG file that is encoded anew, or status 404 if the job's inputs lack the image.",
        },
        RouteRow {
            heading: "Compare jobs",
            routes: &["GET /api/compare", "GET /api/compare.csv"],
            rule: read("compare jobs"),
            text: "\
The query takes `jobs` with commas, `sweep`, `metric`, `sort`, and the steps `from` and `to`.
The reply has the [`comparison`](json.md#comparisons), `differences`, and `curves` with the
`points` of the first jobs.
`contrasts` has [the tests](json.md#test-of-a-score) of the best job against the next ones, each with
its `jobs` and its `column`; `differences` has those of right answers.
`columns` names the metrics in the order of the table.
`warnings_brief` has the comparison's warnings, with one for all differences within the noise.
`result_warnings` has [the warnings about each result](evaluation.md#the-check-of-a-result) by its job, for the first 200 jobs.
`study_warnings` names the jobs and the scores that the `study` leaves out.
The second route returns the table as CSV.",
        },
        RouteRow {
            heading: "Export the table of a study",
            routes: &["GET /api/compare/study"],
            rule: read("compare jobs"),
            text: "\
The query is that of a comparison, with `format`, which is `csv` (the default), `markdown` or `latex`.
The reply is [the table of configurations and baselines](../train/compare.md#export-the-table) as a file.
In CSV, a score has all digits, and NAME_std and NAME_n beside it.",
        },
        RouteRow {
            heading: "List bookings",
            routes: &["GET /api/bookings"],
            rule: read("see bookings"),
            text: "\
The reply has the active and waiting [`bookings`](json.md#bookings), and the latest 50 `ended` ones.
Times are in milliseconds, under keys that end with `_ms`, and `location` has `host` and `device`.",
        },
        RouteRow {
            heading: "List results",
            routes: &["GET /api/results"],
            rule: read("list results"),
            text: "\
The reply has the `jobs` with a stored result, newest first: yours, or all for an admin.
Each job has a `result_kind`, and `total` counts the jobs on all pages.
`result_warnings` is as in a comparison.
`evaluated_rows` has the `job`, the `user` and the file's `name` for each set of rows that [`rows_of`](#evaluate-versions) takes, among the page's newest 200 evaluations.
The query takes these keys:

- `shared`: with `true`, also the results that other users have shared with you.
- `tag`: tags with commas, of which a result must have all.
- `kind`: any of `adapter`, `model`, `report` and `rows`, with commas.
- `days`: the greatest age of a result.
- `limit`, `offset`: how many results to return, and how many to skip.",
        },
        RouteRow {
            heading: "List sweeps",
            routes: &["GET /api/sweeps"],
            rule: read("see sweeps"),
            text: "\
The reply has [`sweeps`](json.md#sweeps-and-pipelines), newest first, each with `best`.
With `limit`, it is one page of sweeps that have `trials_begun` in place of their trials, and has
`total` and `next`; give `next` as `after` for the next page.",
        },
        RouteRow {
            heading: "Read a sweep",
            routes: &["GET /api/sweeps/{name}"],
            rule: read("see sweeps"),
            text: "\
The reply has `sweep`, `ranked`, `jobs`, `curves`, `idle_keys` and `warnings`.
If `comparable` is `false`, the sweep has no winner, and `ranked` has the trials in the order in which they began.
Each trial of `sweep` also has `status`, its word in tables.
For its owner and admins, `settings` has `priority`, `max_concurrent` and `least_extension`.
That is the fewest trials by which the sweep can be extended now, or `null`.
`tests_ended` counts the ended evaluations of the trials that you may read, and those of their base alone.",
        },
        RouteRow {
            heading: "List pipelines",
            routes: &["GET /api/pipelines"],
            rule: read("see pipelines"),
            text: "\
The reply has one page of [`pipelines`](json.md#sweeps-and-pipelines), newest first, `total` and
`next`.
The query takes `limit`, and as `after` the `next` of the previous page.
`can_read` of a stage says whether you may read its job, and `is_queued` whether it waits for a GPU.
`can_stop` of a pipeline says whether it runs and is yours to stop.",
        },
        RouteRow {
            heading: "Read a pipeline",
            routes: &["GET /api/pipelines/{name}"],
            rule: read("see pipelines"),
            text: "The reply has the `pipeline`, as in the list.",
        },
        RouteRow {
            heading: "Revision of the fleet",
            routes: &["GET /api/revision"],
            rule: read("see the fleet"),
            text: "\
The reply has `now_ms`, and in `revision` a text that changes with the fleet's state.
The steps and logs of running jobs, and the telemetry of GPUs, do not change it.",
        },
        RouteRow {
            heading: "Follow the fleet",
            routes: &["GET /events/fleet"],
            rule: read("see the fleet"),
            text: "The reply is a stream of the server-sent events `fleet` and `alive`.",
        },
        RouteRow {
            heading: "Follow a job",
            routes: &["GET /events/jobs/{id}"],
            rule: READ_JOB,
            text: "\
The query must have the last `step` and the number of log `lines` that you have.
The reply is a stream of the server-sent events `job`, `curves`, `steps`, `log`, `samples` and
`alive`.",
        },
        RouteRow {
            heading: "Demand for further GPUs",
            routes: &["GET /api/demand"],
            rule: read("see the demand"),
            text: "\
The reply is the fleet's [demand](json.md#demand), whose `gpus` is the number of further GPUs that
would get work now.
The query describes them with `vram`, such as `24GiB`; `host_memory`; `device`; `gpu_name`;
`compute_capability`; and `label`, with commas between several.
The default is a real GPU of any size without labels.",
        },
        RouteRow {
            heading: "Prometheus metrics",
            routes: &["GET /metrics"],
            rule: read("read metrics"),
            text: "\
The reply has [the fleet's metrics](../operate/monitor.md) in the text format of Prometheus.",
        },
    ],
};

const CHANGES: RouteGroup = RouteGroup {
    heading: "Submit and change jobs",
    text: "\
Routes that submit return their warnings as `warnings`; over gRPC, warnings are in the header
`fleetune-warning-bin`.
If they do not all fit there, its last value says how many are missing.
A request with the header `fleetune-skip-preflight: true` gets no preflight check, and neither
does a viewer's dry run.",
    rows: &[
        RouteRow {
            heading: "Submit a job",
            routes: &["POST /api/jobs"],
            rule: SUBMIT,
            text: "\
The body has `from`, the job whose files are used, and `recipe` as YAML; `tags`, `note` and
`as_written` are optional.
A recipe without `chat_template_path` keeps the template of `from`, unless `as_written` is true.
The reply has `id` and `warnings`.",
        },
        RouteRow {
            heading: "Dry run of a job",
            routes: &["POST /api/plan"],
            rule: read("plan jobs"),
            text: "\
The body is that of a submission, which is only checked.
The reply has `estimate`, `gpus`, `accepted`, [`prospect`](json.md#dry-runs) and `warnings`.",
        },
        RouteRow {
            heading: "Change tags and notes",
            routes: &["POST /api/jobs/{id}/annotation"],
            rule: ANNOTATE,
            text: "\
The body has any of `add` and `remove` with tags, and `note`.
The reply has `tags` and `note`.",
        },
        RouteRow {
            heading: "Stop a job",
            routes: &["POST /api/jobs/{id}/stop"],
            rule: STOP,
            text: "\
The body may have `keep`, which is `best` or `latest`.
The reply has `stopped`, and comes before the job has ended.
A job that had already ended gives status 409.",
        },
        RouteRow {
            heading: "Cancel a job",
            routes: &["POST /api/jobs/{id}/cancel"],
            rule: CANCEL,
            text: "The reply has `cancelled`.",
        },
        RouteRow {
            heading: "Resume a job",
            routes: &["POST /api/jobs/{id}/resume"],
            rule: RESUME,
            text: "\
The body may have `request`, an ID with which a retry creates no second job.
The reply has `id` and `warnings`.",
        },
        RouteRow {
            heading: "Change a sweep",
            routes: &["POST /api/sweeps/{name}"],
            rule: CHANGE_SWEEP,
            text: "\
The body has `change`, which is `pause`, `resume`, `cancel`, or `retry`.
It may also be `extend` or `concurrency` with a number of `trials`, or `priority` with `priority`.
The reply is the sweep, with the `warnings` of the change.",
        },
        RouteRow {
            heading: "Stop a sweep",
            routes: &["POST /api/sweeps/{name}/stop"],
            rule: STOP_SWEEP,
            text: "\
It does what [`sweep stop`](cli.md#fleetune-sweep-stop) does, and leaves a sweep that has ended as it is.
The reply has the name in `stopped`, and comes before the trials have ended.",
        },
        RouteRow {
            heading: "Stop a pipeline",
            routes: &["POST /api/pipelines/{name}/stop"],
            rule: STOP_PIPELINE,
            text: "\
It does what [`pipeline stop`](cli.md#fleetune-pipeline-stop) does, and replies as for a sweep.",
        },
        RouteRow {
            heading: "Evaluate a result",
            routes: &["POST /api/jobs/{id}/evaluations"],
            rule: SUBMIT,
            text: "\
This route evaluates the result of a training, and for an adapter also its base.
The body, the query and the reply are [as for versions](#evaluate-versions), without `versions`.
The route refuses a merge, and a training with tools, images, plain text or scorers as it does such a version.",
        },
        RouteRow {
            heading: "Ask results a question",
            routes: &["POST /api/answers"],
            rule: SUBMIT,
            text: "\
The body has a few `jobs` and a `question`.
The reply has the `ids` of new jobs that write `answers.jsonl`, and `warnings`.",
        },
    ],
};

const REGISTRY: RouteGroup = RouteGroup {
    heading: "Registered models",
    text: "\
Every user reads all [registered models](../train/models.md), and only a model's owner and admins
change it.
`{name}` is a model's name without `model:`.",
    rows: &[
        RouteRow {
            heading: "List registered models",
            routes: &["GET /api/registry"],
            rule: READ_MODELS,
            text: "\
The reply has [`models`](json.md#registered-models) by name, with `updated_ms` in place of `updated`.
`total` counts the models on all pages.
The query takes these keys:

- `find`: words that must all be in the name, the owner, the base or the aliases.
- `limit`, `offset`: how many models to return, and how many to skip.",
        },
        RouteRow {
            heading: "Read a registered model",
            routes: &["GET /api/registry/{name}"],
            rule: READ_MODELS,
            text: "\
The reply has `name`, `owner`, `aliases` and these keys; lists have the newest first:

- `versions`: each has `version`, `aliases`, `author`, `registered_ms`, `note`, `from`, `job`, `kind`,
    `base`, `bytes`, `validation` and `tests`.
- `history`: each change of an alias, with `alias`, `from`, `to`, `user`, `at_ms` and
    [the `tests` of its gate](json.md#a-promotion). `evidence` has a line of text for each test.
- `can_change`: whether the model is yours, or you are an admin.
- `readable_jobs`: those of the named jobs that still exist and that you may read, in ascending order.
- `warnings`: those about the versions' trainings, and the reasons why their test scores are not comparable.

A test has `job`, `data`, `rows`, `settings`, `scores`, `base_scores`, `mark` and `kept`.
Its `rows_key` is equal for tests of the same file, unless only one version was trained on all of its rows, and `null` if the file is not known.
`validation` and `scores` are lists of `name` and `value`, with the main score first, and
`base_scores` has values by name.
The other keys mean what they do [in the output of `model show`](json.md#a-version).",
        },
        RouteRow {
            heading: "Register a result",
            routes: &["POST /api/registry/{name}/versions"],
            rule: REGISTER,
            text: "\
The body has the number of a `job`, and may have a `note`.
The reply has the number of the new `version`, and in `equal_to` that of an earlier one with the same files, or `null`.",
        },
        RouteRow {
            heading: "Move an alias",
            routes: &["POST /api/registry/{name}/aliases"],
            rule: SET_ALIAS,
            text: "\
The body has `alias`, and either the number of a `version` or `remove: true`.
An alias that does not exist is created.
The reply is the model after the change.",
        },
        RouteRow {
            heading: "Evaluate versions",
            routes: &["POST /api/registry/{name}/evaluations"],
            rule: SUBMIT,
            text: "\
The body is a file of rows, of at most 2 MiB.
It is refused if a column marks some of its rows for training.
The query takes these keys:

- `versions`: one number, or two with a comma.
- `file`: the name of the file, such as `test.csv`. Its extension tells the format. `.txt` and `.md` are refused.
- `rows_of`: in place of `file` and the body, the number of an evaluation job whose rows are used again, without its settings.
    That job must have read its whole file, without options for the format.
- `scorers`: names of built-in scorers, with commas. A version that was trained with scorers needs it.
- `max_new_tokens`: an optional limit, as in `eval`.

The reply has the `ids` of the new jobs in the order of `versions`, and `warnings`.
A version that was trained with tools, images, `sample_by` or a `packing_strategy` that splits rows is refused.
So is one with [the hashes of another user's prompts](registry.md#promote-over-http), also for an admin.",
        },
        RouteRow {
            heading: "Promote a version",
            routes: &["POST /api/registry/{name}/promotions"],
            rule: SET_ALIAS,
            text: "\
This route moves an alias only if the version passes [its gate](../train/monthly.md#the-rule-of-the-gate).
The body has these keys:

- `alias`, `version`: the alias, and the number of the version that is to get it.
- `from`: the number of the version that has the alias; leave it out for a new alias.
- `tests`: for each file, a `demand`, which is `better` or `no_worse`, and the numbers of two finished
    evaluation jobs: `candidate` and `incumbent`.
    The `tests` of a version name its jobs, and [a request makes new ones](registry.md#promote-over-http).
    An optional `goal` has the name of a `score` and its `direction`, which is `minimize` or `maximize`.

The reply is [the promotion](json.md#a-promotion), also if its `outcome` is `rejected`.
Its `evidence` has a line of text for each test.",
        },
    ],
};

const INFERENCE: RouteGroup = RouteGroup {
    heading: "Inference",
    text: "\
[The serving reference](serving.md) has the requests and replies of these routes.
`model` takes `job:…` and `sweep:…`, and in a fleet also `base:7`, `base:last` or `base:NAME` for
the model that the job started from.",
    rows: &[
        RouteRow {
            heading: "Generate text",
            routes: &["POST /v1/chat/completions", "POST /v1/completions", "POST /v1/responses"],
            rule: USE_MODELS,
            text: "\
These routes follow OpenAI's API.
They also answer after the prefix `/models/{model}`.",
        },
        RouteRow {
            heading: "Tokenize text",
            routes: &["POST /tokenize", "POST /detokenize", "GET /tokenizer_info"],
            rule: USE_MODELS,
            text: "\
These routes return the tokens of a text, the text of tokens, and the special tokens with the chat
template.
They also answer after the prefix `/models/{model}`.",
        },
        RouteRow {
            heading: "Score text with a reward model",
            routes: &["POST /pooling", "POST /classify"],
            rule: USE_MODELS,
            text: "\
The first route returns scores, and the second probabilities.
They also answer after the prefix `/models/{model}`.",
        },
        RouteRow {
            heading: "List served models",
            routes: &["GET /v1/models", "GET /v1/models/{*id}"],
            rule: read("list models"),
            text: "\
The reply has the models that you may use, or one of them, as in OpenAI's API.",
        },
        RouteRow {
            heading: "Health check",
            routes: &["GET /health"],
            rule: allow(Open::All, "check health"),
            text: "Inference clients use this route to see whether the server is up.",
        },
    ],
};

const HUB: RouteGroup = RouteGroup {
    heading: "Hugging Face hub routes",
    text: "\
These routes let [Hugging Face's clients](../train/hub.md) load results from the fleet.
No route uploads, and none redirects, because clients would take the token along.

The repository `{owner}/{repo}` has one of these forms:

- `jobs/` or `bases/` with a number, `last` or a name.
- `sweeps/` with a name or `last`, for the best complete trial so far.
- `ORG/NAME`, for the base of your newest job that has this `model_name_or_path` and adds no
    tokens.
- `models/` with the name of [a registered model](../train/models.md), and `model-bases/` for its
    base. A job whose `model_name_or_path` has such a name comes first.

Clients accept only letters, digits, `-`, `_` and `.` in a name, so load anything else by its job
number.

The `{revision}` has one of these forms:

- `main`, for the result.
- `latest` or `best`, which come from the checkpoint while there is no result.
- A commit of 40 hexadecimal digits.
- For `ORG/NAME`, the tag that a job named as `ORG/NAME@TAG`.
- For a registered model, a version's number or an alias; `main` and `latest` are the newest version.

The base of a job has the same files at `main`, `latest` and `best`.
A commit is a hash of the names and contents of the files, and never gives other bytes.
A result also has a `.gitignore` and a model card without later evaluations, which are written on
request and are not part of that hash.

The body of an error is `{\"error\": TEXT}`, and the header `X-Error-Message` repeats the text.
Status 404 has the `X-Error-Code` `RepoNotFound` (no such job or sweep, or no result),
`RevisionNotFound` (no such revision or checkpoint) or `EntryNotFound` (no such file or folder).
Another user's job gets 403 with `GatedRepo`, a missing or revoked token 401, and an unsupported
filter of the list 400.
A coordinator that is stopping, or waits in vain for a leader, answers 503.",
    rows: &[
        RouteRow {
            heading: "Download a file of a repository",
            routes: &["GET /{owner}/{repo}/resolve/{revision}/{*path}"],
            rule: DOWNLOAD,
            text: "\
The reply is the file, byte for byte, with its BLAKE3 hash as `ETag` and the commit as
`X-Repo-Commit`.
The route honours `HEAD`, one `Range`, `If-Range` and `If-None-Match`.
Files are sent as attachments of the type `application/octet-stream`, so that no browser shows
them as a page of the fleet.",
        },
        RouteRow {
            heading: "Download a whole repository",
            routes: &["GET /api/models/{owner}/{repo}/archive/{revision}"],
            rule: DOWNLOAD,
            text: "\
The reply is a tar archive with all files of the repository in one folder, such as `jobs-12`.
It also has `trained_prompts.hashes`, as a pulled folder does.
That file of a registered version only says that the hashes are withheld, and a base has none.
[`adapters publish`](cli.md#fleetune-adapters-publish) copies only the files that are fit to publish.
The hub itself has no such route.",
        },
        RouteRow {
            heading: "Describe a repository",
            routes: &[
                "GET /api/models/{owner}/{repo}",
                "GET /api/models/{owner}/{repo}/revision/{revision}",
            ],
            rule: DOWNLOAD,
            text: "\
The reply has `id`, `sha`, `author`, `private`, `createdAt`, `library_name`, `job`, `job_name`,
and `siblings` with `rfilename`, `size` and `blobId`.",
        },
        RouteRow {
            heading: "List the files of a repository",
            routes: &[
                "GET /api/models/{owner}/{repo}/tree/{revision}",
                "GET /api/models/{owner}/{repo}/tree/{revision}/{*path}",
            ],
            rule: DOWNLOAD,
            text: "\
The query takes `recursive`.
The reply is a list of `type`, `path`, `size` and `oid`.
`oid` and `blobId` are BLAKE3 hashes, so `HfApi.verify_repo_checksums` reports intact files as
mismatches.
Compare them with `b3sum`, or use `fleetune adapters pull`, which verifies every file.",
        },
        RouteRow {
            heading: "List repositories",
            routes: &["GET /api/models"],
            rule: read("list models"),
            text: "\
The reply has the results that you may read, as `jobs/N`, newest first and without `siblings`.
The query takes `author` for the job's owner, `search` for a part of its name, and `limit`.
A page may be empty; the header `Link` names the next.",
        },
        RouteRow {
            heading: "Check a token",
            routes: &["GET /api/whoami-v2"],
            rule: read("log in"),
            text: "The reply has `name`, `type` and `orgs`.",
        },
    ],
};

const WEB_UI: RouteGroup = RouteGroup {
    heading: "Web UI",
    text: "",
    rows: &[
        RouteRow {
            heading: "Pages",
            routes: &[
                "GET /",
                "GET /jobs",
                "GET /jobs/{id}",
                "GET /compare",
                "GET /sweeps",
                "GET /sweeps/{name}",
                "GET /pipelines",
                "GET /pipelines/{name}",
                "GET /agents/{agent}",
                "GET /results",
                "GET /models",
                "GET /models/{name}",
                "GET /new",
                "GET /sign-in",
                "GET /assets/{version}/{name}",
            ],
            rule: allow(Open::All, "load a page").without_leader(),
            text: "\
The pages hold no data of the fleet; their scripts load it from the other routes.
`/jobs/…`, `/new?from=…` and `/compare?jobs=…` take every form of job reference.",
        },
        RouteRow {
            heading: "Log in",
            routes: &["POST /api/login"],
            rule: allow(Open::All, "log in"),
            text: "\
The body has `token`.
The reply sets the browser's cookie.",
        },
        RouteRow {
            heading: "Log out",
            routes: &["POST /api/logout"],
            rule: allow(Open::All, "log out"),
            text: "The reply removes the browser's cookie.",
        },
    ],
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_has_a_rule_only_with_its_method() {
        let action = |method, pattern| rule(&method, pattern).map(|rule| rule.action);
        assert_eq!(action(Method::GET, "/api/jobs"), Some("list jobs"));
        assert_eq!(action(Method::HEAD, "/api/jobs"), Some("list jobs"));
        assert_eq!(action(Method::POST, "/api/jobs"), Some("submit"));
        assert_eq!(action(Method::DELETE, "/api/jobs"), None);
        assert_eq!(action(Method::POST, "/models/{model}/tokenize"), Some("use models"));
        assert_eq!(action(Method::GET, "/tokenize"), None);
        assert_eq!(action(Method::GET, "/models/{model}/api/jobs"), None);
    }
}
