# SmolLM2 learns to answer in JSON.
name: json
task: grpo
model_name_or_path: HuggingFaceTB/SmolLM2-135M-Instruct
dataset_name: captain_json.jsonl   # 200 prompts
rewards:
  - json: {schema: {type: object, required: [answer]}, partial: 0}
num_generations: 8                # answers to each prompt
per_device_train_batch_size: 32   # answers of a step, so 4 prompts
max_prompt_length: 64
max_completion_length: 24
r: 16
lora_alpha: 32
learning_rate: 3e-4
lr_scheduler_type: constant
max_steps: 14
test_split_size: 50
num_generations_eval: 2
eval_on_start: true
