//! Validation of keys about the training loop.

use super::super::enums::{EvalStrategy, FinetuningTask, OptimName, ScheduleArgs, ScheduleName};
use super::super::metric::{eval_metric_name, greater_is_better, task_metrics};
use super::super::{
    AdamW, Batching, BestModel, Checkpointing, Clip, Duration, EarlyStopping, EvalTasks,
    Evaluation, HeldOut, Method, MomentDtype, Objective, Optim, RecipeError, RecipeKeys, Schedule,
    Warmup,
};
use super::range::{Rules, SMALLEST, refuse};
use crate::recipe::metric::TOOL_METRICS;
use crate::recipe::settings::scorer::Scorer;
use crate::recipe::settings::tools::{TOOL_EVAL_NEW_TOKENS, ToolSettings};

pub(super) fn batching(rules: Rules, file: &RecipeKeys) -> Result<Batching, RecipeError> {
    // The reward models of `task: generate` read one answer at a time, and a pass of a loop holds
    // `max_length` tokens.
    let has_no_batches = !file.kind().trains() || file.kind().is_scripted();
    let rows = file.per_device_train_batch_size.or(has_no_batches.then_some(1));
    let steps = file.gradient_accumulation_steps;
    Ok(Batching {
        micro_batch: rules.count("per_device_train_batch_size", rows, 8, 1, 65_536)?,
        accumulation: rules.count("gradient_accumulation_steps", steps, 1, 1, 65_536)?,
    })
}

pub(super) fn duration(
    rules: Rules,
    file: &RecipeKeys,
    objective: &Objective,
) -> Result<Duration, RecipeError> {
    if let (Some(episodes), Some(online)) = (file.total_episodes, objective.online()) {
        let others = [
            ("max_steps", file.max_steps.is_some_and(|steps| steps != -1)),
            ("num_train_epochs", file.num_train_epochs.is_some()),
        ];
        rules.absent(&others, "where `total_episodes` is set")?;
        let episodes = rules.count("total_episodes", Some(episodes), 1, 1, 1 << 30)?;
        let generations = episodes.div_ceil(online.generation.batch) as u64;
        return Ok(Duration::Steps(generations * online.generation.steps()));
    }
    match file.max_steps {
        None | Some(-1) => Ok(Duration::Epochs(rules.number(
            "num_train_epochs",
            file.num_train_epochs,
            3.0,
            SMALLEST,
            1e6,
        )?)),
        Some(steps) if (1..=1 << 40).contains(&steps) => Ok(Duration::Steps(steps as u64)),
        Some(steps) => refuse("max_steps", steps, "a positive number, or -1 to count epochs"),
    }
}

/// Returns the default learning rate: that of TRL for whole models, and ten times as much for
/// adapters, as TRL's guide recommends.
#[must_use]
pub fn default_learning_rate(task: FinetuningTask, method: &Method) -> f64 {
    let whole = match task {
        FinetuningTask::Sft => 2e-5,
        FinetuningTask::Reward => 1e-5,
        FinetuningTask::Ppo => 3e-6,
        FinetuningTask::OnlineDpo => 5e-7,
        _ => 1e-6,
    };
    if method.makes_adapter() { 10.0 * whole } else { whole }
}

pub(super) fn schedule(
    rules: Rules,
    file: &RecipeKeys,
    method: &Method,
) -> Result<Schedule, RecipeError> {
    let default = default_learning_rate(file.task.unwrap_or_default(), method);
    let name = file.lr_scheduler_type.unwrap_or_default();
    let args = file.lr_scheduler_kwargs.unwrap_or_default();
    check_args(rules, name, &args)?;
    Ok(Schedule {
        name,
        learning_rate: rules.number(
            "learning_rate",
            file.learning_rate,
            default,
            SMALLEST,
            10.0,
        )?,
        warmup: match file.warmup_steps {
            Some(steps) => {
                Warmup::Steps(rules.count("warmup_steps", Some(steps), 0, 0, 1 << 40)? as u64)
            }
            None => {
                Warmup::Ratio(rules.number("warmup_ratio", file.warmup_ratio, 0.0, 0.0, 1.0)?)
            }
        },
        args,
    })
}

