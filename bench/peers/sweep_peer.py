"""Optuna with TRL: `sweep_peer.py OUT` reads OUT/order.json, and writes OUT/adapter and OUT/found.json.

The order has a `recipe`, the steps of the `rungs`, and either the `rates` of a successive halving or the number of
`trials` of TPE. Its `workers` share the cores and one study. Unless it asks for the `whole_head`, TRL computes logits
only at labelled positions, as it does on a GPU.

Trials report and are pruned as in `Trainer.hyperparameter_search`. That method needs `model_init`, which
TRL's trainers do not take. One trainer serves all trials of a worker instead, so the model is loaded, the rows are tokenised and
DPO's references are computed once. Each worker writes only its best adapter.
"""

import argparse
import json
import math
import multiprocessing
import os
import sys
import time
from importlib import import_module
from pathlib import Path
from typing import Any

from sweep_work import BATCH, RANK, REDUCTION, Json, read_lines

# These modules have no types for mypy. `peer` sets the environment for the others.
import_module("peer")
datasets, optuna, peft, pyarrow, smollm2, torch, trainers, transformers, trl = map(
    import_module, ("datasets", "optuna", "peft", "pyarrow", "smollm2", "torch", "trainers", "transformers", "trl")
)

# These would be imported on first use.
for module in ("trl.trainer.sft_trainer", "trl.trainer.dpo_trainer", "transformers.models.llama.modeling_llama", "peft.tuners.lora.bnb"):
    import_module(module)
IMPORTED = time.time()

RANGE = (1e-5, 1e-2)
SHARED_KEYS = ("per_device_eval_batch_size", "lr_scheduler_type", "seed")


def trainer_of(recipe: Json, out: Path) -> Any:
    dtype = {"float32": "f32", "bfloat16": "bf16"}[recipe["dtype"]]
    sizes = {"micro_batch": BATCH, "seq": recipe["max_length"], "steps": recipe["max_steps"], "warm": 0}
    keys = trainers.common(argparse.Namespace(device="cpu", dtype=dtype, checkpointing=False, **sizes))
    keys |= {key: recipe[key] for key in SHARED_KEYS} | {"output_dir": str(out), "prediction_loss_only": True}
    transformers.set_seed(recipe["seed"])
    model, tokenizer = smollm2.load(dtype, folder=recipe["model_name_or_path"])
    train, validation = (
        datasets.Dataset(pyarrow.Table.from_pylist(read_lines(Path(recipe[key]))), fingerprint=key)
        for key in ("dataset_name", "eval_dataset")
    )
    data = {"train_dataset": train, "eval_dataset": validation, "processing_class": tokenizer}
    if recipe.get("task") != "dpo":
        return trl.SFTTrainer(model, args=trl.SFTConfig(**keys), peft_config=smollm2.lora(RANK), **data)
    model = peft.PeftModel.from_pretrained(model, recipe["init_adapter"], is_trainable=True)
    return trl.DPOTrainer(model, args=trl.DPOConfig(beta=recipe["beta"], precompute_ref_log_probs=True, **keys), **data)


class Objective(transformers.TrainerCallback):  # type: ignore[name-defined,misc]
    """Trains a trial from the initial adapter, and keeps the best complete adapter in memory."""

    def __init__(self, trainer: Any, rungs: list[int]) -> None:
        self.trainer, self.rungs = trainer, rungs
        self.initial = self.best = self.weights()
        self.best_loss, self.steps = math.inf, 0
        self.phases = {"steps": 0.0, "evaluation": 0.0}
        trainer.add_callback(self)

    def weights(self) -> Json:
        return {name: it.detach().clone() for name, it in self.trainer.model.named_parameters() if it.requires_grad}

    def on_step_begin(self, *_: object, **__: object) -> None:
        self.step_begun = time.time()

    def on_step_end(self, _args: object, state: Any, control: Any, **_: object) -> None:
        self.steps += 1
        self.phases["steps"] += time.time() - self.step_begun
        control.should_evaluate = state.global_step in self.rungs

    def on_evaluate(self, _args: object, state: Any, control: Any, metrics: Json, **_: object) -> None:
        self.phases["evaluation"] += metrics["eval_runtime"]
        self.loss = float(metrics["eval_loss"])
        self.trial.report(self.loss, state.global_step)
        control.should_training_stop = state.global_step == self.rungs[-1] or self.trial.should_prune()

    def __call__(self, trial: Any) -> float:
        self.trial, trainer = trial, self.trainer
        trainer.model.load_state_dict(self.initial, strict=False)
        trainer.optimizer = trainer.lr_scheduler = None
        trainer.args.learning_rate = trial.suggest_float("rate", *RANGE, log=True)
        if trainer.train().global_step < self.rungs[-1]:
            raise optuna.TrialPruned
        if self.loss < self.best_loss:
            self.best, self.best_loss = self.weights(), self.loss
        return self.loss


