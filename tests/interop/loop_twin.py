"""Compares a training client with PEFT and PyTorch's AdamW: every loss, a custom loss, and samples."""

import tempfile
from pathlib import Path

import tinker
import torch
from gateway import rest_client
from peft import PeftModel
from programs import WITHOUT_PROXY
from safetensors.torch import load
from transformers import AutoModelForCausalLM

MODEL = str(Path(__file__).resolve().parents[2] / "cli/assets/demo/model")
WEIGHTS = "adapter_model.safetensors"
# Together they exceed `max_length`, so a batch takes several passes.
ROW_LENGTHS = (1, 9, 40, 64)
# Settings that the client sends, and the bounds that they mean.
LOSSES = [
    ("cross_entropy", {}, None),
    ("importance_sampling", {}, None),
    ("ppo", {}, (0.8, 1.2)),
    ("ppo", {"clip_low_threshold": 0.5}, (0.5, 1.2)),
    ("cispo", {}, (0.0, 4.0)),
    ("cispo", {"clip_low_threshold": 0.7, "clip_high_threshold": 1.5}, (0.7, 1.5)),
    ("custom", {}, None),
]


def exported(client: tinker.TrainingClient) -> dict[str, bytes]:
    """Returns PEFT's files with the client's present weights."""
    path = client.save_weights_external("export").result().path
    rest = rest_client()
    files = {name: WITHOUT_PROXY.open(url).read() for name, url in rest.get_external_weights_urls(path).result().urls.items()}
    rest.delete_checkpoint_from_tinker_path(path).result()
    return files


def datum(tokens: torch.Tensor, **inputs: torch.Tensor) -> tinker.Datum:
    return tinker.Datum(tinker.ModelInput.from_ints(tokens.tolist()), inputs)


def custom_loss(_rows: list[tinker.Datum], logprobs: list[torch.Tensor]) -> tuple[torch.Tensor, dict[str, float]]:
    """Couples the rows, as DPO does, and has gradients of both signs."""
    return torch.stack([row.mean() for row in logprobs]).var(), {}


def row_loss(name: str, bounds: tuple[float, float] | None, row: tinker.Datum, logp: torch.Tensor) -> torch.Tensor:
    inputs = {key: value.to_torch() for key, value in row.loss_fn_inputs.items()}
    if name == "cross_entropy":
        return -(inputs["weights"] * logp).sum()
    ratio, advantages = (logp - inputs["logprobs"]).exp(), inputs["advantages"]
    if name == "importance_sampling":
        return -(ratio * advantages).sum()
    if name == "ppo":
        return -torch.minimum(ratio * advantages, ratio.clamp(*bounds) * advantages).sum()
    return -(ratio.clamp(*bounds).detach() * advantages * logp).sum()


def assert_close(found: object, expected: torch.Tensor) -> None:
    torch.testing.assert_close(torch.as_tensor(found), expected.detach(), atol=2e-3, rtol=2e-4)


