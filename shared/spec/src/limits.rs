//! Limits that several crates apply to the same input.

/// Maximum size of the body of a request to a model, at a server and at the coordinator before it.
pub const REQUEST_BODY_BYTES_MAX: usize = 32 << 20;
/// Maximum size of that body without its images.
pub const REQUEST_TEXT_BYTES_MAX: usize = 4 << 20;
/// Most stop tokens or stop texts of a request, or of a loop's sample.
pub const STOPS_MAX: usize = 64;
/// Most bytes of a stop text.
pub const STOP_BYTES_MAX: usize = 1024;
/// Fewest answers at a time to which recurrent states reduce a server.
pub const SERVER_SEQUENCES_MIN: usize = 4;
/// Maximum size of the text of a recipe, sweep, pipeline or merge.
pub const RECIPE_BYTES_MAX: usize = 1 << 20;
/// Maximum size of a model's `config.json`.
pub const MODEL_CONFIG_BYTES_MAX: u64 = 4 << 20;
/// Maximum size of the header of a safetensors file.
pub const SAFETENSORS_HEADER_BYTES_MAX: u64 = 100_000_000;
/// Maximum size of the file of an image.
pub const IMAGE_BYTES_MAX: u64 = 64 << 20;
/// Most pixels of an image, as its header states them and after it is resized.
pub const IMAGE_PIXELS_MAX: u64 = 100_000_000;
/// Most images of a row.
pub const ROW_IMAGES_MAX: usize = 64;
/// Most images of a request to a model.
pub const REQUEST_IMAGES_MAX: usize = 16;
/// Number of levels of lists and objects that is refused. `serde_json` sets it, and has no option.
pub const JSON_DEPTH_REFUSED: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_json_parser_refuses_the_named_depth() {
        let is_read = |levels| {
            let text = "[".repeat(levels) + &"]".repeat(levels);
            serde_json::from_str::<serde_json::Value>(&text).is_ok()
        };
        assert!(is_read(JSON_DEPTH_REFUSED - 1) && !is_read(JSON_DEPTH_REFUSED));
    }
}
