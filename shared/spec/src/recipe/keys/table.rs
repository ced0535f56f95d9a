//! The table of keys.
//!
//! ```text
//!   [tasks that have these keys; none for all that train] {
//!       key: Topic Fact Fact, option = value => value in effect;
//!   }
//! ```
//!
//! The value in effect is read from the validated recipe `it`, so no default stands here. A row
//! without one has the written value.

use super::in_effect::{Run, filled, one_or_many, value};
use super::key::SlotKind::{Adapter, HeldOut, Model, RewardModel, Tasks, Template, Training};
use super::key::{Fact, Key, Options, Topic};
use crate::recipe::int8_matmul::obstacle_of_keys;
use crate::recipe::settings::scorer::HasScorers;
use crate::recipe::settings::tools::HasTools;
use crate::recipe::{
    CpoLoss, DpoLoss, EvalStrategy, FDivergence, FinetuningTask, GrpoLoss, OptimName, Quantization,
    Sampling, eval_metric_name,
};

macro_rules! rows {
    (@tasks [$($task:ident)*]) => { &[$(FinetuningTask::$task),*] };
    (@in_effect $it:ident) => { None };
    (@in_effect $it:ident $setting:expr) => {
        Some(|recipe| {
            let $it = Run(recipe);
            value(&$setting)
        })
    };
    (|$it:ident| $($tasks:tt {$(
        $name:ident: $topic:ident $($fact:ident)* $(, $option:ident = $given:expr)*
        $(=> $setting:expr)?;
    )+})+) => {
        &[$($(Key {
            name: stringify!($name),
            topic: Topic::$topic,
            facts: &[$(Fact::$fact),*],
            tasks: rows!(@tasks $tasks),
            options: Options { $($option: $given,)* ..Options::NONE },
            written: |file| value(file.$name.as_ref()?),
            remove: |file| file.$name = None,
            in_effect: rows!(@in_effect $it $($setting)?),
        },)+)+]
    };
}

