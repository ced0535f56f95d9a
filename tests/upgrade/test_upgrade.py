"""Upgrades from version 0.8.0 during a sweep, by the steps of docs/operate/upgrade.md and by those of that version."""

import functools
import itertools
import os
import shutil
import signal
import subprocess
import unittest
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import sweep
from fleet import NEW, OLD, TIMEOUT_SECONDS, Fleet, new_fleet, wait_for

COORDINATORS = ("first", "second", "third")
AGENTS = ("desk", "rack")


@functools.cache
def uninterrupted_outcome() -> list[dict[str, Any]]:
    with new_fleet("only") as fleet:
        fleet.start_coordinators(OLD, "only")
        for agent in AGENTS:
            fleet.start_agent(OLD, agent)
        sweep.submit(fleet)
        trials = sweep.outcome(fleet, OLD)
    assert len({trial["weights"] for trial in trials}) == 5, trials
    return trials


def wait_for_three_voters(fleet: Fleet, program: str) -> None:
    def are_ready() -> bool:
        view = fleet.run(program, "coordinator members")
        roles = sorted(it["role"] for it in view["members"] if it["reachable"] and not it["problem"])
        return roles == ["follower", "follower", "leader"] and view["blobs_under_replicated"] == 0

    wait_for("three voters with all files", are_ready)


def run_at_majority(fleet: Fleet, program: str, line: str, majority: Sequence[str]) -> None:
    """Repeats a command while a leader of the other version, which has just lost its majority, refuses it."""

    def succeeds() -> bool:
        done = fleet.attempt(program, line, majority)
        assert done.returncode == 0 or "; upgrade " in done.stdout, done.stdout + done.stderr
        return done.returncode == 0

    wait_for(line, succeeds)


def assert_refused_by_the_release(fleet: Fleet, coordinator: str) -> None:
    fleet.spawn_coordinator(OLD, coordinator)
    assert not fleet.comes_up(coordinator), "version 0.8.0 opens a converted folder"
    assert "expected at most 4" in fleet.log(coordinator).read_text()


