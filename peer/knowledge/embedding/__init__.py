"""Sentences as vectors, so that what means the same is found without a word in common.

The model is all-MiniLM-L6-v2 (N. Reimers, I. Gurevych 2019; Apache 2.0): BERT with 6 layers of 384
dimensions, the mean over a sentence's tokens, scaled to length 1. Its weights are fetched once,
by a person (`__main__`); nothing is fetched when it runs, and no text leaves the process.

Rules: everything here needs the extra `embed` and is imported by whoever asked for meaning. Not
here: what is embedded, and where vectors are kept (`peer.knowledge.semantic`).
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import lru_cache
from importlib.util import find_spec
from shlex import quote
from typing import TYPE_CHECKING

from peer.core.version import format_install_command
from soma_protocol.errors import SomaError

if TYPE_CHECKING:
    from peer.knowledge.embedding.model import Embedder

MODEL = "sentence-transformers/all-MiniLM-L6-v2"
REVISION = "1110a243fdf4706b3f48f1d95db1a4f5529b4d41"  # homes keep vectors of just these weights
FILES = ("model.safetensors", "tokenizer.json")
_PACKAGES = ("numpy", "tokenizers", "safetensors", "huggingface_hub")
_MAX_REASON_CHARS = 200


class ModelError(SomaError):
    """The model is installed, but it failed to load or to run."""


@contextmanager
def wrap_model_errors() -> Iterator[None]:
    """Turn any failure of the model's files or libraries into a `ModelError`."""
    try:
        yield
    except SomaError:
        raise
    except BaseException as error:
        # tokenizers raises plain Exception, and a panic in its Rust code is not even that.
        if not isinstance(error, Exception) and type(error).__name__ != "PanicException":
            raise
        reason = " ".join(f"{type(error).__name__}: {error}".split())[:_MAX_REASON_CHARS]
        raise ModelError(
            f"the embedding model failed ({reason}); check the packages with"
            f" `{format_install_command('embed')}` and download the model again with"
            f" `{quote(sys.executable)} -m {__name__} --force`"
        ) from error


def get_model_dir() -> str:
    """Where the model lies in Hugging Face's cache; asking its client would load one for HTTP."""
    from huggingface_hub.constants import HF_HUB_CACHE

    return os.path.join(HF_HUB_CACHE, f"models--{MODEL.replace('/', '--')}", "snapshots", REVISION)


def list_missing_requirements() -> list[str]:
    """The packages of the extra that this Python does not have; else `MODEL`, until fetched."""
    if absent := [name for name in _PACKAGES if find_spec(name) is None]:
        return absent
    return (
        []
        if all(os.path.isfile(os.path.join(get_model_dir(), name)) for name in FILES)
        else [MODEL]
    )


@lru_cache(maxsize=1)
def load_embedder() -> Embedder:
    """The model, loaded once in a process; SomaError where something is `missing`."""
    if absent := list_missing_requirements():
        names = ", ".join(name.replace("_", "-") for name in absent)
        fetch = f"{quote(sys.executable)} -m {__name__}"
        mend = fetch if MODEL in absent else format_install_command("embed")
        raise SomaError(f"finding by meaning needs {names}; run `{mend}`, or recall by words alone")
    from peer.knowledge.embedding.model import Embedder

    return Embedder(get_model_dir())
