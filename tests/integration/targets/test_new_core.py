"""A core is added by one record (docs/design/source-code.md), here in a copy of the package."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

from scripts import commits
from scripts.commits import ROOT


def test_new_core_from_the_manual_compiles_links_verifies_and_exports(tmp_path: Path) -> None:
    section = (ROOT / "docs/design/source-code.md").read_text().partition("## Add a core")[2]
    record = re.search(r"```python\n(.*?) *```", section, re.DOTALL)[1]
    tree = tmp_path / "tree"
    shutil.copytree(ROOT / "tinymlaas", tree / "tinymlaas")
    cores = tree / "tinymlaas/targets/cores.py"
    record = re.sub(r"(?m)^    ", "", record)
    cores.write_text(cores.read_text().replace("\nRECORDS = (", f"{record}RECORDS = (_M23,"))
    generate = [sys.executable, ROOT / "scripts/core_names.py"]
    subprocess.run(generate, env=os.environ | {"PYTHONPATH": str(tree)}, check=True)
    profile = (ROOT / "tinymlaas/targets/profiles/mps2-an505.toml").read_text()
    profile = re.sub(r"(?m)^(fpu|dsp|float_abi) = .*", "", profile)
    profile = profile.replace('name = "mps2-an505"', 'name = "new"').replace("-m33", "-m23")
    (tmp_path / "new.toml").write_text(profile)

    model = ROOT / "examples/digits/digits_int8.tflite"
    asked = ("--board", "new.toml", "--compiler", "native", "--json")
    result = json.loads(commits.tinymlaas(tree, tmp_path, "compile", model, *asked))
    chosen = result["candidates"][result["chosen"]]
    assert (chosen["status"], chosen["machine"]) == ("verified", "mps2-an505")
    assert chosen["cycles"] > chosen["instructions"] > 0
    with zipfile.ZipFile(tmp_path / result["module"]) as module:
        library = next(module.read(name) for name in module.namelist() if name.endswith(".a"))
    assert b"8-M.BASE" in library  # gcc's Tag_CPU_name for this architecture, which no other has

    commits.tinymlaas(
        tree, tmp_path, "export", result["module"], "--as", "cmsis-pack", "-o", "pack"
    )
    with zipfile.ZipFile(next(tmp_path.glob("pack/*.pack"))) as pack:
        description = next(pack.read(name) for name in pack.namelist() if name.endswith(".pdsc"))
    assert b'Dcore="Cortex-M23"' in description
