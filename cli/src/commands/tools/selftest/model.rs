//! `fleetune selftest --model`: logits of a user's model, compared with candle-transformers.

use std::path::Path;

use fleetune_agent::host_memory;
use fleetune_compute::open_backend;
use fleetune_model::reference::comparable::Comparable;
use fleetune_model::{KvCache, Model, reference};
use fleetune_shared::recipe::{Dtype, Quantization};
use fleetune_shared::{ByteSize, Device};
use serde_json::{Value, json};

use crate::Failure;
use crate::context::Context;
use crate::hub::ModelFiles;
use crate::output::{Show, Style, Table};
use crate::recipe::{local_path, named_path, result_in};

/// Tokens of the prompt.
const TOKENS: usize = 24;

/// Bytes per parameter that the reference needs: f32, and the file's values while it is read.
const REFERENCE_BYTES: u64 = 6;

/// Differences between this engine's logits and the reference's.
pub(super) struct ModelReport {
    device: String,
    results: Vec<Compared>,
    /// Whether the model scales its rotary embedding.
    scales_rope: bool,
}

struct Compared {
    dtype: Dtype,
    /// Norm of the difference of the logits, relative to their norm.
    difference: f64,
    limit: f64,
}

impl Compared {
    fn passed(&self) -> bool {
        self.difference <= self.limit
    }
}

impl ModelReport {
    /// Computes the logits after a fixed prompt in each of `dtypes` on `device`. A model that cannot
    /// be compared is refused before its weights are loaded, or downloaded from the hub.
    pub(super) fn of(
        context: &Context,
        name: &Path,
        device: Device,
        dtypes: &[Dtype],
    ) -> Result<Self, Failure> {
        // A job is resolved once, because its newest checkpoint can change.
        let is_result = result_in(Path::new(""), &name.to_string_lossy())?.is_some();
        let files = if is_result { ModelFiles::All } else { ModelFiles::Configuration };
        let folder = named_path(context, Path::new(""), name, files)?;
        let spec = Comparable::read(&folder)?.spec;
        let needed = ByteSize(REFERENCE_BYTES * spec.parameters());
        if let Some(found) = host_memory().filter(|found| *found < needed) {
            let why = format!("the comparison needs {needed} of memory, this machine has {found}");
            return Err(
                Failure::new("machine", why).hint("test a smaller model of the same family")
            );
        }
        let path = &if is_result { folder } else { local_path(context, name)? };
        // The sliding windows of candle-transformers differ from those of transformers.
        let count = TOKENS.min(spec.sliding_window.unwrap_or(spec.max_position_embeddings));
        let tokens = reference::prompt(&spec, count);
        let expected = reference::next_logits(path, &tokens)?;
        let mut report = Self {
            device: String::new(),
            results: Vec::new(),
            scales_rope: spec.rope_scaling.is_some(),
        };
        for dtype in dtypes.iter().copied() {
            let (how, limit) = match dtype {
                Dtype::Float32 => (Quantization::Float32, 1e-3),
                Dtype::Bfloat16 => (Quantization::Bfloat16, 1e-1),
            };
            let ops = open_backend(device, 0, dtype)?;
            ops.device_name().clone_into(&mut report.device);
            let mut model = Model::load_onto(path, how, &*ops, &|_| false)?;
            model.move_to_device(ops)?;
            let found: Vec<f32> = model.step(&tokens, &mut KvCache::new())?.to_vec1()?;
            let square = |x: f32| f64::from(x).powi(2);
            let apart: f64 = found.iter().zip(&expected).map(|(a, b)| square(a - b)).sum();
            let norm: f64 = expected.iter().copied().map(square).sum();
            let difference = (apart / norm.max(f64::MIN_POSITIVE)).sqrt();
            report.results.push(Compared { dtype, difference, limit });
        }
        Ok(report)
    }

    pub(super) fn passed(&self) -> bool {
        self.results.iter().all(Compared::passed)
    }
}

impl Show for ModelReport {
    fn table(&self, style: Style) -> String {
        let mut table = Table::new(style, &["dtype", ">difference", ">limit", "result"]);
        for result in &self.results {
            table.row([
                json!(result.dtype).as_str().unwrap_or_default().into(),
                format!("{:.1e}", result.difference).into(),
                format!("{:.0e}", result.limit).into(),
                if result.passed() { "ok" } else { "differs" }.into(),
            ]);
        }
        let caption =
            "difference: of the logits from those of candle-transformers, relative to their norm";
        let doubt = match self.scales_rope && !self.passed() {
            true => {
                "\nthe model scales RoPE, of which candle-transformers lacks some variants: it may be the one that is wrong"
            }
            false => "",
        };
        format!("{}\n\n{}\n\n{caption}{doubt}", self.device, table.text(""))
    }

    fn json(&self) -> Value {
        let one = |result: &Compared| {
            let Compared { dtype, difference, limit } = result;
            json!({"dtype": dtype, "difference": difference, "limit": limit, "passed": result.passed()})
        };
        let results: Vec<_> = self.results.iter().map(one).collect();
        json!({"device": self.device, "passed": self.passed(), "results": results})
    }

    fn quiet(&self) -> String {
        if self.passed() { "ok" } else { "differs" }.into()
    }
}
