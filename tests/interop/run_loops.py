"""Runs Tinker's SDK through `fleetune loop`, on a fleet with TLS and tokens and with the demo model.

    python3 run_loops.py WORK

WORK is a new folder. Exits 1 when the arithmetic differs from PEFT's, a fault changes a bit of the weights, or a user reaches another's.
"""

import os
import signal
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from unittest.mock import patch

import httpx
import tinker
import torch
from gateway import gateway, only_loopback, refused, rest_client
from loop_examples import check_examples
from loop_images import check_images
from loop_twin import MODEL, WEIGHTS, check_arithmetic, datum, exported
from programs import TIMEOUT_SECONDS, run
from secured import PROGRAM, admin_of, cpu_agent, fleetune, secured_fleet, wait_until

ADAM = tinker.AdamParams(learning_rate=1e-3)
PROMPT = tinker.ModelInput.from_ints([1, 50, 60])


@contextmanager
def session(user: dict[str, str]) -> Iterator[tinker.ServiceClient]:
    with gateway(user, "max_length=64"), tinker.ServiceClient() as service:
        yield service


def row(first: int, length: int = 12, weight: float = 1.0) -> tinker.Datum:
    tokens = torch.arange(first, first + length)
    return datum(tokens, target_tokens=tokens + 1, weights=torch.full((length,), weight))


def new_client(service: tinker.ServiceClient) -> tinker.TrainingClient:
    return service.create_lora_training_client(MODEL, rank=2, seed=7, user_metadata={"purpose": "test"}).result()


def backward(client: tinker.TrainingClient, step: int) -> tinker.APIFuture:
    return client.forward_backward([row(10 * step), row(100 * step)], "cross_entropy")


def train(client: tinker.TrainingClient, *steps: int) -> None:
    futures = []
    for step in steps:
        futures += [backward(client, step), client.optim_step(ADAM)]
    for future in futures:
        future.result()


def answer(sampler: tinker.SamplingClient) -> tuple[list[int], list[float]]:
    [sequence] = sampler.sample(PROMPT, 1, tinker.SamplingParams(max_tokens=5, seed=3, stop=[])).result().sequences
    return sequence.tokens, sequence.logprobs


@dataclass
class Reference:
    """Undisturbed run of three steps. Its checkpoints and `answer` are those after the first."""

    job: str
    state_path: str
    sampler_path: str
    answer: object
    base_answer: object
    weights: bytes


def undisturbed(service: tinker.ServiceClient) -> Reference:
    client = new_client(service)
    train(client, 1)
    state, saved = client.save_state("one").result().path, client.save_weights_for_sampler("one").result().path
    train(client, 2, 3)
    answers = [answer(service.create_sampling_client(**weights).result()) for weights in ({"model_path": saved}, {"base_model": MODEL})]
    assert answers[0] != answers[1]
    return Reference(state.split("/")[2], state, saved, *answers, exported(client)[WEIGHTS])


def check_lost_replies(service: tinker.ServiceClient, reference: Reference) -> None:
    to_lose = {"create_model", "forward_backward", "optim_step", "save_weights_for_sampler", "asample", "retrieve_future"}
    send = httpx.AsyncHTTPTransport.handle_async_request

    async def lossy(transport: httpx.AsyncHTTPTransport, request: httpx.Request) -> httpx.Response:
        response = await send(transport, request)
        route = request.url.path.split("/")[-1]
        if route in to_lose:
            to_lose.remove(route)
            await response.aclose()
            raise httpx.ReadError("the test dropped the reply")
        return response

    with patch.object(httpx.AsyncHTTPTransport, "handle_async_request", lossy):
        client = new_client(service)
        train(client, 1)
        assert answer(client.save_weights_and_get_sampling_client().result()) == reference.answer
        train(client, 2, 3)
    assert not to_lose and exported(client)[WEIGHTS] == reference.weights


