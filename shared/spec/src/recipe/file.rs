//! Recipes as written: all keys are optional except two, and only their types are checked.
//!
//! `docs/contributing/recipe-keys.md` says how to add a key.

use indexmap::IndexMap;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de};
use serde_json::{Map, Value};

use super::enums::{
    CheckpointingChoice, DataFormat, Dtype, EvalStrategy, FDivergence, FinetuningTask, FourBitType,
    LabelNames, LoraBias, OneOrMany, OneOrManyLayers, OptimName, OverLength, PackingStrategy,
    PeftType, Sampling, ScheduleArgs, ScheduleName, StoppingStrategy, SwitchOrWord, TargetModules,
    TruncationMode, eval_strategy,
};
use super::policy_enums::{ImportanceSampling, Keep, KlEstimator, RewardAggregation};
use super::sample_by::SampleBy;
use super::style_choice::StyleChoice;
use super::sweep::SweepFile;
use super::sweep_keys::TiedKey;
use crate::vision::Vision;

/// Recipe file with one field per key. Unknown keys are refused.
#[serde_with::skip_serializing_none]
#[derive(Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(title = "Fleetune recipe")]
pub struct RecipeKeys {
    // ── general ──────────────────────────────────────────────────────────────────────────────────
    /// Name for display. Default: the name of the recipe file.
    pub name: Option<String>,
    /// Jobs with a higher priority start first. Default 0.
    pub priority: Option<i32>,
    /// Run only on a GPU whose name contains this text, such as `RTX 4000`.
    #[serde(alias = "card")]
    pub gpu: Option<String>,
    /// Run only on a GPU with at least this compute capability, such as 8.6.
    pub min_compute_capability: Option<f64>,
    /// Run only on an agent with all these labels.
    pub labels: Option<Vec<String>>,
    /// Never share a GPU with another job that has the same value here.
    pub anti_affinity: Option<String>,
    /// Where to send a message when the job has ended: a webhook (Slack, Mattermost, Discord) or an
    /// ntfy topic, such as `https://ntfy.sh/our-lab` or `ntfy:https://ntfy.example.org/our-lab`. A
    /// sweep sends one message.
    ///
    /// A sweep sends another message when it ends after `fleetune sweep extend`. If a message
    /// cannot be delivered, the job's log says so without the URL; for a sweep, that is the log of
    /// the first trial in its table. A mention such as `@everyone` in a message notifies nobody.
    pub notify: Option<String>,
    /// Training method. Default `sft`.
    pub task: Option<FinetuningTask>,
    /// Base model: a folder with `config.json`, safetensors and tokenizer, or a GGUF file, relative
    /// to the recipe. Also a model of the Hugging Face hub, such as `Qwen/Qwen2.5-0.5B`, or the
    /// result of a job, such as `job:12`.
    pub model_name_or_path: Option<String>,
    /// PEFT adapter folder to start from, instead of a new adapter. Relative to the recipe. Also
    /// the result of a job, such as `job:last`.
    ///
    /// Without `model_name_or_path`, the adapter's own base model is used.
    pub init_adapter: Option<String>,
    /// Use `init_adapter` even if it was trained on another base. Default false.
    pub allow_other_base: Option<bool>,
    /// Edition of the defaults for all keys that the recipe leaves out: 1 up to Fleetune 0.8.0, and 2
    /// from 0.9.0. Fleetune sets this key in work that an earlier version began, so leave it out.
    /// Default: the newest.
    pub defaults_edition: Option<u64>,

