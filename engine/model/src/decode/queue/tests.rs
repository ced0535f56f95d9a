use std::collections::HashMap;
use std::sync::Arc;

use fleetune_data::tokens::ImageRun;
use fleetune_estimate::{ServerSizing, known_config};
use fleetune_images::encode::png;
use fleetune_images::image::Image;
use fleetune_images::model_image::ModelImage;
use fleetune_spec::recipe::{FourBit, FourBitType, Quantization};
use fleetune_spec::vision::{ImageMask, ImageProcessor, Size, VisionSpec};
use fleetune_spec::{ByteSize, ModelSpec};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;

const BLOCK: usize = KV_BLOCK_TOKENS;

fn queue(blocks: usize, batch_tokens: usize, sequences: usize, shape: Shape) -> Queue {
    let tokens = blocks * BLOCK;
    let limits =
        DecodeLimits { context_tokens: tokens, cache_tokens: tokens, batch_tokens, sequences };
    Queue::new(limits, shape)
}

/// Runs a pass. Returns its plan and the sequences that get a token.
fn pass(queue: &mut Queue) -> (Vec<Planned>, Vec<SequenceId>) {
    let plan = queue.plan();
    plan.iter().for_each(|planned| queue.advance(planned));
    let ids = plan.iter().map(|planned| planned.id);
    let ready = ids.filter(|id| queue.get(*id).pending() == 0).collect();
    (plan, ready)
}

#[test]
fn a_long_prompt_does_not_hold_up_running_answers() {
    let mut queue = queue(20, 10, 4, Shape::default());
    let short = queue.submit(vec![1; 3].into(), (0, 0), true, None);
    pass(&mut queue);
    let long = queue.submit(vec![2; 20].into(), (0, 0), true, None);
    for (own, other) in [(3..4, 0..9), (4..5, 9..18), (5..6, 18..20)] {
        queue.push(short, 7);
        let expected =
            [Planned { id: short, positions: own }, Planned { id: long, positions: other }];
        assert_eq!(pass(&mut queue).0, expected);
    }
}

/// Returns a prompt of `length` tokens `id`, of which each of `images` stands for an image.
fn with_images(id: u32, length: usize, images: &[Range<usize>]) -> Tokens {
    let root = env!("CARGO_MANIFEST_DIR");
    let path = format!("{root}/../../tests/fixtures/vision/gemma3/model/config.json");
    let tower = VisionSpec::from_hf_config(&std::fs::read_to_string(path).unwrap());
    let processor = ImageProcessor::read(&tower.unwrap().unwrap(), [Some("{}"), None]).unwrap();
    let file = Image::of_bytes(png(Size { width: 1, height: 1 }, &[0; 3]).unwrap()).unwrap();
    let image = Arc::new(ModelImage::new(file, Arc::new(processor)).unwrap());
    let run = |tokens| ImageRun { tokens, first_row: 0, image: image.clone() };
    Tokens::from(vec![id; length]).with_image_runs(images.iter().cloned().map(run).collect())
}

#[test]
fn no_pass_ends_inside_an_image_whose_tokens_see_each_other() {
    // The second image follows the first at once, and the third is longer than some passes.
    let images = [3..9, 9..15, 18..40];
    let prompts = [(1, 90), (2, 41)].map(|(id, length)| with_images(id, length, &images));
    for is_two_way in [false, true] {
        let mut cuts = 0;
        for batch_tokens in 2..45 {
            let mut queue = queue(20, batch_tokens, 2, Shape::default());
            for (client, prompt) in (0..).zip(&prompts) {
                let owner = Owner { caller: 0, client };
                let id = queue.submit(prompt.clone(), (0, 0), true, Some(owner));
                if is_two_way {
                    queue.keep_images_whole(id);
                }
            }
            let mut computed = 0;
            while computed < 90 + 41 {
                let (plan, ready) = pass(&mut queue);
                assert!(!plan.is_empty());
                for Planned { positions, .. } in plan {
                    let end = positions.end;
                    cuts += images.iter().filter(|it| it.start < end && end < it.end).count();
                    computed += positions.len();
                }
                ready.into_iter().for_each(|id| queue.remove(id));
            }
        }
        assert_eq!(cuts == 0, is_two_way, "{cuts} cuts");
    }
}

