"""Downloads SmolLM2-135M-Instruct from the Hugging Face hub and writes it as a Q4_1 GGUF file.

    smollm2_to_gguf.py OUT.gguf

llama.cpp's package `gguf` names, quantises and writes the tensors, so the file does not depend on the code that it tests.
"""

import json
import sys
from pathlib import Path
from typing import Any

import gguf
import numpy as np
import safetensors
from gguf import GGMLQuantizationType
from huggingface_hub import hf_hub_download
from numpy.typing import NDArray

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"


def download(name: str) -> bytes:
    return Path(hf_hub_download(MODEL, name)).read_bytes()


def add_shape(writer: gguf.GGUFWriter, config: dict[str, Any]) -> None:
    writer.add_block_count(config["num_hidden_layers"])
    writer.add_context_length(config["max_position_embeddings"])
    writer.add_embedding_length(config["hidden_size"])
    writer.add_feed_forward_length(config["intermediate_size"])
    writer.add_head_count(config["num_attention_heads"])
    writer.add_head_count_kv(config["num_key_value_heads"])
    writer.add_rope_freq_base(config["rope_theta"])
    writer.add_rope_dimension_count(head_dim(config))
    writer.add_layer_norm_rms_eps(config["rms_norm_eps"])
    writer.add_vocab_size(config["vocab_size"])


def head_dim(config: dict[str, int]) -> int:
    return config["hidden_size"] // config["num_attention_heads"]


def add_tokenizer(writer: gguf.GGUFWriter, tokenizer: dict[str, Any], settings: dict[str, Any]) -> None:
    ids = tokenizer["model"]["vocab"]
    tokens = sorted(ids, key=ids.get)
    special = {token["content"] for token in tokenizer["added_tokens"] if token["special"]}
    writer.add_tokenizer_model("gpt2")
    writer.add_tokenizer_pre("smollm")
    writer.add_token_list(tokens)
    writer.add_token_types([gguf.TokenType.CONTROL if token in special else gguf.TokenType.NORMAL for token in tokens])
    writer.add_token_merges(tokenizer["model"]["merges"])
    writer.add_bos_token_id(ids[settings["bos_token"]])
    writer.add_eos_token_id(ids[settings["eos_token"]])
    writer.add_unk_token_id(ids[settings["unk_token"]])
    writer.add_pad_token_id(ids[settings["pad_token"]])
    writer.add_add_space_prefix(False)
    writer.add_add_bos_token(False)
    writer.add_chat_template(settings["chat_template"])


def interleave(weight: NDArray[np.float32], rows_per_head: int) -> NDArray[np.float32]:
    """Reorders rows for RoPE: transformers pairs the halves of a head, llama.cpp pairs neighbours."""
    order = np.arange(len(weight)).reshape(-1, 2, rows_per_head // 2).transpose(0, 2, 1)
    return weight[order.ravel()]


def add_weights(writer: gguf.GGUFWriter, config: dict[str, Any], file: bytes) -> None:
    names = gguf.get_tensor_name_map(gguf.MODEL_ARCH.LLAMA, config["num_hidden_layers"])
    for key, tensor in sorted(safetensors.deserialize(file)):
        name = names[key.removesuffix(".weight")]
        stored = GGMLQuantizationType[tensor["dtype"]]
        weight = gguf.dequantize(np.frombuffer(tensor["data"], np.uint8), stored).reshape(tensor["shape"])
        if name.endswith(("attn_q", "attn_k")):
            weight = interleave(weight, head_dim(config))
        kind = GGMLQuantizationType.F32
        if weight.ndim == 2:
            # llama.cpp converts matrices to f16 first, and keeps 8 bits of an embedding that is also the head.
            weight = weight.astype(np.float16).astype(np.float32)
            kind = GGMLQuantizationType.Q8_0 if name == "token_embd" else GGMLQuantizationType.Q4_1
        writer.add_tensor(f"{name}.weight", gguf.quantize(weight, kind), raw_dtype=kind)


def main(out: str) -> None:
    config = json.loads(download("config.json"))
    writer = gguf.GGUFWriter(out, "llama")
    writer.add_name(MODEL)
    writer.add_file_type(gguf.LlamaFileType.MOSTLY_Q4_1)
    writer.add_quantization_version(gguf.GGML_QUANT_VERSION)
    add_shape(writer, config)
    add_tokenizer(writer, json.loads(download("tokenizer.json")), json.loads(download("tokenizer_config.json")))
    add_weights(writer, config, download("model.safetensors"))
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(sys.argv[1])
