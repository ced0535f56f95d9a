# The reward model learns to prefer that form.
task: reward
model_name_or_path: HuggingFaceTB/SmolLM2-135M-Instruct
init_adapter: job:sft
dataset_name: captain_pairs.jsonl
max_samples: 48
max_length: 96
center_rewards_coefficient: 0.1
learning_rate: 5e-4
num_train_epochs: 1