#[test]
fn images_lengthen_a_pass_by_no_more_than_estimates_count() {
    let image = 30;
    // A long prompt, and shorter ones that overtake it.
    let prompts = [(1, 10), (2, 2), (3, 1), (4, 1), (5, 2)].map(|(id, images)| {
        let images = Vec::from_iter((0..images).map(|at| 2 + at * image..2 + (at + 1) * image));
        with_images(id, images.len() * image + 4, &images)
    });
    let mut excess = 0;
    for batch_tokens in 2..100 {
        let mut queue = queue(60, batch_tokens, prompts.len(), Shape::default());
        for (client, prompt) in (0..).zip(&prompts) {
            let id = queue.submit(prompt.clone(), (0, 0), true, Some(Owner { caller: 0, client }));
            queue.keep_images_whole(id);
        }
        while queue.counts() != (0, 0) {
            let (plan, ready) = pass(&mut queue);
            assert!(!plan.is_empty());
            let tokens: usize = plan.iter().map(|it| it.positions.len()).sum();
            excess = tokens.saturating_sub(batch_tokens).max(excess);
            ready.into_iter().for_each(|id| queue.remove(id));
        }
    }
    assert!((1..=ImageMask::AllBlocks.extra_pass_tokens(image)).contains(&excess), "{excess}");
}

#[test]
fn choices_compute_their_prompt_once_and_other_adapters_do_not_share_it() {
    let mut queue = queue(40, 500, 8, Shape::default());
    let [first, second, other] =
        [1, 1, 2].map(|adapter| queue.submit(vec![5; 70].into(), (adapter, 0), true, None));
    let whole = |id| Planned { id, positions: 0..70 };
    assert_eq!(pass(&mut queue).0, [whole(first), whole(other)]);
    [first, other].into_iter().for_each(|id| queue.push(id, 1));
    assert!(pass(&mut queue).0.contains(&Planned { id: second, positions: 64..70 }));
    assert_eq!(queue.pool.used(), 5 + 1 + 5);
}

#[test]
fn a_rare_adapter_waits_for_one_round_and_not_for_the_popular_ones() {
    let mut queue = queue(100, 64, 2, Shape::default());
    for number in 0..200 {
        queue.submit(vec![number; 4].into(), (u64::from(number % 2), 0), true, None);
    }
    let mut rare = None;
    for round in 0..100 {
        if round == 50 {
            rare = Some(queue.submit(vec![9; 4].into(), (2, 0), true, None));
        }
        for id in pass(&mut queue).1 {
            if Some(id) == rare {
                assert!(round <= 50 + 2 * 8, "{round}");
                return;
            }
            if queue.get(id).tokens.len() == 11 { queue.remove(id) } else { queue.push(id, 1) }
        }
    }
    panic!("the rare adapter was never served");
}

#[test]
fn a_window_keeps_few_blocks_and_the_next_turn_continues_from_them() {
    let mut queue = queue(100, 64, 1, Shape { window: Some(20), ..Shape::default() });
    let id = queue.submit(vec![1].into(), (0, 0), true, None);
    for token in 0..500 {
        pass(&mut queue);
        queue.push(id, token);
    }
    assert_eq!(queue.pool.capacity(), 4);
    let tokens = queue.get(id).tokens.clone();
    queue.remove(id);
    let id = queue.submit(tokens, (0, 0), true, None);
    assert_eq!(queue.plan(), [Planned { id, positions: 496..501 }]);
}

const RECURRENT: Shape = Shape { window: None, short_rope_tokens: None, prompt_states: Some(2) };

/// Answers all requests with `answer` tokens. Returns the computed tokens and the passes.
fn drain(queue: &mut Queue, answer: usize) -> (usize, usize) {
    let (mut tokens, mut passes, mut answered) = (0, 0, BTreeMap::<_, usize>::new());
    while queue.counts() != (0, 0) {
        let (plan, ready) = pass(queue);
        tokens += plan.iter().map(|it| it.positions.len()).sum::<usize>();
        passes += 1;
        for id in ready {
            let count = answered.entry(id).and_modify(|count| *count += 1).or_insert(1);
            if *count == answer { queue.remove(id) } else { queue.push(id, 0) }
        }
    }
    (tokens, passes)
}

#[test]
fn a_recurrent_model_computes_each_question_once_also_with_all_places_taken() {
    for places in [4, 5, 64] {
        let mut queue = queue(2000, 128, places, RECURRENT);
        for question in (1..=6).flat_map(|question| [question; 4]) {
            let prompt = [vec![0; 20 * BLOCK], vec![question; 2 * BLOCK + 3]].concat();
            queue.submit(prompt.into(), (0, 0), true, None);
        }
        // Only the second question shows where the system prompt ends.
        let prompts = 2 * 20 * BLOCK + 6 * 2 * BLOCK + 24 * 3;
        assert_eq!(drain(&mut queue, 9).0, prompts + 24 * 8, "{places} places");
    }
}

