//! Sections of the JSON reference for the results that commands build.

use serde_json::Value;

use super::one_key::OneKey;
use super::{
    check, inference, job_log, operate, results, start, submission, tools, training, watch,
};
use crate::failure::FailureJson;
use crate::fleet::{FollowedEvent, Started};
use crate::output::Section;
use crate::output::selftest_cases::Outcome;

pub(crate) const LOGS: Section = Section::of::<job_log::LineJson<'_>>("### Log lines");
pub(crate) const EVENTS: Section =
    Section::of::<FollowedEvent<'_>>("### Events while following a job");
pub(crate) const SUBMITTED: Section = Section::of::<Started<'_>>("## New jobs");
pub(crate) const TRAINED: Section =
    Section::of::<training::train::Trained<'_>>("### Local training");
pub(crate) const PLAN: Section = Section::of::<training::submit::PlanJson<'_>>("## Dry runs");
pub(crate) const PLANS: Section =
    Section::of::<submission::PlannedJob<'_>>("### Dry runs of other commands");
pub(crate) const TRIALS: Section =
    Section::of::<training::sweep::TrialJson<'_>>("### Dry run of a sweep");
pub(crate) const INIT: Section = Section::of::<start::init::WrittenJson<'_>>("## New recipes");
pub(crate) const CLONED: Section =
    Section::of::<watch::job::clone::ClonePlan>("### Recipe of a job");
pub(crate) const IMPORTED: Section =
    Section::of::<start::import::ImportedJson<'_>>("### Imported recipes");
pub(crate) const DATA: Section = Section::of::<check::data::DataJson<'_>>("## Data checks");
pub(crate) const REWARD_CHECK: Section =
    Section::of::<check::reward_check::RewardCheckJson<'_>>("### Reward check");
pub(crate) const PIPELINE: Section =
    Section::of::<training::pipeline::report::PipelineJson<'_>>("### Pipelines");
pub(crate) const EVAL: Section =
    Section::of::<inference::eval::results::ModelJson<'_>>("## Evaluations");
pub(crate) const GENERATED: Section =
    Section::of::<inference::generate::rows::Generated<'_>>("## Generation");
pub(crate) const SERVING: Section = Section::of::<inference::serve::Ready<'_>>("## Serving");
pub(crate) const PULLED: Section =
    Section::of::<results::pull::PulledJson<'_>>("### Pulled results");
pub(crate) const PUBLISHED: Section =
    Section::of::<results::publish::Published<'_>>("### Folders for publishing");
pub(crate) const MERGED: Section =
    Section::of::<results::merge::Merged<'_, Value>>("### Merges and exports");
pub(crate) const EXPORTED: Section = Section::of::<results::export::Exported>("### GGUF exports");
pub(crate) const TOKENS: Section = Section::of::<operate::token::TokenJson<'_>>("### Tokens");
pub(crate) const MEMBERS: Section = Section::of::<operate::members::MemberList>("## Coordinators");
pub(crate) const SCRUB: Section = Section::of::<operate::scrub::ScrubbedMember<'_>>("### Scrubs");
pub(crate) const BACKUPS: Section = Section::of::<operate::backup::BackupJson<'_>>("## Backups");
pub(crate) const SERVICES: Section =
    Section::of::<operate::service::ServiceJson<'_>>("## Services");
pub(crate) const DOCTOR: Section =
    Section::of::<operate::doctor::report::DoctorJson<'_>>("## Doctor");
pub(crate) const GPU_REPORT: Section =
    Section::of::<tools::selftest::report::GpuReport<'_>>("## GPU report");
pub(crate) const GPU_CASES: Section = Section::of::<Outcome>("### Cases of the GPU report");
pub(crate) const QUICK: Section =
    Section::of::<tools::selftest::QuickTest<'_>>("### Quick self-test");
pub(crate) const DOCS: Section = Section::of::<tools::docs::PageJson<'_>>("## Pages of the manual");
pub(crate) const DEMO: Section = Section::of::<start::demo::DemoJson>("## Demo and examples");
pub(crate) const EXAMPLE: Section =
    Section::of::<start::example::ExampleJson<'_>>("### Example files");
pub(crate) const OTHERS: Section = Section::of::<OneKey>("## Other commands");
pub(crate) const ERRORS: Section = Section::of::<FailureJson<'_>>("## Errors");