    // ── data ─────────────────────────────────────────────────────────────────────────────────────
    /// Dataset: a file, a folder, a pattern or a name on the Hugging Face hub, or a list of them.
    /// Relative to the recipe. `NAME#SPLIT` gives one of them a split of its own.
    pub dataset_name: Option<OneOrMany>,
    /// Split to train on, with slices and sums as in `datasets`: `train[:10%]`, `train+test`.
    /// Default `train`. `all` also takes the rows that a column marks as test rows, or with `train: false`.
    pub dataset_split: Option<String>,
    /// Configuration of a dataset, if its card has several.
    pub dataset_config: Option<String>,
    /// Weights for mixing the datasets of `dataset_name`. Without them the datasets are
    /// concatenated.
    pub dataset_probabilities: Option<Vec<f64>>,
    /// Condition that ends the mixing. Default `first_exhausted`.
    pub stopping_strategy: Option<StoppingStrategy>,
    /// Validation set, in the form of `dataset_name`.
    ///
    /// In an imported config, Axolotl's `test_datasets` becomes this key, and so does TRL's
    /// `dataset_test_split` with `eval_strategy`.
    pub eval_dataset: Option<OneOrMany>,
    /// Split of `eval_dataset`, in the form of `dataset_split`. Default `validation`, or else `test`.
    pub eval_dataset_split: Option<String>,
    /// Training rows to hold out as the validation set instead: a fraction below 1, or their
    /// number. Rows that share a prompt stay on one side unless they are too many, so the number can differ.
    pub test_split_size: Option<f64>,
    /// Seed with which `test_split_size` draws its rows, and the rest are mixed. Default 42, so
    /// that runs of every `seed` are measured on the same rows.
    pub split_seed: Option<u64>,
    /// Most rows of `eval_dataset` to use: a random sample, which is the same for every `seed`.
    pub max_eval_samples: Option<u64>,
    /// Column of classes, of which `test_split_size` or `max_eval_samples` draws each in proportion.
    pub stratify_by_column: Option<String>,
    /// Character encoding of text files, such as `shift_jis` or `windows-1252`. It applies to the
    /// files that are not UTF-8 or UTF-16. Default: such a file is refused.
    pub dataset_encoding: Option<String>,
    /// Whether quotation marks enclose the cells of CSV and TSV files. `false` reads them as text
    /// and each line as a row, as GLUE's files need. Default: true, unless a file clearly quotes
    /// no cells.
    pub dataset_quoting: Option<bool>,
    /// Part of a `.txt` or `.md` file that is a row, as in `datasets`. Default `document` for
    /// [running text](data-formats.md#running-text), and else `line`, unless the file is a table or JSON.
    pub sample_by: Option<SampleBy>,
    /// Folder that the paths of images are relative to. It is absolute, or relative to each file of
    /// rows and not to the recipe. Default: the folder of that file.
    pub image_folder: Option<String>,
    /// Format of the rows. Default `auto`: detected from the columns of the first row.
    pub dataset_format: Option<DataFormat>,
    /// Column with plain text. Default `text`.
    pub dataset_text_field: Option<String>,
    /// Columns with other names than the expected ones: `{messages: dialogue}` reads the column
    /// `dialogue` as `messages`. `image` or `images` names the column with images.
    pub dataset_columns: Option<IndexMap<String, String>>,
    /// Keys of messages with other names than the expected ones: `{role: speaker, content: text}`.
    pub message_property_mappings: Option<IndexMap<String, String>>,
    /// Names of the roles in the data: `{user: customer, assistant: [agent, bot]}`.
    pub message_roles: Option<IndexMap<String, OneOrMany>>,
    /// System message of every prompt that has none. It is saved with the result. Default: that of
    /// the earlier stage; `""` for none.
    pub system_prompt: Option<String>,
    /// Form in which a single question or a text `prompt` reaches the model. Default: that of the
    /// earlier stage, or else [that of the rows](prompts.md#prompt-styles).
    pub prompt_style: Option<StyleChoice>,
    /// Jinja template that makes the user's message of a row's columns, such as
    /// `"Classify: {{ text }}"`. With `dataset_format: prompt_completion` it makes plain text.
    pub prompt_template: Option<String>,
    /// Jinja template that makes the answer of a row's columns, such as `"{{ category }}"`, or
    /// `"{{ intents | labels }}"` for several labels.
    pub completion_template: Option<String>,
    /// Names that the model learns in place of labels: `[negative, positive]` for 0 and 1, or
    /// `{N: negative, P: positive}`.
    pub id2label: Option<LabelNames>,
    /// Maximum number of rows, from the first. Default: all.
    pub max_samples: Option<u64>,
    /// Maximum row length in tokens. Default 1024 (`loop`: 2048), or the model's limit if that is smaller.
    pub max_length: Option<u64>,
    /// Handling of longer rows. Default `error` (TRL truncates silently).
    pub over_length: Option<OverLength>,
    /// End of a row that `over_length: truncate` keeps. Default `keep_start`; `keep_end` for the
    /// prompts of tasks with `rewards`.
    pub truncation_mode: Option<TruncationMode>,
    /// Most tokens of a prompt, with its system prompt and chat markup. In a longer one, the longest
    /// cells or user messages lose their middle, and the answer stays whole. The result saves the
    /// limit for `eval`, `generate` and later stages; 0 removes an inherited one. Default: no limit.
    pub shorten_prompts_to: Option<u64>,
    /// Pack rows into sequences of up to `max_length` tokens. Rows do not attend to each other.
    /// Default false.
    pub packing: Option<bool>,
    /// Packing method. Default `bfd`.
    pub packing_strategy: Option<PackingStrategy>,
    /// Train only on messages of the assistant. Default true for conversations (TRL: false).
    pub assistant_only_loss: Option<bool>,
    /// Train only on the completion of prompt/completion and alpaca rows. Default true.
    pub completion_only_loss: Option<bool>,
    /// Chat template instead of the model's own: the name of a built-in one (`chatml`, `llama-3`,
    /// `mistral`, …), or Jinja text.
    pub chat_template: Option<String>,
    /// Jinja file that replaces the model's chat template. Relative to the recipe.
    pub chat_template_path: Option<String>,
    /// Tokens to add to the model's vocabulary, such as words of a domain. Embedding and head get a
    /// row for each, and are trained in full. The adapter is saved with the tokenizer.
    pub add_tokens: Option<Vec<String>>,
    /// As `add_tokens`, but the tokenizer marks them as special. Messages and answers can contain
    /// those that mark no turn, end or image.
    pub add_special_tokens: Option<Vec<String>>,
    /// Variables of the chat template for all rows, such as `{enable_thinking: false}`. A row's
    /// column `chat_template_kwargs` takes precedence.
    pub chat_template_kwargs: Option<Map<String, Value>>,
    /// Order of rows. Default `random`, with a new order in each epoch.
    pub train_sampling_strategy: Option<Sampling>,