pub(super) static KEYS: &[Key] = rows! { |it|
    [] {
        name: Queue Text Names => it.name;
        priority: Queue => it.priority;
        notify: Queue Text Secret;
        gpu: Placement Text;
        min_compute_capability: Placement;
        labels: Placement Text Names;
        anti_affinity: Placement Text;
        task: Training Loop Generation Rows Loss => it.keys().task.unwrap_or_default();
        model_name_or_path: Training Loop Generation Rows Path Base,
            slots = &[Model], aliases = &["base_model"];
        init_adapter: Training Loop Generation Rows Path Kept, slots = &[Adapter];
        // It changes no weight, so runs resume and stages are reused with either value.
        allow_other_base: Training Loop Generation Speed
            => it.keys().allow_other_base.filter(|is_set| *is_set);
        // Its effect shows in the values of the other keys.
        defaults_edition: Defaults Loop Generation Rows
            => it.keys().defaults_edition.and(None::<u64>);

        dataset_name: Training Generation Rows Path Split, slots = &[Training]
            => one_or_many(&it.data.paths);
        dataset_split: Training Generation Rows Text Split, slots = &[Training],
            aliases = &["dataset_train_split"] => it.data.split;
        dataset_config: Training Generation Rows Text Names Split, slots = &[Training, HeldOut];
        dataset_probabilities: Training Rows Split;
        stopping_strategy: Training Rows Split => it.data.mixing.as_ref()?.stopping;
        eval_dataset: Evaluation Rows Path HoldsOut, slots = &[HeldOut],
            rivals = &["test_split_size"];
        eval_dataset_split: Evaluation Rows Text HoldsOut, slots = &[HeldOut];
        test_split_size: Training Rows HoldsOut, rivals = &["eval_dataset", "eval_dataset_split"],
            aliases = &["val_set_size", "val_size"];
        split_seed: Training Rows HoldsOut
            => it.keys().test_split_size.and(crate::recipe::split::fixed_split_seed(it.keys()));
        max_eval_samples: Evaluation Rows HoldsOut;
        stratify_by_column: Training Rows Text Names HoldsOut;
        dataset_encoding: Training Generation Rows Text;
        dataset_quoting: Training Generation Rows;
        sample_by: Training Generation Rows Loss Split;
        image_folder: Training Generation Rows Text Names, slots = &[Training, HeldOut, Tasks];
        dataset_format: Training Generation Rows Loss => it.data.format;
        dataset_text_field: Training Generation Rows Loss Text Names => it.data.text_field;
        dataset_columns: Training Generation Rows Loss Text Names => filled(&it.data.names.columns);
        message_property_mappings: Training Generation Rows Loss Text
            => filled(&it.data.names.message_keys);
        message_roles: Training Generation Rows Loss Text Names => filled(&it.data.names.roles);
        system_prompt: Training Generation Rows Loss Text;
        prompt_style: Training Generation Rows Loss;
        prompt_template: Training Generation Rows Loss Text;
        completion_template: Training Rows Loss Text;
        id2label: Training Generation Rows Loss Text Names => it.data.id2label;
        max_samples: Training Generation Rows Split;
        max_length: Training Loop Generation Rows Loss, rivals = &["max_prompt_length"],
            aliases = &["cutoff_len", "max_seq_length", "sequence_len"] => it.data.max_length;
        over_length: Training Generation Rows Loss => it.data.over_length;
        truncation_mode: Training Generation Rows Loss => it.truncation();
        shorten_prompts_to: Training Generation Rows Loss;
        packing: Training Rows, aliases = &["sample_packing"] => it.data.packing.0.is_some();
        packing_strategy: Training Rows => it.data.packing.0;
        chat_template: Training Generation Rows Loss Text, rivals = &["chat_template_path"];
        chat_template_path: Training Generation Rows Loss Path Opened, slots = &[Template],
            rivals = &["chat_template"];
        add_tokens: Training Rows Loss Text Names Base, slots = &[Model]
            => filled(&it.keys().add_tokens);
        add_special_tokens: Training Rows Loss Text Base, slots = &[Model]
            => filled(&it.keys().add_special_tokens);
        chat_template_kwargs: Training Generation Rows Loss Text
            => filled(&it.data.template_arguments);
        train_sampling_strategy: Training Rows, rivals = &["shuffle_dataset"] => it.data.sampling;

        use_peft: Training Rows Base => it.method.makes_adapter();
        freeze_trainable_layers: Training;
        unfrozen_parameters: Training Text;
        peft_type: Training Inherited
            => it.method.makes_adapter().then(|| it.keys().peft_type.unwrap_or_default());
        r: Training Loop Inherited, aliases = &["lora_r", "lora_rank", "rank"] => it.lora()?.r;
        lora_alpha: Training Loop Inherited => it.lora()?.lora_alpha;
        lora_dropout: Training Inherited Live
            => it.lora().filter(|_| !it.objective.disables_dropout())?.dropout;
        use_rslora: Training Loop Inherited => it.lora()?.use_rslora;
        use_dora: Training Inherited => it.lora()?.use_dora;
        init_lora_weights: Training Text Words => it.lora_init();
        target_modules: Training Loop Inherited Text, aliases = &["lora_target_modules"]
            => it.target_modules();
        exclude_modules: Training Loop Inherited Text;
        fan_in_fan_out: Training Loop
            => it.keys().fan_in_fan_out.and(None::<bool>);
        target_parameters: Training Loop Inherited Text => filled(&it.lora()?.target_parameters);
        layers_to_transform: Training Loop Inherited => it.lora()?.layers_to_transform;
        rank_pattern: Training Loop Inherited Text Patterns => filled(&it.lora()?.rank_pattern);
        alpha_pattern: Training Loop Inherited Text Patterns => filled(&it.lora()?.alpha_pattern);
        modules_to_save: Training Inherited Text, aliases = &["lora_modules_to_save"]
            => filled(&it.keys().modules_to_save);
        bias: Training Inherited => it.lora()?.bias;
        lora_bias: Training Inherited => it.lora()?.lora_bias;
        feedforward_modules: Training Inherited Text;
        dtype: Training Loop Generation, aliases = &["torch_dtype"] => it.dtype();
        compute_dtype: Training Loop Generation, rivals = &["dtype"] => it.quantization.activations();
        load_in_4bit: Training Loop Generation, rivals = &["load_in_8bit"] => it.four_bit().is_some();
        load_in_8bit: Training Loop Generation, rivals = &["load_in_4bit"]
            => matches!(it.quantization, Quantization::EightBit { .. });
        bnb_4bit_quant_type: Training Loop Generation => it.four_bit()?.kind;
        bnb_4bit_use_double_quant: Training Loop Generation, aliases = &["use_bnb_nested_quant"]
            => it.four_bit()?.double;

        freeze_vision_tower: Training Loop => it.freezes(it.keys().freeze_vision_tower);
        freeze_multi_modal_projector: Training Loop
            => it.freezes(it.keys().freeze_multi_modal_projector);
        image_min_pixels: Training Loop Generation Rows;
        image_max_pixels: Training Loop Generation Rows;
        max_soft_tokens: Training Loop Generation Rows;
        do_image_splitting: Training Loop Generation Rows;
        // It follows from the files and the other keys, and only estimates need it.
        vision: Placement Text Secret;

        learning_rate: Training Unchecked Live, aliases = &["lr"] => it.schedule.learning_rate;
        per_device_train_batch_size: Training Batch, aliases = &["micro_batch_size"]
            => it.batching.micro_batch;
        gradient_accumulation_steps: Training Batch Kept => it.batching.accumulation;
        num_train_epochs: Training, rivals = &["max_steps", "total_episodes"],
            aliases = &["epochs", "num_epochs"] => it.epochs();
        max_steps: Training, rivals = &["total_episodes"] => it.steps();
        lr_scheduler_type: Training Unchecked, aliases = &["lr_scheduler"] => it.schedule.name;
        lr_scheduler_kwargs: Training Unchecked => filled(&it.schedule.args);
        warmup_steps: Training Unchecked Live => it.warmup().0;
        warmup_ratio: Training Unchecked, rivals = &["warmup_steps"],
            aliases = &["warmup_proportion"] => it.warmup().1;
        optim: Training, aliases = &["optimizer"] => it.optim.name;
        optim_args: Training Text => it.optim_args();
        sgd_momentum: Training Unchecked Live
            => (it.optim.name == OptimName::Sgd).then_some(it.optim.sgd_momentum);
        optimizer_in_backward: Training => it.optim.in_backward;
        loraplus_lr_ratio: Training Unchecked;
        embedding_lr: Training Unchecked => it.embedding_lr();
        weight_decay: Training Unchecked Live => it.optim.adam.weight_decay;
        adam_beta1: Training Unchecked Live => it.betas()?.beta1;
        adam_beta2: Training Unchecked Live => it.betas()?.beta2;
        adam_epsilon: Training Unchecked Live => it.adam()?.epsilon;
        max_grad_norm: Training Unchecked Live => it.clip.0.unwrap_or(0.0);
        gradient_checkpointing: Training Loop Speed => it.gradient_checkpointing;
        activation_offloading: Training Loop Speed;
        layer_offloading: Training Loop Generation Speed
            => it.keys().layer_offloading.filter(|is_set| *is_set);
        int8_matmul: Training
            => it.keys().int8_matmul.filter(|is_set| *is_set && obstacle_of_keys(it.0).is_none());
        allow_imprecise_gradient: Training Unchecked
            => it.keys().allow_imprecise_gradient.filter(|is_set| *is_set);
        neftune_noise_alpha: Training Unchecked Live => it.neftune_noise_alpha.unwrap_or(0.0);
        router_aux_loss_coef: Training => it.router_aux_loss_coef;
        seed: Training Loop Generation Rows Split => it.seed;

        save_steps: Checkpoints => it.checkpointing.save_steps.unwrap_or(0);
        save_minutes: Checkpoints
            => it.checkpointing.save_after.unwrap_or_default().as_secs_f64() / 60.0;
        save_total_limit: Checkpoints => it.checkpointing.save_total_limit;

        eval_strategy: Evaluation, aliases = &["evaluation_strategy"] => it.evaluation.strategy;
        eval_steps: Evaluation
            => (it.evaluation.strategy == EvalStrategy::Steps).then_some(it.evaluation.steps);
        eval_on_start: Evaluation => it.evaluation.on_start;
        check_result: Evaluation => it.keys().check_result.filter(|is_set| *is_set);
        eval_tasks: Evaluation Rows Path TaskScores, slots = &[Tasks],
            rivals = &["predict_with_generate"];
        predict_with_generate: Evaluation Rows TaskScores, rivals = &["eval_tasks"]
            => it.keys().predict_with_generate.filter(|is_set| *is_set);
        eval_max_new_tokens: Evaluation Rows TaskScores
            => it.answer_limit()?;
        per_device_eval_batch_size: Evaluation Speed, aliases = &["eval_batch_size"]
            => it.evaluated()?.micro_batch;
        load_best_model_at_end: Evaluation => it.evaluation.best.load_at_end;
        metric_for_best_model: Evaluation Text Ranks => eval_metric_name(&it.evaluation.best.metric);
        greater_is_better: Evaluation Unchecked Ranks => it.evaluation.best.greater_is_better;
        early_stopping_patience: Evaluation;
        early_stopping_threshold: Evaluation Unchecked => it.evaluation.early_stopping?.threshold;

        sweep: Sweep Text Ranks;
        sweep_grow: Sweep Ranks;
        sweep_mean_over_seeds: Sweep Ranks;
        sweep_prune_by_loss: Sweep Ranks;
        sweep_tied_keys: Sweep Text Ranks;
        sweep_visions: Sweep Text Secret;
    }
    [Sft] {
        assistant_only_loss: Training Rows Loss => it.data.assistant_only_loss;
        completion_only_loss: Training Rows Loss => it.data.completion_only_loss;
        label_smoothing_factor: Training Unchecked Loss => it.smoothing_of_tokens();
    }
    [Sft Dpo Kto Orpo Cpo Simpo Grpo Rloo OnlineDpo Ppo] {
        scorers: Evaluation Rows TaskScores Ranks Text Words, slots = &[RewardModel];
    }
    [Sft Dpo Kto Orpo Cpo Simpo Grpo Rloo] {
        tools: Training Generation Rows Loss Sampling TaskScores Text, slots = &[RewardModel]
            => filled(&it.keys().tools);
        environment_factory: Training Generation Rows RewardSum TaskScores Text,
            slots = &[RewardModel];
        max_tool_calling_iterations: Training Generation Sampling TaskScores
            => it.tools()?.iterations_max;
    }
    [Sft Dpo Kto Orpo Cpo Simpo] {
        eval_do_sample: Evaluation TaskScores
            => it.keys().eval_do_sample.filter(|is_set| *is_set);
    }
    [Dpo Kto Cpo Grpo OnlineDpo] {
        loss_type: Training Loss Text Words => it.loss_type();
    }
    [Dpo Kto Orpo Cpo Simpo Grpo Rloo OnlineDpo] {
        beta: Training Loss => it.beta();
    }
    [Dpo Kto Orpo Cpo Simpo Reward Grpo Rloo OnlineDpo Ppo] {
        disable_dropout: Training => it.objective.disables_dropout();
    }
    [Dpo Cpo Simpo] {
        label_smoothing: Training Loss => it.smoothing_of_pairs();
    }
    [Dpo Kto] {
        precompute_ref_log_probs: Training => it.precomputes_reference();
    }
    [Dpo] {
        loss_weights: Training Unchecked Loss
            => Vec::from_iter(it.dpo()?.losses.iter().map(|(_, weight)| weight));
        f_divergence_type: Training Loss => it.dpo()?.f_divergence;
        f_alpha_divergence_coef: Training Loss
            => it.dpo().filter(|dpo| dpo.f_divergence == FDivergence::AlphaDivergence)?.f_alpha;
        ld_alpha: Training Unchecked Loss;
        use_weighting: Training Loss => it.dpo()?.use_weighting;
        discopop_tau: Training Unchecked Loss => it.dpo_with(&[DpoLoss::Discopop])?.discopop_tau;
        rpo_alpha: Training Unchecked Loss;
    }
    [Kto] {
        desirable_weight: Training Loss => it.kto()?.desirable_weight;
        undesirable_weight: Training Loss => it.kto()?.undesirable_weight;
    }
    [Cpo Simpo] {
        cpo_alpha: Training Unchecked Loss => it.cpo()?.alpha;
        simpo_gamma: Training Unchecked Loss
            => it.cpo().filter(|cpo| cpo.loss == CpoLoss::Simpo)?.simpo_gamma;
    }
    [Reward] {
        center_rewards_coefficient: Training Unchecked Loss;
    }
    [Grpo Rloo OnlineDpo Ppo] {
        // An agent uses the programs and URLs among them only if its owner allows it.
        rewards: Training Generation Rows RewardSum Text Words, slots = &[RewardModel];
        reward_weights: Training Generation RewardSum
            => Vec::from_iter(it.reward_scorers().iter().map(|reward| reward.weight));
        num_generations_eval: Evaluation => it.generation()?.group_eval;
        max_completion_length: Training Generation Rows Sampling,
            rivals = &["max_new_tokens", "response_length"]
            => it.generation()?.max_completion_length;
        max_prompt_length: Training Generation Rows, rivals = &["max_length"]
            => it.data.max_length.checked_sub(it.generation()?.max_completion_length);
        max_num_seqs: Training Loop Generation Speed => it.max_num_seqs();
        temperature: Training Generation Unchecked Sampling => it.generation()?.temperature;
        top_p: Training Generation Unchecked Sampling => it.generation()?.top_p.unwrap_or(1.0);
        top_k: Training Generation Sampling => it.generation()?.top_k.unwrap_or(0);
        min_p: Training Generation Unchecked Sampling => it.generation()?.min_p.unwrap_or(0.0);
        stop: Training Generation Sampling Text, aliases = &["stop_strings"]
            => Some(it.stop_strings()).filter(|texts| !texts.is_empty());
        repetition_penalty: Training Generation Unchecked Sampling
            => it.generation()?.repetition_penalty;
        shuffle_dataset: Training Rows, rivals = &["train_sampling_strategy"]
            => it.data.sampling != Sampling::Sequential;
        log_completions: Reports => it.online()?.reporting.log_completions;
        num_completions_to_print: Reports => it.online()?.reporting.samples;
        log_unique_prompts: Reports => it.online()?.reporting.unique_prompts;
    }
    [Grpo Rloo] {
        num_generations: Training Generation => it.generation()?.group;
        generation_batch_size: Training Generation Batch, rivals = &["steps_per_generation"]
            => it.generation()?.batch;
        steps_per_generation: Training Batch, rivals = &["generation_batch_size"]
            => it.generation()?.batch.checked_div(it.batching.micro_batch);
        num_iterations: Training => it.generation()?.iterations;
        dynamic_sampling: Training => it.generation()?.resample_rounds > 0;
        max_resample_times: Training
            => Some(it.generation()?.resample_rounds).filter(|rounds| *rounds > 0);
        epsilon: Training Unchecked => it.epsilon();
        epsilon_high: Training Unchecked => it.epsilon_high();
        mask_truncated_completions: Training => it.online()?.mask_truncated_completions;
        sync_ref_model: Training => it.online()?.reference_sync.is_some();
        ref_model_mixup_alpha: Training Unchecked => it.online()?.reference_sync?.alpha;
        ref_model_sync_steps: Training Unchecked => it.online()?.reference_sync?.steps;
    }
    [Grpo] {
        delta: Training Unchecked => it.clipped_grpo()?.delta;
        importance_sampling_level: Training => it.grpo()?.level;
        scale_rewards: Training Text Words => it.scale_rewards();
        multi_objective_aggregation: Training => it.grpo()?.aggregation;
        top_entropy_quantile: Training Unchecked => it.grpo()?.top_entropy_quantile;
        entropy_coef: Training Unchecked => it.grpo()?.entropy_coef;
        use_adaptive_entropy: Training => it.grpo()?.adaptive_entropy.is_some();
        entropy_coef_min: Training Unchecked => it.grpo()?.adaptive_entropy?.range[0];
        entropy_coef_max: Training Unchecked => it.grpo()?.adaptive_entropy?.range[1];
        entropy_coef_delta: Training Unchecked => it.grpo()?.adaptive_entropy?.delta;
        entropy_target: Training Unchecked => it.grpo()?.adaptive_entropy?.target;
        off_policy_mask_threshold: Training Unchecked;
        use_bias_correction_kl: Training
            => it.grpo().filter(|grpo| grpo.beta != 0.0)?.use_bias_correction_kl;
        sapo_temperature_pos: Training Unchecked
            => it.grpo_with(GrpoLoss::Sapo)?.sapo_temperatures[0];
        sapo_temperature_neg: Training Unchecked
            => it.grpo_with(GrpoLoss::Sapo)?.sapo_temperatures[1];
        vespo_k_pos: Training Unchecked => it.grpo_with(GrpoLoss::Vespo)?.vespo[0].0;
        vespo_lambda_pos: Training Unchecked => it.grpo_with(GrpoLoss::Vespo)?.vespo[0].1;
        vespo_k_neg: Training Unchecked => it.grpo_with(GrpoLoss::Vespo)?.vespo[1].0;
        vespo_lambda_neg: Training Unchecked => it.grpo_with(GrpoLoss::Vespo)?.vespo[1].1;
    }
    [Rloo] {
        normalize_advantages: Training => it.rloo()?.normalize_advantages;
        reward_clip_range: Training Unchecked;
    }
    [OnlineDpo] {
        max_new_tokens: Training Rows Sampling,
            rivals = &["max_completion_length", "response_length"]
            => it.generation()?.max_completion_length;
    }
    [OnlineDpo Ppo] {
        missing_eos_penalty: Training Generation Unchecked RewardSum
            => it.online()?.missing_eos_penalty;
    }
    [Sft Dpo Kto Orpo Cpo Simpo Reward Generate] {
        // The checkpoints of a generation have another form with it, so a resumed job keeps it.
        use_idle_gpus: Training Unchecked => it.keys().use_idle_gpus.filter(|is_set| *is_set);
    }
    [Generate] {
        keep: Training => it.keys().keep.unwrap_or_default();
        min_reward: Training Unchecked;
        include_expected: Training => it.keys().include_expected.filter(|is_set| *is_set);
        prefix_tokens: Training Rows;
        with_probability: Training => it.keys().with_probability.filter(|is_set| *is_set);
        // It differs between attempts, so neither a checkpoint nor a comparison of recipes may have it.
        first_part: Placement Secret;
        response_format: Training Text;
        rename_columns: Training Text Names => filled(&it.keys().rename_columns);
    }
    [Loop] {
        idle_seconds: Training Unchecked Speed => it.loop_settings()?.idle.as_secs_f64();
        disconnect_seconds: Training Unchecked Speed
            => it.loop_settings()?.disconnect.as_secs_f64();
        user_metadata: Reports Text Names Secret;
        use_images: Training Speed => it.keys().use_images.filter(|is_set| *is_set);
    }
    [Ppo] {
        response_length: Training Rows Sampling,
            rivals = &["max_completion_length", "max_new_tokens"]
            => it.generation()?.max_completion_length;
        num_ppo_epochs: Training => it.generation()?.iterations;
        num_mini_batches: Training => it.generation()?.steps_per_pass();
        total_episodes: Training, rivals = &["max_steps", "num_train_epochs"];
        kl_coef: Training Unchecked => it.ppo()?.kl_coef;
        kl_estimator: Training => it.ppo()?.kl_estimator;
        cliprange: Training Unchecked => it.ppo()?.cliprange;
        cliprange_value: Training Unchecked => it.ppo()?.cliprange_value;
        vf_coef: Training Unchecked => it.ppo()?.vf_coef;
        gamma: Training Unchecked => it.ppo()?.gamma;
        lam: Training Unchecked => it.ppo()?.lam;
        whiten_rewards: Training => it.ppo()?.whiten_rewards;
    }
};
