"""Checks the installed module `fleetune` with awkward input, errors and interruptions.

    python3 with_module.py DEMO

DEMO is the folder of the demo's model and data. The environment names a fleet without agents, so that jobs wait.
"""

import contextlib
import io
import json
import math
import os
import pickle
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from typing import Any
from unittest import mock

import datasets
import fleetune
import numpy
import pandas
from fleetune._program import parse_values
from fleetune._records import with_nan
from fleetune._tables import cell_text, temporary_tables

DEMO = Path(sys.argv[1])
RECIPE = {"model_name_or_path": DEMO / "model", "dataset_name": DEMO / "data.jsonl", "max_length": 64, "max_steps": 1}
FLEET = fleetune.Fleet(progress=False)


class Module(unittest.TestCase):
    def error(self, call: Any, *arguments: object) -> fleetune.Error:
        with self.assertRaises(fleetune.Error) as caught:
            call(*arguments)
        return caught.exception

    def test_the_program_of_an_environment_that_is_not_active_is_found(self) -> None:
        self.assertIsNone(shutil.which("fleetune"))
        self.assertEqual(fleetune.find_program(), Path(sys.prefix, "bin/fleetune"))
        done = subprocess.run([sys.executable, "-m", "fleetune", "job", "show"], capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 2)
        self.assertIn("Usage: fleetune job show", done.stderr)

    def test_new_jobs_take_the_same_flags(self) -> None:
        self.assertEqual(FLEET.plan(RECIPE, name="planned")["name"], "planned")
        self.assertEqual(FLEET.jobs(name="planned"), [])
        first = FLEET.submit(RECIPE, label=["a", "b"], skip_check=True)
        first.cancel()
        for job in first.clone(name="again", priority=-2), first.retry({"seed": 1}, name="again", priority=-2):
            facts = job.show()
            self.assertEqual((job.name, facts["priority"], facts["recipe"]["labels"]), ("again", -2, ["a", "b"]))
            job.cancel()
        self.assertRaises(TypeError, first.clone, wait=True)

    def test_text_stays_text(self) -> None:
        name = "--help 'é' \"🦀\" $HOME: #1"
        for job in FLEET.submit(RECIPE | {"name": name}), FLEET.submit(RECIPE, {"name": name}):
            self.assertEqual((job.name, job.show()["name"]), (name, name))
            job.cancel()
        self.assertEqual(len(FLEET.jobs(name=name)), 2)
        self.assertEqual(FLEET.job("last"), job)
        self.assertNotIn("Usage", self.error(FLEET.job, "--version").message)
        self.assertEqual(self.error(FLEET.sweep, "--help").code, "not_found")
        for path in "--help", "-", "list":
            self.assertIn(f"{Path.cwd()}/{path}", self.error(FLEET.submit_sweep, path).message)
        self.assertRaises(ValueError, FLEET.submit, RECIPE, {"name=a": "b"})

    def test_values_of_numpy_override_a_file(self) -> None:
        Path("-recipe.json").write_text(json.dumps(RECIPE, default=str))
        job = FLEET.submit("-recipe.json", {"learning_rate": numpy.float32(0.5), "r": numpy.int64(4), "max_steps": None})
        job.cancel()
        recipe = job.show()["recipe"]
        self.assertEqual((recipe["learning_rate"], recipe["r"], recipe.get("max_steps")), (0.5, 4, None))
        self.assertEqual(job.metrics(), [])
        self.assertRaises(ValueError, FLEET.submit, RECIPE, {"learning_rate": math.nan})
        self.assertRaises(TypeError, FLEET.submit, RECIPE, {"r": object()})

    def test_an_error_has_the_code_message_and_hint_of_the_program(self) -> None:
        error = pickle.loads(pickle.dumps(self.error(FLEET.submit, RECIPE | {"learning_rat": 1})))
        self.assertEqual(error.code, "recipe")
        self.assertIn("learning_rat", error.message)
        self.assertEqual(str(error), f"{error.message}\nhint: {error.hint}")
        self.assertEqual(self.error(FLEET.job, 10**6).code, "not_found")
        self.assertEqual(self.error(FLEET.run, "completions", "bash").code, "usage")
        self.assertEqual(self.error(fleetune.Fleet(program="absent").jobs).code, "io")

    def test_flags_reach_eval_and_generate(self) -> None:
        job = FLEET.submit(RECIPE)
        job.cancel()
        flags = {"chat_template_kwargs": {"enable_thinking": False}, "max_new_tokens": 4}
        for call in (
            lambda: job.evaluate(RECIPE["dataset_name"], RECIPE, **flags),
            lambda: job.generate("--help", **flags),
            lambda: job.generate({"question": "a=b"}, **flags),
        ):
            self.assertIn("has no result", self.error(call).message)

    def test_all_kinds_of_tables_give_one_file(self) -> None:
        rows = [{"a b": "é🦀", "n": 1, "x": 0.5, "chat": [{"ids": [1, 2]}]}, {"a b": None, "n": 2, "x": None, "chat": []}]
        dataset = datasets.Dataset.from_list(rows)
        frames = [dataset.to_pandas(), pandas.DataFrame(rows, index=[7, 3]).convert_dtypes(), dataset.data.table]
        views = [dataset, dataset.with_format("pandas"), dataset.with_format("numpy"), dataset.to_iterable_dataset()]
        with temporary_tables() as tables:
            [name] = {tables.name(data, "it") for data in [rows, iter(rows), *frames, *views]}
            self.assertEqual([json.loads(line) for line in Path(name).read_text().splitlines()], rows)
            odd = [numpy.float32(0.1), numpy.bool_(True), pandas.NaT, numpy.datetime64("2020-01-02"), numpy.array([math.nan])]
            self.assertEqual(Path(tables.name([{0: odd}], "it")).read_text(), '{"0": [0.1, true, null, "2020-01-02", [null]]}\n')
        self.assertFalse(Path(name).exists())

    def test_a_missing_cell_of_a_prompt_is_empty(self) -> None:
        cells = [None, math.nan, pandas.NA, "None", numpy.int64(3), ["é"]]
        self.assertEqual([cell_text(cell, "it") for cell in cells], ["", "", "", "None", "3", '["é"]'])

    def test_generate_takes_keys_of_a_recipe(self) -> None:
        keys = {"prompt_template": "What colour is {{ thing }}?", "stop": [" is"]}
        [row] = FLEET.generate(DEMO / "model", [{"thing": "snow"}], keys)
        self.assertEqual(row["completion"], "Snow is")

    def test_rows_stand_for_files(self) -> None:
        frame = pandas.read_json(DEMO / "data.jsonl", lines=True)
        job = FLEET.submit(RECIPE | {"dataset_name": [frame[4:], DEMO / "data.jsonl"]}, {"eval_dataset": frame[:4]}, tags="rows")
        for made in job, job.clone({"seed": 1}), job.clone({"dataset_name": frame.to_dict("records")}):
            made.cancel()
        self.assertIn(job.id, [found["id"] for found in FLEET.jobs(tags=["rows"])])
        for data, message in [
            ([{"a": 1}, {"a": [b"x"]}], "`dataset_name`, row 1, column `a` is of type bytes"),
            ([{"a": math.inf}], "expected a finite number"),
            ([{"a": 1}, "b"], "row 1 is of type str"),
            (frame[:0], "has no rows"),
            (pandas.concat([frame, frame], axis=1), "two columns of one name"),
            (datasets.DatasetDict(train=datasets.Dataset.from_list([])), "expected one split"),
        ]:
            self.assertRaisesRegex((TypeError, ValueError), message, FLEET.plan, RECIPE, {"dataset_name": data})

    def test_init_finds_the_names_of_a_class_label(self) -> None:
        columns = {"text": [f"row {n}" for n in range(600)], "label": [0] * 550 + [1] * 49 + [-1]}
        dataset = datasets.Dataset.from_dict(columns).cast_column("label", datasets.ClassLabel(names=["no", "yes"]))
        datasets.disable_progress_bars()
        dataset.to_parquet("labels.parquet")
        datasets.DatasetDict(train=dataset, validation=dataset, test=dataset).save_to_disk("saved")
        Path("carded").mkdir()
        for split in "train", "test":
            dataset.to_csv(f"carded/{split}.csv")
        feature = "{name: label, dtype: {class_label: {names: {'0': 'no', '1': 'yes'}}}}"
        Path("carded/README.md").write_text(f"---\ndataset_info:\n  features:\n  - {feature}\n---\n")
        of_training = {"test_split_size": 59}
        for data, held_out in [
            ("labels.parquet", of_training),
            ("carded", of_training),
            ("saved", {"eval_dataset_split": "validation", "max_eval_samples": 500}),
        ]:
            recipe = FLEET.run("init", DEMO / "model", data, "--out=-", "--vram=8GiB")["recipe"]
            self.assertEqual(recipe["system_prompt"], "Answer with one of: no, yes.")
            self.assertLessEqual((held_out | {"stratify_by_column": "label", "metric_for_best_model": "macro_f1"}).items(), recipe.items())

    def test_a_version_stays_while_its_alias_moves(self) -> None:
        note = "--help <b>é</b>"
        first = FLEET.register(DEMO / "model", "moved", aliases=["prod", "old"], note=note)
        second = FLEET.register("model:moved@prod", "moved")
        model, prod = FLEET.model("model:moved"), FLEET.version("model:moved@prod")
        self.assertEqual((str(first), first.show()["note"], model.versions()), ("model:moved@1", note, [second, first]))
        self.assertEqual(model.set_alias("prod", "latest"), second)
        self.assertEqual([prod, model.version("prod"), model.version(), FLEET.version("moved")], [first, second, second, second])
        self.assertIn(("moved", {"old": 1, "prod": 2}), [(it["name"], it["aliases"]) for it in FLEET.models()])
        self.assertEqual(FLEET.models(user="nobody"), [])
        rows = [{"question": "Is snow white?", "answer": "yes"}]
        self.assertEqual(model.promote("prod", second, better_on=rows)["outcome"], "unchanged")

        self.assertIn("has the alias `old`", self.error(first.remove).message)
        model.remove_alias("old")
        self.assertEqual(first.remove(dry_run=True)["versions"], first.remove()["versions"])
        self.assertEqual(self.error(first.show).code, "not_found")
        model.remove_alias("prod")
        self.assertEqual(model.remove()["versions"], ["model:moved@2"])
        self.assertEqual(self.error(FLEET.model, "moved").code, "not_found")

    def test_a_version_is_not_taken_for_its_model_or_for_another(self) -> None:
        version = FLEET.register(DEMO / "model", "one")
        FLEET.register(version, "other")
        self.assertRaises(ValueError, FLEET.model, "one@1")
        self.assertRaises(ValueError, FLEET.model("other").set_alias, "prod", version)
        self.assertIn("is not the name of a model", self.error(FLEET.register, version, "--help").message)
        self.assertIn("is not an alias", self.error(FLEET.model("one").set_alias, "--remove", 1).message)

    def test_a_version_stands_for_a_model(self) -> None:
        version = FLEET.register(DEMO / "model", "snow", aliases="prod")
        keys = {"prompt_template": "What colour is {{ thing }}?", "stop": [" is"]}
        for model in version, "model:snow@prod":
            self.assertEqual(FLEET.generate(model, [{"thing": "snow"}], keys)[0]["completion"], "Snow is")
            for job in FLEET.submit(RECIPE | {"model_name_or_path": model}), FLEET.submit(RECIPE, {"model_name_or_path": model}):
                job.cancel()
                self.assertEqual(job.show()["recipe"]["model_name_or_path"], "model:snow@1")
        weights = "model.safetensors"
        self.assertEqual((version.pull("-snow") / weights).read_bytes(), (DEMO / "model" / weights).read_bytes())

    def test_a_crash_is_an_error(self) -> None:
        with tempfile.TemporaryDirectory(dir=".") as folder:
            program = Path(folder, "crash")
            program.write_text("#!/bin/sh\necho '{\"id\":'\necho 'last words' >&2\nkill -KILL $$\n")
            program.chmod(0o755)
            error = self.error(fleetune.Fleet(program=program, progress=False).jobs)
        self.assertEqual(error.message, "`fleetune` was ended by signal 9: last words")

    def test_arguments_take_the_place_of_the_environment(self) -> None:
        fleet = fleetune.Fleet(os.environ["FLEETUNE_COORDINATOR"], token=os.environ["FLEETUNE_TOKEN"], progress=False)
        for mode in "table", "quiet", "nonsense":
            with mock.patch.dict(os.environ, FLEETUNE_OUTPUT=mode, FLEETUNE_TOKEN="wrong"):
                self.assertIsInstance(fleet.jobs(limit=1), list)

    def test_a_timeout_and_ctrl_c_leave_the_job_alone(self) -> None:
        job = FLEET.submit(RECIPE)
        self.assertEqual(self.error(job.wait, 0.1).code, "timeout")
        signal.signal(signal.SIGALRM, signal.default_int_handler)
        signal.setitimer(signal.ITIMER_REAL, 0.3)
        self.assertRaises(KeyboardInterrupt, job.wait)
        self.assertRaises(ChildProcessError, os.wait)
        self.assertEqual(job.show()["phase"], "queued")
        job.cancel()
        self.assertEqual(self.error(job.wait).code, "cancelled")

    def test_notes_reach_the_stderr_of_python(self) -> None:
        for progress in True, False:
            with contextlib.redirect_stderr(io.StringIO()) as notes:
                job = fleetune.Fleet(progress=progress).submit(RECIPE | {"sweep": {"parameters": {"r": [2, 4]}}})
            job.cancel()
            self.assertEqual("`sweep` is left out" in notes.getvalue(), progress)

    def test_numbers_that_are_absent_or_not_finite_are_nan(self) -> None:
        first, second = with_nan([{"step": 1, "loss": None}, {"step": 2, "loss": 0.0, "eval_loss": 1.5}])
        self.assertTrue(math.isnan(first["loss"]) and math.isnan(first["eval_loss"]))
        self.assertEqual(second, {"step": 2, "loss": 0.0, "eval_loss": 1.5})

    def test_values_are_split_wherever_the_output_ends(self) -> None:
        rng = random.Random(0)
        for _ in range(200):
            values = [{"text": "".join(rng.choices('{}[]"\\\n é\u2028', k=5))} for _ in range(rng.randrange(4))]
            text = "".join(json.dumps(value, ensure_ascii=False, indent=rng.choice([None, 2])) + "\n" for value in values)
            self.assertEqual(parse_values(text), (values, ""))
            found, _ = parse_values(text[: rng.randint(0, len(text))])
            self.assertEqual(found, values[: len(found)])


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1])
