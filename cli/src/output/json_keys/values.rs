//! Keys of the values that other crates serialize, and that several outputs contain.

pub(super) const OOM_RETRY: &str = "\
### Retries after OOM

- `kind`: `smaller_micro_batch`, `more_checkpointing` or `bigger_gpu`.
- `change.micro_batch`, `change.accumulation`, `change.checkpointing`: The settings that replace
    those of the recipe.
- `change.max_num_seqs`, `change.activation_offloading`: Present only if the retry changes them.
- `vram_bytes_min`: The least memory that the next attempt reserves.";

pub(super) const SUMMARY: &str = "\
### Summary of a run

`summary` is also the content of `report.json`.

- `device`: The name of the GPU, or `CPU`.
- `steps`, `loss_first`, `loss_last`: The number of steps, and the loss of the first and of the
    last.
- `trainable_parameters`: The number of parameters that were trained.
- `tokens`, `supervised_tokens`: All processed tokens, and those with a label.
- `rows`, `rows_dropped`, `rows_truncated`: The rows that were used, and those that were dropped
    or truncated for `max_length`.
- `seconds`, `tokens_per_second`: The duration and the speed of training in the last process.
- `seconds_to_first_step`, `seconds_waited_for_data`: The time from the start of the process to
    the end of the first step, and the time that steps waited for data.
- `estimate`, `memory_bytes_peak`, `peak_source`: [The estimate](#parts-of-an-estimate), the
    measured peak, and what measured it.
- `measured_batch`: The `rows`, `tokens` and `estimate` of the largest micro-batch.
- `eval_loss_last`: The loss of the last evaluation. For a stopped job, and for a trial that is
    ranked by a metric of `eval_tasks`, it is that of the kept weights.
- `best`: The `step`, `metric` and `value` of the best evaluation.
- `eval_metric`: The value of `metric_for_best_model` for the result.
- `rewards`: [The rewards](#rewards) of a run that learns from them.
- `results`: The scores by name that an evaluation has measured.
- `merge_logit_difference`: For a merge, the largest difference between a logit of the base with
    the adapter and that of the merged model.";

pub(super) const FILES: &str = "\
### Files and lineage

- `artifact.kind`, `artifact.step`: `adapter`, `model`, `checkpoint` or `report`, and the step of
    its weights. A `report` has the scores of an evaluation or the rows of a `generate` job.
- `artifact.files.name`, `artifact.files.blob`, `artifact.files.bytes`: The name, BLAKE3 hash and
    size of each file.
- `lineage.job`: The job that made the result.
- `lineage.recipe`, `lineage.base`, `lineage.data`: The hashes of its recipe, of the files of its
    base model and of those of its data.
- `lineage.parents`, `lineage.removed_parents`: The jobs whose results it used, and the lineages
    of any that were removed.";

pub(super) const REWARDS: &str = "\
### Rewards

`rewards` appears with the first step of `grpo`, `rloo`, `online_dpo` or `ppo`.
It is also in `summary`, in `report.json` and in the list of `adapters`.

- `reward`, `reward_first`: The mean reward of the last step and of the first.
- `eval_reward`, `eval_reward_best`: The last and the highest mean reward on validation prompts, or
    `null`. Outside `summary` and `report.json`, a job with a result has that of its weights in
    place of the last.
- `kl`: The KL divergence from the reference model in the last step, or `null`.
- `completion_length`: The mean number of tokens in a completion of the last step.";

pub(super) const SAMPLES: &str = "\
### Sample completions

- `step`: The first step that trains on them.
- `answers.prompt`, `answers.completion`: The texts, [shortened](limits.md#jobs-in-a-fleet) and
    otherwise unchanged. Escape them before you show them.
- `answers.reward`, `answers.rewards`: The weighted sum or `null`, and the score of each reward by
    its name.
- `answers.advantage`: The advantage over the other completions of the prompt for `grpo` and
    `rloo`, and otherwise `null`.";

pub(super) const STEP: &str = "\
## Metrics and logs

`job metrics JOB… --format json` prints one list with a record for each step, and with `--follow`
one record a line.
A record has `job`, the keys below, and the step's [further metrics](metrics.md), such as
`eval_loss` after an evaluation.
`--format csv` has the same columns, with empty cells for absent metrics.
A `generate` job has a `loss`, `grad_norm` and `learning_rate` of 0 in JSON and CSV; TensorBoard
and Weights & Biases get no such curves.

- `step`, `epoch`: The step, from 1, and the epochs so far with their fraction.
- `loss`, `grad_norm`, `learning_rate`: The step's loss, the norm of its gradients before
    clipping, and its learning rate.
- `supervised_tokens`, `tokens_per_second`: Its tokens with a label, and the speed over all its
    tokens.";

pub(super) const ESTIMATE: &str = "\
### Parts of an estimate

- `weights`, `adapter`: The base model and the adapter's parameters.
- `gradients`, `optimizer`: The gradients of the trained parameters, and the optimizer's states.
- `activations`: What the blocks keep from the forward to the backward pass.
- `logits`: One chunk of logits, and the other buffers of the head.
- `workspace`: The temporary memory of a block or of an optimizer step.
- `runtime`: The memory of the process, with the driver's context.";

pub(super) const DIFFERENCE: &str = "\
### Difference between two models

- `metric`: The compared metric.
- `first`, `second`: The score of each model, as in `analysis.scores`.
- `paired.only_first`, `paired.only_second`: The rows that only one model gets right. `paired` is
    `null` unless both answered the same rows.
- `p_value`, `within_noise`, `text`: The p-value, whether it is 0.05 or more, and the finding in
    words.";

pub(super) const CONTRAST: &str = "\
### Test of a score

- `metric`, `of_verdicts`: The compared score, and whether it follows from `correct`.
- `first`, `second`: Its `value`, `rows`, `right`, `low` and `high` for each model, as in
    `analysis.metrics`.
- `change`: The first value less the second, on the paired rows if there are any.
- `paired.rows`, `paired.higher`, `paired.lower`: The rows that are scored for both, and those on
    which the first scores higher and lower. `paired` is `null` unless both answered the same rows.
- `test`: `mcnemar`, `fisher` or `permutation`, or `null` if the difference is not tested.
- `p_value`, `within_noise`, `text`: The p-value and whether it is 0.05 or more, or `null`, and the
    finding in words.";

pub(super) const AVAILABILITY: &str = "\
### Availability of a GPU

- `state`: `available`, or why the GPU takes no jobs: `owner`, `off_hours`, `too_hot`,
    `driver_error`, `gpu_lost`, `paused` or `backoff`.
- `available_at_ms`: When it is expected to take jobs again.
- `activity`: For `owner`, the `programs`, the `load` or the `input` that was noticed.
- `hours`: For `off_hours`, the hours in which it is lent.
- `celsius`, `celsius_max`: For `too_hot`, its temperature and the limit.
- `xid`: For `driver_error`, NVIDIA's number of the error.
- `faults`, `error`: For `backoff`, the number of faults in a row, and for it and `gpu_lost` the
    last message.";
