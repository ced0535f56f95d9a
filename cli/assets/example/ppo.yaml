# PPO raises the reward, and `kl_coef` holds the model near the result of `sft`.
task: ppo
model_name_or_path: HuggingFaceTB/SmolLM2-135M-Instruct
init_adapter: job:sft
dataset_name: captain_pairs.jsonl   # only the prompts are used
rewards:
  - model: job:reward
max_prompt_length: 64
response_length: 32
temperature: 1.0
missing_eos_penalty: 1.0
kl_coef: 0.1
num_ppo_epochs: 1
learning_rate: 2e-4
max_steps: 10
test_split_size: 32
eval_on_start: true
