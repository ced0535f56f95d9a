"""The manifests in a shared cluster: a real API server admits their pods, and the pods' commands form a fleet.

No controller, kubelet or KEDA runs. The test makes the pods from their templates, and starts their commands.
"""

import copy
import json
import re
import subprocess
from pathlib import Path
from typing import Any

from machine import ADDRESS, Account, machine, wait_for

Object = dict[str, Any]

SERVER = "https://127.0.0.1:6443"
KUBECTL = ("kubectl", "--server", SERVER, "--token", "secret", "--insecure-skip-tls-verify", "--namespace", "lab")
COORDINATOR = "fleetune-coordinator.lab.svc"
# Room for one pod of each template.
QUOTA = {
    "requests.cpu": "10",
    "limits.cpu": "10",
    "requests.memory": "68Gi",
    "limits.memory": "68Gi",
    "requests.nvidia.com/gpu": "2",
}


def start_api_server(root: Account) -> None:
    etcd = "http://127.0.0.1:2379"
    root.run("openssl", "ecparam", "-genkey", "-noout", "-name", "prime256v1", "-out", "accounts.key")
    (root.home / "tokens").write_text("secret,admin,1,system:masters\n")
    root.start("etcd", "etcd", "--listen-client-urls", etcd, "--advertise-client-urls", etcd)
    options = {
        "etcd-servers": etcd,
        "bind-address": "127.0.0.1",
        "advertise-address": ADDRESS,
        "cert-dir": "certificates",
        "token-auth-file": "tokens",
        "service-cluster-ip-range": "10.96.0.0/24",
        "service-account-issuer": SERVER,
        "service-account-key-file": "accounts.key",
        "service-account-signing-key-file": "accounts.key",
    }
    root.start("kube-apiserver", "kube-apiserver", *(f"--{key}={value}" for key, value in options.items()))
    ready = ("curl", "--silent", "--insecure", "--oauth2-bearer", "secret", f"{SERVER}/readyz")
    wait_for("the API server", lambda: root.attempt(*ready).stdout == "ok")


def create(root: Account, item: Object) -> subprocess.CompletedProcess[str]:
    return root.attempt(*KUBECTL, "create", "--validate=strict", "--filename=-", stdin=json.dumps(item))


def create_namespace(root: Account) -> None:
    """Creates the namespace with what its controllers would add: an account, and the quota's status."""
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    items = [
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "lab", "labels": labels}},
        {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}},
        {"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "lab"}, "spec": {"hard": QUOTA}},
    ]
    root.run(*KUBECTL, "create", "--filename=-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
    status = {"status": {"hard": QUOTA, "used": dict.fromkeys(QUOTA, "0")}}
    root.run(*KUBECTL, "patch", "quota", "lab", "--subresource=status", "--type=merge", "--patch", json.dumps(status))


def read_manifest(root: Account, name: str) -> list[Object]:
    """Returns a file's objects. `kubectl patch --local` reads YAML without knowing their kinds."""
    text = Path("packaging", name).read_text().replace(".default.svc", ".lab.svc")
    convert = ("patch", "--local", "--filename=-", "--type=merge", "--patch={}", "--output=jsonpath={@}{'\\n'}")
    return [json.loads(line) for line in root.run(*KUBECTL, *convert, stdin=text).splitlines()]


def pod_of(workload: Object) -> Object:
    """Returns the first pod that the controller of a StatefulSet or a Job would create."""
    name = f"{workload['metadata']['name']}-0"
    spec = copy.deepcopy(workload["spec"]["template"]["spec"])
    for claim in workload["spec"].get("volumeClaimTemplates", []):
        volume = claim["metadata"]["name"]
        spec["volumes"].append({"name": volume, "persistentVolumeClaim": {"claimName": f"{volume}-{name}"}})
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "lab"}, "spec": spec}


def check_admission(root: Account, objects: list[Object], pods: list[Object]) -> None:
    def refuses(pod: Object, reason: str) -> None:
        result = create(root, pod)
        assert result.returncode != 0 and reason in result.stderr, f"expected `{reason}`: {result}"
        print(f"ok: a planted pod is refused with `{reason}`")

    # The level `baseline` would admit the first of these.
    for key, reason in (("securityContext", 'violates PodSecurity "restricted'), ("resources", "failed quota")):
        planted = copy.deepcopy(pods[1])
        del planted["spec"]["containers"][0][key]
        refuses(planted, reason)
    result = create(root, {"apiVersion": "v1", "kind": "List", "items": objects + pods})
    assert result.returncode == 0 and not result.stderr, result.stderr
    print(result.stdout, end="")
    refuses(pods[1] | {"metadata": {"name": "one-too-many"}}, "exceeded quota")


