//! GPUs with which an estimate is compared, and the answers of placement on them.

use fleetune_estimate::Sizer;
use fleetune_scheduler::state::Obstacle;
use fleetune_scheduler::state::idle_fleet::{GpuAnswer, IdleFleet};
use fleetune_scheduler::state::queue::fit::is_accepted;
use fleetune_shared::host_link::HostLink;
use fleetune_shared::{ByteSize, Device, Gpu, ModelSpec, Recipe};

use crate::output::Placed;

pub(crate) enum Targets {
    /// Cards that each stand alone, on a machine with enough memory.
    Cards(Vec<Gpu>),
    Fleet(Box<IdleFleet>),
}

impl Targets {
    pub(super) fn gpus(&self) -> Vec<Gpu> {
        match self {
            Self::Cards(gpus) => gpus.clone(),
            Self::Fleet(fleet) => fleet.gpus(),
        }
    }

    /// Returns whether a submission of a prepared recipe to these GPUs would be accepted.
    pub(super) fn accepts(&self, model: &ModelSpec, device: Device, recipe: &Recipe) -> bool {
        let answers = self.answers(model, device, recipe, ByteSize(0));
        answers.iter().any(|it| is_accepted(&it.plan))
    }

    /// Returns each GPU with the answers on a prepared recipe, whose text `encoders` take that much host
    /// memory. Agents with the same GPU and the same answers count once.
    pub(super) fn placed(
        &self,
        sizer: &Sizer,
        recipe: &Recipe,
        encoders: ByteSize,
    ) -> Vec<(Gpu, Option<Placed>)> {
        let placed = match sizer {
            Sizer::Fleetune { model, device } => {
                let answers = self.answers(model, *device, recipe, encoders);
                let is_too_small = |it: &GpuAnswer| it.plan == Err(Obstacle::TooSmall);
                let keyed = recipe.clone().with_layer_offloading();
                let may_help = recipe.keys().layer_offloading.is_none()
                    && keyed.may_stream(model, *device)
                    && answers.iter().any(is_too_small);
                let streamed = may_help.then(|| self.answers(model, *device, &keyed, encoders));
                let mut streamed = streamed.into_iter().flatten();
                Vec::from_iter(answers.into_iter().map(|answer| {
                    let with_streaming = streamed.next().filter(|_| is_too_small(&answer));
                    Placed { answer, with_streaming }
                }))
            }
            Sizer::Torch { .. } => Vec::new(),
        };
        let (mut placed, mut rows) = (placed.into_iter(), Vec::new());
        for gpu in self.gpus() {
            let row = (gpu, placed.next());
            if matches!(self, Self::Cards(_)) || !rows.contains(&row) {
                rows.push(row);
            }
        }
        rows
    }

    /// Returns the answers in the order of [`Self::gpus`]. A card counts as `device`, for which the recipe is
    /// prepared.
    fn answers(
        &self,
        model: &ModelSpec,
        device: Device,
        recipe: &Recipe,
        encoders: ByteSize,
    ) -> Vec<GpuAnswer> {
        match self {
            Self::Cards(gpus) => {
                let cards = gpus.iter().map(|gpu| Gpu { device, ..gpu.clone() });
                let fleets = cards.map(|gpu| IdleFleet::of_card(gpu, None, HostLink::default()));
                fleets.flat_map(|fleet| fleet.answers(model, recipe, encoders)).collect()
            }
            Self::Fleet(fleet) => {
                let answers = fleet.answers(model, recipe, encoders).into_iter();
                answers.map(GpuAnswer::without_memory_left).collect()
            }
        }
    }
}