fn check_args(rules: Rules, name: ScheduleName, args: &ScheduleArgs) -> Result<(), RecipeError> {
    use ScheduleName as Name;
    let cosines = [Name::Cosine, Name::CosineWithRestarts, Name::CosineWithMinLr];
    let cosines = [cosines.as_slice(), &[Name::WarmupStableDecay]].concat();
    let stable: &[Name] = &[Name::WarmupStableDecay];
    let keys: [(&str, bool, &[Name]); 11] = [
        ("num_cycles", args.num_cycles.is_some(), &cosines),
        ("power", args.power.is_some(), &[Name::Polynomial]),
        ("lr_end", args.lr_end.is_some(), &[Name::Polynomial]),
        ("min_lr", args.min_lr.is_some(), &[Name::CosineWithMinLr]),
        ("min_lr_rate", args.min_lr_rate.is_some(), &[Name::CosineWithMinLr]),
        ("timescale", args.timescale.is_some(), &[Name::InverseSqrt]),
        ("num_decay_steps", args.num_decay_steps.is_some(), stable),
        ("num_stable_steps", args.num_stable_steps.is_some(), stable),
        ("warmup_type", args.warmup_type.is_some(), stable),
        ("decay_type", args.decay_type.is_some(), stable),
        ("min_lr_ratio", args.min_lr_ratio.is_some(), stable),
    ];
    if let Some((key, ..)) = keys.iter().find(|(_, set, names)| *set && !names.contains(&name)) {
        let key = format!("lr_scheduler_kwargs.{key}");
        rules.absent(&[(&key, true)], "for this `lr_scheduler_type`")?;
    }
    let numbers = [
        ("lr_scheduler_kwargs.num_cycles", args.num_cycles, 0.0, 1e6),
        ("lr_scheduler_kwargs.power", args.power, 0.0, 1e3),
        ("lr_scheduler_kwargs.lr_end", args.lr_end, 0.0, 10.0),
        ("lr_scheduler_kwargs.min_lr", args.min_lr, 0.0, 10.0),
        ("lr_scheduler_kwargs.min_lr_rate", args.min_lr_rate, 0.0, 1.0),
        ("lr_scheduler_kwargs.timescale", args.timescale, 1.0, 1e12),
        ("lr_scheduler_kwargs.min_lr_ratio", args.min_lr_ratio, 0.0, 1.0),
    ];
    for (key, value, low, high) in numbers {
        rules.number(key, value, low, low, high)?;
    }
    match name {
        Name::WarmupStableDecay if args.num_decay_steps.is_none() => Err(RecipeError::Missing {
            key: "lr_scheduler_kwargs.num_decay_steps",
            expected: "the steps of the decay",
        }),
        Name::CosineWithMinLr if args.min_lr.is_some() == args.min_lr_rate.is_some() => rules
            .refuse(
                "lr_scheduler_kwargs",
                "without a minimum",
                "one of `min_lr` and `min_lr_rate`",
            ),
        _ => Ok(()),
    }
}

pub(super) fn optim(rules: Rules, file: &RecipeKeys) -> Result<Optim, RecipeError> {
    let in_backward = file.optimizer_in_backward.unwrap_or(false);
    if in_backward {
        let several = file.gradient_accumulation_steps.is_some_and(|n| n > 1);
        rules.absent(
            &[("gradient_accumulation_steps", several)],
            "where `optimizer_in_backward` is true: a step begins before the next micro-batch",
        )?;
        if file.max_grad_norm != Some(0.0) {
            let found = file.max_grad_norm.map_or("1 by default".into(), |n| n.to_string());
            rules.refuse(
                "max_grad_norm",
                found,
                "0 where `optimizer_in_backward` is true: the norm of all gradients is not available",
            )?;
        }
    }
    let name = file.optim.unwrap_or_default();
    let ratio = |key, value: Option<f64>, high| {
        value.map(|v| rules.number(key, Some(v), 1.0, SMALLEST, high)).transpose()
    };
    Ok(Optim {
        name,
        moments: moments(rules, file.optim_args.as_deref(), name)?,
        adam: AdamW {
            beta1: rules.number("adam_beta1", file.adam_beta1, 0.9, 0.0, 0.999_999)?,
            beta2: rules.number("adam_beta2", file.adam_beta2, 0.999, 0.0, 0.999_999_9)?,
            epsilon: rules.number("adam_epsilon", file.adam_epsilon, 1e-8, 1e-30, 1.0)?,
            weight_decay: rules.number("weight_decay", file.weight_decay, 0.0, 0.0, 10.0)?,
        },
        sgd_momentum: rules.number("sgd_momentum", file.sgd_momentum, 0.0, 0.0, 0.999_999)?,
        loraplus_lr_ratio: ratio("loraplus_lr_ratio", file.loraplus_lr_ratio, 1e6)?,
        embedding_lr: ratio("embedding_lr", file.embedding_lr, 10.0)?,
        in_backward,
    })
}

