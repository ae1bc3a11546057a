"""MiniLM in numpy: the encoder of BERT (J. Devlin et al. 2019), mean pooling, L2 norm.

Rules: float32 throughout; a text alone and among others has the same vector but for rounding (about
1e-6). What is longer than `tokens_max` tokens is known by its beginning, as the model was trained.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from functools import lru_cache
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import numpy as np
    from numpy.typing import NDArray

    Array = NDArray[np.float32]

DIMENSIONS = 384
MAX_TOKENS = 256
MAX_TEXT_CHARS = 8 * MAX_TOKENS  # of a text that is looked at: English has about 4.5 to a token
_LAYERS = 6
_HEADS = 12
_EPSILON = 1e-12
_BATCH_TOKENS = 2_048  # with their padding; more do not fit into a processor's cache
_TABLE_STEPS = 4_096
_TABLE_END = 6  # of the table of GELU: steps in a unit, and where it ends


class Embedder:
    """The model in memory, 90 MB."""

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
        self._layers = [_EncoderLayer(weights, f"encoder.layer.{n}") for n in range(_LAYERS)]

    def embed(self, texts: Sequence[str]) -> Array:
        """A unit vector for each text, as rows; of an empty text, too."""
        import numpy as np

        tokens = [
            one.ids
            for one in self._tokenizer.encode_batch([text[:MAX_TEXT_CHARS] for text in texts])
        ]
        found = np.zeros((len(texts), DIMENSIONS), dtype=np.float32)
        for batch in _batch_by_length([len(one) for one in tokens]):
            found[batch] = self._forward([tokens[n] for n in batch])
        return found

    def _forward(self, tokens: list[list[int]]) -> Array:
        import numpy as np

        longest = max(map(len, tokens))
        ids = np.zeros((len(tokens), longest), dtype=np.int64)
        here = np.zeros((len(tokens), longest), dtype=np.float32)
        for row, one in enumerate(tokens):
            ids[row, : len(one)] = one
            here[row, : len(one)] = 1
        x = _layer_norm(
            self._word_embeddings[ids] + self._position_embeddings[:longest], *self._norm
        )
        # What is only padding is looked at by nobody: e to the power of this is 0.
        unseen = (1 - here)[:, None, None, :] * np.float32(-1e9)
        for layer in self._layers:
            x = layer.forward(x, unseen)
        mean = np.einsum("btd,bt->bd", x, here) / here.sum(axis=1, keepdims=True)
        found: Array = mean / np.linalg.norm(mean, axis=1, keepdims=True)
        return found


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
    """One layer: attention, then two dense steps, each added to what was and normed."""

    def __init__(self, weights: dict[str, Array], name: str) -> None:
        import numpy as np

        parts = [
            _get_parameters(weights, f"{name}.attention.self.{part}")
            for part in ("query", "key", "value")
        ]
        # The three are one product; the queries take the scale of the attention with them.
        scale = np.float32((DIMENSIONS // _HEADS) ** -0.5)
        (query, query_bias), *others = parts
        parts = [(query * scale, query_bias * scale), *others]
        self._qkv = np.concatenate([one[0] for one in parts]).T.copy()
        self._qkv_bias = np.concatenate([one[1] for one in parts])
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
        """`x`: texts × tokens × dimensions; `unseen` is added to what attention gives a token."""
        import numpy as np

        several, longest, _ = x.shape
        flat = x.reshape(-1, DIMENSIONS)
        both = (flat @ self._qkv + self._qkv_bias).reshape(several, longest, 3, _HEADS, -1)
        query, key, value = both.transpose(2, 0, 3, 1, 4)
        weight = query @ key.transpose(0, 1, 3, 2) + attention_mask
        weight -= weight.max(axis=-1, keepdims=True)
        np.exp(weight, out=weight)
        weight /= weight.sum(axis=-1, keepdims=True)
        seen = (weight @ value).transpose(0, 2, 1, 3).reshape(-1, DIMENSIONS)
        flat = _layer_norm(
            flat + seen @ self._attention_output + self._attention_output_bias,
            *self._attention_norm,
        )
        wide = _apply_gelu(flat @ self._intermediate + self._intermediate_bias)
        flat = _layer_norm(flat + wide @ self._output + self._output_bias, *self._output_norm)
        return flat.reshape(several, longest, DIMENSIONS)


def _get_parameters(weights: dict[str, Array], name: str) -> tuple[Array, Array]:
    return weights[f"{name}.weight"], weights[f"{name}.bias"]


def _get_transposed_parameters(weights: dict[str, Array], name: str) -> tuple[Array, Array]:
    return weights[f"{name}.weight"].T.copy(), weights[f"{name}.bias"]


def _layer_norm(x: Array, weight: Array, bias: Array) -> Array:
    """Layer norm (J. Ba et al. 2016)."""
    import numpy as np

    x = x - x.mean(axis=-1, keepdims=True)
    spread = np.sqrt(np.einsum("...d,...d->...", x, x)[..., None] / DIMENSIONS + _EPSILON)
    x /= spread
    x *= weight
    x += bias
    return x


@lru_cache(maxsize=1)
def _build_gelu_table() -> Array:
    """GELU, x · Φ(x), at the steps of the table: numpy has no error function."""
    from math import erf, sqrt

    import numpy as np

    steps = range(-_TABLE_END * _TABLE_STEPS, _TABLE_END * _TABLE_STEPS + 2)
    values = [(x := step / _TABLE_STEPS) * (1 + erf(x / sqrt(2))) / 2 for step in steps]
    return np.array(values, dtype=np.float32)


def _apply_gelu(x: Array) -> Array:
    """GELU (D. Hendrycks, K. Gimpel 2016), between the steps of the table by straight lines."""
    import numpy as np

    table = _build_gelu_table()
    place = np.clip(x, -_TABLE_END, _TABLE_END)
    place += _TABLE_END
    place *= _TABLE_STEPS
    step = place.astype(np.int32)
    place -= step
    low = table[step]
    step += 1
    place *= table[step] - low
    place += low
    # Beyond the table it is x itself, or nothing.
    np.copyto(place, x, where=x > _TABLE_END)
    return place


def _batch_by_length(lengths: Sequence[int]) -> list[list[int]]:
    """Numbers of texts, those of about the same length together."""
    found: list[list[int]] = []
    for n in sorted(range(len(lengths)), key=lambda n: lengths[n]):
        if found and (len(found[-1]) + 1) * lengths[n] <= _BATCH_TOKENS:
            found[-1].append(n)
        else:
            found.append([n])
    return found
