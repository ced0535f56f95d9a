# SmolVLM learns invented names for four shapes. `fleetune submit shapes.yaml --follow` trains it.
name: shapes
model_name_or_path: HuggingFaceTB/SmolVLM-256M-Instruct
dataset_name: shapes/train.csv    # 176 images, each with its label
prompt_template: What shape is this?
completion_template: "{{ label }}"
do_image_splitting: false         # 64 tokens for an image, instead of 1,088
max_length: 128
r: 16
lora_alpha: 32
learning_rate: 5e-4
warmup_steps: 4
per_device_train_batch_size: 2
num_train_epochs: 1
test_split_size: 8
stratify_by_column: label
predict_with_generate: true
eval_max_new_tokens: 8
eval_strategy: epoch
metric_for_best_model: exact_match