class Twin:
    def __init__(self, client: tinker.TrainingClient) -> None:
        self.client = client
        with tempfile.TemporaryDirectory() as folder:
            for name, content in exported(client).items():
                Path(folder, name).write_bytes(content)
            base = AutoModelForCausalLM.from_pretrained(MODEL, dtype=torch.float32)
            self.model = PeftModel.from_pretrained(base, folder, is_trainable=True)
        self.parameters = {name.replace(".default", ""): value for name, value in self.model.named_parameters() if value.requires_grad}
        self.optimizer = torch.optim.AdamW(self.parameters.values())

    def logprobs(self, tokens: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        return self.model(tokens[None]).logits[0].log_softmax(-1).gather(1, targets[:, None])[:, 0]

    def backward(self, name: str, config: dict[str, float], bounds: tuple[float, float] | None) -> None:
        rows, logprobs = [], []
        for length in ROW_LENGTHS:
            tokens, targets = torch.randint(self.model.config.vocab_size, (2, length))
            logprobs.append(self.logprobs(tokens, targets))
            weights = torch.randn(length) * (torch.arange(length) % 3 != 1)
            if name in ("cross_entropy", "custom"):
                rows.append(datum(tokens, target_tokens=targets, weights=weights))
            else:
                rows.append(datum(tokens, target_tokens=targets, advantages=weights, logprobs=logprobs[-1].detach() + torch.randn(length)))
        if name == "custom":
            loss, found = custom_loss(rows, logprobs)[0], self.client.forward_backward_custom(rows, custom_loss).result()
        else:
            loss = sum(row_loss(name, bounds, row, logp) for row, logp in zip(rows, logprobs, strict=True))
            found = self.client.forward_backward(rows, name, config).result()
        loss.backward()
        assert_close(found.metrics["loss:sum"], loss)
        for output, expected in zip(found.loss_fn_outputs, logprobs, strict=True):
            assert_close(output["logprobs"].data, expected)

    def step(self, adam: tinker.AdamParams) -> float:
        """Returns the distance between the two sets of weights, relative to the length of the step."""
        before = torch.nn.utils.parameters_to_vector(self.parameters.values())
        norm = torch.nn.utils.clip_grad_norm_(self.parameters.values(), adam.grad_clip_norm or torch.inf)
        self.optimizer.param_groups[0].update(lr=adam.learning_rate, betas=(adam.beta1, adam.beta2), eps=adam.eps, weight_decay=adam.weight_decay)
        self.optimizer.step()
        self.optimizer.zero_grad()
        assert_close(self.client.optim_step(adam).result().metrics["grad_norm"], norm)
        weights = load(exported(self.client)[WEIGHTS])
        found = torch.cat([weights[name].flatten() for name in self.parameters])
        expected = torch.nn.utils.parameters_to_vector(self.parameters.values())
        # Rounding errors of one step must not count in the next.
        torch.nn.utils.vector_to_parameters(found, self.parameters.values())
        return ((found - expected).norm() / (expected - before).norm()).item()

    def check_samples(self, sampler: tinker.SamplingClient) -> None:
        prompt = [1, 50, 60, 70]
        params = tinker.SamplingParams(max_tokens=6, temperature=2.0, top_k=50, stop=[], seed=1)
        found = sampler.sample(tinker.ModelInput.from_ints(prompt), 3, params, include_prompt_logprobs=True).result()
        assert len({tuple(sequence.tokens) for sequence in found.sequences}) == 3
        for sequence in found.sequences:
            assert (sequence.stop_reason, len(sequence.tokens)) == ("length", 6)
            tokens = torch.tensor(prompt + sequence.tokens)
            assert_close(found.prompt_logprobs[1:] + sequence.logprobs, self.logprobs(tokens[:-1], tokens[1:]))
        last = sampler.compute_logprobs(tinker.ModelInput.from_ints(prompt), prompt_logprobs_last_n=1).result()
        assert last == [None, None, None, found.prompt_logprobs[-1]], last


def check_arithmetic(service: tinker.ServiceClient) -> None:
    torch.manual_seed(0)
    twin = Twin(service.create_lora_training_client(MODEL, rank=4, seed=1).result())
    assert twin.model.peft_config["default"].lora_alpha == 32 and any("lm_head" in name for name in twin.parameters)
    # With a small `eps`, Adam hides the scale of the gradients.
    settings = [tinker.AdamParams(learning_rate=1e-3, eps=1.0), tinker.AdamParams(learning_rate=5e-4, beta1=0.5, weight_decay=0.1, grad_clip_norm=1.0)]
    for loss in LOSSES:
        for batches, adam in enumerate(settings, start=1):
            for _ in range(batches):
                twin.backward(*loss)
            error = twin.step(adam)
            print(f"{loss[0]} {loss[1]}, eps {adam.eps}: the step differs from PEFT's by {error:.1e}")
            assert error < 1e-3
    twin.check_samples(twin.client.save_weights_and_get_sampling_client().result())
    with twin.model.disable_adapter():
        twin.check_samples(service.create_sampling_client(base_model=MODEL).result())
