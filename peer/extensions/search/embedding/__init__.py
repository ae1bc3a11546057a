"""Sentence embeddings for semantic search.

The model is all-MiniLM-L6-v2 (N. Reimers, I. Gurevych 2019; Apache 2.0): BERT with 6 layers of 384
dimensions, mean-pooled over the tokens and scaled to unit length. The user downloads its weights
once with `peer knowledge index`. Nothing is downloaded at run time, and no text leaves the process.

This package needs the `embed` extra. `peer.extensions.search.embedding.semantic` decides which
items are embedded and stores the vectors.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import lru_cache
from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING

from peer.home.version import format_install_command
from soma_protocol.errors import SomaError

if TYPE_CHECKING:
    from types import ModuleType

    from peer.extensions.search.embedding.model import Embedder

MODEL = "sentence-transformers/all-MiniLM-L6-v2"
# Stored vectors are valid only for these weights.
REVISION = "1110a243fdf4706b3f48f1d95db1a4f5529b4d41"
FILES = ("model.safetensors", "tokenizer.json")
INDEX_COMMAND = "peer knowledge index"
_THREAD_VARIABLES = ("OPENBLAS_NUM_THREADS", "OMP_NUM_THREADS")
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
            f" `{INDEX_COMMAND}`"
        ) from error


def get_model_dir() -> str:
    """Return the directory of the embedding model in the Hugging Face cache."""
    # The path is built by hand, because the client's lookup would import an HTTP library.
    from huggingface_hub.constants import HF_HUB_CACHE

    return os.path.join(HF_HUB_CACHE, f"models--{MODEL.replace('/', '--')}", "snapshots", REVISION)


def list_missing_requirements() -> list[str]:
    """Return the packages that semantic search lacks, or `[MODEL]` if it only lacks the model."""
    if packages := [name for name in _PACKAGES if find_spec(name) is None]:
        return packages
    is_downloaded = all(os.path.isfile(os.path.join(get_model_dir(), name)) for name in FILES)
    return [] if is_downloaded else [MODEL]


def is_comparable(text: str) -> bool:
    """Return whether a text is mostly ASCII. The model knows only English."""
    return 2 * sum(map(str.isascii, text)) >= len(text)


@lru_cache(maxsize=1)
def load_embedder() -> Embedder:
    """Load the embedding model, once per process.

    Raises:
        SomaError: A required package or the model is missing.
    """
    if missing := list_missing_requirements():
        raise make_missing_error(missing)
    return load_model(get_model_dir())


@lru_cache(maxsize=1)
def load_model(model_dir: str) -> Embedder:
    """Load the embedding model from a directory, once per process."""
    from peer.extensions.search.embedding.model import Embedder

    import_single_threaded("numpy")
    return Embedder(model_dir)


def import_single_threaded(name: str) -> ModuleType:
    """Import numpy or faiss with one thread, unless the user has chosen a number.

    Their threads busy-wait for each other. When agents occupy the cores, that multiplies the CPU
    time of small jobs. The variables are read once, and child processes must not get them.
    """
    unset = [] if name in sys.modules else [v for v in _THREAD_VARIABLES if v not in os.environ]
    os.environ.update(dict.fromkeys(unset, "1"))
    try:
        return import_module(name)
    finally:
        for variable in unset:
            os.environ.pop(variable, None)


def make_missing_error(missing: list[str]) -> SomaError:
    """Build the error that says how to install the result of `list_missing_requirements`."""
    names = ", ".join(name.replace("_", "-") for name in missing)
    first_step = "" if MODEL in missing else f"`{format_install_command('embed')}`, then "
    return SomaError(f"semantic search needs {names}", f"run {first_step}`{INDEX_COMMAND}`")
