//! The images of a prompt: their check before the decoder gets them, and the memory of their tower.

use std::collections::BTreeSet;

use fleetune_data::tokens::Tokens;
use fleetune_estimate::tower::tower_inference_bytes;
use fleetune_images::loss::Loss;
use fleetune_spec::recipe::Quantization;
use fleetune_spec::{Device, ModelSpec};
use parking_lot::Mutex;

use crate::adapters::TowerBytes;
use crate::admission::{Lease, take_more};
use crate::error::ApiError;
use crate::text::Codec;

/// Ways in which images have lost content. The log warns of each once.
#[derive(Default)]
pub(crate) struct LoggedLosses(Mutex<BTreeSet<Loss>>);

impl LoggedLosses {
    /// Returns a warning for each loss that is new.
    fn add(&self, losses: Vec<Loss>) -> Vec<String> {
        let mut logged = self.0.lock();
        let new = losses.into_iter().filter(|loss| logged.insert(*loss));
        new.map(|loss| format!("in an image of a request, {loss}")).collect()
    }
}

/// Decodes each image, so that a damaged one is refused before a response begins. Logs what the model
/// does not see of them, since a response has no field for warnings.
pub(crate) fn check_images(
    prompt: &Tokens,
    memory: &Lease,
    field: &'static str,
    logged: &LoggedLosses,
) -> Result<(), ApiError> {
    for (number, seen) in (1_usize..).zip(prompt.images()) {
        let name = format!("image {number}");
        let bytes = seen.image().decoding_bytes() as usize;
        let _pixels = take_more(memory, &name, bytes, "send it with fewer pixels")?;
        let refused = |why: String| ApiError::invalid(field, why).about(&name);
        for warning in logged.add(seen.image().check().map_err(refused)?) {
            tracing::warn!("{warning}");
        }
    }
    Ok(())
}

/// Returns what the tower needs for a prompt; `None` if it has no images.
pub(crate) fn tower_bytes(
    prompt: &Tokens,
    model: &ModelSpec,
    codec: &Codec,
    how: Option<Quantization>,
    device: Device,
) -> Result<Option<TowerBytes>, ApiError> {
    let tokens: usize = prompt.images().map(|image| image.layout().tokens()).sum();
    if tokens == 0 {
        return Ok(None);
    }
    let vision = codec.text.format().vision().map_err(ApiError::internal)?;
    let bytes = |tokens| tower_inference_bytes(model, &vision, tokens, how, device).0;
    Ok(Some(TowerBytes { loaded: bytes(1), running: bytes(tokens) }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_loss_is_logged_once() {
        let logged = LoggedLosses::default();
        assert!(logged.add(vec![Loss::Pages])[0].contains("only the first page"));
        let later = logged.add(vec![Loss::Pages, Loss::Transparency]);
        assert!(later.len() == 1 && later[0].contains("become white"), "{later:?}");
    }
}