    // ── method ───────────────────────────────────────────────────────────────────────────────────
    /// Train an adapter (true, the default) or the whole model (false).
    pub use_peft: Option<bool>,
    /// Without an adapter: train only this number of the last blocks, or of the first blocks if
    /// negative.
    pub freeze_trainable_layers: Option<i64>,
    /// Without an adapter: train only tensors whose names match one of these regular expressions.
    pub unfrozen_parameters: Option<Vec<String>>,
    /// Type of the adapter. Default `LORA`.
    pub peft_type: Option<PeftType>,
    /// Rank of the LoRA adapter. Default 8.
    pub r: Option<u64>,
    /// Numerator of the scaling `lora_alpha / r`. Default 8.
    pub lora_alpha: Option<f64>,
    /// Dropout probability of the adapter's input. Default 0.
    pub lora_dropout: Option<f64>,
    /// Use the scaling `lora_alpha / √r` instead. Default false.
    pub use_rslora: Option<bool>,
    /// Train magnitude and direction separately (DoRA), arXiv 2402.09353. Default false.
    pub use_dora: Option<bool>,
    /// Initialisation of A and B: `true` (B is zero), `gaussian`, `orthogonal`, `pissa`,
    /// `pissa_niter_16` or `olora`. Default true.
    pub init_lora_weights: Option<SwitchOrWord>,
    /// Layers that get an adapter: a list of names, a regular expression in Python's syntax that
    /// matches full module names, or `all-linear`. Default `all-linear` (PEFT: q and v).
    ///
    /// For IA³ the default is `qkv_proj`, `v_proj`, `q_proj` (Llama and Mistral: `k_proj`) and the
    /// default of `feedforward_modules`, as far as the model has them.
    pub target_modules: Option<TargetModules>,
    /// Layers of `target_modules` that get no adapter.
    pub exclude_modules: Option<TargetModules>,
    /// Weights of experts and routers that get an adapter, such as `mlp.experts.down_proj`, beside
    /// `target_modules`.
    pub target_parameters: Option<Vec<String>>,
    /// Blocks that get an adapter. Default: all.
    pub layers_to_transform: Option<OneOrManyLayers>,
    /// Ranks that differ from `r`, by module name or regular expression. The first match counts.
    pub rank_pattern: Option<IndexMap<String, u64>>,
    /// Alphas that differ from `lora_alpha`, by module name or regular expression. The first match
    /// counts.
    pub alpha_pattern: Option<IndexMap<String, f64>>,
    /// Modules trained and stored in full, such as `embed_tokens` and `lm_head`.
    pub modules_to_save: Option<Vec<String>>,
    /// Biases that are trained too. Default `none`.
    pub bias: Option<LoraBias>,
    /// Add a bias to B. Default false.
    pub lora_bias: Option<bool>,
    /// Whether the base stores its matrices transposed, as GPT-2 does. As in PEFT, the base decides
    /// this, whatever the key says.
    pub fan_in_fan_out: Option<bool>,
    /// IA³: layers of `target_modules` whose input is scaled instead of the output. Default: the
    /// last layer of the MLP, which is `down_proj`, `w2` or `output_linear`, depending on the
    /// model.
    pub feedforward_modules: Option<TargetModules>,
    /// Data type of the base's weights and of activations; sums are f32. Default `bfloat16` on a
    /// GPU and `float32` on the CPU. A quantised file stays quantised if an adapter is trained and
    /// this key is absent.
    ///
    /// In a fleet, `fleetune job show --output json` has the chosen type in its recipe, as `dtype`,
    /// or as `compute_dtype` for a quantised file that stays as it is. A stored recipe with neither
    /// key computes in f32. PiSSA and OLoRA default to `float32` on a GPU too.
    pub dtype: Option<Dtype>,
    /// Data type of activations for a quantised file that stays as it is stored. Default `bfloat16`
    /// on a GPU and `float32` on the CPU.
    pub compute_dtype: Option<Dtype>,
    /// Quantise the base's linear layers to 4 bits. Default false.
    pub load_in_4bit: Option<bool>,
    /// Quantise the base's linear layers to 8 bits. Default false.
    pub load_in_8bit: Option<bool>,
    /// 4-bit format of `load_in_4bit`. Default `nf4` (bitsandbytes: `fp4`).
    pub bnb_4bit_quant_type: Option<FourBitType>,
    /// Quantise the scales too. Default false.
    pub bnb_4bit_use_double_quant: Option<bool>,

    // ── images ───────────────────────────────────────────────────────────────────────────────────
    /// Give the vision tower no adapter. `false` needs LoRA. Default true, but the tower's layers of
    /// an `init_adapter` train unless this is set.
    pub freeze_vision_tower: Option<bool>,
    /// As `freeze_vision_tower`, for the layers between the tower and the text model.
    pub freeze_multi_modal_projector: Option<bool>,
    /// Qwen: fewest pixels of an image; a smaller one is enlarged. Default: the model's, or
    /// `image_max_pixels` if that is less.
    pub image_min_pixels: Option<u64>,
    /// Qwen and Mistral: most pixels of an image; a larger one is shrunk. For Mistral, the square root
    /// limits the longer side. Default: the model's.
    pub image_max_pixels: Option<u64>,
    /// Gemma 4: most tokens of an image, one of 70, 140, 280, 560 and 1120. Default: the model's.
    pub max_soft_tokens: Option<u64>,
    /// SmolVLM and Idefics3: show the model tiles of an image beside the overview. Default: the model's.
    pub do_image_splitting: Option<bool>,
    /// The model's tower and its settings, for the estimate of a job with images. Fleetune sets this
    /// key from the model's files, so leave it out.
    #[schemars(with = "Option<Map<String, Value>>")]
    pub vision: Option<Box<Vision>>,

