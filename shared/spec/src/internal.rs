//! Items that only Fleetune's own crates use. They are not offered, and may change in any version.

pub use crate::abridge::{abridged, quoted};
pub use crate::answers::{episode_of_input, with_episode};
pub use crate::decode_limits::prompt_states;
pub use crate::episode::{Episode, Unanswered, transcript};
pub use crate::file_identity::{is_gone, is_same_file};
pub use crate::fit_model::{never_quantized_twice, unused_quantization_note};
pub use crate::hub_id::model_with_owner;
pub use crate::input_names::{
    EvalFile, bare_file_name, extension_of_rows, image_folder_rows, image_pack_extension,
    is_image_folder_rows, is_image_pack, pack_beside_generated_rows,
};
pub use crate::job_kind::{HasKind, JobKind};
pub use crate::labels::{Classes, Label, LabelSet, Naming, SetFilter};
pub use crate::limits::*;
pub use crate::loop_commands::images::{LOOP_WITHOUT_IMAGES, LoopImage, WithImages, images_of_row};
pub use crate::model_spec::families::config_type;
pub use crate::model_spec::file_names::transposes_linears;
pub use crate::model_spec::gpt_form::{GptForm, LayerOrder, fixed_context};
pub use crate::model_spec::original_model::{
    MODEL_CARD, has_unreadable_quantization, original_model_advice,
};
pub use crate::model_spec::packed::blocks::{
    BLOCK_WEIGHTS, BlockFormat, PackedSizes, dequantized_model, gguf_bytes, has_packed_weights,
    is_packed_checkpoint, with_blocks,
};
pub use crate::model_spec::packed::{Int4Scheme, PackedConfig, PackedLayout};
pub use crate::notice::{WARNING_LABEL, reworded_notice};
pub use crate::peft::copies::{copying_key, is_classifier, with_task_type};
pub use crate::peft::text_name::TextName;
pub use crate::prompt_text::{text_in, with_input};
pub use crate::python_part::PythonPart;
pub use crate::recipe::asking::prompting_of_recipe;
pub use crate::recipe::file::{HasKeys, RecipeKeys};
pub use crate::recipe::idle_gpus::{UsesIdleGpus, refuse_first_part};
pub use crate::recipe::int8_matmul::{Int8Obstacle, MultipliesInInt8};
pub use crate::recipe::keys::resume::RESUME_REMEDY;
pub use crate::recipe::known_metrics::{KnownMetric, METRIC_GROUPS, MetricGroup};
pub use crate::recipe::layer_offloading::StreamsBlocks;
pub use crate::recipe::metric::{is_likelihood_score, is_scorer_metric, selects_by_tasks};
pub use crate::recipe::read::type_mistake;
pub use crate::recipe::sample_by::SampleBy;
pub use crate::recipe::secrets::{
    has_placeholder, hide_value, public_text, public_values, restore_value, without_notify,
};
pub use crate::recipe::settings::encoder_score::{
    ClassifiedText, ENCODER_FILES, EncoderMeasure, EncoderScore,
};
pub use crate::recipe::settings::rewards_in_effect;
pub use crate::recipe::settings::scorer::{
    HasScorers, Scorer, ScorerKind, ScorerRole, scorer_targets,
};
pub use crate::recipe::settings::scorer::{Judge, encoder_names, judge_names};
pub use crate::recipe::settings::text_score::{RougeUnit, TextMeasure, TextScore};
pub use crate::recipe::settings::tools::{HasTools, TOOL_EVAL_NEW_TOKENS, Tool, ToolSettings};
pub use crate::recipe::settings::user_code::{HasUserCode, named_files};
pub use crate::recipe::split::split_seed;
pub use crate::recipe::sweep_keys::TiedKey;
pub use crate::recipe::validate::scorers::ScorerList;
pub use crate::recipe::validate::tools::ToolKeys;
pub use crate::recipe::validate::training::default_learning_rate;
pub use crate::release::release_of;
pub use crate::result_files::{
    RESULTS_FILE, TRAINED_PROMPTS_FILE, TRAINING_ANSWERS_FILE, VALIDATION_ROWS_FILE,
};
pub use crate::sample_answers::{
    SAMPLE_ANSWER_TOKENS_MAX, answers_validation_rows, has_sample_answers, validation_limits,
};
pub use crate::saved_prompting::SavedPrompting;
pub use crate::secret::{Secret, with_bare_urls};
pub use crate::secret_words::SecretWords;

