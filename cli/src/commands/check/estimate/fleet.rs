//! The fleet for which an estimate is repeated, if one is at hand. No fleet can fail or hang it.

use std::time::Duration;

use fleetune_proto::ErrorCode;
use fleetune_scheduler::ends::length::EpochRows;
use fleetune_shared::{Device, JobSpec, ModelSpec, Recipe, Requirements, Submission, Work};
use tokio::runtime::Builder;
use tokio::time::timeout;

use crate::Failure;
use crate::context::{Context, build};
use crate::fleet::MeasuredFleet;
use crate::output::{Prediction, sanitize_line};

/// Time to wait for a coordinator for which the user has a login, and for any other. Without a
/// login there is often no fleet at all.
const KNOWN_WITHIN: Duration = Duration::from_secs(2);
const UNKNOWN_WITHIN: Duration = Duration::from_millis(500);

/// Connected agents of one device.
pub(super) struct Fleet {
    pub(super) device: Device,
    pub(super) measured: MeasuredFleet,
}

impl Fleet {
    /// Asks for the agents with a device, or else with the one that the fleet gives a recipe with the
    /// requirements `asked`. Says why if there are none.
    pub(super) fn find(
        context: &Context,
        device: Option<Device>,
        asked: &Requirements,
    ) -> Option<Self> {
        let found = ask(&context.observer()).and_then(|measured| Self::of(measured, device, asked));
        let fleet = found.map_err(|failure| note_absence(context, &failure)).ok()?;
        fleet.measured.missing_corrections().inspect(|note| context.output.note(note));
        Some(fleet)
    }

    fn of(
        mut measured: MeasuredFleet,
        device: Option<Device>,
        asked: &Requirements,
    ) -> Result<Self, Failure> {
        let device = measured.keep_device(device, asked);
        if measured.agents.is_empty() {
            let why = "the fleet has no connected GPU for this estimate";
            return Err(Failure::new("not_found", why));
        }
        Ok(Self { device, measured })
    }

    pub(super) fn prediction(&self, recipe: &Recipe, model: &ModelSpec) -> Prediction {
        let work = Work::Train { recipe: Box::new(recipe.clone()) };
        let job = JobSpec::new(recipe.name.clone(), work, Vec::new(), model.clone());
        self.measured.prediction(&Submission::Jobs(vec![job]), &EpochRows::default())
    }
}

/// Says why the estimate is not for the fleet.
pub(super) fn note_absence(context: &Context, failure: &Failure) {
    if let Failure::Error(why) = failure {
        let why = sanitize_line(&why.message);
        context.output.note(&format!("{why}, so this lists common GPUs and no duration"));
    }
}

fn ask(context: &Context) -> Result<MeasuredFleet, Failure> {
    let runtime = build(Builder::new_current_thread())?;
    let answer = runtime.block_on(async {
        let client = context.client()?;
        let within = if client.is_identified() { KNOWN_WITHIN } else { UNKNOWN_WITHIN };
        match timeout(within, Box::pin(MeasuredFleet::ask(&client, None))).await {
            Ok(Ok(measured)) => Ok(measured),
            Ok(Err(error)) if error.code != ErrorCode::Unavailable => Err(Failure::from(error)),
            _ => {
                let why = format!("no coordinator answers at {}", client.addresses().join(","));
                Err(Failure::new("unavailable", why))
            }
        }
    });
    // Dropping it would wait for a lookup of the coordinator's name.
    runtime.shutdown_background();
    answer
}
