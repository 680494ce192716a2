from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.unit.project.project import ROOT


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
