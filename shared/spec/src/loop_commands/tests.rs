//! Encoding of requests.

use super::*;

#[test]
fn a_checked_row_keeps_its_bits_and_a_damaged_body_never_panics() {
    let mut refused = 0;
    for seed in 0..500_u32 {
        let random = blake3::hash(&seed.to_le_bytes());
        let words = random.as_bytes().as_chunks().0.iter().map(|word| u32::from_le_bytes(*word));
        let tokens = Vec::from_iter(words);
        let weights = Vec::from_iter(tokens.iter().copied().map(f32::from_bits));
        let row =
            Row { tokens: tokens.clone(), targets: tokens.clone(), weights, logprobs: vec![] };
        let command =
            Command::Forward { rows: vec![row], loss: Loss::CrossEntropy, backward: true };
        if let Err(why) = command.check() {
            assert!(why.ends_with("is NaN, expected a finite number"), "{why}");
            refused += 1;
            continue;
        }
        let request = Request::Command { sequence: u64::MAX, acknowledged: 0, command };
        let mut body = request.encode();
        assert_eq!(Request::decode(&body), Ok(request), "seed {seed}");
        let at = tokens[0] as usize % body.len();
        assert!(Request::decode(&body[..at]).is_err(), "seed {seed}");
        body[at] = tokens[1] as u8 | 0x80;
        assert!(Request::decode(&body).is_err(), "seed {seed}");
    }
    assert!((1..50).contains(&refused), "{refused}");
}
