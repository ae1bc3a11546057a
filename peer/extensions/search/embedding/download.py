"""Download the embedding model from Hugging Face into its client's cache."""

from __future__ import annotations

from peer.extensions.search import embedding
from soma_protocol.errors import SomaError

MAX_REASON_CHARS = 160


def install_model() -> bool:
    """Download the model unless a working copy is in the cache; return whether it was downloaded.

    The client shows a progress bar on a terminal, and honours its `HF_` environment variables.

    Raises:
        SomaError: The `embed` extra is not installed, or the download failed.
    """
    missing = embedding.list_missing_requirements()
    if missing and embedding.MODEL not in missing:
        raise embedding.make_missing_error(missing)
    if not missing and _is_model_working():
        return False
    from huggingface_hub import hf_hub_download

    try:
        # The client's error types depend on its version and HTTP library.
        with embedding.wrap_model_errors():
            for name in embedding.FILES:
                hf_hub_download(
                    embedding.MODEL, name, revision=embedding.REVISION, force_download=not missing
                )
    except embedding.ModelError as error:
        reason = " ".join(str(error.__cause__).split())[:MAX_REASON_CHARS]
        raise SomaError(
            f"cannot download {embedding.MODEL} from huggingface.co ({reason})",
            f"check the connection and try again, or copy {' and '.join(embedding.FILES)} to "
            f"{embedding.get_model_dir()}",
        ) from error
    return True


def _is_model_working() -> bool:
    try:
        with embedding.wrap_model_errors():
            embedding.load_embedder()
    except embedding.ModelError:
        return False
    return True
