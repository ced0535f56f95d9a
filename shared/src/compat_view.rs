//! Views of jobs without extras: from coordinators of the releases, and in their recordings of `top`.

use fleetune_spec::internal::{HasKind, JobKind};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::loop_view::ScriptEnd;
use crate::open_view::{JobExtras, Open};
use crate::recipe::FinetuningTask;
use crate::stop_reason::script_end_of;
use crate::view::{JobSummary, JobView};

/// View of a job as the releases have it.
pub trait ReleasedView: Sized {
    /// Returns the kind of the job, as far as the view tells it.
    fn derived_kind(&self) -> JobKind;

    /// Returns whether the view shows that the script of a loop has failed.
    fn shows_failed_script(&self) -> bool {
        false
    }

    /// Adds the extras that follow from a view whose coordinator states none.
    fn with_derived_extras(self) -> Open<Self> {
        let (job_kind, script_failed) = (self.derived_kind(), self.shows_failed_script());
        Open::new(
            self,
            JobExtras {
                job_kind,
                chosen_by: None,
                script_failed,
                max_new_tokens: None,
                quantization: None,
                main_score: None,
                retention: None,
            },
        )
    }
}

impl ReleasedView for JobView {
    fn derived_kind(&self) -> JobKind {
        /// Recipe without its other keys, which may be those of a later version.
        #[derive(Deserialize)]
        struct Task {
            task: Option<FinetuningTask>,
        }
        match JobKind::named(&self.kind) {
            JobKind::Train => serde_json::from_str(&self.recipe_json)
                .map_or(JobKind::Train, |Task { task }| task.unwrap_or_default().kind()),
            kind => kind,
        }
    }

    fn shows_failed_script(&self) -> bool {
        self.stop.as_ref().and_then(|stop| script_end_of(&stop.reason)) == Some(ScriptEnd::Failure)
    }
}

impl ReleasedView for JobSummary {
    /// A summary lacks the recipe, so a loop counts as a training.
    fn derived_kind(&self) -> JobKind {
        JobKind::named(&self.kind)
    }
}

impl<'de, V: ReleasedView + DeserializeOwned> Deserialize<'de> for Open<V> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let json = Value::deserialize(from)?;
        let view = V::deserialize(&json).map_err(D::Error::custom)?;
        if json.get("job_kind").is_none() {
            return Ok(view.with_derived_extras());
        }
        Ok(Self::new(view, JobExtras::deserialize(&json).map_err(D::Error::custom)?))
    }
}

#[doc(hidden)]
impl JobView {
    pub fn is_loop(&self) -> bool {
        self.derived_kind().is_scripted()
    }
}