def study_of(order: Json, out: Path, worker: int) -> Any:
    journal = optuna.storages.journal.JournalFileBackend(str(out / "study.log"))
    return optuna.create_study(
        storage=optuna.storages.JournalStorage(journal),
        study_name="search",
        load_if_exists=True,
        sampler=optuna.samplers.TPESampler(seed=order["recipe"]["seed"] + worker),
        pruner=optuna.pruners.SuccessiveHalvingPruner(min_resource=order["rungs"][0], reduction_factor=REDUCTION),
    )


def work(order: Json, out: Path, worker: int, tickets: Any) -> None:
    """Runs a trial for each ticket that it gets. Writes its best adapter and its totals to OUT/worker-N."""
    cores = sorted(os.sched_getaffinity(0))[worker :: order["workers"]]
    os.sched_setaffinity(0, cores)
    torch.set_num_threads(len(cores))
    folder = out / f"worker-{worker}"
    trainer = trainer_of(order["recipe"], folder)
    objective, study = Objective(trainer, order["rungs"]), study_of(order, out, worker)
    while tickets.acquire(block=False):
        study.optimize(objective, n_trials=1)
    trainer.model.load_state_dict(objective.best, strict=False)
    trainer.model.save_pretrained(folder / "adapter", selected_adapters=["default"])
    # The first loss is the last trial's, so it also shows that trials begin anew.
    totals = {"steps": objective.steps, "best_loss": objective.best_loss, "loss_first": trainer.state.log_history[0]["loss"]}
    # Python's exit is not timed.
    (folder / "totals.json").write_text(json.dumps(totals | {"phases": objective.phases, "ended": time.time()}))


def main(out: Path) -> None:
    order = json.loads((out / "order.json").read_text())
    if not order["whole_head"]:
        utilities: Any = import_module("trl.trainer.utils")
        if not hasattr(utilities, "_use_triton"):
            sys.exit("this version of TRL chooses the positions of its head in another way")
        utilities._use_triton = lambda _device: True
    study = study_of(order, out, 0)
    for rate in order.get("rates", []):
        study.enqueue_trial({"rate": rate})
    # Forked workers share the imports.
    processes = multiprocessing.get_context("fork")
    tickets = processes.Semaphore(order.get("trials") or len(order["rates"]))
    workers = [processes.Process(target=work, args=(order, out, it, tickets)) for it in range(order["workers"])]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    if any(worker.exitcode for worker in workers):
        sys.exit(1)
    totals = {it.parent: json.loads(it.read_text()) for it in out.glob("worker-*/totals.json")}
    best = min(totals, key=lambda it: totals[it]["best_loss"])
    (best / "adapter").rename(out / "adapter")
    begun = float(os.environ["BENCH_BEGUN"])
    # These are the means of the workers, so that they add up to at most the whole time.
    phases = {name: sum(it["phases"][name] for it in totals.values()) / len(totals) for name in totals[best]["phases"]}
    found = {
        "seconds": max(it["ended"] for it in totals.values()) - begun,
        "phases": {"imports": IMPORTED - begun, **phases},
        "steps": sum(it["steps"] for it in totals.values()),
        "best_rate": study.best_params["rate"],
        "best_loss": study.best_value,
        "loss_first": totals[best]["loss_first"],
        "trials": [{"rate": it.params["rate"], "losses": it.intermediate_values} for it in study.trials],
    }
    (out / "found.json").write_text(json.dumps(found))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
