"""Installs a service with `--user` behind a stand-in for systemd's programs, and runs the command of its unit file."""

import json
import shlex
import subprocess
from pathlib import Path

from programs import TIMEOUT_SECONDS, free_port
from secured import started, wait_until

# Records its call, prints the file `answer`, and fails if the file `broken` exists.
STAND_IN = """#!/bin/sh
echo "${0##*/} $*" >>"$HOME/calls"
[ ! -e "$HOME/broken" ] || { echo "Failed to connect to bus" >&2; exit 1; }
cat "$HOME/answer"
"""


def check(program: Path, home: Path) -> None:
    (home / "bin").mkdir(parents=True)
    for name in "systemctl", "journalctl", "loginctl":
        (home / "bin" / name).write_text(STAND_IN)
        (home / "bin" / name).chmod(0o755)
    env = {"PATH": f"{home}/bin:/usr/bin:/bin", "HOME": str(home), "USER": "ann", "FLEETUNE_LOG": "warn"}

    def fleetune(*words: str) -> subprocess.CompletedProcess[str]:
        (home / "calls").write_text("")
        return subprocess.run([program, *words], env=env, cwd=home, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)

    def calls() -> list[str]:
        return (home / "calls").read_text().splitlines()

    address = f"127.0.0.1:{free_port()}"
    install = ["service", "install", "up", "--listen", address, "--device", "cpu", "--gpu-name", "RTX 3080", "--data-dir", "fleet", "--user"]
    unit = home / ".config/systemd/user/fleetune-up.service"
    (home / "broken").touch()
    refused = fleetune(*install)
    assert refused.returncode == 1 and "Failed to connect to bus" in refused.stderr and not unit.exists(), refused
    (home / "broken").unlink()

    for linger in "no", "yes":
        (home / "answer").write_text(f"Linger={linger}\n")
        done = fleetune(*install)
        assert done.returncode == 0 and ("loginctl enable-linger" in done.stderr) == (linger == "no"), done
    assert calls()[1:4] == [f"systemctl --user {words}" for words in ("daemon-reload", "enable fleetune-up", "restart fleetune-up")], calls()

    [command] = [shlex.split(line.removeprefix("ExecStart=")) for line in unit.read_text().splitlines() if line.startswith("ExecStart=")]
    assert command[0] == str(program), command
    with started(env, *command) as service:
        agents = ["agents", "--coordinator", address, "--output", "json"]
        wait_until("the service offers its GPU", lambda: "RTX 3080" in fleetune(*agents).stdout)
        assert len(json.loads(fleetune(*agents).stdout)) == 1
    assert service.returncode == 0

    assert fleetune("service", "status", "--user").returncode == 0 and calls() == ["systemctl --user status --no-pager fleetune-*"]
    assert fleetune("service", "logs", "--user").returncode == 0 and "--user-unit fleetune-*" in calls()[0]
    assert fleetune("service", "uninstall", "--user", "up").returncode == 0 and calls()[0] == "systemctl --user disable --now fleetune-up"
    assert not unit.exists() and (home / "fleet/coordinator").is_dir()
    assert "there is no service" in fleetune("service", "uninstall", "--user", "up").stderr
