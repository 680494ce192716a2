"""A recent kubectl that the user has installed is preferred to the wheel's."""

import sys
from pathlib import Path

from deploy.check.render import find_kubectl

WHEELS = Path(sys.executable).with_name("kubectl")


def test_an_installed_kubectl_wins_even_behind_an_active_environment(tmp_path: Path) -> None:
    (tmp_path / "kubectl").symlink_to(WHEELS)
    assert find_kubectl(f"{WHEELS.parent}:{tmp_path}") == str(tmp_path / "kubectl")


def test_an_old_kubectl_is_passed_over(tmp_path: Path) -> None:
    (tmp_path / "kubectl").write_text("#!/bin/sh\necho Client Version: v1.28.4\n")
    (tmp_path / "kubectl").chmod(0o755)
    assert find_kubectl(str(tmp_path)) == str(WHEELS)
