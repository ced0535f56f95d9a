//! Changes of recipes, as `[keys before, changed keys]`.

pub(super) type Case = [&'static str; 2];

/// A job that writes rows, which no sweep takes.
pub(super) const GENERATION: Case = [
    r#"task=generate dataset_name=questions.jsonl num_generations=2 max_completion_length=8
    rewards=["repetition"]"#,
    r#"keep=pairs include_expected=true min_reward=-1 rewards=[{"regex":"blue"}]
    rename_columns={"question":"asked"}
    response_format={"type":"json_schema","json_schema":{"name":"a","schema":{"enum":[1,2]}}}"#,
];

/// Another, which continues texts.
pub(super) const PREFIXES: Case = [
    "task=generate dataset_name=long.jsonl dataset_format=text dataset_text_field=question \
    max_completion_length=2 prefix_tokens=[1,2]",
    "prefix_tokens=[5,6] with_probability=true use_idle_gpus=true",
];

/// Each key that names files is added, replaced or removed on its own.
pub(super) const MODELS: &[Case] = &[
    ["", "model_name_or_path=other"],
    ["", r#"add_tokens=["sky"]"#],
    ["", r#"add_special_tokens=["<|new|>"]"#],
    ["", "init_adapter=adapter"],
    ["", "chat_template_path=own.jinja"],
    ["init_adapter=adapter", "init_adapter=null"],
    ["init_adapter=adapter", "chat_template_path=own.jinja"],
    ["chat_template_path=own.jinja", "model_name_or_path=other"],
    ["chat_template_path=own.jinja", "init_adapter=adapter"],
    ["chat_template_path=own.jinja", "chat_template_path=second.jinja"],
    ["chat_template_path=own.jinja", "chat_template_path=null"],
    ["chat_template_path=own.jinja", "r=4"],
];

pub(super) const DATA: &[Case] = &[
    ["dataset_name=set", "dataset_name=more.jsonl"],
    ["dataset_name=set", "dataset_split=train[:3]"],
    ["dataset_name=set", "dataset_config=b"],
    ["eval_dataset=more.jsonl", "eval_dataset=set/b.jsonl"],
    ["eval_dataset=more.jsonl", "eval_dataset_split=train[:2]"],
    ["eval_dataset=more.jsonl", "eval_tasks=set/a.jsonl eval_max_new_tokens=2"],
    ["eval_dataset=more.jsonl", "eval_dataset=null test_split_size=2 split_seed=7"],
];

/// Other keys change in groups; the job's recipe shows that none is lost.
pub(super) const ROWS: &[Case] = &[
    [
        r#"dataset_name=["rows.jsonl","more.jsonl"]"#,
        r#"dataset_probabilities=[0.3,0.7] stopping_strategy=all_exhausted dataset_encoding=utf-8
        system_prompt=Hi prompt_style=chat max_length=100 over_length=truncate truncation_mode=keep_end packing=true
        packing_strategy=bfd chat_template=zephyr chat_template_kwargs={"x":1} seed=7
        dataset_quoting=false
        train_sampling_strategy=sequential assistant_only_loss=false label_smoothing_factor=0.1"#,
    ],
    [
        r#"dataset_name=labels.jsonl eval_dataset=labels.jsonl id2label=["a","b"]"#,
        "max_eval_samples=2 stratify_by_column=label predict_with_generate=true \
        eval_max_new_tokens=4",
    ],
    [
        "dataset_name=book.txt sample_by=line",
        "sample_by=paragraph check_result=true fan_in_fan_out=true",
    ],
    ["dataset_name=labels.jsonl", "dataset_text_field=body dataset_format=text max_samples=4"],
    [
        "dataset_name=labels.jsonl",
        r#"prompt_template="{{text}}" completion_template="{{label}}" id2label=["a","b"]
        dataset_format=prompt_completion completion_only_loss=false shorten_prompts_to=64"#,
    ],
    [
        r#"dataset_name=talks.jsonl dataset_columns={"messages":"talk"}
        message_property_mappings={"role":"who","content":"said"}
        message_roles={"user":"me","assistant":"you"}"#,
        "dataset_name=rows.jsonl dataset_columns=null message_property_mappings=null \
        message_roles=null",
    ],
    [
        "eval_dataset=more.jsonl",
        "eval_strategy=steps eval_steps=1 eval_on_start=true load_best_model_at_end=true \
        metric_for_best_model=eval_loss greater_is_better=true early_stopping_patience=1 \
        early_stopping_threshold=0.1 max_steps=4",
    ],
];

pub(super) const METHODS: &[Case] = &[
    [
        "",
        r#"r=4 lora_alpha=2 lora_dropout=0.1 use_rslora=true use_dora=true bias=lora_only
        init_lora_weights=gaussian target_modules=["q_proj","v_proj","k_proj"]
        exclude_modules=["k_proj"] layers_to_transform=[1] rank_pattern={"q_proj":2}
        alpha_pattern={"v_proj":3} modules_to_save=["embed_tokens"] embedding_lr=0.001
        loraplus_lr_ratio=2 weight_decay=0.1 adam_beta1=0.8 adam_beta2=0.9 adam_epsilon=0.001
        max_grad_norm=0.5 neftune_noise_alpha=1 learning_rate=0.02 warmup_steps=1"#,
    ],
    [
        "",
        r#"lora_bias=true load_in_4bit=true bnb_4bit_quant_type=fp4 bnb_4bit_use_double_quant=true
        dtype=bfloat16 optim=sgd sgd_momentum=0.5 per_device_train_batch_size=1 warmup_ratio=0.3
        gradient_accumulation_steps=2 max_steps=null num_train_epochs=1
        lr_scheduler_type=polynomial lr_scheduler_kwargs={"power":2}"#,
    ],
    [
        "",
        r#"peft_type=IA3 target_modules=["v_proj","up_proj"] feedforward_modules=["up_proj"]
        load_in_8bit=true optim=adamw_anyprecision optim_args=momentum_dtype=bfloat16"#,
    ],
    ["", "int8_matmul=true allow_imprecise_gradient=true"],
    ["", "use_peft=false freeze_trainable_layers=1 optimizer_in_backward=true max_grad_norm=0"],
    ["", r#"use_peft=false unfrozen_parameters=["lm_head"]"#],
    ["model_name_or_path=quantised.gguf", "compute_dtype=bfloat16"],
    [
        r#"model_name_or_path=experts target_modules=["q_proj"]"#,
        r#"target_parameters=["mlp.experts.down_proj"] router_aux_loss_coef=0.5"#,
    ],
];

/// Each family has its own keys for the size of images.
pub(super) const IMAGES: &[Case] = &[
    [
        "model_name_or_path=qwen3_5 dataset_name=qwen3_5-rows/rows.jsonl",
        "image_min_pixels=128 image_max_pixels=256 freeze_vision_tower=false \
        freeze_multi_modal_projector=false",
    ],
    [
        "model_name_or_path=qwen3_5 dataset_name=qwen3_5-rows/rows.jsonl",
        "image_folder=../gemma4-rows",
    ],
    ["model_name_or_path=gemma4 dataset_name=gemma4-rows/rows.jsonl", "max_soft_tokens=140"],
    [
        "model_name_or_path=idefics3 dataset_name=idefics3-rows/rows.jsonl",
        "do_image_splitting=false",
    ],
];

const DPO: &str = "task=dpo dataset_name=pairs.jsonl";
const GRPO: &str = r#"task=grpo dataset_name=prompts.jsonl num_generations=2
    max_completion_length=3 rewards=[{"model":"judge"}]"#;

pub(super) const TASKS: &[Case] = &[
    [
        DPO,
        r#"loss_type=["robust","discopop"] loss_weights=[1,2] beta=0.2 label_smoothing=0.1
        disable_dropout=false precompute_ref_log_probs=true f_divergence_type=alpha_divergence
        f_alpha_divergence_coef=0.3 ld_alpha=0.5 use_weighting=true discopop_tau=0.1 rpo_alpha=1"#,
    ],
    [DPO, "task=kto dataset_name=votes.jsonl desirable_weight=2 undesirable_weight=3"],
    [DPO, r#"scorers=["json"] eval_max_new_tokens=2 eval_do_sample=true"#],
    [DPO, "task=simpo cpo_alpha=0.5 simpo_gamma=1"],
    [DPO, "task=reward center_rewards_coefficient=0.1"],
    [GRPO, r#"rewards=[{"model":"second-judge"}]"#],
    [
        GRPO,
        "reward_weights=[2] max_completion_length=2 \
        max_prompt_length=20 temperature=0.8 top_p=0.9 top_k=50 min_p=0.001 stop=e repetition_penalty=1.1 \
        shuffle_dataset=false generation_batch_size=4 num_iterations=2 dynamic_sampling=true \
        max_resample_times=1 epsilon=0.1 epsilon_high=0.3 delta=2 scale_rewards=batch \
        importance_sampling_level=sequence multi_objective_aggregation=normalize_then_sum \
        top_entropy_quantile=0.8 entropy_coef=0.1 use_adaptive_entropy=true entropy_coef_min=0.01 \
        entropy_coef_max=0.5 entropy_coef_delta=0.01 entropy_target=9 off_policy_mask_threshold=1 \
        beta=0.1 use_bias_correction_kl=false",
    ],
    [
        r#"task=grpo dataset_name=prompts.jsonl num_generations=2 max_completion_length=3
        rewards=[{"model":"judge"}] eval_dataset=questions.jsonl"#,
        "num_generations=4 num_generations_eval=3 per_device_train_batch_size=4",
    ],
    [GRPO, "loss_type=sapo sapo_temperature_pos=2 sapo_temperature_neg=3 steps_per_generation=2"],
    [
        GRPO,
        "loss_type=vespo vespo_k_pos=1 vespo_lambda_pos=2 vespo_k_neg=2 vespo_lambda_neg=1 \
        mask_truncated_completions=true",
    ],
    [
        GRPO,
        r#"task=rloo normalize_advantages=true reward_clip_range=[-1,1] use_peft=false
        sync_ref_model=true ref_model_mixup_alpha=0.5 ref_model_sync_steps=1 rewards=["repetition"]"#,
    ],
    [
        GRPO,
        "task=online_dpo num_generations=null max_completion_length=null max_new_tokens=2 \
        missing_eos_penalty=1",
    ],
    [
        GRPO,
        "task=ppo num_generations=null max_completion_length=null response_length=2 max_steps=null \
        total_episodes=4 num_ppo_epochs=1 num_mini_batches=2 kl_coef=0.1 kl_estimator=k3 \
        cliprange=0.1 cliprange_value=0.1 vf_coef=0.2 gamma=0.9 lam=0.9 whiten_rewards=true",
    ],
];

const WITH_TOOL: &str = r#"task=grpo model_name_or_path=caller dataset_name=lookups.jsonl
    num_generations=4 per_device_train_batch_size=4 max_completion_length=96 temperature=1.5
    rewards=[{"expression":"completion_ids|sum"}] tools=["lookup.py:lookup"]"#;

pub(super) const TOOLS: &[Case] = &[
    [WITH_TOOL, r#"tools=["broken.py:lookup"] max_tool_calling_iterations=1"#],
    [WITH_TOOL, "tools=null environment_factory=broken.py:Shelf"],
    [WITH_TOOL, "tools=null"],
];
