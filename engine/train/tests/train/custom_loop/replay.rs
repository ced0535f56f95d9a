//! Order of commands, checkpoints, and replay on another trainer.

use fleetune_shared::loop_commands::FILE_PREFIX;

use super::*;
use crate::gpus::behind_stand_in;

/// Returns two steps, with samples from an old snapshot while gradients are open.
fn script() -> Vec<Request> {
    let [first, second, third] = [0, 1, 2].map(|seed| backward(rows(seed)));
    let mut requests = numbered([snapshot(&[]), first, STEP, snapshot(&[1]), second, third, STEP]);
    for id in [1, 4] {
        requests.insert(5, Request::Sample(Sample { max_tokens: Some(2), ..sample(Some(id)) }));
    }
    requests
}

fn assert_replays(polls: impl Iterator<Item = usize>) {
    let whole = Attempt::tiny();
    let expected = whole.answer(&script());
    for polls in polls {
        let first = Attempt::tiny();
        if first.interrupted(&script(), polls).0 == expected {
            return assert!(polls > 12, "{polls}");
        }
        // The replies to applied commands come from the checkpoint.
        let second = first.successor();
        assert_eq!(second.answer(&script()), expected, "{polls}");
        for file in [WEIGHTS, "optimizer.safetensors", "state.json"] {
            assert!(second.saved(file) == whole.saved(file), "{polls}: {file}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_stop_before_any_pass_gives_the_same_replies_and_weights() {
    assert_replays(1..);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_gpu_replays_and_computes_as_the_cpu_does() {
    behind_stand_in(&[], || {
        assert_replays(13..17);
        let mut on_cpu = Attempt::tiny();
        on_cpu.0.order.device = fleetune_shared::Device::Cpu;
        let [found, expected] = [Attempt::tiny(), on_cpu].map(|it| it.answer(&script()));
        assert_close(&computed(&found[7]).0.concat(), &computed(&expected[7]).0.concat(), 1e-2);
    });
}

#[test]
fn commands_run_once_and_by_number_however_they_arrive() {
    let requests = numbered([backward(rows(0)), STEP, forward(rows(0))]);
    let expected = Attempt::tiny().answer(&requests);
    let (attempt, order) = (Attempt::tiny(), [2, 1, 1, 0, 0]);
    let replies = attempt.answer(&order.map(|at| requests[at].clone()));
    assert_eq!(replies, order.map(|at| expected[at].clone()));

    let step = |sequence| Request::Command { sequence, acknowledged: 2, command: STEP };
    let replies = attempt.successor().answer(&[Request::Status, step(2), step(67)]);
    assert_eq!(replies[..2], [Reply::Status { applied: 3 }, Reply::Done]);
    assert_refused(&replies[2], "expected up to 66");
}

#[test]
fn a_named_save_begins_a_new_session_with_or_without_the_optimizer() {
    let round = |seed| [backward(rows(seed)), STEP];
    let whole = Attempt::tiny();
    let expected = whole.run([round(0), round(1)].concat());

    let first = Attempt::tiny();
    first.run([backward(rows(0)), STEP, snapshot(&[]), backward(rows(7)), Command::Save]);
    let folder = first.checkpoint();
    let files = checkpoint::verify(&folder).unwrap().files;
    let of_session = files.iter().filter(|file| file.name.as_str().starts_with(FILE_PREFIX));
    for (removed, file) in of_session.enumerate() {
        assert_eq!(checkpoint::verify(&folder).is_ok(), removed == 0);
        std::fs::remove_file(folder.join(file.name.as_str())).unwrap();
    }
    let resumed = first.successor();
    assert_eq!(resumed.run(round(1)), expected[2..]);
    assert!(resumed.saved(WEIGHTS) == whole.saved(WEIGHTS));

    let mut fresh = Attempt::tiny();
    fresh.0.order.init_adapter = Some(folder);
    let replies = fresh.run(round(1));
    assert_eq!(replies[0], expected[2]);
    assert!(matches!(replies[1], Reply::Step { step: 1, .. }));
    assert!(fresh.saved(WEIGHTS) != whole.saved(WEIGHTS));
}

#[test]
fn checkpoints_follow_requests_save_steps_and_idleness() {
    let keys = json!({"save_steps": 2, "idle_seconds": 0.1});
    let attempt = Attempt::new(&fixture("models/tiny-llama"), keys);
    let batch = || backward(rows(0));
    let requests = numbered([Command::Save, batch(), STEP, batch(), STEP, STEP, batch()]);
    let (replies, watch) = attempt.interrupted(&requests, usize::MAX);
    let saved = watch.events.iter().filter_map(|event| match event {
        TrainerEvent::Checkpoint { step, folder } => Some((*step, folder.as_str())),
        _ => None,
    });
    let expected = [(0, "checkpoint-1"), (2, "checkpoint-5"), (2, "checkpoint-7")];
    assert_eq!(Vec::from_iter(saved), expected);
    let (first, sum) = (watch.steps()[0], computed(&replies[1]).1);
    assert_eq!((first.supervised_tokens, first.loss), (29, sum / 33.5));

    let (idle, (_sender, calls)) = (attempt.successor(), mpsc::channel());
    let mut watch = Watch::default();
    let summary = run_loop(&idle.0.order, calls, &mut watch).unwrap();
    assert_eq!((summary.steps, summary.tokens), (2, 80));
    let paused = TrainerEvent::Paused { folder: "checkpoint-7".into(), summary };
    assert_eq!(watch.events.last(), Some(&paused));
    assert!(idle.saved(WEIGHTS) == attempt.saved(WEIGHTS));
}

#[test]
fn save_minutes_need_no_optimizer_step() {
    let attempt = Attempt::new(&fixture("models/tiny-llama"), json!({"save_minutes": 1e-9}));
    let requests = numbered([backward(rows(0)), forward(rows(0))]);
    let (_, watch) = attempt.interrupted(&requests, usize::MAX);
    let timed = TrainerEvent::Checkpoint { step: 0, folder: "checkpoint-1".into() };
    assert!(watch.events.contains(&timed), "{:?}", watch.events);
}
