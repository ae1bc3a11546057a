"""MiniLM in numpy: the BERT encoder (J. Devlin et al. 2019), mean pooling and L2 normalization.

All arithmetic is float32. A text gets the same vector alone and in a batch, up to rounding (about
1e-6). Texts are truncated to `MAX_TOKENS` tokens, as in the model's training.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from functools import lru_cache
from math import erf, sqrt
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import numpy as np
    from numpy.typing import NDArray

    Array = NDArray[np.float32]

DIMENSIONS = 384
MAX_TOKENS = 256
MAX_TEXT_CHARS = 8 * MAX_TOKENS  # English averages about 4.5 characters per token.
_LAYERS = 6
_HEADS = 12
_EPSILON = 1e-12
_BATCH_TOKENS = 2_048  # Includes padding; larger batches overflow the CPU cache.
_VECTORS_PER_BLOCK = 256  # Compared at once; 384 KiB fit into the CPU cache.
_TABLE_STEPS = 4_096  # Entries per unit in the GELU lookup table.
_TABLE_END = 6  # The table covers inputs from -6 to 6.


class Embedder:
    """The sentence embedding model, loaded into memory (90 MB)."""

    def __init__(self, folder: str) -> None:
        from safetensors import safe_open

        self._tokenizer = _load_tokenizer(os.path.join(folder, "tokenizer.json"))
        with safe_open(os.path.join(folder, "model.safetensors"), framework="np") as file:
            names = file.keys()
            weights: dict[str, Array] = {name: file.get_tensor(name) for name in names}
        self._word_embeddings = weights["embeddings.word_embeddings.weight"]
        self._position_embeddings = (
            weights["embeddings.position_embeddings.weight"]
            + weights["embeddings.token_type_embeddings.weight"][0]
        )
        self._norm = _get_parameters(weights, "embeddings.LayerNorm")
        self._layers = [
            _EncoderLayer(weights, f"encoder.layer.{index}") for index in range(_LAYERS)
        ]

    def embed(self, texts: Sequence[str]) -> Array:
        """Return a matrix with one unit-length embedding per text, including empty texts."""
        import numpy as np

        tokens = [
            encoding.ids
            for encoding in self._tokenizer.encode_batch([text[:MAX_TEXT_CHARS] for text in texts])
        ]
        vectors = np.zeros((len(texts), DIMENSIONS), dtype=np.float32)
        for batch in _batch_by_length([len(ids) for ids in tokens]):
            vectors[batch] = self._forward([tokens[index] for index in batch])
        return vectors

    def _forward(self, tokens: list[list[int]]) -> Array:
        import numpy as np

        longest = max(map(len, tokens))
        ids = np.zeros((len(tokens), longest), dtype=np.int64)
        token_mask = np.zeros((len(tokens), longest), dtype=np.float32)
        for row, token_ids in enumerate(tokens):
            ids[row, : len(token_ids)] = token_ids
            token_mask[row, : len(token_ids)] = 1
        x = _layer_norm(
            self._word_embeddings[ids] + self._position_embeddings[:longest], *self._norm
        )
        # A large negative bias gives padding tokens zero weight in the softmax.
        attention_mask = (1 - token_mask)[:, None, None, :] * np.float32(-1e9)
        for layer in self._layers:
            x = layer.forward(x, attention_mask)
        mean = np.einsum("btd,bt->bd", x, token_mask) / token_mask.sum(axis=1, keepdims=True)
        vectors: Array = mean / np.linalg.norm(mean, axis=1, keepdims=True)
        return vectors


def decode_vector(stored: bytes) -> Array:
    """Return the numbers in little-endian float16 data, which is accurate to about 0.1 %."""
    import numpy as np

    return np.frombuffer(stored, dtype="<f2").astype(np.float32)


def compute_cosines(vector: Array, stored: Mapping[int, bytes]) -> dict[int, float]:
    """Return the cosine similarity of a unit vector to each stored one, by its key."""
    rows = list(stored.values())
    cosines: list[float] = []
    for start in range(0, len(rows), _VECTORS_PER_BLOCK):
        block = decode_vector(b"".join(rows[start : start + _VECTORS_PER_BLOCK]))
        # Unlike a matrix product, this rounds equal rows equally, so ties stay ties.
        cosines += (block.reshape(-1, len(vector)) * vector).sum(axis=1).tolist()
    return dict(zip(stored, cosines, strict=True))


def _load_tokenizer(path: str) -> Any:
    """Load a tokenizer that truncates and does not pad, with tokenizers 0.x or 1.x."""
    import tokenizers

    library: Any = tokenizers  # The two major versions have different types.
    tokenizer = library.Tokenizer.from_file(path)
    if hasattr(tokenizer, "compile"):
        tokenizer.padding = None
        tokenizer.truncation = library.Truncation(MAX_TOKENS)
        return tokenizer.compile()
    tokenizer.no_padding()
    tokenizer.enable_truncation(MAX_TOKENS)
    return tokenizer


class _EncoderLayer:
    """A transformer layer: self-attention and feed-forward, each with residual and layer norm."""

    def __init__(self, weights: dict[str, Array], name: str) -> None:
        import numpy as np

        parts = [
            _get_parameters(weights, f"{name}.attention.self.{part}")
            for part in ("query", "key", "value")
        ]
        # Query, key and value share one matrix product. The attention scale is folded into the
        # query weights.
        scale = np.float32((DIMENSIONS // _HEADS) ** -0.5)
        (query, query_bias), *key_and_value = parts
        parts = [(query * scale, query_bias * scale), *key_and_value]
        self._qkv = np.concatenate([part[0] for part in parts]).T.copy()
        self._qkv_bias = np.concatenate([part[1] for part in parts])
        self._attention_output, self._attention_output_bias = _get_transposed_parameters(
            weights, f"{name}.attention.output.dense"
        )
        self._attention_norm = _get_parameters(weights, f"{name}.attention.output.LayerNorm")
        self._intermediate, self._intermediate_bias = _get_transposed_parameters(
            weights, f"{name}.intermediate.dense"
        )
        self._output, self._output_bias = _get_transposed_parameters(
            weights, f"{name}.output.dense"
        )
        self._output_norm = _get_parameters(weights, f"{name}.output.LayerNorm")

    def forward(self, x: Array, attention_mask: Array) -> Array:
        """Apply the layer to `x`, of shape (texts, tokens, dimensions), with an additive mask."""
        import numpy as np

        batch_size, length, _ = x.shape
        flat = x.reshape(-1, DIMENSIONS)
        qkv = (flat @ self._qkv + self._qkv_bias).reshape(batch_size, length, 3, _HEADS, -1)
        query, key, value = qkv.transpose(2, 0, 3, 1, 4)
        attention = query @ key.transpose(0, 1, 3, 2) + attention_mask
        attention -= attention.max(axis=-1, keepdims=True)
        np.exp(attention, out=attention)
        attention /= attention.sum(axis=-1, keepdims=True)
        context = (attention @ value).transpose(0, 2, 1, 3).reshape(-1, DIMENSIONS)
        flat = _layer_norm(
            flat + context @ self._attention_output + self._attention_output_bias,
            *self._attention_norm,
        )
        hidden = _apply_gelu(flat @ self._intermediate + self._intermediate_bias)
        flat = _layer_norm(flat + hidden @ self._output + self._output_bias, *self._output_norm)
        return flat.reshape(batch_size, length, DIMENSIONS)


def _get_parameters(weights: dict[str, Array], name: str) -> tuple[Array, Array]:
    return weights[f"{name}.weight"], weights[f"{name}.bias"]


def _get_transposed_parameters(weights: dict[str, Array], name: str) -> tuple[Array, Array]:
    return weights[f"{name}.weight"].T.copy(), weights[f"{name}.bias"]


def _layer_norm(x: Array, weight: Array, bias: Array) -> Array:
    """Apply layer normalization (J. Ba et al. 2016)."""
    import numpy as np

    x = x - x.mean(axis=-1, keepdims=True)
    deviation = np.sqrt(np.einsum("...d,...d->...", x, x)[..., None] / DIMENSIONS + _EPSILON)
    x /= deviation
    x *= weight
    x += bias
    return x


@lru_cache(maxsize=1)
def _build_gelu_table() -> Array:
    """Tabulate GELU, x · Φ(x), because numpy has no error function."""
    import numpy as np

    steps = range(-_TABLE_END * _TABLE_STEPS, _TABLE_END * _TABLE_STEPS + 2)
    values = [(x := step / _TABLE_STEPS) * (1 + erf(x / sqrt(2))) / 2 for step in steps]
    return np.array(values, dtype=np.float32)


def _apply_gelu(x: Array) -> Array:
    """Apply GELU (D. Hendrycks, K. Gimpel 2016) by linear interpolation in the lookup table."""
    import numpy as np

    table = _build_gelu_table()
    result = np.clip(x, -_TABLE_END, _TABLE_END)
    result += _TABLE_END
    result *= _TABLE_STEPS
    step = result.astype(np.int32)
    result -= step
    low = table[step]
    step += 1
    result *= table[step] - low
    result += low
    # Above the table GELU equals x, and below it GELU is 0.
    np.copyto(result, x, where=x > _TABLE_END)
    return result


def _batch_by_length(lengths: Sequence[int]) -> list[list[int]]:
    """Group text indexes into batches of similar length, to minimize padding."""
    batches: list[list[int]] = []
    for index in sorted(range(len(lengths)), key=lambda index: lengths[index]):
        if batches and (len(batches[-1]) + 1) * lengths[index] <= _BATCH_TOKENS:
            batches[-1].append(index)
        else:
            batches.append([index])
    return batches
