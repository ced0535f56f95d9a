//! Reading of all rows of a run, as `fleetune data check` reports it.

use fleetune_data::sets::images::ImageCounts;
use fleetune_data::{DataCheck, DataStats, Extent};
use fleetune_model::spec_of;
use fleetune_shared::TrainOrder;

use super::Preflight;
use super::memo::Memo;
use super::notes::Notes;
use super::rows::{RowChecks, Run};
use crate::reward_check::RewardCheck;
use crate::{EngineError, Result, setup};

/// Findings on all rows of a run.
#[derive(Debug)]
pub struct AllRows {
    /// Summary of the usable rows of all files, whatever the run does with them.
    pub check: DataCheck,
    /// Totals of the rows that are trained on, after mixing. `None` if a row is unusable.
    pub training: Option<DataStats>,
    /// Totals of the rows that are only evaluated. `None` also if a row is unusable.
    pub held_out: Option<DataStats>,
    /// Totals of the images of both. `None` also if a row is unusable.
    pub images: Option<ImageCounts>,
    /// Trial of the built-in rewards.
    pub rewards: Option<RewardCheck>,
    /// Trial of the built-in scorers.
    pub scorers: Option<RewardCheck>,
}

impl Preflight {
    /// Reads all rows of a run, and returns their summary with the first `shown`, and the trial of
    /// its built-in rewards. [`Self::training`] then judges all rows, and does not read them again.
    ///
    /// # Errors
    /// If the recipe does not fit the model, or no row can be read. Unusable rows are part of the
    /// summary.
    pub fn all_rows(&mut self, order: &TrainOrder, shown: usize) -> Result<AllRows> {
        let tools = self.rows.tools.take();
        self.rows = RowChecks::new(Extent::All, shown);
        self.rows.tools = tools;
        self.accepted = Memo::default();
        let spec = &spec_of(&order.model)?;
        let recipe = &setup::fitted_recipe(order, spec, None, &mut Notes::default())?;
        let run = Run { order, recipe, spec, earlier: None };
        let rows = self.rows.read(run, Extent::All)?;
        let data = match &rows.loaded {
            Ok(loaded) => Some(&loaded.data),
            Err(why) if rows.report.problems.is_empty() => return Err(EngineError::input(why)),
            Err(_) => None,
        };
        Ok(AllRows {
            check: rows.report.clone(),
            training: data.map(|data| data.stats()),
            held_out: data.and_then(|data| data.held_out_stats()),
            images: data.map_or(Ok(None), |data| data.image_counts())?,
            rewards: self.rows.rewards(run, &rows)?,
            scorers: self.rows.scorers(run, &rows)?,
        })
    }
}