    // ── training ─────────────────────────────────────────────────────────────────────────────────
    /// Peak learning rate. Default 2e-5 for `sft`, 1e-5 for `reward`, 3e-6 for `ppo`, 5e-7 for
    /// `online_dpo` and 1e-6 for other tasks; ten times as much for adapters.
    pub learning_rate: Option<f64>,
    /// Rows per micro-batch. Default 8. A GPU [joins micro-batches](sft-and-adapters.md#passes-on-a-gpu)
    /// of short rows, up to the tokens of this many rows of `max_length`.
    ///
    /// For `grpo`, `rloo` and `ppo` it counts completions. For `online_dpo` it counts prompts, each
    /// with two completions.
    pub per_device_train_batch_size: Option<u64>,
    /// Micro-batches per optimizer step. Default 1.
    pub gradient_accumulation_steps: Option<u64>,
    /// Passes over the data. Default 3.
    pub num_train_epochs: Option<f64>,
    /// Total optimizer steps, instead of `num_train_epochs`. Default −1: use epochs.
    pub max_steps: Option<i64>,
    /// Learning rate schedule. Default `linear`.
    pub lr_scheduler_type: Option<ScheduleName>,
    /// Arguments of the schedule, named as in transformers.
    pub lr_scheduler_kwargs: Option<ScheduleArgs>,
    /// Steps of linear warm-up; a number below 1 is a fraction of all steps. Default 0.
    #[schemars(with = "Option<f64>")]
    pub warmup_steps: Option<u64>,
    /// Fraction of the steps used for warm-up; ignored if `warmup_steps` is set.
    pub warmup_ratio: Option<f64>,
    /// Optimizer. Default `adamw_torch`.
    pub optim: Option<OptimName>,
    /// Data types of the moments of `adamw_anyprecision`: `momentum_dtype=…,variance_dtype=…`, each
    /// `float32` (default) or `bfloat16`.
    pub optim_args: Option<String>,
    /// Momentum of `sgd`. Default 0.
    pub sgd_momentum: Option<f64>,
    /// Full fine-tuning: update each tensor as soon as its gradient is ready, and free the
    /// gradient. Default false.
    pub optimizer_in_backward: Option<bool>,
    /// Ratio of the learning rates of B and A (LoRA+), arXiv 2402.12354.
    pub loraplus_lr_ratio: Option<f64>,
    /// Learning rate of embeddings, if they are trained.
    pub embedding_lr: Option<f64>,
    /// Decoupled weight decay, applied to all but biases, norms and the magnitudes of DoRA. Default 0.
    pub weight_decay: Option<f64>,
    /// Decay rate of the first moment. Default 0.9.
    pub adam_beta1: Option<f64>,
    /// Decay rate of the second moment. Default 0.999.
    pub adam_beta2: Option<f64>,
    /// Term added to the square root of the second moment. Default 1e-8.
    pub adam_epsilon: Option<f64>,
    /// Maximum global gradient norm; larger gradients are scaled down. Default 1; 0 disables
    /// clipping.
    pub max_grad_norm: Option<f64>,
    /// Recompute activations in the backward pass, to save memory. `true` is `block`, and `false`
    /// is `none`. Default `auto`: as few as the memory limit allows.
    pub gradient_checkpointing: Option<CheckpointingChoice>,
    /// Keep the inputs of recomputed blocks, and the embedding under an adapter, in host memory
    /// instead of on the GPU. Results stay the same. Default: only if
    /// `gradient_checkpointing: auto` does not fit otherwise, and the embedding alone if it then
    /// recomputes less.
    ///
    /// Unsloth's `use_gradient_checkpointing: unsloth`, Axolotl's
    /// `gradient_checkpointing: offload`, LLaMA-Factory's `use_unsloth_gc` and torchtune's
    /// `enable_activation_offloading` are read as this key.
    pub activation_offloading: Option<bool>,
    /// On a GPU that cannot hold the run, keep frozen blocks in host memory, and copy each to the GPU
    /// when a pass needs it. Each attempt streams the fewest blocks that its GPU requires. Default false.
    ///
    /// It serves adapters in SFT, the preference methods and reward models, and `task: generate`. It has
    /// no effect on the CPU, in full fine-tuning, online RL and loops, with PiSSA and OLoRA, and on a
    /// base that stays in the blocks of a GGUF file.
    pub layer_offloading: Option<bool>,
    /// Multiply by the frozen linear layers in 8-bit integers while training. Default false.
    ///
    /// It is predicted to save time on GPUs from compute capability 8.0 that compute in bfloat16, and its
    /// rounding changes the gradients. It serves adapters in SFT and the offline preference methods, also
    /// on the CPU. Evaluation stays in floats. Where it has no effect, the run says so.
    pub int8_matmul: Option<bool>,
    /// Keep bfloat16 or `int8_matmul` even if the check before the first step finds that it spoils the
    /// gradient. Default false: a run in bfloat16 is then refused, and one in INT8 goes on in floats.
    pub allow_imprecise_gradient: Option<bool>,
    /// Noise on embeddings during training, arXiv 2310.05914.
    pub neftune_noise_alpha: Option<f64>,
    /// Fraction of each label that is spread over the vocabulary. Default 0.
    pub label_smoothing_factor: Option<f64>,
    /// Weight of the load-balancing loss of a mixture of experts in `sft`; 0 switches it off. Default:
    /// that of the model's `config.json`, as in TRL.
    pub router_aux_loss_coef: Option<f64>,
    /// Random seed. Default 42.
    pub seed: Option<u64>,

    // ── preferences ──────────────────────────────────────────────────────────────────────────────
    /// Loss function. Each task has its own, and the first is its default.
    ///
    /// DPO takes one or a list of `sigmoid`, `hinge`, `ipo`, `robust`, `exo_pair`, `nca_pair`,
    /// `bco_pair`, `sppo_hard`, `aot`, `aot_unpaired`, `apo_zero`, `apo_down`, `discopop`, `sft`
    /// and `sigmoid_norm`. KTO takes `kto` or `apo_zero_unpaired`. CPO takes `sigmoid`, `hinge`,
    /// `ipo` or `simpo`. GRPO takes `dapo`, `grpo`, `bnpo`, `dr_grpo`, `luspo`, `cispo`, `sapo` or
    /// `vespo`. Online DPO takes `sigmoid` or `ipo`.
    pub loss_type: Option<OneOrMany>,
    /// Weights of several DPO losses. Default 1 each.
    pub loss_weights: Option<Vec<f64>>,
    /// Strength of the regularisation towards the reference model. Default 0.1; SimPO 2; RLOO 0.05;
    /// GRPO 0, which needs no reference.
    ///
    /// Online DPO takes one number for all epochs.
    pub beta: Option<f64>,
    /// DPO, CPO: expected fraction of wrong labels. Default 0.
    pub label_smoothing: Option<f64>,
    /// DPO: divergence between model and reference. Default `reverse_kl`.
    pub f_divergence_type: Option<FDivergence>,
    /// DPO: the α of `alpha_divergence`. Default 0.5.
    pub f_alpha_divergence_coef: Option<f64>,
    /// DPO: weight of the tokens by which one completion is longer than the other,
    /// arXiv 2409.06411.
    pub ld_alpha: Option<f64>,
    /// DPO: weight pairs by the model's confidence, arXiv 2406.11827. Default false.
    pub use_weighting: Option<bool>,
    /// DPO: temperature of `discopop`. Default 0.05.
    pub discopop_tau: Option<f64>,
    /// DPO: weight of the chosen completion's likelihood, arXiv 2404.19733.
    pub rpo_alpha: Option<f64>,
    /// DPO, KTO: compute the reference once, before training. Default false; full fine-tuning
    /// always does.
    pub precompute_ref_log_probs: Option<bool>,
    /// KTO: weight of desirable completions. Default 1.
    pub desirable_weight: Option<f64>,
    /// KTO: weight of undesirable completions. Default 1.
    pub undesirable_weight: Option<f64>,
    /// CPO: weight of the chosen completion's likelihood. Default 1; SimPO 0.
    pub cpo_alpha: Option<f64>,
    /// SimPO: target margin. Default 0.5.
    pub simpo_gamma: Option<f64>,
    /// Reward: weight of the term that moves the mean reward towards zero, arXiv 2312.09244.
    pub center_rewards_coefficient: Option<f64>,
    /// Disable dropout. Default true; `grpo` and `rloo` keep dropout if they have no reference and
    /// train one step on each generation.
    pub disable_dropout: Option<bool>,

