//! Drawn shapes with invented names. Only the outline tells the name: colour, size and place are random.

use fleetune_images::encode::png;
use fleetune_shared::vision::Size;

/// Pixels along a side of an image.
const SIDE: usize = 128;
/// Tables, with their numbers of rows.
const SPLITS: [(&str, usize); 2] = [("train", 176), ("test", 24)];
const NAMES: [&str; 4] = ["dax", "wug", "fep", "zup"];
const COLOURS: [[u8; 3]; 6] =
    [[200, 30, 30], [30, 140, 50], [30, 70, 200], [230, 130, 0], [130, 40, 170], [30, 30, 30]];
const PAPER: [u8; 3] = [255; 3];

/// Returns the tables and then their images, each with its path.
pub(super) fn files() -> Result<Vec<(String, Vec<u8>)>, String> {
    let mut tables = Vec::new();
    let mut images = Vec::new();
    for (split, rows) in SPLITS {
        let mut table = "image,label\n".to_owned();
        for _ in 0..rows {
            let number = images.len();
            let path = format!("images/{number:03}.png");
            table += &format!("{path},{}\n", NAMES[number % NAMES.len()]);
            let file = png(Size { width: SIDE, height: SIDE }, &pixels(number))?;
            images.push((format!("shapes/{path}"), file));
        }
        tables.push((format!("shapes/{split}.csv"), table.into_bytes()));
    }
    tables.append(&mut images);
    Ok(tables)
}

/// Draws the image with this number, which is also its seed. Returns the bytes `[SIDE, SIDE, 3]`.
fn pixels(number: usize) -> Vec<u8> {
    let hash = blake3::hash(&(number as u64).to_le_bytes());
    let random = hash.as_bytes().map(i32::from);
    let side = SIDE as i32;
    let radius = side / 5 + random[0] % (side / 6);
    let [left, top] = [random[1], random[2]].map(|it| radius + 2 + it % (side - 2 * radius - 4));
    let colour = COLOURS[random[3] as usize % COLOURS.len()];
    let is_inside = |x: i32, y: i32| match number % NAMES.len() {
        _ if x.abs().max(y.abs()) > radius => false,
        // A circle, a square, a triangle and a cross.
        0 => x * x + y * y <= radius * radius,
        1 => true,
        2 => 2 * x.abs() <= y + radius,
        _ => 4 * x.abs().min(y.abs()) <= radius,
    };
    let pixel = |at: i32| if is_inside(at % side - left, at / side - top) { colour } else { PAPER };
    (0..side * side).flat_map(pixel).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_image_repeats_and_every_shape_has_every_colour() {
        let count: usize = SPLITS.iter().map(|(_, rows)| rows).sum();
        let images = Vec::from_iter((0..count).map(pixels));
        assert_eq!(BTreeSet::from_iter(&images).len(), count);
        let pairs = images.iter().enumerate().map(|(number, image)| {
            (number % NAMES.len(), image.chunks(3).find(|it| **it != PAPER).unwrap())
        });
        assert_eq!(BTreeSet::from_iter(pairs).len(), NAMES.len() * COLOURS.len());
    }
}
