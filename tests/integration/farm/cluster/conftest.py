from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.unit.project.project import ROOT


@pytest.fixture(scope="session")
def rabbitmq42() -> Path:
    """The program ``rabbitmq-server`` of version 4.2."""
    script = [str(ROOT / "scripts" / "rabbitmq42.sh"), str(ROOT / "out" / "rabbitmq42")]
    found = subprocess.run(script, capture_output=True, text=True, check=False)
    if found.returncode == 3:
        pytest.skip(found.stderr.strip())
    assert found.returncode == 0, found.stderr
    return Path(found.stdout.strip())
