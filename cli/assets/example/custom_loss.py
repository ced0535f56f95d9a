"""Trains on questions with several correct answers, by maximum marginal likelihood.

    fleetune loop -- python custom_loss.py
"""

import argparse

import tinker  # type: ignore[import-not-found]
import torch  # type: ignore[import-not-found]

ANSWERS = {
    "Name a planet.": ["Mars", "Venus", "Earth"],
    "Name a metal.": ["Iron", "Gold"],
    "Name a season.": ["Summer", "Winter"],
}


def marginal_loss(rows: list[tinker.Datum], logprobs: list[torch.Tensor]) -> tuple[torch.Tensor, dict[str, float]]:
    """Returns the mean of -log P(any correct answer) over the questions, and metrics."""
    masks = [row.loss_fn_inputs["weights"].to_torch() for row in rows]
    per_answer = torch.stack([(logp * mask).sum() for logp, mask in zip(logprobs, masks)])
    groups = per_answer.split([len(answers) for answers in ANSWERS.values()])
    per_question = torch.stack([group.logsumexp(0) for group in groups])
    return -per_question.mean(), {"correct": per_question.exp().mean().item()}


def datum(prompt: list[int], answer: list[int]) -> tinker.Datum:
    """Returns a row whose targets are the next tokens, with weight 1 on the answer."""
    tokens = prompt + answer
    weights = [0.0] * len(prompt) + [1.0] * len(answer)
    return tinker.Datum(tinker.ModelInput.from_ints(tokens[:-1]), {"target_tokens": tokens[1:], "weights": weights[1:]})


def train(service: tinker.ServiceClient, model: str, steps: int) -> None:
    client = service.create_lora_training_client(model, rank=8, seed=0, train_unembed=False).result()
    tokenizer = client.get_tokenizer()
    rows = []
    for question, answers in ANSWERS.items():
        chat = [{"role": "user", "content": question}]
        prompt = tokenizer.apply_chat_template(chat, add_generation_prompt=True, return_dict=False)
        for answer in answers:
            rows.append(datum(prompt, tokenizer.encode(answer + tokenizer.eos_token, add_special_tokens=False)))

    for step in range(1, steps + 1):
        backward = client.forward_backward_custom(rows, marginal_loss)
        client.optim_step(tinker.AdamParams(learning_rate=5e-4)).result()
        metrics = backward.result().metrics
        print(f"step {step}: loss {metrics['loss:sum']:.3f}, P(correct) {metrics['correct']:.1%}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--model", default="HuggingFaceTB/SmolLM2-135M-Instruct")
    parser.add_argument("--steps", type=int, default=8)
    args = parser.parse_args()
    with tinker.ServiceClient() as service:
        train(service, args.model, args.steps)
