//! `fleetune export`.

use std::path::{Path, PathBuf};

use clap::Args;
use fleetune_convert::change::KeptChange;
use fleetune_convert::export::change::ExportedChange;
use fleetune_convert::export::mmproj::Mmproj;
use fleetune_convert::export::{
    ExportSummary, FileType, Modelfile, ModelfileOrder, export_adapter, export_model,
};
use fleetune_convert::merge::origin::is_merged_adapter;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::Failure;
use crate::commands::options::model::MODEL_HELP;
use crate::commands::options::overwrite::{FileOutput, OverwriteArgs};
use crate::context::Context;
use crate::output::{Show, Style, sanitize_line, to_json};
use crate::recipe::{NamedWeights, local_path};

/// Write a model or an adapter as a GGUF file.
///
/// llama.cpp and Ollama read such files. An adapter must be a LoRA adapter. A --type that would lose
/// most of an adapter's change is refused.
///
/// A model's vision tower goes into a second file, `mmproj-FILE`, which llama.cpp takes as --mmproj.
#[derive(Debug, Args)]
pub(crate) struct Export {
    #[arg(value_name = "MODEL", help = MODEL_HELP)]
    what: PathBuf,
    /// GGUF file to write
    #[arg(long = "out", value_name = "FILE")]
    gguf: PathBuf,
    #[command(flatten)]
    overwrite: OverwriteArgs,
    /// Data type of matrices: f32, f16, bf16, q8_0, q6_k, q5_k_m, q4_k_m, q4_0 or q4_1
    #[arg(long = "type", value_name = "TYPE", default_value = "f16", value_parser = number_type)]
    kind: FileType,
    /// Base model of the adapter, also of a merged one [default: the one that it was trained on]
    #[arg(long, value_name = "MODEL")]
    base: Option<PathBuf>,
    /// Also write a Modelfile for Ollama, with the chat template and stop words of training
    #[arg(long, value_name = "FILE")]
    modelfile: Option<PathBuf>,
    /// System message of the Modelfile [default: that of the chat template]
    #[arg(long, value_name = "TEXT", requires = "modelfile")]
    system: Option<String>,
    /// GGUF file of the base, for the Modelfile of an adapter [default: --base, if it is one]
    #[arg(long, value_name = "FILE", requires = "modelfile")]
    base_gguf: Option<PathBuf>,
    /// Write only the text part of a model that has a vision tower
    #[arg(long)]
    no_mmproj: bool,
}

fn number_type(name: &str) -> Result<FileType, String> {
    let names = FileType::ALL.map(FileType::name).join(", ");
    FileType::named(name).ok_or_else(|| format!("expected one of {names}"))
}

