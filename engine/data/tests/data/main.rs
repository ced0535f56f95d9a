//! Data loading from user files: valid, unusual and invalid ones.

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
mod multimodal;
mod preferences;
mod prompts;
mod saved;
mod scored;
mod sets;
mod smollm2;
mod splits;
mod truncation;
mod vocabularies;
mod whole_rows;
