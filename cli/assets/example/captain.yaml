# SmolLM2 learns to answer like a ship's captain. `fleetune submit captain.yaml --follow` trains it.
name: captain
model_name_or_path: HuggingFaceTB/SmolLM2-135M-Instruct   # on the Hugging Face hub
dataset_name: captain.jsonl                               # 200 rows in alpaca format
r: 8
lora_alpha: 16
target_modules: all-linear
learning_rate: 1e-3
lr_scheduler_type: cosine
warmup_ratio: 0.1
per_device_train_batch_size: 8
num_train_epochs: 1
max_length: 128
save_steps: 10
