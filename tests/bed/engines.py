"""Tells Debian's Docker engine from the newer one, which `SKEP_ENGINES` names."""

import os
from pathlib import Path

import pytest


def require_newer_engine(lack: str) -> None:
    """Skips the test if the servers have Debian's engine. `lack` is what the test would miss in it."""
    if not Path(os.getenv("SKEP_ENGINES", "/nowhere"), "dockerd").exists():
        pytest.skip(f"Debian's engine lacks {lack}; run .ci/install/all and set SKEP_ENGINES (UnstablePackage)")
