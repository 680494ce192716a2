"""Builds the images of a default farm into the tests' store of layers, as `make images` does."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from tests.integration.deploy.compose import engine
from tests.integration.deploy.images.buildah import Builder
from tests.integration.deploy.node import registry
from tests.support.project.project import ROOT
from tinymlaas.system import files


def build_default_images(scratch: Path, checkout: Path = ROOT, **settings: str) -> str:
    """Build the images of `checkout`, without a vendor's source tree; return what was printed.

    `settings` are variables of `make images`, such as TAG.
    """
    builder = Builder(registry.CACHE)
    variables = {k: v for k, v in os.environ.items() if not k.startswith("TINYMLAAS_")}
    variables |= {"ENGINE": "buildah", **engine.write_storage_settings(scratch), **settings}
    with files.lock_folder(registry.CACHE):
        process = subprocess.run(
            [sys.executable, "-m", "deploy.build_images"],
            cwd=checkout,
            env=variables | {"BASE_IMAGE": builder.base()},
            capture_output=True,
            text=True,
            check=False,
        )
    assert process.returncode == 0, process.stdout[-3000:] + process.stderr[-3000:]
    return process.stdout
