//! Memory of a loop over many steps.

use std::path::Path;
use std::sync::mpsc::{self, Sender};

use fleetune_compute::{EngineError, memory};
use fleetune_shared::loop_commands::Reply;
use fleetune_shared::{TrainOrder, TrainerEvent};
use fleetune_test_support::in_child_process;
use fleetune_train::{LoopCall, LoopCaller, Observer, run_loop};
use serde_json::{Value, json};

struct Caller(Sender<Vec<u8>>);

impl LoopCaller for Caller {
    fn reply(self: Box<Self>, body: Vec<u8>) {
        self.0.send(body).unwrap();
    }

    fn has_left(&self) -> bool {
        false
    }
}

/// Bytes in use after each step.
struct Usage(Vec<u64>);

impl Observer for Usage {
    fn event(&mut self, event: TrainerEvent) {
        if matches!(event, TrainerEvent::Step(_)) {
            self.0.push(memory::current().0);
        }
    }
}

/// Takes a snapshot, samples and trains in each of `steps` steps.
fn drive(calls: &Sender<LoopCall>, steps: u64) {
    let call = |request: Value| {
        let (caller, reply) = mpsc::channel();
        calls
            .send(LoopCall::new(request.to_string().as_bytes(), Box::new(Caller(caller))))
            .unwrap();
        let reply = Reply::decode(&reply.recv().unwrap()).unwrap();
        assert!(!matches!(reply, Reply::Refused(_)), "{reply:?}");
    };
    let command = |sequence: u64, command: Value| {
        let keys = json!({"sequence": sequence, "acknowledged": sequence - 1, "command": command});
        call(json!({"command": keys}));
    };
    let ids = vec![5; 256];
    let row = json!({"tokens": ids, "targets": ids, "weights": ids, "logprobs": []});
    let batch = json!({"forward": {"rows": [row], "loss": "cross_entropy", "backward": true}});
    let adam = json!({"step": {
        "learning_rate": 1e-4, "beta1": 0.9, "beta2": 0.95, "eps": 1e-12, "weight_decay": 0,
        "grad_clip_norm": 0,
    }});
    for first in (0..steps).map(|step| 3 * step + 1) {
        command(first, json!({"snapshot": {"keep": [1]}}));
        call(json!({"sample": {
            "snapshot": first, "prompt": [5, 6], "count": 2, "max_tokens": 2, "temperature": 1,
            "seed": first, "stop": "end_tokens", "prompt_logprobs": false,
        }}));
        command(first + 1, batch.clone());
        command(first + 2, adam.clone());
    }
}

#[test]
#[ignore = "slow"]
fn a_loop_keeps_nothing_of_earlier_steps() {
    in_child_process(&[], || {
        let out = tempfile::tempdir().unwrap();
        let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures");
        let order = json!({
            "recipe": {"task": "loop", "model_name_or_path": "base", "max_length": 256, "r": 4},
            "model": fixtures.join("models/tiny-llama"), "data": {"sets": [], "held_out": []},
            "out": out.path(), "device": "cpu",
        });
        let order: TrainOrder = serde_json::from_value(order).unwrap();
        let ((sender, calls), mut usage) = (mpsc::channel(), Usage(Vec::with_capacity(50)));
        let driver = std::thread::spawn(move || drive(&sender, 50));
        let error = run_loop(&order, calls, &mut usage).unwrap_err();
        assert!(matches!(error, EngineError::Stopped { step: 50 }), "{error}");
        driver.join().unwrap();
        // The replies between these steps alone have 30 KiB.
        let [early, late] = [10..20, 40..50].map(|steps| *usage.0[steps].iter().min().unwrap());
        assert!(late < early + (16 << 10), "{:?}", usage.0);
    });
}