#[test]
fn prompts_without_a_common_block_take_no_further_pass_and_no_copy() {
    let [dense, recurrent] = [Shape::default(), RECURRENT].map(|shape| {
        let mut queue = queue(2000, 128, 8, shape);
        for token in 0..30 {
            queue.submit(
                [vec![99; BLOCK - 1], vec![token; 90]].concat().into(),
                (0, 0),
                true,
                None,
            );
        }
        (drain(&mut queue, 5), queue.slots.copies.len())
    });
    assert_eq!((recurrent, recurrent.1), (dense, 0));
}

#[test]
fn a_chat_with_a_recurrent_model_computes_its_last_two_turns() {
    let mut queue = queue(2000, 128, 4, RECURRENT);
    let mut turn = |turns: usize| {
        ask(&mut queue, vec![1; turns * 10 * BLOCK + 1], [0, 0]);
        drain(&mut queue, 1).0 / BLOCK
    };
    assert_eq!([1, 2, 3, 4].map(&mut turn), [10, 20, 20, 20]);
}

#[test]
fn a_prompt_that_overtakes_leaves_the_tokens_after_its_stop_to_others() {
    let mut queue = queue(2000, 256, 4, RECURRENT);
    let prompt = |own: u32| [vec![1; 2 * BLOCK], vec![own; 70]].concat();
    queue.pool.grow(usize::MAX);
    ask(&mut queue, prompt(2), [0, 0]);
    drain(&mut queue, 1);
    ask(&mut queue, vec![9; 2000], [1, 0]);
    let short = ask(&mut queue, prompt(3), [0, 0]);
    let plan = pass(&mut queue).0;
    assert!(plan.contains(&Planned { id: short, positions: 0..2 * BLOCK }), "{plan:?}");
}

/// Drives random requests through a small cache that records what each place was computed from.
#[test]
#[ignore = "slow"]
fn every_token_reads_its_own_keys_and_states_and_no_block_is_lost() {
    let (mut preemptions, mut skipped, mut copied) = (0, 0, 0);
    for seed in 0..60 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let window = [None, Some(1), Some(16), Some(25)][seed as usize % 4];
        let short_rope_tokens = [None, Some(30), None][seed as usize % 3];
        let batch_tokens = rng.random_range(1..40);
        let prompt_states = (seed >= 40).then_some(seed as usize % 7 % 3);
        let mut queue =
            queue(7, batch_tokens, 5, Shape { window, short_rope_tokens, prompt_states });
        let mut states = vec![None; queue.slots.limit()];
        let (mut cache, mut lengths) = (HashMap::<_, (_, SequenceId)>::new(), BTreeMap::new());
        for round in 0.. {
            if round < 300 && rng.random_bool(0.1) {
                let length = rng.random_range(1..60);
                let prompt = Vec::from_iter((0..length).map(|_| u32::from(rng.random_bool(0.02))));
                let [caller, client, adapter] = [(); 3].map(|()| rng.random_range(0..2));
                let owner = (seed % 5 > 0).then_some(Owner { caller, client });
                let id = queue.submit(prompt.into(), (adapter, 0), rng.random_bool(0.9), owner);
                lengths.insert(id, length + rng.random_range(0..50));
            }
            if let Some(id) = lengths.keys().next().copied().filter(|_| rng.random_bool(0.01)) {
                lengths.remove(&id);
                queue.remove(id);
            }
            let plan = queue.plan();
            assert_eq!(plan.is_empty(), lengths.is_empty(), "seed {seed}");
            assert!(plan.iter().map(|it| it.positions.len()).sum::<usize>() <= batch_tokens);
            for StateCopy { from, to } in queue.slots.copies.drain(..) {
                states[to] = states[from].clone();
                copied += 1;
            }
            for planned in &plan {
                let (sequence, Range { start, end }) =
                    (queue.get(planned.id), planned.positions.clone());
                let place = |at: usize| (sequence.blocks[at / BLOCK], at % BLOCK);
                let long = short_rope_tokens.is_some_and(|short| sequence.tokens.len() > short);
                let source = |at: usize| (sequence.adapter, long, sequence.tokens[..=at].to_vec());
                let first = window.map_or(0, |window| (start + 1).saturating_sub(window));
                for at in first..start {
                    assert_eq!(cache[&place(at)].0, source(at), "seed {seed}");
                    skipped += usize::from(cache[&place(at)].1 != planned.id);
                }
                let state = states[sequence.slot].replace(source(end - 1));
                if prompt_states.is_some() && start > 0 {
                    assert_eq!(state, Some(source(start - 1)), "seed {seed}");
                }
                cache.extend((start..end).map(|at| (place(at), (source(at), planned.id))));
            }
            for planned in &plan {
                let id = planned.id;
                queue.advance(planned);
                if queue.get(id).pending() > 0 {
                } else if queue.get(id).tokens.len() < lengths[&id] {
                    queue.push(id, 0);
                } else {
                    lengths.remove(&id);
                    queue.remove(id);
                }
            }
            assert!(round < 20_000, "seed {seed} does not end");
            if round >= 300 && lengths.is_empty() {
                break;
            }
        }
        assert_eq!((queue.pool.used(), queue.groups.len()), (0, 0), "seed {seed}");
        preemptions += queue.preemptions;
    }
    assert!(preemptions > 0 && skipped > 0 && copied > 0);
}