/// Lists and objects that are written as text.
pub mod literal {
    pub use crate::literal::{first_value, parse, split};
}
pub use crate::recipe::style_choice::StyleChoice;
pub use crate::stored_responses::{
    COORDINATOR_STORE_BYTES, Recorder, SEND_WHOLE_CONVERSATION, SERVER_STORE_BYTES,
    StoredResponses, Unresolved,
};

/// The graph of a text model, with all operations.
pub mod graph {
    pub use crate::model_spec::graph::live::{Graph, Node};
    pub use crate::model_spec::graph::op::Op;
    pub use crate::model_spec::graph::{AttentionOp, Fate, GraphBlock, IndexerOp, Value, ValueId};
}

/// Vision towers, and the sizes at which they see images.
pub mod vision {
    pub use crate::peft::tower::{TowerTraining, exact_expression, names_tower, text_method};
    pub use crate::recipe::settings::images::{HasVision, first_image_key, image_keys};
    pub use crate::vision::*;
}

/// Limits that users meet. The manual's page of limits must show each.
pub mod limits {
    pub use serde_saphyr::Budget as YamlBudget;

    pub use crate::expression::COMPILED_BYTES_MAX as REGEX_BYTES_MAX;
    pub use crate::expression::EXPANDED_CHARS_MAX as REGEX_CHARS_MAX;
    pub use crate::expression::STEPS_MAX as REGEX_STEPS_MAX;
    pub use crate::gguf::ARRAY_MAX as GGUF_ARRAY_MAX;
    pub use crate::gguf::COUNT_MAX as GGUF_COUNT_MAX;
    pub use crate::gguf::HEADER_BYTES_MAX as GGUF_HEADER_BYTES_MAX;
    pub use crate::limits::IMAGE_BYTES_MAX;
    pub use crate::limits::IMAGE_PIXELS_MAX;
    pub use crate::limits::JSON_DEPTH_REFUSED;
    pub use crate::limits::MODEL_CONFIG_BYTES_MAX;
    pub use crate::limits::RECIPE_BYTES_MAX;
    pub use crate::limits::REQUEST_BODY_BYTES_MAX;
    pub use crate::limits::REQUEST_IMAGES_MAX;
    pub use crate::limits::REQUEST_TEXT_BYTES_MAX;
    pub use crate::limits::ROW_IMAGES_MAX;
    pub use crate::limits::SAFETENSORS_HEADER_BYTES_MAX;
    pub use crate::limits::STOP_BYTES_MAX;
    pub use crate::limits::STOPS_MAX;
    pub use crate::loop_commands::request::SAMPLES_MAX as LOOP_SAMPLES_MAX;
    pub use crate::recipe::settings::tools::TOOL_TIMEOUT;
    pub use crate::recipe::settings::tools::TOOLS_MAX;
    pub use crate::recipe::validate::custom_loop::METADATA_BYTES_MAX;
    pub use crate::recipe::validate::data::LENGTH_MAX;
    pub use crate::recipe::validate::rewards::NAME_CHARS_MAX as REWARD_NAME_CHARS_MAX;
    pub use crate::recipe::validate::rewards::REWARDS_MAX;
    pub use crate::recipe::validate::rewards::options::SOURCE_BYTES_MAX;
    pub use crate::recipe::validate::rewards::options::TIMEOUT_MAX;
    pub use crate::stored_responses::COORDINATOR_STORE_BYTES;
    pub use crate::stored_responses::SERVER_STORE_BYTES;
}