    // ── generation ────────────────────────────────────────────────────────────────────────────────
    /// Functions that score completions, for `grpo`, `rloo`, `online_dpo`, `ppo` and `generate`.
    /// See [rewards](rewards.md).
    ///
    /// `generate` needs the same permissions for them as training does.
    pub rewards: Option<Vec<Value>>,
    /// Weight of each of `rewards`, instead of its `weight`. Default 1 each.
    pub reward_weights: Option<Vec<f64>>,
    /// Python functions that the model may call, as in `[db.py:query]`. See [tools](tools.md).
    ///
    /// An entry may be a mapping with options: `{python: db.py:query, files: [shop.db], timeout: 5s}`.
    /// A call may take 30 seconds by default. Rows without their own `tools` get the schemas of the
    /// functions. The files need the permission of Python rewards. An empty list means no tools.
    pub tools: Option<Vec<Value>>,
    /// Python class of which each completion gets its own object, as in `env.py:Game`, or a mapping as in
    /// `tools`. Its public methods are tools, `reset` gets the row, and `get_reward` is a reward.
    ///
    /// With `get_reward`, a recipe needs no `rewards`.
    #[schemars(extend("type" = ["string", "object", "null"]))]
    pub environment_factory: Option<Value>,
    /// Most turns of a completion whose calls get results. Default: as many as its tokens allow.
    pub max_tool_calling_iterations: Option<u64>,
    /// GRPO, RLOO, `generate`: completions for each prompt. Default 8; RLOO 2; `generate` 1.
    pub num_generations: Option<u64>,
    /// Completions for each prompt of the validation set. Default: as many as in training.
    ///
    /// Every evaluation samples with the same random numbers. In a sweep over `num_generations` the
    /// default is its largest value, so that all trials are measured alike.
    pub num_generations_eval: Option<u64>,
    /// Maximum tokens of a completion. Default 512; online DPO 64; PPO 53; `generate` 256.
    ///
    /// For `generate`, the default is at most half of `max_length` and of the model's context.
    pub max_completion_length: Option<u64>,
    /// Online DPO: TRL's name of `max_completion_length`.
    pub max_new_tokens: Option<u64>,
    /// PPO: TRL's name of `max_completion_length`.
    pub response_length: Option<u64>,
    /// Maximum tokens of a prompt, instead of `max_length` for prompt and completion together.
    /// Default 512; `generate` 2,048.
    ///
    /// `over_length` decides what happens to longer prompts. A config of TRL or Axolotl without
    /// this key gets 2,048, or Axolotl's `sequence_len`, and a longer prompt is an error. In a
    /// config of TRL, the key truncates prompts at their beginning, as earlier versions of TRL did.
    pub max_prompt_length: Option<u64>,
    /// GRPO, RLOO: completions that are sampled together, a multiple of the completions of an
    /// optimizer step. Default: those of one step. `generate`: completions that are scored
    /// together; default about 32.
    pub generation_batch_size: Option<u64>,
    /// GRPO, RLOO: `generation_batch_size` in micro-batches. Default `gradient_accumulation_steps`.
    pub steps_per_generation: Option<u64>,
    /// GRPO, RLOO: passes over the same completions. Default 1.
    pub num_iterations: Option<u64>,
    /// Completions that are decoded at a time, named as in vLLM. It changes memory and speed only.
    /// Default 64.
    pub max_num_seqs: Option<u64>,
    /// Divisor of the logits in sampling and in the loss. Default 1; online DPO 0.9; PPO 0.7.
    /// `generate` with one completion for each prompt: 0, which takes the most likely token.
    ///
    /// Online DPO applies it to sampling only.
    pub temperature: Option<f64>,
    /// Sample from the most likely tokens that have this probability together. Default 1.
    ///
    /// `top_p`, `top_k`, `min_p`, `repetition_penalty` and `stop` are also read from TRL's
    /// `generation_kwargs` and Unsloth's `vllm_sampling_params`.
    pub top_p: Option<f64>,
    /// Sample from this many of the most likely tokens. Default 0, which like -1 means all.
    pub top_k: Option<u64>,
    /// Sample from tokens with at least this share of the largest probability.
    pub min_p: Option<f64>,
    /// Up to 16 texts that end a completion, such as `</answer>`. The completion keeps the text.
    pub stop: Option<OneOrMany>,
    /// Penalty in sampling for tokens of the prompt and the completion so far. Default 1: none.
    pub repetition_penalty: Option<f64>,
    /// Shuffle the prompts in each epoch. Default true.
    pub shuffle_dataset: Option<bool>,
    /// GRPO, RLOO: replace groups whose completions all have the same reward by completions for
    /// further prompts, arXiv 2503.14476. Default false.
    ///
    /// If the rounds of `max_resample_times` do not suffice, groups with equal rewards fill the
    /// places that are left. The replacements do not count towards an epoch.
    pub dynamic_sampling: Option<bool>,
    /// Rounds of replacements for one generation under `dynamic_sampling`. Default 3.
    pub max_resample_times: Option<u64>,
    /// Online DPO, PPO, `generate`: subtracted from the reward of a completion that does not end.
    pub missing_eos_penalty: Option<f64>,
    /// `generate`: the completions for a prompt that are written. Default `all`.
    pub keep: Option<Keep>,
    /// `generate`: leave out completions with a lower reward.
    ///
    /// Completions without a reward are left out too. With `keep: pairs`, it applies to `chosen`.
    /// A run that keeps no completion fails, and shows the best ones.
    pub min_reward: Option<f64>,
    /// `generate` with `keep: pairs`: score the row's expected answer too, and make it `chosen` if
    /// it beats all completions. Default false.
    pub include_expected: Option<bool>,
    /// `generate` with `dataset_format: text`: continue only the first tokens of each text. It takes
    /// their smallest and largest number, as in `[2, 8]`.
    ///
    /// The number is drawn from a hash of the text. A prefix ends with a whole character and without
    /// white space, and replaces the text for rewards and in the output.
    pub prefix_tokens: Option<Vec<u64>>,
    /// `generate`: give each row the column `probability`, the model's probability of its whole
    /// completion. Default: false.
    ///
    /// It counts the token or text that ends the completion, since one label can begin another. It is
    /// the value before `temperature`, penalties and `response_format`, and is not calibrated.
    pub with_probability: Option<bool>,
    /// Let a job also run on idle GPUs that can hold it. Default: false.
    ///
    /// It applies to [`generate`](job-rules.md#generation-on-several-gpus), and to
    /// [SFT, the preference methods and reward models](job-rules.md#training-on-several-gpus) with an adapter.
    /// The job stays one job, and gives those GPUs back to jobs that wait. The rounding of a training then
    /// depends on the GPUs that took part.
    pub use_idle_gpus: Option<bool>,
    /// `generate`: the part of the prompts at which one GPU of such a job begins. Fleetune sets this
    /// key, so leave it out.
    pub first_part: Option<u64>,
    /// `generate`: JSON that every completion must be, as in [a request](serving.md).
    ///
    /// It is `{type: json_object}` or a JSON Schema, which is enforced as with `strict: true`. A
    /// completion that is cut off is incomplete JSON.
    pub response_format: Option<Map<String, Value>>,
    /// `generate`: other names of input columns in the output, as in `{completion: reference}`.
    pub rename_columns: Option<IndexMap<String, String>>,
    /// Write all completions with their rewards to `completions.jsonl`. Default false.
    ///
    /// The file has the step, the rewards and the advantage of each completion that was trained on.
    /// Each checkpoint holds a copy of the file, and grows with it.
    pub log_completions: Option<bool>,
    /// Sample completions that each generation reports. Default 4.
    ///
    /// The coordinator keeps the latest ones for everybody who may read the job.
    pub num_completions_to_print: Option<u64>,
    /// Report sample completions for different prompts, instead of one group. Default false.
    pub log_unique_prompts: Option<bool>,