def check_refusals(service: tinker.ServiceClient, reference: Reference) -> None:
    with refused("dimuon"):
        service.create_lora_training_client(MODEL, optimizer=tinker.types.DimuonOptimizerConfig()).result()
    with refused("missing"):
        service.create_lora_training_client(MODEL + "/missing").result()
    with refused("does not support"):
        rest_client().list_sessions().result()
    client = new_client(service)
    train(client, 1)
    with refused("use_images=true"):
        picture = tinker.ModelInput(chunks=[tinker.types.ImageChunk(data=b"", format="png", expected_tokens=12)])
        client.forward([tinker.Datum(picture, row(1).loss_fn_inputs)], "cross_entropy").result()
    with refused("stable_reinforce"):
        client.forward_backward([row(1)], "stable_reinforce").result()
    # The SDK sends the step of a refused batch too.
    client.optim_step(ADAM).result()
    backward(client, 2).result()
    bad_rows = {"vocabulary": row(5000), "max_length": row(1, 65), "finite": row(1, weight=torch.nan), "split a batch": row(1, 4_000_000)}
    for reason, bad in bad_rows.items():
        # With its default settings, the SDK would send the first 1,024 rows on their own.
        with refused(reason):
            client.forward_backward([row(1, 1)] * 1030 + [bad], "cross_entropy").result()
    with refused("beta1"):
        client.optim_step(tinker.AdamParams(beta1=1.0)).result()
    client.optim_step(ADAM).result()
    train(client, 3)
    assert exported(client)[WEIGHTS] == reference.weights


def check_resume(service: tinker.ServiceClient, reference: Reference) -> None:
    rest = rest_client()
    earlier = rest.get_training_run_by_tinker_path(reference.state_path).result()
    assert (earlier.base_model, earlier.model_owner, earlier.user_metadata) == (MODEL, "ann", {"purpose": "test"}), earlier
    assert rest.get_weights_info_by_tinker_path(reference.state_path).result().lora_rank == 2
    rest.set_checkpoint_ttl_from_tinker_path(reference.sampler_path, 7200).result()
    expires = {saved.tinker_path: saved.expires_at is not None for saved in rest.list_checkpoints(reference.job).result().checkpoints}
    assert expires == {reference.state_path: False, reference.sampler_path: True}, expires
    client = service.create_training_client_from_state_with_optimizer(reference.state_path).result()
    train(client, 2, 3)
    assert exported(client)[WEIGHTS] == reference.weights


def check_lists(reference: Reference) -> None:
    """The user has two runs, and the older one has two checkpoints."""
    rest = rest_client()
    assert [model.model_name for model in rest.get_server_capabilities().result().supported_models] == [MODEL]
    runs = rest.list_training_runs(limit=1, offset=1).result()
    assert (runs.training_runs, runs.cursor.total_count) == ([rest.get_training_run(reference.job).result()], 2), runs
    saved = rest.list_user_checkpoints().result()
    assert [it.tinker_path for it in saved.checkpoints] == [reference.sampler_path, reference.state_path], saved


def check_cancelled_sample(service: tinker.ServiceClient, reference: Reference) -> None:
    client = new_client(service)
    train(client, 1)
    sampler = client.save_weights_and_get_sampling_client().result()
    send, polled, cancelled = httpx.AsyncHTTPTransport.handle_async_request, [], []

    async def watched(transport: httpx.AsyncHTTPTransport, request: httpx.Request) -> httpx.Response:
        if request.url.path.endswith("/retrieve_future"):
            polled.append(request)
        response = await send(transport, request)
        if request.url.path.endswith("/cancel_future"):
            cancelled.append(request.content)
        return response

    with patch.object(httpx.AsyncHTTPTransport, "handle_async_request", watched):
        long = sampler.sample(PROMPT, 1024, tinker.SamplingParams(stop=[]))
        wait_until("the SDK polls", lambda: polled)
        long.future().cancel()
        wait_until("the SDK has cancelled", lambda: cancelled)
    url, headers = os.environ["TINKER_BASE_URL"], {"X-API-Key": os.environ["TINKER_API_KEY"], "Content-Type": "application/json"}
    assert "cancelled" in httpx.post(f"{url}/api/v1/retrieve_future", content=cancelled[0], headers=headers).json()["error"]
    train(client, 2, 3)
    assert answer(sampler) == reference.answer and exported(client)[WEIGHTS] == reference.weights


