"""Computes the data of vectors.py: all-MiniLM-L6-v2 embeddings of WordNet's definitions.

Needs Debian's wordnet-base, and downloads the model from Hugging Face.
"""

import os
import random
from pathlib import Path

import numpy as np
import onnxruntime
from huggingface_hub import hf_hub_download
from tokenizers import Tokenizer

MODEL = "Xenova/all-MiniLM-L6-v2"


def load(count):
    """Returns a float32 matrix of shape (count, 384), whose rows have unit length and are in random
    order. It takes minutes to compute, and is therefore cached.
    """
    path = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "cairn" / f"embeddings-{count}.npy"
    if not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        np.save(path, embed(definitions(count)))
    return np.load(path)


def definitions(count):
    """Returns a fixed sample of the distinct definitions that have 3 to 10 words."""
    found = set()
    for path in Path("/usr/share/wordnet").glob("data.*"):
        for line in path.read_text().splitlines():
            text = line.partition(" | ")[2].split(";")[0].strip()
            if 3 <= len(text.split()) <= 10:
                found.add(text)
    return random.Random(1).sample(sorted(found), count)


def embed(texts):
    tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
    tokenizer.no_padding()
    model = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"))
    tokens = [tokenizer.encode(text).ids for text in texts]
    lengths = np.array([len(ids) for ids in tokens])
    result = np.zeros((len(texts), 384), np.float32)
    # Texts of equal length need no padding.
    for length in np.unique(lengths):
        rows = np.flatnonzero(lengths == length)
        for batch in np.array_split(rows, len(rows) // 32 + 1):
            ids = np.array([tokens[row] for row in batch])
            inputs = {"input_ids": ids, "attention_mask": ids * 0 + 1, "token_type_ids": ids * 0}
            result[batch] = model.run(None, inputs)[0].mean(axis=1)
    return result / np.linalg.norm(result, axis=1, keepdims=True)