class DuringASweep(unittest.TestCase):
    """Each test begins with one trial that has succeeded, one frozen on each agent, and two that wait with an evaluation."""

    maxDiff = None

    def begin(self, fleet: Fleet) -> None:
        fleet.start_coordinators(OLD, "first")
        for name in COORDINATORS[1:]:
            fleet.start_coordinators(OLD, name, options=f"--join {fleet.addresses['first']}")
        wait_for_three_voters(fleet, OLD)
        sweep.submit(fleet)
        fleet.start_agent(OLD, "rack")
        self.ended = sweep.running_job(fleet, "rack")
        fleet.run(OLD, "agent drain rack")
        fleet.thaw("rack")
        fleet.run(OLD, f"job wait {self.ended}")
        fleet.run(OLD, "agent drain rack --undo")
        self.finishing = sweep.running_job(fleet, "rack")
        fleet.start_agent(OLD, "desk")
        self.resuming = sweep.running_job(fleet, "desk")
        self.evaluation = fleet.run(OLD, f"eval {self.ended} --fleet --no-base --data held.jsonl")["id"]
        self.before = sweep.jobs(fleet, OLD)
        self.logs = {job: sweep.log(fleet, OLD, job) for job in (self.ended, self.finishing, self.resuming)}
        fleet.run(OLD, "coordinator backup backup")

    def upgrade_users_and_agents(self, fleet: Fleet) -> None:
        refusal = fleet.attempt(OLD, "job list --all")
        self.assertNotEqual(refusal.returncode, 0)
        self.assertIn("upgrade this program to", refusal.stdout + refusal.stderr)
        sweep.assert_kept(self.before, sweep.jobs(fleet, NEW))

        def are_outdated() -> bool:
            return [it["connected"] and "needed_upgrade" in it for it in fleet.run(NEW, "agent list")] == [True, True]

        wait_for("two outdated agents", are_outdated)
        fleet.run(NEW, f"job wait {self.finishing}")
        fleet.stop("desk")
        wait_for("the stopped trial", lambda: sweep.jobs(fleet, NEW)[self.resuming]["phase"] == "queued")
        jobs = sweep.jobs(fleet, NEW)
        self.assertIn(jobs[self.resuming]["checkpoint_step"], range(2, sweep.STEPS))
        # The idle agent of 0.8.0 has got no further trial.
        started = {number: job["attempt"] for number, job in jobs.items() if job["attempt"]}
        self.assertEqual(started, {self.ended: 1, self.finishing: 1, self.resuming: 1})
        self.checkpoint_step = jobs[self.resuming]["checkpoint_step"]
        fleet.start_agent(NEW, "desk")
        fleet.stop("rack")
        fleet.start_agent(NEW, "rack")
        self.assertEqual([it.get("needed_upgrade") for it in fleet.run(NEW, "agent list")], [None, None])

    def assert_nothing_is_lost(self, fleet: Fleet) -> None:
        self.assertEqual(sweep.outcome(fleet, NEW), uninterrupted_outcome())
        sweep.assert_kept(self.before, sweep.jobs(fleet, NEW))
        for job, lines in self.logs.items():
            self.assertTrue(lines)
            self.assertEqual(sweep.log(fleet, NEW, job)[: len(lines)], lines)
        resumed = " ".join(it["text"] for it in sweep.log(fleet, NEW, self.resuming) if it["attempt"] == 2)
        self.assertIn(f"resuming from the checkpoint of step {self.checkpoint_step} of", resumed)
        # A job that measures the base also writes `base_results.json`.
        fleet.run(NEW, f"job wait {self.evaluation}")
        report = fleet.run(NEW, f"job show {self.evaluation}")["artifact"]["files"]
        self.assertEqual([it["name"] for it in report if it["name"].endswith("results.json")], ["results.json"])
        wait_for_three_voters(fleet, NEW)
        for member in fleet.run(NEW, "coordinator scrub"):
            self.assertEqual((member["damaged"], member["missing"], member["problem"]), (0, 0, None))

    def test_coordinators_restart_together(self) -> None:
        with new_fleet(*COORDINATORS) as fleet:
            self.begin(fleet)
            fleet.stop(*COORDINATORS)
            fleet.thaw("rack")
            fleet.start_coordinators(NEW, *COORDINATORS)
            self.upgrade_users_and_agents(fleet)
            self.assert_nothing_is_lost(fleet)

            # The way back.
            fleet.stop(*AGENTS)
            fleet.stop(*COORDINATORS)
            for name in COORDINATORS:
                assert_refused_by_the_release(fleet, name)
                (fleet.folder / name).rename(fleet.folder / f"{name}-aside")
            fleet.run(OLD, "coordinator restore backup --data-dir first")
            fleet.start_coordinators(OLD, "first")
            sweep.assert_kept(self.before, sweep.jobs(fleet, OLD))

    def test_coordinators_restart_one_at_a_time(self) -> None:
        with new_fleet(*COORDINATORS) as fleet:
            self.begin(fleet)
            # After each restart, the version with the majority accepts a change.
            majorities = (OLD, COORDINATORS[1:]), (NEW, COORDINATORS[:2]), (NEW, COORDINATORS)
            for name, (program, majority) in zip(COORDINATORS, majorities, strict=True):
                fleet.stop(name)
                fleet.start_coordinators(NEW, name)
                run_at_majority(fleet, program, f"job tag {self.ended} {name}", majority)
                self.before[self.ended]["tags"].append(name)
                if name == "second":
                    fleet.thaw("rack")
            self.upgrade_users_and_agents(fleet)
            self.assert_nothing_is_lost(fleet)


class DuringTheConversion(unittest.TestCase):
    def test_a_kill_before_any_change_of_a_file_keeps_all_jobs(self) -> None:
        with new_fleet("only") as fleet:
            library, data, released = (fleet.folder / name for name in ("kill.so", "only", "released"))
            source = Path(__file__).with_name("kill_at_change.c")
            subprocess.run([os.environ.get("CC", "cc"), "-shared", "-fPIC", "-o", library, source, "-ldl"], check=True)
            fleet.start_coordinators(OLD, "only")
            sweep.submit(fleet)
            fleet.start_agent(OLD, "desk")
            fleet.run(OLD, "job wait 1")
            halted = sweep.running_job(fleet, "desk")
            fleet.stop("desk")
            wait_for("the stopped trial", lambda: sweep.jobs(fleet, OLD)[halted]["phase"] == "queued")
            before = sweep.jobs(fleet, OLD)
            fleet.kill("only")
            data.rename(released)

            for change in itertools.count(1):
                shutil.copytree(released, data)
                process = fleet.spawn_coordinator(NEW, "only", LD_PRELOAD=str(library), KILL_AT_CHANGE=str(change))
                if fleet.comes_up("only"):
                    process.terminate()
                status = process.wait(TIMEOUT_SECONDS)
                if status == 0:
                    break
                self.assertEqual(status, -signal.SIGKILL)
                fleet.start_coordinators(NEW, "only")
                now = sweep.jobs(fleet, NEW)
                self.assertEqual(now.keys(), before.keys(), f"killed at change {change}")
                sweep.assert_kept(before, now)
                self.assertEqual(now[halted]["checkpoint"], before[halted]["checkpoint"])
                fleet.kill("only")
                shutil.rmtree(data)
            self.assertGreater(change, 10, "the library sees too few changes")
            assert_refused_by_the_release(fleet, "only")