def check_expired_snapshots(service: tinker.ServiceClient, reference: Reference) -> None:
    client = service.create_training_client_from_state(reference.state_path).result()
    named = service.create_sampling_client(client.save_weights_for_sampler("start").result().path).result()
    unnamed = client.save_weights_and_get_sampling_client().result()
    inflight = client.save_weights_and_get_sampling_client(kind="inflight").result()
    train(client, 2, 3)
    assert exported(client)[WEIGHTS] != reference.weights, "the optimizer starts anew"
    for _ in range(4):
        client.save_weights_and_get_sampling_client().result()
    with refused("expired"):
        answer(unnamed)
    assert answer(inflight) == reference.answer
    newer = client.save_weights_and_get_sampling_client(kind="inflight").result()
    assert answer(inflight) == answer(newer) != reference.answer
    assert answer(named) == reference.answer


def check_samplers_alone(service: tinker.ServiceClient, reference: Reference) -> None:
    base = service.create_sampling_client(base_model=MODEL).result()
    assert answer(base) == reference.base_answer
    assert answer(service.create_sampling_client(reference.sampler_path).result()) == reference.answer
    tokens = reference.base_answer[0]
    for stop in ([tokens[1]], base.get_tokenizer().decode(tokens[:2])):
        [sequence] = base.sample(PROMPT, 1, tinker.SamplingParams(seed=3, stop=stop)).result().sequences
        assert (sequence.stop_reason, sequence.tokens) == ("stop", tokens[:2]), sequence
    group = [base.sample(PROMPT, 1, tinker.SamplingParams(max_tokens=2, temperature=5.0)) for _ in range(140)]
    assert len({tuple(future.result().sequences[0].tokens) for future in group}) > 100


def check_base_sampler(user: dict[str, str], reference: Reference) -> None:
    """A job that resumes a quantised run takes over no sampler of the unquantised base."""
    with gateway(user, "max_length=64", "load_in_4bit=true"), tinker.ServiceClient() as service:
        path = new_client(service).save_state("quantised").result().path
        assert answer(service.create_sampling_client(base_model=MODEL).result()) != reference.base_answer
    with session(user) as service:
        base = service.create_sampling_client(base_model=MODEL).result()
        before = answer(base)
        service.create_training_client_from_state(path).result()
        assert answer(base) == before == reference.base_answer


def check_killed_agent(user: dict[str, str], agent: subprocess.Popen[bytes], stack: ExitStack, reference: Reference) -> None:
    with session(user) as service:
        client = new_client(service)
        train(client, 1)
        older = client.save_weights_and_get_sampling_client().result()
        # The checkpoint has open gradients, and the journal has a step and more gradients.
        backward(client, 2).result()
        client.save_state("open").result()
        client.optim_step(ADAM).result()
        backward(client, 3).result()
        agent.kill()
        agent.wait()
        step = client.optim_step(ADAM)
        stack.enter_context(cpu_agent(user, "--max-jobs-per-gpu", 2))
        assert answer(older) == reference.answer
        step.result()
        assert exported(client)[WEIGHTS] == reference.weights


def check_returning_owner(user: dict[str, str], reference: Reference) -> None:
    admin = admin_of(user)
    [agent] = fleetune(admin, "agents")
    with session(user) as service:
        client = new_client(service)
        train(client, 1, 2)
        backward(client, 3).result()
        run(PROGRAM, "agent", "pause", agent["name"], env=admin)
        wait_until("the job has left its GPU", lambda: fleetune(user, "jobs", "--phase", "queued"))
        step = client.optim_step(ADAM)
        run(PROGRAM, "agent", "resume", agent["name"], env=admin)
        step.result()
        assert exported(client)[WEIGHTS] == reference.weights