#[test]
fn a_server_on_24_gib_decodes_64_long_answers_at_once() {
    let nf4 = FourBit { kind: FourBitType::Nf4, double: true, bfloat16: true };
    let models = [("llama-3.1-8b", Some(nf4)), ("qwen2.5-0.5b", None), ("qwen3.5-4b", None)];
    for ((name, nf4), shares_gpu) in models.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let model = ModelSpec::from_hf_config(&known_config(name).unwrap()).unwrap();
        let mut sizing = ServerSizing::default();
        (sizing.storage, sizing.shares_gpu) = (nf4.map(Quantization::FourBit), shares_gpu);
        sizing.adapter_bytes = ByteSize(2 << 30);
        // The driver and the fleet's margin take the rest.
        let limits = sizing.on_gpu(&model, ByteSize(23 << 30));
        let shape = crate::decode::decoder::shape(&model, &limits);
        let (mut queue, mut passes, mut fullest) = (Queue::new(limits, shape), 0, 0);
        for token in 0..64 {
            queue.submit(vec![token; 768].into(), (0, 0), true, None);
        }
        while queue.counts() != (0, 0) {
            let ready = pass(&mut queue).1;
            (passes, fullest) = (passes + 1, fullest.max(ready.len()));
            for id in ready {
                queue.push(id, 0);
                if queue.get(id).tokens.len() == 768 + 256 {
                    queue.remove(id);
                }
            }
        }
        eprintln!("{name}: {passes} passes with {limits:?}");
        assert!(passes < 400, "{name}");
        assert_eq!((fullest, queue.preemptions), (64, 0), "{name}");
    }
}

fn ask(queue: &mut Queue, prompt: Vec<u32>, [caller, client]: [u64; 2]) -> SequenceId {
    queue.submit(prompt.into(), (0, 0), true, Some(Owner { caller, client }))
}

#[test]
fn short_prompts_overtake_long_ones_in_full_passes_and_starve_none() {
    // The second long prompt waits for blocks, and a short one arrives before each pass.
    let mut queue = queue(100, 64, 8, Shape::default());
    let mut long = Vec::from([1, 2].map(|token| ask(&mut queue, vec![token; 1280], [0, 0])));
    for round in 0..2 * 2 * 1280 / 64 {
        let short = ask(&mut queue, vec![3 + round; 30], [0, 0]);
        let (plan, ready) = pass(&mut queue);
        if round < 8 {
            assert_eq!(ready, [short]);
            assert_eq!(plan.iter().map(|it| it.positions.len()).sum::<usize>(), 64);
        }
        long.retain(|id| !ready.contains(id));
        ready.into_iter().for_each(|id| queue.remove(id));
    }
    assert_eq!((long, queue.preemptions), (Vec::new(), 0));
}

#[test]
fn the_next_turn_of_a_cached_chat_counts_as_short() {
    let mut queue = queue(200, 64, 8, Shape::default());
    queue.pool.grow(usize::MAX);
    let first = ask(&mut queue, vec![1; 640], [1, 0]);
    while pass(&mut queue).1.is_empty() {}
    queue.remove(first);
    ask(&mut queue, vec![2; 600], [0, 0]);
    let second = ask(&mut queue, vec![1; 650], [1, 0]);
    assert_eq!(pass(&mut queue).1, [second]);
}

#[test]
fn endless_answers_leave_each_caller_its_share_however_many_clients_another_has() {
    // Either the places or the tokens of a pass are the limit.
    for (batch_tokens, sequences) in [(64, 8), (8, 64)] {
        let mut queue = queue(1000, batch_tokens, sequences, Shape::default());
        let mut join = |owners: [[u64; 2]; 8]| {
            let ids = owners.map(|owner| ask(&mut queue, vec![1], owner));
            for _ in 0..4 * PATIENCE {
                pass(&mut queue).1.into_iter().for_each(|id| queue.push(id, 0));
            }
            ids.into_iter().filter(|id| queue.is_running(*id)).count()
        };
        let many = std::array::from_fn(|client| [0, client as u64]);
        assert_eq!([join(many), join([[1, 0]; 8]), join([[1, 1]; 8])], [8, 4, 2]);
        assert_eq!(queue.preemptions, 6);
    }
}
