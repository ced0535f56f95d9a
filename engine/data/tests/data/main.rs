//! Data loading from user files: valid, unusual and invalid ones.

mod asked;
mod bad_models;
mod bad_rows;
mod bad_templates;
mod bench;
mod control_tokens;
mod families;
mod files;
mod forms;
mod layouts;
mod masks;
mod model_format;
mod multimodal;
mod preferences;
mod prompting;
mod prompts;
mod replies;
mod saved;
mod scored;
mod sets;
mod smollm2;
mod splits;
mod tools;
mod truncation;
mod vocabularies;
mod whole_rows;
