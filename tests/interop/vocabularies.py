"""Small tokenizers of each kind that `fleetune export` writes."""

import json
from pathlib import Path

from tokenizers import (
    AddedToken,
    Regex,
    Tokenizer,
    decoders,
    models,
    normalizers,
    pre_tokenizers,
    processors,
    trainers,
)

SIZE = 512
TEXTS = [
    "Ahoy, matey! We've 1234567 sails; I'M sure it's McGregor's.",
    "  two\n\n\tlines  \r\n",
    "path/to/camelCaseName();\n/ héllo wörld 文字 🦜",
]
# Vowels that are combining marks.
MARKS = "नमस्ते दुनिया"
SPECIALS = ["<unk>", "<s>", "</s>", "<|endoftext|>", "<|user|>", "<|assistant|>", "<|end|>"]

CONTRACTION = r"(?i:'s|'t|'re|'ve|'m|'ll|'d)"
LEAD, UPPER, LOWER = r"[^\r\n\p{L}\p{N}]?", r"[\p{Lu}\p{Lt}\p{Lm}\p{Lo}\p{M}]", r"[\p{Ll}\p{Lm}\p{Lo}\p{M}]"
SIGNS, SPACES = r" ?[^\s\p{L}\p{N}]+", r"\s*[\r\n]+|\s+(?!\S)|\s+"
# Alternatives of the expression that splits text, by llama.cpp's name.
SPLITS = {
    "llama-bpe": [CONTRACTION, LEAD + r"\p{L}+", r"\p{N}{1,3}", SIGNS + r"[\r\n]*", SPACES],
    "qwen2": [CONTRACTION, LEAD + r"\p{L}+", r"\p{N}", SIGNS + r"[\r\n]*", SPACES],
    "dbrx": [CONTRACTION, LEAD + r"\p{L}+", r"\p{N}{1,3}", SIGNS + r"[\r\n]*", SPACES],
    "qwen35": [CONTRACTION, LEAD + r"[\p{L}\p{M}]+", r"\p{N}", r" ?[^\s\p{L}\p{M}\p{N}]+[\r\n]*", SPACES],
    "gpt-4o": [f"{LEAD}{UPPER}*{LOWER}+{CONTRACTION}?", f"{LEAD}{UPPER}+{LOWER}*{CONTRACTION}?", r"\p{N}{1,3}", SIGNS + r"[\r\n/]*", SPACES],
    "tekken": [f"{LEAD}{UPPER}*{LOWER}+", f"{LEAD}{UPPER}+{LOWER}*", r"\p{N}", SIGNS + r"[\r\n/]*", SPACES],
}


def texts(kind: str) -> list[str]:
    """Returns texts that tell this kind of tokenizer from the others."""
    return [*TEXTS, MARKS] if kind == "qwen35" else TEXTS


def byte_level(kind: str) -> Tokenizer:
    tokenizer = Tokenizer(models.BPE(ignore_merges=kind in ["llama-bpe", "tekken"]))
    unsplit = pre_tokenizers.ByteLevel(add_prefix_space=False, use_regex=False)
    # Merges are learned across words, so that a wrong split gives other tokens.
    tokenizer.pre_tokenizer = unsplit
    alphabet = pre_tokenizers.ByteLevel.alphabet()
    tokenizer.train_from_iterator(texts(kind), trainers.BpeTrainer(vocab_size=SIZE, special_tokens=SPECIALS, initial_alphabet=alphabet, show_progress=False))
    if kind == "gpt-2":
        tokenizer.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False)
    else:
        tokenizer.pre_tokenizer = pre_tokenizers.Sequence([pre_tokenizers.Split(Regex("|".join(SPLITS[kind])), "isolated"), unsplit])
    tokenizer.decoder = decoders.ByteLevel()
    return tokenizer


def sentence_piece(kind: str) -> Tokenizer:
    merges = [("▁", "s"), ("a", "t"), ("m", "at"), ("▁", "mat"), ("e", "s")]
    pieces = [*SPECIALS, *(f"<0x{byte:02X}>" for byte in range(256)), *"▁aemst", *(a + b for a, b in merges)]
    tokenizer = Tokenizer(models.BPE({piece: id for id, piece in enumerate(pieces)}, merges, unk_token="<unk>", byte_fallback=True))
    prefix = [] if kind == "gemma" else [normalizers.Prepend("▁")]
    tokenizer.normalizer = normalizers.Sequence([*prefix, normalizers.Replace(" ", "▁")])
    tokenizer.decoder = decoders.Sequence([decoders.Replace("▁", " "), decoders.ByteFallback(), decoders.Fuse()])
    strips = [kind == "phi-3" and text not in ["<unk>", "<s>", "<|endoftext|>"] for text in SPECIALS]
    tokenizer.add_special_tokens([AddedToken(text, rstrip=rstrip, normalized=False) for text, rstrip in zip(SPECIALS, strips, strict=True)])
    return tokenizer


def write(kind: str, folder: Path, begins_with_bos: bool) -> Tokenizer:
    """Saves a tokenizer in the model folder `folder`, and returns it."""
    tokenizer = sentence_piece(kind) if kind in ["llama-spm", "gemma", "phi-3"] else byte_level(kind)
    if begins_with_bos:
        tokenizer.post_processor = processors.TemplateProcessing("<s> $A", special_tokens=[("<s>", SPECIALS.index("<s>"))])
    tokenizer.save(str(folder / "tokenizer.json"))
    config = {"tokenizer_class": "TokenizersBackend", "bos_token": "<s>", "eos_token": "</s>", "unk_token": "<unk>"}
    (folder / "tokenizer_config.json").write_text(json.dumps(config))
    return tokenizer
