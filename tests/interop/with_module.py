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

import fleetune
import numpy
from fleetune._program import parse_values
from fleetune._records import with_nan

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
