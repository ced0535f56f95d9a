//! Conversion of rows to stored tokens and labels.

mod after_calls;
pub mod asked;
pub mod cache;
pub mod calling_turns;
pub mod choices;
pub(crate) mod collect;
mod earlier_turns;
pub mod empty_prompts;
pub(crate) mod encode;
pub mod example;
pub mod expected;
pub(crate) mod expected_columns;
pub mod fewshot;
pub(crate) mod left_out;
pub(crate) mod load;
pub mod prompt_id;
pub(crate) mod remarks;
mod row_images;
pub(crate) mod scan;
mod seam;
mod shorten;
pub(crate) mod source;
pub(crate) mod store;
pub mod text;
pub(crate) mod tokenised;
pub(crate) mod truncation;
pub(crate) mod unmasked;
