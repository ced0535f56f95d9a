//! Images that cannot be used stop an order before its queue, wherever their rows are.

use std::fs;

use fleetune_data::chat::tokenizer::image_format::vision_in;
use fleetune_data::documented_limits::{FIRST_ROWS, WHOLE_BYTES_MAX};
use fleetune_train::bench::image_rows::write_image_rows;
use fleetune_train::preflight::Preflight;
use serde_json::json;

use crate::{Scenario, fixture};

#[test]
#[ignore = "slow"]
fn a_cut_or_missing_file_beyond_the_first_rows_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let rows = folder.path().join("rows.jsonl");
    let run =
        Scenario::new(&fixture("vision/qwen3_5/model"), &rows, json!({"dataset_format": "auto"}));
    write_image_rows(&rows, &run.order.recipe.objective, 2, 64).unwrap();
    let text = fs::read_to_string(&rows).unwrap();
    let (first, second) = text.split_once('\n').unwrap();
    // Blanks make the file so large that the other checks read only its first rows.
    let blanks = " ".repeat(1 << 16);
    let padded = format!("{first}{blanks}\n").repeat((WHOLE_BYTES_MAX >> 16) as usize);
    let sound = format!("{first}\n").repeat(FIRST_ROWS as usize) + &padded;
    let place = format!("line {}", sound.lines().count() + 1);
    fs::write(&rows, sound + second).unwrap();

    let file = folder.path().join("drawn-1.png");
    let bytes = fs::read(&file).unwrap();
    let is_named = || {
        let error = Preflight::default().training(&run.order).unwrap_err().to_string();
        assert!(error.contains(&place) && error.contains("drawn-1.png"), "{error}");
    };
    fs::remove_file(&file).unwrap();
    is_named();
    fs::write(&file, &bytes[..bytes.len() * 3 / 4]).unwrap();
    is_named();
}

#[test]
fn an_outline_has_the_settings_for_images_of_its_run() {
    let keys = json!({"dataset_format": "auto", "image_max_pixels": 512});
    let (model, rows) = (fixture("vision/qwen3_5/model"), fixture("vision/qwen3_5/rows.jsonl"));
    let mut run = Scenario::new(&model, &rows, keys);
    run.order.recipe = run.order.recipe.with_vision(Some(vision_in(&model, None).unwrap()));
    Preflight::default().training(&run.order).unwrap().write_outline(run.out.path()).unwrap();
    let of_outline = vision_in(&model, Some(run.out.path())).unwrap();
    assert_eq!(Some(&of_outline), run.order.recipe.vision());
}
