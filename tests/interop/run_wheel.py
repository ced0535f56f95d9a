"""Installs the wheel into a new virtual environment, and uses it without activating that.

    python3 run_wheel.py WORK

WORK is a new folder. Runs the code blocks of the Python how-to and the checks of `with_module.py` and `with_trackers.py`
against a secured fleet, and then the second tutorial and a service of the user. Exits 1 when one of them fails.
"""

import re
import subprocess
import sys
from pathlib import Path

import run_tutorial
import user_service
from installed import ROOT, install_wheel
from programs import TIMEOUT_SECONDS
from secured import secured_fleet

HERE = Path(__file__).resolve().parent
PAGE = ROOT / "docs/train/python.md"
# The demo's tiny model takes the place of the page's.
PAGE_MODEL = '"HuggingFaceTB/SmolLM2-135M-Instruct"'
DEMO = ROOT / "cli/assets/demo"
# Runs after the page's code, with its variables.
PAGE_CHECKS = """
assert facts["phase"] == "succeeded" and facts["eval_loss"] == steps["eval_loss"].iloc[-1], facts
assert list(steps["step"]) == list(range(1, facts["steps"] + 1)) and steps["loss"].iloc[-1] < steps["loss"].iloc[0], steps
assert 0 < steps["eval_loss"].count() < len(steps), steps
assert list(table["learning_rate"]) == [1e-3, 3e-4] and table["eval_loss"][0] == facts["eval_loss"] < table["eval_loss"][1], table
assert stopped["phase"] == "succeeded" and 10 <= stopped["steps"] < 10_000, stopped
assert len(wrong) == 16 == len(small.answers()) and not small.answers("right") and scores["loss"] > 0, (wrong, scores)
assert len(answered) == 1 and answered == fleet.generate(small, [{"instruction": "Name a colour."}], max_new_tokens=16, fleet=True)
assert more.show()["phase"] == "cancelled"
assert best.id == fleet.compare(sweep)[0]["job"] and best in sweep.jobs() and len(sweep.jobs()) == 2
assert {step["job"] for step in sweep.metrics()} == {trial.id for trial in sweep.jobs()}
assert fleet.sweep("last") == sweep and job.logs()
assert (folder / "adapter_model.safetensors").is_file()
assert job.pull(folder, overwrite=True) == folder and not (folder / ".earlier").exists()
assert (first.number, prod, captain.versions()) == (1, second, [first]) and list(versions["aliases"]) == [["prod"], []], versions
assert tested["loss"] > 0 and reply["answer"] == best.generate("Name a colour.", max_new_tokens=16)["answer"], (tested, reply)
assert open(f"{prod_adapter}/adapter_model.safetensors", "rb").read() == open("prod-adapter/adapter_model.safetensors", "rb").read()
assert further.show()["recipe"]["init_adapter"] == "model:captain@1" and os.path.isfile(f"{prod_base}/config.json")
assert set(ranked["model"]) == {"model:captain@1", "model:captain@2", f"job:{further.id}"} and ranked["eval_loss"].count() == 3, ranked
assert any("lora_B" in name and weights.abs().max() > 0 for name, weights in model.named_parameters())
promotion = captain.promote("prod", fleet.register(further, "captain"), better_on=[{"question": "Is snow white?", "answer": "yes"}], max_new_tokens=2)
assert promotion["outcome"] == "rejected" and captain.version("prod") == first, promotion
"""


def page_code() -> str:
    code = "\n".join(re.findall(r"^```python\n(.*?)^```$", PAGE.read_text(), re.MULTILINE | re.DOTALL))
    assert code.count(PAGE_MODEL) == 1, f"{PAGE} names another model"
    return code.replace(PAGE_MODEL, repr(str(DEMO / "model")))


def run_in_fleet(home: Path, *command: Path, with_agent: bool) -> None:
    home.mkdir()
    with secured_fleet(home, with_agent) as user:
        env = user | {"PATH": "/usr/bin:/bin", "OMP_NUM_THREADS": "1", "USE_HUB_KERNELS": "0", "HF_HUB_DISABLE_TELEMETRY": "1"}
        subprocess.run(command, cwd=home, env=env, timeout=TIMEOUT_SECONDS, check=True)


def main(work: Path) -> None:
    work.mkdir()
    programs = install_wheel(work)
    (work / "page.py").write_text(page_code() + PAGE_CHECKS)
    run_in_fleet(work / "page", programs / "python", work / "page.py", with_agent=True)
    run_in_fleet(work / "module", programs / "python", HERE / "with_module.py", DEMO, with_agent=False)
    run_in_fleet(work / "trackers", programs / "python", HERE / "with_trackers.py", DEMO, with_agent=True)
    run_tutorial.check(programs, work / "tutorial", DEMO / "model")
    user_service.check(programs / "fleetune", work / "service home")
    print("the wheel runs the Python how-to and a service of the user")


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
