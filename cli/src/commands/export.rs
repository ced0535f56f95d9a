//! `fleetune export`.

use std::path::PathBuf;

use clap::Args;
use fleetune_convert::export::{ExportSummary, FileType, export_adapter, export_model};
use serde_json::{Value, json};

use crate::Failure;
use crate::context::Context;
use crate::output::{Show, Style};
use crate::recipe::local_path;

/// Writes a model, or a LoRA adapter, as a GGUF file for llama.cpp.
#[derive(Debug, Args)]
pub(crate) struct Export {
    /// Model or adapter: a folder, a GGUF file, a model of the Hugging Face hub, or job:N
    #[arg(value_name = "PATH")]
    what: PathBuf,
    /// Output file
    #[arg(long, value_name = "FILE")]
    gguf: PathBuf,
    /// Data type of matrices: f32, f16, bf16, q8_0, q6_k, q5_k_m, q4_k_m, q4_0 or q4_1
    #[arg(long = "type", value_name = "TYPE", default_value = "f16", value_parser = number_type)]
    kind: FileType,
    /// Base model of the adapter
    #[arg(long, value_name = "PATH")]
    base: Option<PathBuf>,
}

fn number_type(name: &str) -> Result<FileType, String> {
    let names = FileType::ALL.map(FileType::name).join(", ");
    FileType::named(name).ok_or_else(|| format!("expected one of {names}"))
}

impl Export {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        let what = local_path(context, &self.what)?;
        let is_adapter = what.join("adapter_config.json").exists();
        let summary = match (is_adapter, self.base) {
            (true, Some(base)) => {
                export_adapter(&what, &local_path(context, &base)?, &self.gguf, self.kind)?
            }
            (true, None) => {
                let why = "an adapter's GGUF file names its base's architecture: give --base";
                return Err(Failure::usage(why));
            }
            (false, Some(_)) => {
                let why = format!(
                    "{}: has no adapter_config.json, so --base has no effect",
                    self.what.display()
                );
                return Err(Failure::usage(&why));
            }
            (false, None) => export_model(&what, &self.gguf, self.kind)?,
        };
        context.output.show(&Exported(&summary))
    }
}

/// Result of an export.
struct Exported<'a>(&'a ExportSummary);

impl Show for Exported<'_> {
    fn table(&self, _style: Style) -> String {
        let it = self.0;
        format!(
            "{}: {} of architecture {}, {} tensors, {}",
            it.path.display(),
            it.kind,
            it.architecture,
            it.tensors,
            it.bytes
        )
    }

    fn json(&self) -> Value {
        json!(self.0)
    }

    fn quiet(&self) -> String {
        self.0.path.display().to_string()
    }
}
