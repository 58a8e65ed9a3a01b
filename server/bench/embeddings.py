#!/usr/bin/env python3
"""Computes the data of vectors.py: all-MiniLM-L6-v2 embeddings of WordNet's definitions.

    server/bench/embeddings.py embeddings.npy

Needs Debian's wordnet-base, and numpy, onnxruntime, tokenizers<1 and huggingface_hub. The result is
a float32 matrix with 384 columns. Its rows have unit length and are in random order.
"""

import argparse
import random
from pathlib import Path

import numpy as np
import onnxruntime
from huggingface_hub import hf_hub_download
from tokenizers import Tokenizer

MODEL = "Xenova/all-MiniLM-L6-v2"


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
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    model = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"), options)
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


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("output")
    parser.add_argument("--count", type=int, default=50_500)
    args = parser.parse_args()
    np.save(args.output, embed(definitions(args.count)))
