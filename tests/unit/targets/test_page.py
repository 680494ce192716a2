"""The guide's example of a profile works, and the reference lists every key and core."""

from __future__ import annotations

import re
from pathlib import Path

from tests.support.project.project import ROOT
from tinymlaas.contract.device import Core, DeviceProfile, MemoryRegion
from tinymlaas.targets.check import check_file

PAGE = (ROOT / "docs/models/choose-a-board.md").read_text(encoding="utf-8")
REFERENCE = (ROOT / "docs" / "reference" / "board-profiles.md").read_text(encoding="utf-8")


def test_documented_example_is_a_valid_profile(tmp_path: Path) -> None:
    (example,) = re.findall(r"```toml\n(.*?)```", PAGE, re.DOTALL)
    path = tmp_path / "my-l476.toml"
    path.write_text(example)
    assert check_file(path) == []


def test_every_profile_key_and_core_is_documented() -> None:
    keys = REFERENCE[REFERENCE.index("| key |") : REFERENCE.index("- **Regions**")]
    for name in [*DeviceProfile.model_fields, *MemoryRegion.model_fields, *Core]:
        assert f"`{name}`" in keys or f"`[[{name}]]`" in keys, name
