//! `fleetune merge-models`.

use std::path::{Path, PathBuf};

use clap::Args;
use fleetune_convert::merge::{ModelMergeOrder, merge_models};
use fleetune_shared::ModelMerge;

use super::merge::{LogObserver, Merged};
use crate::Failure;
use crate::commands::options::overwrite::OverwriteArgs;
use crate::context::Context;
use crate::hub::ModelFiles;
use crate::model_card::{add_card, card_of_merge};
use crate::output::{seconds, to_json};
use crate::recipe::{RecipeText, named_path};

/// Merge whole models into one.
///
/// The methods are `linear`, `slerp`, `task_arithmetic`, `ties`, `dare_linear` and `dare_ties`.
///
/// The file is mergekit's YAML with `models`. Tensors are merged one by one, so that no model needs
/// to fit in memory. Only the comparison of logits at the end loads whole models, one at a time.
#[derive(Debug, Args)]
pub(crate) struct MergeModels {
    /// The merge file; paths in it are relative to its folder
    #[arg(value_name = "CONFIG.yaml")]
    config: PathBuf,
    /// Folder for the merged model
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    #[command(flatten)]
    overwrite: OverwriteArgs,
    /// Random seed; for dare
    #[arg(long, default_value_t = 42)]
    seed: u64,
    /// Skip the comparison of logits
    #[arg(long)]
    no_compare: bool,
}

impl MergeModels {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        let source = RecipeText::read(&self.config)?;
        let mut merge = source.parse(|text| {
            ModelMerge::read(text).map_err(|error| Failure::new("input", error.to_string()))
        })?;
        let folder = self.config.parent().unwrap_or(Path::new(""));
        for path in merge.models.iter_mut().map(|model| &mut model.path).chain(&mut merge.base) {
            *path =
                named_path(context, folder, path.as_ref(), ModelFiles::All)?.display().to_string();
        }
        let models = merge.models.iter().map(|model| &model.path).chain(&merge.base);
        let out = self.overwrite.folder(&self.out, models.map(Path::new).chain([&*self.config]))?;
        let order =
            ModelMergeOrder { merge, seed: self.seed, out: self.out, compare: !self.no_compare };
        let write = || merge_models(&order, &mut LogObserver(&context.output));
        let summary = out.write(&context.output, write)?;
        add_card(&order.out, card_of_merge(&order.out, Vec::new(), false), &context.output);
        let mut text = format!(
            "merged {} tensors by {} into {} in {}, {} at its peak",
            summary.tensors,
            order.merge.method.name(),
            order.out.display(),
            seconds(summary.seconds),
            summary.memory_bytes_peak
        );
        for moved in &summary.logit_differences {
            text += &format!(
                "\n  logits differ from {} by at most {:.2e}",
                moved.model, moved.difference
            );
        }
        context.output.wrote(&order.out, &text, || {
            to_json(&Merged { path: &order.out, summary, change: None })
        })
    }
}