/// Reads the dtypes of both moments from `optim_args`.
fn moments(
    rules: Rules,
    args: Option<&str>,
    name: OptimName,
) -> Result<[MomentDtype; 2], RecipeError> {
    const KEY: &str = "optim_args";
    let mut moments = [MomentDtype::default(); 2];
    let args = args.unwrap_or_default().split(',').map(str::trim).filter(|arg| !arg.is_empty());
    for arg in args {
        if name != OptimName::AdamwAnyprecision {
            rules.absent(&[(KEY, true)], "for this `optim`; `adamw_anyprecision` takes some")?;
            break;
        }
        let (key, value) = arg.split_once('=').map_or((arg, ""), |(k, v)| (k.trim(), v.trim()));
        let dtype = match value {
            "float32" => Some(MomentDtype::Float32),
            "bfloat16" => Some(MomentDtype::Bfloat16),
            _ => None,
        };
        match (key, dtype) {
            ("momentum_dtype", Some(dtype)) => moments[0] = dtype,
            ("variance_dtype", Some(dtype)) => moments[1] = dtype,
            ("momentum_dtype" | "variance_dtype", None) => {
                return refuse(KEY, arg, "`float32` or `bfloat16` there");
            }
            ("use_kahan_summation", _) if value.eq_ignore_ascii_case("false") => {}
            ("use_kahan_summation", _) => {
                let expected = "`use_kahan_summation=False`: values in bf16 use stochastic \
                                rounding, so that small steps add up without a second buffer";
                return refuse(KEY, arg, expected);
            }
            _ => return refuse(KEY, arg, "`momentum_dtype=…`, `variance_dtype=…`"),
        }
    }
    Ok(moments)
}

pub(super) fn clip(rules: Rules, file: &RecipeKeys) -> Result<Clip, RecipeError> {
    let norm = rules.number("max_grad_norm", file.max_grad_norm, 1.0, 0.0, 1e9)?;
    Ok(Clip(Some(norm).filter(|norm| *norm > 0.0)))
}

pub(super) fn checkpointing(rules: Rules, file: &RecipeKeys) -> Result<Checkpointing, RecipeError> {
    let default_steps = if file.kind().makes_rows() { 4096 } else { 500 };
    let steps = rules.count("save_steps", file.save_steps, default_steps, 0, 1 << 40)? as u64;
    let default_minutes = if steps > 0 { 10.0 } else { 0.0 };
    let minutes = rules.number("save_minutes", file.save_minutes, default_minutes, 0.0, 1e6)?;
    Ok(Checkpointing {
        save_steps: Some(steps).filter(|steps| *steps > 0),
        save_after: (minutes > 0.0).then(|| std::time::Duration::from_secs_f64(minutes * 60.0)),
        save_total_limit: rules.count("save_total_limit", file.save_total_limit, 2, 1, 10_000)?,
    })
}

fn eval_tasks(
    rules: Rules,
    file: &RecipeKeys,
    objective: &Objective,
    has_tools: bool,
) -> Result<Option<EvalTasks>, RecipeError> {
    let path = rules.path("eval_tasks", file.eval_tasks.as_ref())?;
    let answers_held_out = file.predict_with_generate == Some(true);
    if answers_held_out {
        let is_sft = file.task.unwrap_or_default() == FinetuningTask::Sft;
        let is_surplus = !is_sft && !file.has_scorers();
        let when = "unless `task` is sft, or the recipe has `scorers`";
        rules.absent(&[("predict_with_generate", is_surplus)], when)?;
        rules.absent(&[("predict_with_generate", path.is_some())], "where `eval_tasks` is set")?;
    }
    let scores_held_out = file.has_scorers() && path.is_none();
    let is_denied = scores_held_out && file.predict_with_generate == Some(false);
    rules.absent(
        &[("predict_with_generate", is_denied)],
        "with `scorers`, which need completions",
    )?;
    let Some(path) = path.or((answers_held_out || scores_held_out).then(String::new)) else {
        let key = [
            ("eval_max_new_tokens", file.eval_max_new_tokens.is_some()),
            ("eval_do_sample", file.eval_do_sample == Some(true)),
        ];
        return rules
            .absent(&key, "without `eval_tasks`, `predict_with_generate` or `scorers`")
            .map(|()| None);
    };
    let key = [("eval_tasks", matches!(objective, Objective::Reward(_)))];
    rules.absent(&key, "for a reward model, which writes no answers")?;
    let default = match objective.online() {
        Some(online) if file.has_scorers() || has_tools => {
            online.generation.max_completion_length as u64
        }
        None if has_tools => TOOL_EVAL_NEW_TOKENS as u64,
        _ => 64,
    };
    let max_new_tokens =
        rules.count("eval_max_new_tokens", file.eval_max_new_tokens, default, 1, 1 << 20)?;
    Ok(Some(EvalTasks { path, max_new_tokens }))
}

