"""Tests for the numpy implementation of MiniLM ."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.extensions.search import embedding
from soma_protocol.errors import SomaError

# Every 24th of 384 values, as PyTorch computes them (sentence-transformers 6, normalised, one text
# at a time).
REFERENCE_VECTORS = {
    "copper conducts electricity": (
        -0.093608,
        0.003763,
        -0.024234,
        -0.049954,
        -0.022996,
        -0.015666,
        0.014199,
        -0.010915,
        -0.028501,
        0.050767,
        -0.034753,
        0.103662,
        0.011653,
        -0.012112,
        0.047655,
        -0.014646,
    ),
    "Which metal conducts best?": (
        -0.075721,
        -0.04809,
        0.002914,
        -0.037888,
        0.011904,
        -0.021809,
        0.016685,
        -0.086588,
        0.034661,
        0.030733,
        -0.026971,
        -0.009404,
        0.014083,
        -0.020466,
        -0.001543,
        0.002531,
    ),
    "": (
        -0.118838,
        -0.011077,
        0.063324,
        0.000884,
        0.029042,
        -0.002859,
        0.007964,
        -0.050139,
        -0.086478,
        0.010215,
        0.069688,
        0.039669,
        -0.022747,
        -0.057475,
        -0.104721,
        -0.054673,
    ),
    "Ein kleiner Hund läuft über die Straße.": (
        0.01106,
        -0.044384,
        -0.014688,
        0.008146,
        -0.006184,
        0.052318,
        0.076322,
        0.012483,
        -0.049727,
        0.001223,
        0.033035,
        -0.041136,
        -0.015133,
        0.044846,
        -0.048228,
        -0.005895,
    ),
    "銅は電気を通す": (
        0.03186,
        0.005131,
        0.05137,
        0.007724,
        -0.024534,
        0.024675,
        -0.002891,
        0.046702,
        -0.029151,
        -0.03405,
        0.036138,
        0.023389,
        0.068033,
        -0.056362,
        0.013339,
        -0.010179,
    ),
    "wal " * 400: (
        0.0039,
        -0.067135,
        0.056707,
        0.074298,
        0.001184,
        0.003381,
        -0.17318,
        -0.100308,
        0.062383,
        -0.083347,
        0.091562,
        -0.056816,
        0.024505,
        -0.003003,
        0.052833,
        0.038751,
    ),
}


@pytest.mark.integration
@pytest.mark.model
def test_embeddings_match_pytorch_reference_values() -> None:
    import numpy as np

    vectors = embedding.load_embedder().embed(list(REFERENCE_VECTORS))
    assert vectors.shape == (len(REFERENCE_VECTORS), 384)
    assert np.abs(vectors[:, ::24] - np.array(list(REFERENCE_VECTORS.values()))).max() < 1e-5
    assert np.abs(np.linalg.norm(vectors, axis=1) - 1).max() < 1e-5


@pytest.mark.slow
@pytest.mark.model
def test_embedding_of_text_is_the_same_alone_and_in_a_batch() -> None:
    import numpy as np

    texts = list(REFERENCE_VECTORS)
    together = embedding.load_embedder().embed(texts)
    alone = np.concatenate([embedding.load_embedder().embed([text]) for text in texts])
    assert np.abs(together - alone).max() < 1e-5


@pytest.mark.integration
@pytest.mark.model
def test_paraphrase_has_higher_cosine_than_unrelated_text() -> None:
    original, paraphrase, unrelated = embedding.load_embedder().embed(
        ["the drive is full", "no space is left on the disk", "a poem about the sea"]
    )
    assert original @ paraphrase > 0.5 > original @ unrelated


def test_load_embedder_without_packages_suggests_install_command(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(
        embedding, "list_missing_requirements", lambda: ["tokenizers", "huggingface_hub"]
    )
    embedding.load_embedder.cache_clear()
    with pytest.raises(SomaError, match=r"huggingface-hub.*pip install 'soma-network\[embed\]'"):
        embedding.load_embedder()


def test_load_embedder_without_model_suggests_download_command(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_CACHE", str(tmp_path))
    embedding.load_embedder.cache_clear()
    with pytest.raises(SomaError, match=r"MiniLM.*`peer knowledge index`"):
        embedding.load_embedder()
