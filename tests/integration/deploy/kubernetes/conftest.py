from pathlib import Path

import pytest

from deploy.chart import write
from deploy.set_images import UNSET
from scripts.image_locks import IMAGES, PRIVATE_FARM


@pytest.fixture(scope="session")
def chart(tmp_path_factory) -> Path:
    """The chart, with all images by digest as in a release."""
    folder = tmp_path_factory.mktemp("chart")
    names = (
        *(f"tinymlaas/{name}" for name in IMAGES if name != PRIVATE_FARM),
        "rabbitmq",
        "seaweedfs",
    )
    write(folder, {name: (f"ghcr.io/{name}", UNSET) for name in names})
    return folder