    // ── GRPO ──────────────────────────────────────────────────────────────────────────────────────
    /// GRPO, RLOO: the probability ratio is clipped below `1 − epsilon`. Default 0.2.
    pub epsilon: Option<f64>,
    /// GRPO, RLOO: the ratio is clipped above `1 + epsilon_high`. Default `epsilon`. For `cispo` it
    /// is the largest ratio; default 5.
    pub epsilon_high: Option<f64>,
    /// Largest ratio of completions with a negative advantage, arXiv 2505.07291.
    pub delta: Option<f64>,
    /// Unit that has a ratio. Default `token`.
    pub importance_sampling_level: Option<ImportanceSampling>,
    /// Divide advantages by the deviation of the `group` (default, `true`), of the `batch`, or by
    /// `none` (`false`).
    pub scale_rewards: Option<SwitchOrWord>,
    /// Combination of several rewards. Default `sum_then_normalize`.
    pub multi_objective_aggregation: Option<RewardAggregation>,
    /// GRPO, RLOO: do not train on completions that reach `max_completion_length` without an end.
    /// Default false.
    pub mask_truncated_completions: Option<bool>,
    /// Train on this share of tokens with the highest entropy, arXiv 2506.01939. Default 1.
    pub top_entropy_quantile: Option<f64>,
    /// Weight of the entropy bonus. Default 0.
    pub entropy_coef: Option<f64>,
    /// Raise `entropy_coef` while the entropy is at most `entropy_target`, and lower it otherwise,
    /// arXiv 2505.22312. Default false.
    pub use_adaptive_entropy: Option<bool>,
    /// Smallest adaptive `entropy_coef`. Default 0.
    pub entropy_coef_min: Option<f64>,
    /// Largest adaptive `entropy_coef`. Default 1.
    pub entropy_coef_max: Option<f64>,
    /// Change of the adaptive `entropy_coef` in a step. Default 0.005.
    pub entropy_coef_delta: Option<f64>,
    /// Entropy that the adaptive bonus keeps up, in nats. Default 0.2.
    pub entropy_target: Option<f64>,
    /// Ignore completions with a negative advantage whose mean log-probability has fallen by more
    /// than this since they were sampled.
    pub off_policy_mask_threshold: Option<f64>,
    /// Multiply the KL term by the probability ratio. Default true.
    pub use_bias_correction_kl: Option<bool>,
    /// GRPO, RLOO, without an adapter: move the reference towards the model, arXiv 2404.09656.
    /// Default false.
    pub sync_ref_model: Option<bool>,
    /// Share of the model in the new reference. Default 0.6.
    pub ref_model_mixup_alpha: Option<f64>,
    /// Optimizer steps between two moves of the reference. Default 512.
    pub ref_model_sync_steps: Option<u64>,
    /// `sapo`: temperature of the gate for positive advantages. Default 1.
    pub sapo_temperature_pos: Option<f64>,
    /// `sapo`: temperature of the gate for other advantages. Default 1.05.
    pub sapo_temperature_neg: Option<f64>,
    /// `vespo`: exponent of the weight for advantages from 0 up. Default 2.
    pub vespo_k_pos: Option<f64>,
    /// `vespo`: decay of the weight for advantages from 0 up. Default 3.
    pub vespo_lambda_pos: Option<f64>,
    /// `vespo`: exponent of the weight for negative advantages. Default 3.
    pub vespo_k_neg: Option<f64>,
    /// `vespo`: decay of the weight for negative advantages. Default 2.
    pub vespo_lambda_neg: Option<f64>,
    /// RLOO: standardise the advantages of a generation. Default false.
    pub normalize_advantages: Option<bool>,
    /// RLOO: smallest and largest reward.
    pub reward_clip_range: Option<Vec<f64>>,

