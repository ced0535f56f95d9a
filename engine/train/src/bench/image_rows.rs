//! Synthetic conversations about drawn images, for benchmarks and dry runs.

use std::path::Path;

use fleetune_images::encode::png;
use fleetune_shared::recipe::Objective;
use fleetune_shared::vision::Size;
use serde_json::{Value, json};

use crate::{EngineError, Result};

/// Writes `count` rows to `path` as JSON lines, in the layout that `objective` expects. Each has a few
/// words and its own square image of `side` pixels, in a file beside `path`.
///
/// # Errors
/// [`EngineError::io`], and [`EngineError::input`] for a size that no image can have.
pub fn write_image_rows(
    path: &Path,
    objective: &Objective,
    count: usize,
    side: usize,
) -> Result<()> {
    let mut lines = String::new();
    for index in 0..count {
        let name = format!("drawn-{index}.png");
        let file = path.with_file_name(&name);
        let image = png(Size { width: side, height: side }, &stripes(index, side));
        std::fs::write(&file, image.map_err(EngineError::input)?)
            .map_err(|error| EngineError::io(&file, error))?;
        let mut row = conversation(objective, index);
        row["images"] = json!([name]);
        lines += &format!("{row}\n");
    }
    std::fs::write(path, lines).map_err(|error| EngineError::io(path, error))
}

fn conversation(objective: &Objective, index: usize) -> Value {
    let question = json!({"role": "user", "content": "What?"});
    let answer = |text: &str| json!({"role": "assistant", "content": text});
    match objective {
        Objective::Sft(_) => json!({"messages": [question, answer("Stripes.")]}),
        Objective::Online(_) => json!({"prompt": [question]}),
        Objective::Kto(_) => json!({
            "prompt": [question],
            "completion": [answer("Stripes.")],
            "label": index.is_multiple_of(2),
        }),
        Objective::Dpo(_) | Objective::Orpo { .. } | Objective::Cpo(_) | Objective::Reward(_) => {
            json!({
                "prompt": [question],
                "chosen": [answer("Stripes.")],
                "rejected": [answer("Dots.")],
            })
        }
    }
}

/// Returns RGB bytes of upright stripes, whose colours tell `index`.
fn stripes(index: usize, side: usize) -> Vec<u8> {
    let [low, high, ..] = index.to_le_bytes();
    let line = (0..side).flat_map(|x| [x as u8, low.wrapping_mul(37), high]);
    Vec::from_iter(line).repeat(side)
}