impl Export {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        let (named, what) = NamedWeights::fetch(context, &self.what)?;
        let is_adapter = what.join("adapter_config.json").exists();
        let base = match (is_adapter, &self.base) {
            (true, None) => Some(named.base_of_adapter(context)?),
            (_, Some(base)) if is_adapter || is_merged_adapter(&what)? => {
                Some(local_path(context, base)?)
            }
            (_, Some(_)) => {
                let why = format!(
                    "{}: has no adapter_config.json, so --base has no effect",
                    self.what.display()
                );
                return Err(Failure::usage(&why));
            }
            (false, None) => None,
        };
        let (base, base_of_merge) = if is_adapter { (base, None) } else { (None, base) };
        // What is wrong with a Modelfile shows before the weights are converted.
        let modelfile = self.modelfile(context, &what, base.as_deref())?;
        let inputs = [&base, &base_of_merge, &self.base_gguf].into_iter().flatten().chain([&what]);
        let gguf = self.overwrite.file("--out", &self.gguf, inputs.clone())?;
        let mmproj = Mmproj::path_beside(&self.gguf);
        let mmproj =
            (!self.no_mmproj).then(|| self.overwrite.file("--out", &mmproj, inputs.clone()));
        let mmproj = mmproj.transpose()?;
        let file = |path| self.overwrite.file("--modelfile", path, inputs.chain([&self.gguf]));
        let modelfile_out = self.modelfile.as_deref().map(file).transpose()?;
        let measured = match &base {
            Some(base) => {
                ExportedChange::of_adapter(&what, base, self.kind).map(Some).map_err(Failure::from)
            }
            None => {
                let find = || match base_of_merge {
                    None => named.local_base_of_merge(context),
                    given => Ok(given),
                };
                ExportedChange::of_model(&what, find, self.kind)
            }
        };
        if let Ok(Some(measured)) = &measured {
            measured.require_most()?;
        }
        let mut summary = gguf.write_by_rename(&context.output, || match &base {
            Some(base) => export_adapter(&what, base, &self.gguf, self.kind),
            None => export_model(&what, &self.gguf, self.kind),
        })?;
        if let Some((modelfile, out)) = modelfile.zip(modelfile_out) {
            summary.warnings.extend(out.write_in_place(&context.output, || modelfile.write())?);
        }
        // A merged model is whole without its base, so a missing base does not fail the export.
        let change = match measured {
            Ok(None) => Change::Absent,
            Ok(Some(ExportedChange { change, warning, .. })) => {
                summary.warnings.extend(warning);
                Change::Measured(change)
            }
            Err(Failure::Error(report)) => {
                let why = report.message;
                summary.warnings.push(format!(
                    "cannot measure how much of the adapter's change survives the quantisation: \
                     {why}"
                ));
                Change::NotMeasured(why)
            }
            Err(other) => return Err(other),
        };
        for warning in &summary.warnings {
            context.output.warn(&sanitize_line(warning));
        }
        let tower = self.export_tower(context, &what, base.as_deref(), mmproj)?;
        context.output.show(&Exported { summary, modelfile: self.modelfile, tower, change })
    }

    /// Writes the mmproj of the model `what`, or says why there is none although it has a tower.
    fn export_tower(
        &self,
        context: &Context,
        what: &Path,
        base: Option<&Path>,
        file: Option<FileOutput>,
    ) -> Result<Tower, Failure> {
        let Some(file) = file else { return Ok(Tower::Absent) };
        let left_out = |why: String| {
            context.output.warn(&sanitize_line(&format!("no mmproj is written for images: {why}")));
            Ok(Tower::LeftOut(why))
        };
        let mmproj = match (Mmproj::prepare(base.unwrap_or(what)), base) {
            (Ok(None), _) => return Ok(Tower::Absent),
            (Err(error), _) => return left_out(error.to_string()),
            (Ok(Some(_)), Some(_)) => {
                let why = "an adapter has no vision tower; use the mmproj of its base, or merge \
                    the adapter and export the merged model";
                return left_out(why.to_owned());
            }
            (Ok(Some(mmproj)), None) => mmproj,
        };
        let out = Mmproj::path_beside(&self.gguf);
        let mut summary =
            file.write_by_rename(&context.output, || mmproj.write(&out, self.kind))?;
        if self.modelfile.is_some() {
            let text = "the Modelfile has only the text part, so Ollama takes no images";
            summary.warnings.push(text.to_owned());
        }
        for warning in &summary.warnings {
            context.output.warn(&sanitize_line(warning));
        }
        Ok(Tower::Written { summary, flags: mmproj.flags().to_vec() })
    }

    /// Prepares the Modelfile of the model `what`, or of the adapter `what` if it has a `base`.
    fn modelfile(
        &self,
        context: &Context,
        what: &Path,
        base: Option<&Path>,
    ) -> Result<Option<Modelfile>, Failure> {
        let Some(out) = self.modelfile.clone() else { return Ok(None) };
        let (model_gguf, adapter) = match (base, &self.base_gguf) {
            (None, Some(_)) => {
                return Err(Failure::usage("--base-gguf applies only to an adapter"));
            }
            (None, None) => (self.gguf.clone(), None),
            (Some(_), Some(file)) => (local_path(context, file)?, Some(what)),
            (Some(base), None) if base.is_file() => (base.to_owned(), Some(what)),
            (Some(_), None) => {
                let why = "Ollama needs the base as a GGUF file too: write it with \
                           `fleetune export BASE --out base.gguf`, and give --base-gguf base.gguf";
                return Err(Failure::usage(why));
            }
        };
        Ok(Some(Modelfile::prepare(ModelfileOrder {
            model: base.unwrap_or(what).to_owned(),
            model_gguf,
            adapter: adapter.map(|folder| (folder.to_owned(), self.gguf.clone())),
            system: self.system.clone(),
            out,
        })?))
    }
}

