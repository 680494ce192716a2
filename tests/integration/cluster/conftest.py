from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster import Cluster
from tests.support.project.project import ROOT
from tinymlaas.system import guardian


@pytest.fixture(scope="session")
def rabbitmq42() -> Path:
    """The program ``rabbitmq-server`` of version 4.2."""
    return install_rabbitmq("4.2")


def install_rabbitmq(series: str) -> Path:
    """Return the ``rabbitmq-server`` of a series such as 3.13, which is installed only once."""
    folder = ROOT / "out" / f"rabbitmq{series.replace('.', '')}"
    script = [str(ROOT / "scripts" / "rabbitmq42.sh"), str(folder), series]
    found = subprocess.run(script, capture_output=True, text=True, check=False)
    if found.returncode == 3:
        pytest.skip(found.stderr.strip())
    assert found.returncode == 0, found.stderr
    return Path(found.stdout.strip())


@pytest.fixture(scope="module")
def shared_cluster(rabbitmq42: Path) -> Iterator[Cluster]:
    """Three nodes, which each test has to leave in order."""
    with guardian.scratch_folder("cluster") as folder, Cluster(rabbitmq42, folder) as running:
        yield running