def start_pod(pod: Object, secrets: dict[str, str], *more: str) -> tuple[Account, subprocess.Popen[bytes]]:
    """Starts a pod's command as its user, who can write only to a folder that stands for the volume /data."""
    name = pod["metadata"]["name"]
    (container,) = pod["spec"]["containers"]
    account = Account(name, pod["spec"]["securityContext"]["runAsUser"])
    image = re.findall(r"^ENV (.*)", Path("packaging/Containerfile").read_text(), re.MULTILINE)
    variables = {"HOME": "/"} | dict(word.split("=") for line in image for word in line.split())
    for variable in container["env"]:
        match variable:
            case {"value": value}:
                variables[variable["name"]] = value
            case {"valueFrom": {"fieldRef": {"fieldPath": path}}}:
                variables[variable["name"]] = pod["metadata"][path.removeprefix("metadata.")]
            case _:
                variables[variable["name"]] = secrets[variable["valueFrom"]["secretKeyRef"]["name"]]
    account.variables = {key: re.sub("^/data", str(account.home), value) for key, value in variables.items()}
    arguments = [re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], word) for word in container["args"]]
    return account, account.start(name, "fleetune", *arguments, *more)


def check_trigger(root: Account, coordinator: Account, trigger: dict[str, str]) -> None:
    """Makes the request of KEDA's metrics-api scaler."""
    token = coordinator.fleetune("token", "create", "--user", "keda", "--role", "viewer")["token"]
    authority = coordinator.home / "fleetune/coordinator/authority.pem"
    request = ("curl", "--silent", "--fail-with-body", "--cacert", authority, "--oauth2-bearer", token, trigger["url"])
    demand = json.loads(root.run(*request))
    assert demand[trigger["valueLocation"]] == 0, demand
    # Go withholds a client certificate only if the server names the issuers that it accepts.
    handshake = root.attempt("openssl", "s_client", "-connect", f"{COORDINATOR}:7070").stdout
    assert "Acceptable client certificate CA names" in handshake, handshake
    print("ok: a viewer reads the demand at the trigger's address")


def check_fleet(root: Account, pods: list[Object], trigger: dict[str, str]) -> None:
    coordinator, _ = start_pod(pods[0], {})
    wait_for("the coordinator", lambda: coordinator.attempt("fleetune", "agents").returncode == 0)
    token = coordinator.fleetune("token", "create", "--agent", "--uses", "10000", "--valid", "365d")["token"]
    gpu = ("--device", "cpu", "--vram", "2GiB")
    _, agent = start_pod(pods[1], {"fleetune-join": token}, *gpu)
    _, temporary = start_pod(pods[2], {"fleetune-join-temporary": token}, *gpu)
    names = {pod["metadata"]["name"] for pod in pods[1:]}

    def have_joined() -> bool:
        assert agent.poll() is None and temporary.poll() is None, "an agent has ended"
        return {it["name"] for it in coordinator.fleetune("agents") if it["connected"]} == names

    wait_for("both agents", have_joined)
    marked = [it["name"] for it in coordinator.fleetune("agents") if it["temporary"]]
    assert marked == [pods[2]["metadata"]["name"]], f"only the Job's agent may end by itself: {marked}"
    temporary.terminate()
    wait_for("the end of the temporary agent", lambda: temporary.poll() is not None)
    assert temporary.returncode == 0, "Kubernetes would count the pod as failed"
    check_trigger(root, coordinator, trigger)


def main() -> None:
    with machine("fleetune-coordinator", COORDINATOR) as root:
        start_api_server(root)
        create_namespace(root)
        service, *sets = read_manifest(root, "kubernetes.yaml")
        _, scaled = read_manifest(root, "keda.yaml")
        job = {"apiVersion": "batch/v1", "kind": "Job", "metadata": scaled["metadata"], "spec": scaled["spec"]["jobTargetRef"]}
        pods = [pod_of(workload) for workload in (*sets, job)]
        check_admission(root, [service, *sets, job], pods)
        check_fleet(root, pods, scaled["spec"]["triggers"][0]["metadata"])


if __name__ == "__main__":
    main()