/// `fleetune_train::tasks` writes these lines.
pub(crate) const COMPLETION: Section = Section::text(
    "\
### Saved completions

A line of `answers.jsonl` or of `eval --answers` has these keys.

- `row`, `row_hash`: The row's number among the measured rows, from 1, and the hash of its
    columns.
- `kind`: `answer`, `pattern` or `choice`.
- `question`: The text of the last message.
- `images`: If the prompt has any, each with the hash of its file as `blake3`, and with its `path`
    if the row gives one.
- `prompt`, `prompt_token_ids`: All that the model read, with special tokens. The text has one
    token for each run of image tokens.
- `answer`, `reasoning`, `tool_calls`: The parts of the reply.
- `raw`: The text before it was split into these parts.
- `tokens`, `ended`: The length of the completion, and `stop` or `length`.
- `messages`: With tools, all messages of the model and of the tools after the prompt. `answer`,
    `reasoning`, `tool_calls` and `raw` are then those of the last turn, and `tokens` includes the
    results.
- `calls`, `failed_calls`: With tools, the number of calls, and of those whose result is an error.
- `unanswered`: If the last calls got no results, the limit that ended the completion: `iterations`
    or `length`.
- `observation`: The text that an environment's `reset` has added to the question, if any.
- `expected`, `expected_tool_calls`: The row's answer or pattern, or `null`, and its calls if it
    has any.
- `accepted`: All right answers, if the row has a list of them. `expected` is then the first.
- `correct`: The verdict, or `null` if the row does not count for `exact_match`.
- `corrected`: Whether [a correction of the rules](evaluation.md#comparable-scores) concerns the
    verdict.
- `spoiled`: If a setting has [spoiled the row](evaluation.md#spoiled-rows), a list with
    `emptied_by_stop`, `stop_in_expected` or `over_token_limit`.
- `token_limit`: The row's own limit, if its expected answer has [raised it](evaluation.md#the-token-limit).
- `probability`: With `--probability`, the product of the probabilities of the completion's tokens.
- `continues_text`: Only `true`, for a sample answer that continues a text, and so need not end.
- `sample_correct`: The verdict of a sample answer to a label, a call or JSON. No score counts it.
- `trained`: Only `true`, for a sample answer to a row that the run has trained on.
- `choices`, `log_likelihoods`, `correct_norm`: For a multiple-choice row, these replace the keys
    about tokens and parts. The last is the verdict of `acc_norm`.
- `scores`: With scorers, the score of each by its name, or `null`.
- `score_counts`: For each `bleu`, `chrf` or `label_f1` that scored the row, its counts by name.
    Their sums give [the score of the file](scores.md#counts).
- `joined_scores`: If other rows have the same prompt, the built-in text metrics that score it once,
    in its first row.
- `references`: For each of these, and each built-in text metric with a `column`, the list of texts
    or labels that it compared with, by its name, unless that has only `expected`.
- `baselines`: With built-in text metrics, the `scores` and `score_counts` that the trivial replies
    `copied_question` and `commonest_answer` get.
- `reward`, `rewards`: With rewards, their weighted sum and each score by name.
- `adapter`: Without `--fleet`, the model's name on the command line.
- `quantization`: Without `--fleet`, the format to which the base was quantised, if it was.",
);

pub(crate) const ERROR_CODES: Section = Section::text(
    "\
### Error codes

| `code` | meaning |
|---|---|
| `usage` | The options are wrong. The exit status is 2. |
| `recipe`, `input` | The recipe, the data or a model has a fault. |
| `refused` | It is not possible now, as with a job that fits no GPU. |
| `denied` | The token is missing or revoked, or does not allow this. |
| `not_found` | There is no such job or agent. |
| `invalid` | The request makes no sense. |
| `unavailable` | No coordinator answers. |
| `out_of_memory`, `diverged`, `machine`, `hung` | A run on this machine ended in this way. |
| `job_failed`, `cancelled` | The job that `--wait` waited for ended in this way. |
| `not_promoted` | The pipeline that `--wait` waited for has registered its result, but an alias stays where it was. The exit status is 3. |
| `timeout` | A command has waited for as long as `--timeout` allows. The exit status is 124. |
| `exhausted` | A limit was reached, such as a full disk. |
| `io`, `corrupt` | A local file cannot be used, or a file is damaged. |
| `hub`, `hub_unreachable` | The Hugging Face hub gave an error, or does not answer. |
| `tls` | Other programs cannot use the coordinator's certificate. |
| `agent`, `coordinator` | That service has stopped. |
| `internal` | Fleetune has a defect; please report it. |",
);
