//! Functions under their names of earlier releases.

use std::fmt::Display;
use std::path::PathBuf;

use crate::internal::HasKind;
use crate::notice::{Notice, WARNING_LABEL};
use crate::peft::TargetError;
use crate::recipe::{
    Lora, MomentDtype, Objective, Optim, OptimName, Quantization, Recipe, SweepStrategy,
};
use crate::{AdapterConfig, DataFiles, Device, MemoryPlan, MergeOnto, SavedActivations};

#[doc(hidden)]
impl Notice {
    /// Reads an entry of a released list of notes, where the label is the only mark of a warning.
    pub fn from_line(line: &str) -> Self {
        line.strip_prefix(WARNING_LABEL).map_or_else(|| Self::note(line), Self::warning)
    }
}

#[doc(hidden)]
impl AdapterConfig {
    pub fn remarks(&self, model: &crate::ModelSpec) -> Result<Vec<String>, TargetError> {
        Ok(self.notices(model)?.iter().map(Notice::to_string).collect())
    }

    pub fn saves_whole(&self, module: &str) -> bool {
        self.saves_module(module)
    }

    pub fn doubled(&self) -> Self {
        self.with_doubled_rank()
    }
}

#[doc(hidden)]
impl Lora {
    pub fn begins_as_nothing(&self) -> bool {
        self.starts_as_identity()
    }
}

#[doc(hidden)]
impl Objective {
    pub fn answers(&self) -> usize {
        self.completions_per_row()
    }
}

#[doc(hidden)]
impl MemoryPlan {
    pub fn of_block(&self, index: usize, blocks: usize) -> SavedActivations {
        self.for_block(index, blocks)
    }

    pub fn words(&self, blocks: usize) -> impl Display {
        self.describe(blocks)
    }
}

#[doc(hidden)]
impl DataFiles {
    pub fn place(&mut self, name: &str, path: PathBuf) {
        self.insert(name, path);
    }
}

#[doc(hidden)]
impl MergeOnto {
    pub fn held(self) -> Quantization {
        self.quantization()
    }
}

#[doc(hidden)]
impl Optim {
    /// Returns whether a GPU held the moments in release 7ebb097.
    pub fn lives_on_cards(&self) -> bool {
        match self.name {
            OptimName::AdamwTorch | OptimName::Adamw8bit => true,
            OptimName::AdamwAnyprecision => self.moments == [MomentDtype::Float32; 2],
            _ => false,
        }
    }
}

#[doc(hidden)]
impl Quantization {
    /// Returns whether activations were bf16 on `device` in release 7ebb097.
    pub const fn halves_activations(self, device: Device) -> bool {
        self.computes_in_bf16() && matches!(device, Device::Cpu)
    }
}

#[doc(hidden)]
impl Recipe {
    pub fn generates(&self) -> bool {
        self.kind().makes_rows()
    }

    pub fn is_loop(&self) -> bool {
        self.kind().is_scripted()
    }
}

#[expect(clippy::derivable_impls, reason = "a recipe without a strategy does not use it")]
impl Default for SweepStrategy {
    fn default() -> Self {
        Self::Grid
    }
}