pub(super) fn evaluation(
    rules: Rules,
    file: &RecipeKeys,
    held_out: &HeldOut,
    objective: &Objective,
    rewards: &[Scorer],
    tools: Option<&ToolSettings>,
) -> Result<Evaluation, RecipeError> {
    let nothing = *held_out == HeldOut::None;
    let keys = [
        ("scorers", file.has_scorers()),
        ("eval_strategy", file.eval_strategy.is_some_and(|s| s != EvalStrategy::No)),
        ("eval_on_start", file.eval_on_start == Some(true)),
        ("load_best_model_at_end", file.load_best_model_at_end == Some(true)),
        ("early_stopping_patience", file.early_stopping_patience.is_some()),
        ("eval_tasks", file.eval_tasks.is_some()),
        ("predict_with_generate", file.predict_with_generate == Some(true)),
    ];
    if nothing {
        let when = "without `eval_dataset` or `test_split_size`; evaluations need validation rows, so \
                    add one of them, such as `test_split_size: 0.1`";
        rules.absent(&keys, when)?;
    }
    let metric = file.metric_for_best_model.clone().unwrap_or_else(|| file.first_metric());
    let default = match file.eval_steps {
        _ if nothing => EvalStrategy::No,
        Some(_) => EvalStrategy::Steps,
        None => EvalStrategy::Epoch,
    };
    let strategy = file.eval_strategy.unwrap_or(default);
    let of_task = file.task.unwrap_or_default().eval_metrics().iter().map(ToString::to_string);
    let is_online = objective.online().is_some();
    let environment = tools.and_then(|it| it.environment.as_ref()).filter(|_| is_online);
    let names = rewards.iter().map(|it| &it.name).chain(environment.map(|it| &it.function.name));
    let of_rewards = names.map(|name| format!("eval_rewards/{name}/mean"));
    let tasks = eval_tasks(rules, file, objective, tools.is_some())?;
    let calls_tools = tools.is_some() && (is_online || tasks.is_some());
    let of_tools = TOOL_METRICS.iter().filter(|_| calls_tools).map(ToString::to_string);
    let of_tasks = tasks.iter().flat_map(|_| task_metrics()).map(|(name, _)| name.to_owned());
    let measured: Vec<String> = of_task
        .chain(of_rewards)
        .chain(file.scorer_metrics())
        .chain(of_tasks)
        .chain(of_tools)
        .collect();
    let evaluates = strategy != EvalStrategy::No || file.eval_on_start == Some(true);
    if evaluates && !measured.contains(&eval_metric_name(&metric)) {
        let more = match tasks {
            None => {
                "; `eval_tasks` adds accuracy and exact match, `predict_with_generate` the latter"
            }
            Some(_) => "",
        };
        let expected = format!("`{}`, which this `task` measures{more}", measured.join("` or `"));
        rules.refuse("metric_for_best_model", format!("{metric:?}"), expected)?;
    }
    let patience = file.early_stopping_patience;
    let threshold = file.early_stopping_threshold;
    if patience.is_none() {
        let key = [("early_stopping_threshold", threshold.is_some())];
        rules.absent(&key, "without `early_stopping_patience`")?;
    }
    Ok(Evaluation {
        strategy,
        tasks,
        steps: rules.count("eval_steps", file.eval_steps, 500, 1, 1 << 40)? as u64,
        on_start: file
            .eval_on_start
            .unwrap_or(file.check_result == Some(true) && strategy != EvalStrategy::No),
        micro_batch: rules.count(
            "per_device_eval_batch_size",
            file.per_device_eval_batch_size,
            8,
            1,
            65_536,
        )?,
        best: BestModel {
            load_at_end: file.loads_best_model(),
            greater_is_better: file.greater_is_better.unwrap_or(greater_is_better(&metric)),
            metric,
        },
        early_stopping: patience
            .map(|n| -> Result<_, RecipeError> {
                Ok(EarlyStopping {
                    patience: rules.count("early_stopping_patience", Some(n), 1, 1, 1 << 40)?
                        as u64,
                    threshold: rules.number(
                        "early_stopping_threshold",
                        threshold,
                        0.0,
                        0.0,
                        1e9,
                    )?,
                })
            })
            .transpose()?,
    })
}
