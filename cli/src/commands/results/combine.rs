//! `fleetune adapters combine`.

use std::path::PathBuf;

use clap::Args;
use fleetune_convert::merge::{
    Combination, CombineMethod, CombineOrder, MajoritySign, combine_adapters,
};

use super::merge::Merged;
use crate::Failure;
use crate::commands::options::overwrite::OverwriteArgs;
use crate::context::Context;
use crate::model_card::{add_card, card_of_merge};
use crate::output::{seconds, to_json};
use crate::recipe::{card_of_adapter, fetch_adapter};

#[derive(Debug, Args)]
pub(crate) struct Combine {
    /// Adapters of one base model, each a folder, or a job such as job:7 or job:7@best
    #[arg(value_name = "DIR", num_args = 2.., required = true)]
    adapters: Vec<PathBuf>,
    /// Weight of each adapter; a negative weight subtracts its effect [default: equal weights that
    /// sum to 1]
    #[arg(long, value_name = "W,W,…", value_delimiter = ',', allow_hyphen_values = true)]
    weights: Vec<f64>,
    /// Method: linear, cat, svd, ties, ties_svd, dare_linear, dare_linear_svd, dare_ties,
    /// dare_ties_svd, magnitude_prune, magnitude_prune_svd
    #[arg(long, default_value = "svd", value_parser = method)]
    method: CombineMethod,
    /// Share of the elements to keep, above 0 and at most 1; for ties, dare and magnitude_prune
    #[arg(long)]
    density: Option<f64>,
    /// Method for electing a sign: total or frequency; for ties
    #[arg(long, default_value = "total", value_parser = majority_sign)]
    majority_sign_method: MajoritySign,
    /// Rank of the result, for methods that end in svd [default: the largest rank of the adapters]
    #[arg(long, value_name = "R")]
    svd_rank: Option<usize>,
    /// Random seed; for dare
    #[arg(long, default_value_t = 42)]
    seed: u64,
    /// Combine even adapters that were trained on different bases
    #[arg(long)]
    allow_other_base: bool,
    /// Folder for the combined adapter
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    #[command(flatten)]
    overwrite: OverwriteArgs,
}

fn method(name: &str) -> Result<CombineMethod, String> {
    CombineMethod::named(name).ok_or_else(|| {
        format!("expected one of {}", CombineMethod::names().collect::<Vec<_>>().join(", "))
    })
}

fn majority_sign(name: &str) -> Result<MajoritySign, String> {
    let known = [MajoritySign::Total, MajoritySign::Frequency];
    let found = known.into_iter().find(|sign| sign.name() == name);
    found.ok_or_else(|| "expected total or frequency".to_owned())
}

impl Combine {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let count = self.adapters.len();
        let weights =
            if self.weights.is_empty() { vec![1.0 / count as f64; count] } else { self.weights };
        let mut adapters = Vec::new();
        for name in &self.adapters {
            adapters.push(fetch_adapter(context, name).await?);
        }
        let out = self.overwrite.folder(&self.out, &adapters)?;
        let mut cards = Vec::new();
        for (name, folder) in self.adapters.iter().zip(&adapters) {
            cards.push(card_of_adapter(context, name, folder).await);
        }
        let order = CombineOrder {
            adapters,
            combination: Combination {
                method: self.method,
                weights,
                density: self.density,
                majority_sign: self.majority_sign_method,
                svd_rank: self.svd_rank,
                seed: self.seed,
            },
            other_base: self.allow_other_base,
            out: self.out,
        };
        let summary = out.write(&context.output, || combine_adapters(&order))?;
        let cards: Result<Vec<_>, Failure> = cards.into_iter().collect();
        let card = cards.and_then(|cards| card_of_merge(&order.out, cards, true));
        add_card(&order.out, card, &context.output);
        if let Some(mut warning) = fleetune_convert::merge::format_warning(&order.adapters)? {
            for (folder, name) in order.adapters.iter().zip(&self.adapters) {
                warning = warning.replace(&*folder.to_string_lossy(), &name.to_string_lossy());
            }
            context.output.note(&crate::output::sanitize_line(&warning));
        }
        let text = format!(
            "combined {} adapters by {} into {}: rank {}, {} modules, in {}; differs from the weighted sum of their \
             changes by {:.1e} of its norm",
            order.adapters.len(),
            order.combination.method.name(),
            order.out.display(),
            summary.r,
            summary.modules,
            seconds(summary.seconds),
            summary.relative_change
        );
        context.output.wrote(&order.out, &text, || {
            to_json(&Merged { path: &order.out, summary, change: None })
        })
    }
}
