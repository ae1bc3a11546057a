"""Download the embedding model from Hugging Face: `python -m peer.knowledge.embedding`.

With `--force`, files that are already in the cache are downloaded again.
"""

from __future__ import annotations

import sys

from peer.core.version import format_install_command
from peer.knowledge.embedding import FILES, MODEL, REVISION, get_model_dir

if __name__ == "__main__":
    try:
        from huggingface_hub import hf_hub_download

        for name in FILES:
            hf_hub_download(MODEL, name, revision=REVISION, force_download="--force" in sys.argv)
    except ImportError:
        sys.exit(f"the extra `embed` is missing; run `{format_install_command('embed')}`")
    except OSError as error:
        sys.exit(f"cannot download {MODEL} ({error}); try again, or copy it to {get_model_dir()}")
    sys.stdout.write(f"the embedding model is installed in {get_model_dir()}\n")
