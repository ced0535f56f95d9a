//! The paths of release 7ebb097, whose engine was one crate. New programs use the crates that this
//! one re-exports.
#![allow(clippy::disallowed_types, reason = "compat")]

pub use fleetune_compute::{EngineError, Result};

pub mod adapter {
    pub use fleetune_model::adapter::{Adapter, Layer, LoraLayer, ScaleLayer, load};
    pub use fleetune_model::{save_adapter as save, save_plain_adapter as save_plain};
}

pub mod bench {
    pub use fleetune_train::bench::{Bench, bench, write_rows};
}

pub mod checkpoint {
    pub use fleetune_train::checkpoint::{
        BestEval as Mark, BestMetric as Standing, State, Totals, exists as is_one, latest, name_of,
        prune, verify, write,
    };
}

pub mod data {
    use std::path::{Path, PathBuf};

    pub use fleetune_data::{
        ChatTemplate, Conversation, Cursor, DataStats, Dataset, Datasets, IGNORED, Loader, Message,
        MicroBatch, Prefetcher as Feed, Preview, Role, Row, RowPreview, Segment, SpecialToken,
        Step, Tokenizer, files_of_split as of_split, is_data_file as holds_rows,
    };
    use fleetune_shared::TrainOrder;

    use crate::Result;

    /// See [`fleetune_data::files_of`].
    pub fn files_of(path: &Path, config: Option<&str>, split: &str) -> Result<Vec<PathBuf>> {
        Ok(fleetune_data::files_of(path, config, split)?)
    }

    /// See [`fleetune_data::preview()`].
    pub fn preview(row: &Row, tokenizer: &Tokenizer) -> Result<Vec<Segment>> {
        Ok(fleetune_data::preview(row, tokenizer)?)
    }

    /// See [`fleetune_data::preview_rows`].
    pub fn preview_rows(order: &TrainOrder, count: u64) -> Result<Preview> {
        Ok(fleetune_data::preview_rows(order, &fleetune_model::spec_of(&order.model)?, count)?)
    }
}

pub mod export {
    pub use fleetune_convert::export::{
        ExportSummary, FileType as NumberType, export_adapter, export_model,
    };
}

pub mod generate {
    pub use fleetune_model::generate::{
        Answer, End, Generation, Generator as Answerer, NextLogits, Settings, TextStream, generate,
    };
}

pub mod linalg {
    pub use fleetune_compute::linalg::{Qr, Svd, qr, svd, svd_of_product};
}

pub mod memory {
    pub use fleetune_compute::memory::{
        Counter, TrackingAllocator as Meter, check, current, peak, reset_peak, resident_peak,
        set_counter as count_by, set_limit as limit,
    };
}

pub mod merge {
    pub use fleetune_convert::merge::{
        Combination, CombineMethod, CombineOrder, CombineSummary, Combined, LogitDifference,
        MajoritySign, ModelMergeOrder, ModelMergeSummary, combine_adapters, merge, merge_models,
    };
}

pub mod model {
    pub use fleetune_model::{
        Attached, DropoutState as Noise, KvCache, Model, ModelFingerprint as Identity, Policy,
        QuantizedMatrix as PackedMatrix, Role, TokenLogps, Trainable, Weight, WeightFiles,
        files_of, has_weights, save, save_config_and_tokenizer as save_surroundings, spec_of,
    };
}

pub mod objective {
    pub use fleetune_train::objective::{
        CompletionLoss as Grades, LabelledCompletion as Judged, MetricAccumulator as Tally,
        Sequence, cpo, dpo, kto, orpo, reward,
    };
}

pub mod ops {
    pub use fleetune_compute::open_backend as open;
    pub use fleetune_compute::ops::{
        AttentionShape, Backend, Bf16Cpu as Mixed, DropoutMask, F32Cpu as Portable, Frequencies,
        LowRank, Output as Onto, RopeDirection as Turn, Rotary, Span,
        has_amx as has_matrix_registers,
    };
}

pub mod optim {
    pub use fleetune_compute::optim::{Rounding, Step};
    pub use fleetune_train::optim::{Optimizer, Schedule, clip_factor};
}

pub mod quant {
    pub use fleetune_compute::quant::{
        Absmax, Bf16, Blockwise8, Codebook, FourBit, FourBitKind, GgufBlocks, Int8,
        QuantizedMatrix as PackedMatrix, QuantizedStorage as Packed, Weight, dynamic8,
        dynamic8_unsigned, fp4, nf4,
    };
}

pub mod selftest {
    pub use fleetune_compute::selftest::{Measured, Report, Size, Unit, run};
}

pub mod tensor_file {
    pub use fleetune_model::tensor_file::{TensorEntry, TensorFile};
}

pub mod threads {
    pub use fleetune_compute::threads::join_pool as lead;
}

pub mod train {
    pub use fleetune_train::{Observer, train};

    /// Returns whether this build can train on a device. Every build has the kernels of all.
    #[must_use]
    pub const fn trains_on(_: fleetune_shared::Device) -> bool {
        true
    }
}
