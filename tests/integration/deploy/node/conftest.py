"""Fixtures that the tests on a real node share."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from tests.integration.deploy.node import registry
from tests.integration.deploy.node.node import TOOLS
from tests.support.optional import optional


@pytest.fixture(scope="module")
def others() -> dict[str, str]:
    if os.geteuid() != 0:
        pytest.skip(optional("needs root"))
    if not ((TOOLS / "containerd").exists() and shutil.which("buildah") and shutil.which("nft")):
        pytest.skip("needs scripts/cluster-tools.sh")
    return registry.other_images()


@pytest.fixture(autouse=True)
def _new_user(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The client has met no farm yet, and reaches this one without a proxy."""
    monkeypatch.setenv("TINYMLAAS_KEYS", str(tmp_path / "client-keys"))
    monkeypatch.setenv("no_proxy", "*")