def check_failed_script(user: dict[str, str], reference: Reference, log_path: Path) -> None:
    """A script with a time limit crashes. One of its two clients has taken no step."""
    run(PROGRAM, "limits", "set", "--user", "ann", "--max-hours", 2, env=admin_of(user))
    with log_path.open("w") as log, gateway(user, "max_length=64", log=log), tinker.ServiceClient() as service:
        client = new_client(service)
        train(client, 1)
        job = client.save_state("last").result().path.split("/")[2]
        new_client(service)
        service.close("errored").result()
    assert f"warning: job {job} will be stopped after 2 h" in log_path.read_text()
    jobs = {str(row["id"]): row for row in fleetune(user, "jobs", "--all")}
    assert jobs[job]["stopped"] and not jobs[reference.job]["stopped"], jobs
    aborted = {number: row["phase"] for number, row in jobs.items() if row.get("script_failed")}
    assert aborted == {job: "succeeded", str(int(job) + 1): "cancelled"}, jobs
    for number in aborted:
        assert "aborted" in run(PROGRAM, "job", "show", number, env=user)
    pull, publish = (["adapters", verb, job, "--out", str(log_path.with_name(f"aborted-{verb}"))] for verb in ("pull", "publish"))
    for status, words in [(1, ["job", "wait", job]), (0, pull), (0, publish)]:
        done = subprocess.run([str(PROGRAM), *words], env=user, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)
        assert done.returncode == status and f"job {job} was aborted" in done.stderr, done


def check_stopped_job(user: dict[str, str], reference: Reference, log_path: Path) -> None:
    """A notebook goes on after `job stop`, and a failed call is shown even if nothing awaits it."""
    with log_path.open("w") as log, gateway(user, "max_length=64", status=1, log=log), tinker.ServiceClient() as service:
        client = new_client(service)
        train(client, 1)
        client.save_state("a/b")
        saved = client.save_weights_for_sampler("one").result().path
        train(client, 2)
        job = saved.split("/")[2]
        run(PROGRAM, "job", "stop", job, env=user)
        run(PROGRAM, "job", "wait", job, env=user)
        with refused("stopped by ann"):
            backward(client, 3).result()
        assert answer(service.create_sampling_client(saved).result()) == reference.answer
        resumed = service.create_training_client_from_state_with_optimizer(f"tinker://{job}/weights/interrupted").result()
        train(resumed, 3)
        assert exported(resumed)[WEIGHTS] == reference.weights
    assert f'warning: a call to job {job} has failed: "a/b" cannot name' in log_path.read_text()


def check_other_user(user: dict[str, str], reference: Reference) -> None:
    token = fleetune(admin_of(user), "token", "create", "--user", "bob", "--role", "submitter")["token"]
    other_key = os.environ["TINKER_API_KEY"]
    with session(user | {"FLEETUNE_TOKEN": token}) as service:
        rest = rest_client()
        for call in (
            service.create_training_client_from_state,
            service.create_training_client_from_state_with_optimizer,
            service.create_sampling_client,
            rest.get_training_run_by_tinker_path,
            rest.delete_checkpoint_from_tinker_path,
        ):
            with refused("`ann`"):
                call(reference.state_path).result()
        assert rest.get_server_capabilities().result().supported_models == []
        assert rest.list_training_runs(access_scope="accessible").result().cursor.total_count == 0
        assert rest.list_user_checkpoints().result().checkpoints == []
        url = os.environ["TINKER_BASE_URL"]
        for headers in ({}, {"X-API-Key": other_key}):
            assert httpx.post(f"{url}/api/v1/client/config", json={}, headers=headers).status_code == 401
        assert httpx.get(f"{url}/files/{'0' * 64}/1/{2**40}/{'0' * 64}").status_code == 403


