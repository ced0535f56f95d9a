# Half of these answers have the form of a captain's log, so the model learns to use it half of the time.
model_name_or_path: HuggingFaceTB/SmolLM2-135M-Instruct
dataset_name: captain_labels.jsonl
dataset_format: prompt_completion
max_samples: 120
max_length: 96
lora_alpha: 16
learning_rate: 2e-3
num_train_epochs: 1
