//! Recipe keys that decide whether two trainings give the same result.

use fleetune_shared::recipe::keys::{Fact, Key, Topic};
use fleetune_shared::{ModelSpec, Recipe};

/// Returns the keys that can change the weights, scores or files of a result.
pub(crate) fn keys_of_result() -> impl Iterator<Item = &'static Key> {
    Key::all().filter(|key| {
        !key.schedules() && key.topic() != Topic::Checkpoints && !key.has(Fact::Speed)
    })
}

/// Returns those of [`keys_of_result`] in which two recipes differ on a model.
pub(crate) fn changed_keys(
    a: &Recipe,
    b: &Recipe,
    model: &ModelSpec,
) -> impl Iterator<Item = &'static Key> + use<> {
    let [a, b] = [a, b].map(|recipe| recipe.clone().as_run_on(model));
    keys_of_result().filter(move |key| key.differs(&a, &b))
}
