//! Tests of merges, combinations and exports.

mod combine;
mod export;
mod export_bos;
mod export_families;
mod layouts;
mod merge;
mod model_merges;
mod vocabulary;