/// `export` prints one object.
///
/// `path`, `kind`, `architecture`, `tensors`, `bytes`, `warnings`: The written file.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Exported {
    #[serde(flatten)]
    #[schemars(with = "Value")]
    summary: ExportSummary,
    /// The written Modelfile, or `null`.
    modelfile: Option<PathBuf>,
    #[serde(flatten)]
    change: Change,
    #[serde(flatten)]
    tower: Tower,
}

/// Outcome of measuring what the file keeps of an adapter's change.
#[derive(Serialize, JsonSchema)]
enum Change {
    /// `change`: For an adapter or a merged one, the share of its change that is `kept`, and the
    /// `noise`.
    #[serde(rename = "change")]
    Measured(#[schemars(with = "Value")] KeptChange),
    /// `change_not_measured`: In place of `change`, the reason why it is unknown.
    #[serde(rename = "change_not_measured")]
    NotMeasured(String),
    /// The model is no merge of an adapter.
    #[serde(untagged)]
    Absent,
}

/// Outcome of the export for a model's vision tower.
#[derive(Serialize, JsonSchema)]
enum Tower {
    /// `mmproj`: For a model with a vision tower, the same keys for the second file, and
    /// llama.cpp's `flags` for the sizes of images.
    #[serde(rename = "mmproj")]
    Written {
        #[serde(flatten)]
        #[schemars(with = "Value")]
        summary: ExportSummary,
        flags: Vec<String>,
    },
    /// `mmproj_left_out`: In place of `mmproj`, the reason why there is no such file.
    #[serde(rename = "mmproj_left_out")]
    LeftOut(String),
    /// There is none, or it is not wanted.
    #[serde(untagged)]
    Absent,
}

fn line_of(summary: &ExportSummary) -> String {
    let ExportSummary { path, kind, architecture, tensors, bytes, .. } = summary;
    let path = path.display();
    format!("{path}: {kind} of architecture {architecture}, {tensors} tensors, {bytes}")
}

impl Show for Exported {
    fn table(&self, _style: Style) -> String {
        let mut lines = vec![line_of(&self.summary)];
        match &self.change {
            Change::Absent | Change::NotMeasured(_) => {}
            Change::Measured(change) => lines.push(format!(
                "the file keeps {change} of the adapter's change, with noise of {:.1} times that \
                 change",
                change.noise
            )),
        }
        if let Tower::Written { summary, flags } = &self.tower {
            let text = self.summary.path.display();
            let mmproj = summary.path.display();
            let command = format!("llama-server -m {text} --mmproj {mmproj} {}", flags.join(" "));
            lines.push(format!("{}, for `{}`", line_of(summary), command.trim_end()));
        }
        if let Some(modelfile) = self.modelfile.as_deref().map(Path::display) {
            lines.push(format!("{modelfile}: for `ollama create NAME -f {modelfile}`"));
        }
        lines.join("\n")
    }

    fn json(&self) -> Value {
        to_json(self)
    }

    fn quiet(&self) -> String {
        self.summary.path.display().to_string()
    }
}