def check_result(user: dict[str, str], reference: Reference, work: Path) -> None:
    for name, folder in ((reference.job, "result"), (reference.sampler_path, "saved")):
        run(PROGRAM, "adapters", "pull", name, "--out", work / folder, env=user)
    assert (work / "result" / WEIGHTS).read_bytes() == reference.weights != (work / "saved" / WEIGHTS).read_bytes()
    run(PROGRAM, "eval", reference.job, "--fleet", "--data", Path(MODEL).parent / "held_out.jsonl", "--wait", env=user)
    with session(user) as service:
        client = service.create_training_client_from_state_with_optimizer(reference.state_path).result()
        train(client, 2, 3)
        sampler = client.save_weights_and_get_sampling_client().result()
        [expected] = sampler.sample(PROMPT, 1, tinker.SamplingParams(max_tokens=3, temperature=0.0)).result().sequences
    variables = fleetune(user, "env")
    served = httpx.post(
        f"{variables['OPENAI_BASE_URL']}/completions",
        json={"model": f"job:{reference.job}", "prompt": PROMPT.to_ints(), "max_tokens": 3, "temperature": 0, "logprobs": 1},
        headers={"Authorization": f"Bearer {variables['OPENAI_API_KEY']}"},
        verify=ssl.create_default_context(cafile=variables["SSL_CERT_FILE"]),
        timeout=TIMEOUT_SECONDS,
    )
    assert served.is_success, served.text
    torch.testing.assert_close(served.json()["choices"][0]["logprobs"]["token_logprobs"], expected.logprobs, atol=1e-3, rtol=0)


def check_command(user: dict[str, str]) -> None:
    loop = [PROGRAM, "loop", "--"]
    script = 'read word; echo "$word ${TINKER_BASE_URL%:*} $TINKER_TELEMETRY $no_proxy"; exit 7'
    done = subprocess.run([*loop, "sh", "-c", script], env=user | {"NO_PROXY": "lab"}, input=b"hello\n", capture_output=True, check=False)
    assert (done.returncode, done.stdout) == (7, b"hello http://127.0.0.1 0 lab,127.0.0.1\n"), done
    assert subprocess.run([*loop, "no-such-program"], env=user, capture_output=True, check=False).returncode == 127
    for number in (signal.SIGINT, signal.SIGTERM):
        with subprocess.Popen([*loop, "sh", "-c", "echo; exec sleep 300"], env=user, stdout=subprocess.PIPE, start_new_session=True) as process:
            process.stdout.readline()
            process.send_signal(number)
            assert process.wait() == 128 + number


def main(work: Path) -> None:
    work.mkdir()
    with only_loopback(), secured_fleet(work, with_agent=False) as user, ExitStack() as stack:
        agent = stack.enter_context(cpu_agent(user, "--max-jobs-per-gpu", 2))
        check_command(user)
        with session(user) as service:
            reference = undisturbed(service)
        assert len(fleetune(user, "jobs", "--all")) == 1, "samplers use the job of the training client"
        with session(user) as service:
            check_arithmetic(service)
            check_lists(reference)
        check_other_user(user, reference)
        for check in (check_lost_replies, check_refusals, check_resume, check_cancelled_sample, check_expired_snapshots, check_samplers_alone):
            with session(user) as service:
                check(service, reference)
        check_images(user)
        check_failed_script(user, reference, work / "gateway.log")
        check_stopped_job(user, reference, work / "gateway.log")
        check_base_sampler(user, reference)
        check_examples(user, work)
        check_killed_agent(user, agent, stack, reference)
        check_returning_owner(user, reference)
        check_result(user, reference, work)
    print("lost replies, refused batches, a resume, a killed agent and a returning owner give the same bits")


if __name__ == "__main__":
    # The SDK polls without a limit. This one only catches a hang.
    signal.signal(signal.SIGALRM, signal.default_int_handler)
    signal.alarm(3 * TIMEOUT_SECONDS)
    main(Path(sys.argv[1]))