    // ── PPO ───────────────────────────────────────────────────────────────────────────────────────
    /// Passes over the same completions, each in a new order. Default 4.
    pub num_ppo_epochs: Option<u64>,
    /// Optimizer steps of one pass; a generation has completions for so many steps. Default 1.
    pub num_mini_batches: Option<u64>,
    /// Completions of the whole run, instead of `max_steps` or `num_train_epochs`.
    pub total_episodes: Option<u64>,
    /// Weight of the KL penalty in the reward. Default 0.05.
    pub kl_coef: Option<f64>,
    /// Estimator of the KL divergence, from `d = ln π_ref − ln π` of each sampled token. Default `k1`.
    pub kl_estimator: Option<KlEstimator>,
    /// The probability ratio is clipped to `1 ± cliprange`. Default 0.2.
    pub cliprange: Option<f64>,
    /// Values are clipped to this distance from those of the generation. Default 0.2.
    pub cliprange_value: Option<f64>,
    /// Weight of the value loss. Default 0.1.
    pub vf_coef: Option<f64>,
    /// Discount of later rewards. Default 1.
    pub gamma: Option<f64>,
    /// The λ of generalised advantage estimation, arXiv 1506.02438. Default 0.95.
    pub lam: Option<f64>,
    /// Scale the rewards of a generation to a deviation of 1. Default false.
    pub whiten_rewards: Option<bool>,

    // ── checkpoints ──────────────────────────────────────────────────────────────────────────────
    /// Optimizer steps between checkpoints. Default 500; 0 disables them. `generate`: prompts; default
    /// 4,096.
    pub save_steps: Option<u64>,
    /// Minutes after which a checkpoint is written, if `save_steps` has not caused one. The next
    /// checkpoint replaces it, and it does not count for `save_total_limit`. Default 10, or 0 with
    /// `save_steps: 0`; 0 disables them.
    ///
    /// Such a checkpoint is kept if the run was resumed from it.
    pub save_minutes: Option<f64>,
    /// Maximum number of checkpoints in the output folder. Default 2.
    pub save_total_limit: Option<u64>,

    // ── evaluation ───────────────────────────────────────────────────────────────────────────────
    /// Frequency of evaluations. Default `epoch`, `steps` if `eval_steps` is set, or `no` without
    /// evaluation rows.
    #[serde(deserialize_with = "eval_strategy")]
    pub eval_strategy: Option<EvalStrategy>,
    /// Optimizer steps between two evaluations with `eval_strategy: steps`. Default 500.
    pub eval_steps: Option<u64>,
    /// Evaluate before the first step too. Default false.
    ///
    /// Step 1 reports the results with the prefix `initial_`, as in `initial_eval_loss` or
    /// `initial_eval_reward`. The best model is chosen among later evaluations.
    pub eval_on_start: Option<bool>,
    /// Measure all that [the check of the result](evaluation.md#the-check-of-a-result) reads. The run
    /// evaluates before its first step, and answers ten prompts before that step and up to thirty at its
    /// end, unless it scores answers anyway. A classifier whose validation rows leave doubt also answers up
    /// to 64 training rows at its end. Default false; `init` sets it.
    pub check_result: Option<bool>,
    /// Rows that each evaluation also measures as `fleetune eval` does, such as questions with
    /// answers. They give `eval_acc`, `eval_acc_norm`, `eval_exact_match`, `eval_macro_f1` and
    /// `eval_tasks_loss`. Needs a validation set too: set `eval_dataset` or `test_split_size`.
    ///
    /// The rows are measured on the run's own device and weights, and each must fit `max_length`.
    pub eval_tasks: Option<String>,
    /// Answer the rows of the validation set in place of `eval_tasks`, which gives
    /// `eval_exact_match`. For `task: sft`. Default false.
    pub predict_with_generate: Option<bool>,
    /// Functions that score the greedy completions of `eval_tasks`, or else of the validation set.
    /// The entries are those of `rewards`, and each gives the metric `eval_NAME`. See
    /// [scorers](evaluation.md#scorers).
    pub scorers: Option<Vec<Value>>,
    /// Maximum number of tokens in a completion for `eval_tasks`, `predict_with_generate` or
    /// `scorers`. Default 64, or 256 with tools, and
    /// [more for a row that expects more](evaluation.md#the-token-limit). A task with rewards has `max_completion_length` as its
    /// default if it has `scorers` or tools.
    pub eval_max_new_tokens: Option<u64>,
    /// [Sample these completions](evaluation.md#sampled-completions) during training, and report
    /// their KL divergence from the initial weights. Default false, which decodes greedily.
    pub eval_do_sample: Option<bool>,
    /// Rows per micro-batch of an evaluation. Default 8. A pass takes fewer if they would have more
    /// tokens than a micro-batch of training can, unless that would change the loss.
    ///
    /// It is also the number of completions that `eval_tasks`, `predict_with_generate` and `scorers`
    /// decode at a time, which the memory estimate includes. Without this key, a GPU decodes as many as
    /// the run's memory holds, up to 64.
    pub per_device_eval_batch_size: Option<u64>,
    /// Return the weights of the best evaluation instead of the last step's. Default true if the run
    /// evaluates on a validation set that is no test split. Writing `true` also saves and keeps a
    /// checkpoint of the best step, as in transformers.
    pub load_best_model_at_end: Option<bool>,
    /// Metric that selects the best checkpoint. Default `eval_reward` for tasks with `rewards`,
    /// else that of the first of `scorers`, else `eval_loss`.
    ///
    /// [Metrics](metrics.md) lists those of each task. Between equal values of a metric of
    /// `eval_tasks`, `predict_with_generate` or `scorers`, the lower `eval_loss` wins.
    pub metric_for_best_model: Option<String>,
    /// Whether a higher metric is better. Default false if the metric's name ends in `loss`, else
    /// true, as in transformers.
    pub greater_is_better: Option<bool>,
    /// Stop the run after this number of evaluations without an improvement.
    pub early_stopping_patience: Option<u64>,
    /// Minimum improvement that counts. Default 0.
    pub early_stopping_threshold: Option<f64>,

    // ── loop ─────────────────────────────────────────────────────────────────────────────────────
    /// Seconds without a command after which a loop frees its GPU. Default 120, at most 3600.
    pub idle_seconds: Option<f64>,
    /// Seconds without its `fleetune loop` command after which a loop ends with its last weights.
    /// Default 600.
    pub disconnect_seconds: Option<f64>,
    /// Texts that a script stores with its run and reads when it resumes; at most 16 KiB.
    pub user_metadata: Option<IndexMap<String, String>>,
    /// Load the model's vision tower, so that the script can send images. Default false, unless another
    /// key asks for something of the tower, such as `image_max_pixels`.
    pub use_images: Option<bool>,

    // ── sweep ────────────────────────────────────────────────────────────────────────────────────
    /// Keys and values that `fleetune sweep` combines, and how it searches them.
    pub sweep: Option<SweepFile>,
    /// Let a grid grow while its best value of a key is the lowest or the highest. Default false.
    ///
    /// Once all trials have ended, the best one is repeated with the next value, at the ratio of the
    /// two outermost. `sweep.max_trials` limits the total, by default to five more configurations
    /// than the grid has. Growth also ends at a tie, at the `budget`, at an invalid value, and at a
    /// trial that diverges, fails or is cancelled. If all trials diverge, or tie because they keep
    /// their first weights, `learning_rate` is lowered.
    ///
    /// A key grows if it lists three or more numbers and `pbt` could change it, as `learning_rate`
    /// and `weight_decay`. Other strategies than `grid` ignore this key, with a note.
    pub sweep_grow: Option<bool>,
    /// Train each configuration of the sweep with every `seed` that its `parameters` list, and rank
    /// these groups by their mean. Default true if they list several seeds.
    ///
    /// Only a group in which every seed has a value can be the best, so a lost or diverged trial
    /// never improves a mean. Equal means go by the mean validation loss, where trials do, and then
    /// to the earlier group. `sweep:NAME`, `fleetune sweep best` and pipelines take the best
    /// group's trial with the first listed seed, whatever its own value is.
    ///
    /// `strategy` must be `grid` or `random`, which is then the default for ranges. `max_trials`
    /// counts trials, so it must be a multiple of the number of seeds; its default is rounded up.
    /// A lost trial is not replaced, and a group that has begun is completed beyond the `budget`.
    pub sweep_mean_over_seeds: Option<bool>,
    /// Under `asha` and `hyperband`, prune by the validation loss where the score that ranks the
    /// sweep has no signal. Default true for `task: sft` where the key is allowed, else false.
    ///
    /// A rung has a signal if the half of its trials with the lower loss has the better mean score.
    /// The score decides at such a rung, and always among complete trials. A rung is judged again with
    /// each result. `sampler: tpe` and the importances follow the same order.
    ///
    /// The metric must be a scorer or a score of `eval_tasks` or `predict_with_generate`. The key is
    /// refused with `rewards`, and if a swept key changes what the loss measures.
    pub sweep_prune_by_loss: Option<bool>,
    /// Keys that follow another key in each trial of the sweep, such as
    /// `{lora_alpha: {follows: r, factor: 2}}`.
    ///
    /// Both keys must take numbers, and a key that takes whole numbers gets the nearest. A tied key
    /// appears among the values of each trial, and has no importance of its own. Under `pbt` it
    /// follows each change.
    pub sweep_tied_keys: Option<IndexMap<String, TiedKey>>,
    /// `vision` for each set of a sweep's input files, if they differ in it. Fleetune sets this key, so
    /// leave it out.
    #[schemars(with = "Option<Vec<Value>>")]
    pub sweep_visions: Option<Vec<Option<Vision>>>,
}

impl RecipeKeys {
    /// Deserialises a recipe inside another value. The derived code is large; with a JSON value in
    /// between it is compiled once instead of for every deserialiser in every crate.
    ///
    /// # Errors
    /// If the value is no recipe.
    pub(super) fn deserialize_nested<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Self::from_json(Value::deserialize(from)?).map_err(de::Error::custom)
    }

    /// Deserialises the JSON that some version has written.
    #[inline(never)]
    pub(super) fn from_json(mut value: Value) -> serde_json::Result<Self> {
        if let Value::Object(keys) = &mut value {
            super::rename_recipe_keys(keys);
        }
        Self::deserialize(&value)
    }
}
