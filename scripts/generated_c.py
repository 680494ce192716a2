"""Compare the C that this tree generates with another commit's, for fixed models and cores.

Both trees compile with their own command line. The exit status is 1 if any file differs, 2 if a
model cannot be compiled. The files stay in out/generated-c/, for `diff -ru before after`.
"""

from __future__ import annotations

import argparse
import json
import shutil
import sys
import tempfile
import zipfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from scripts import commits
from tests.integration.module.exports.kernel_models import FAMILIES, RECIPES


def generated(tree: Path, home: Path, model: Path, board: str) -> dict[str, bytes]:
    """Return the sources and headers of the module that `tree` makes of `model`, by path."""
    arguments = (*RECIPES[model.stem].arguments(board), "-o", board)
    module = json.loads(commits.tinymlaas(tree, home, "compile", model, *arguments))["module"]
    with zipfile.ZipFile(home / module) as archive:
        names = [name for name in archive.namelist() if name.startswith(("src/", "include/"))]
        return {name: archive.read(name) for name in names}


def differences(
    before: Path, after: Path, cases: list[tuple[str, str]], out: Path
) -> Iterator[list[str]]:
    """Yield for each board and model the files that differ between two trees, and keep all."""
    sides = {"before": before, "after": after}
    with tempfile.TemporaryDirectory() as scratch, ThreadPoolExecutor(len(sides)) as pool:
        for side in sides:
            shutil.rmtree(out / side, ignore_errors=True)
            Path(scratch, side).mkdir()
        for board, name in cases:
            model = Path(scratch, f"{name}.{RECIPES[name].suffix}")
            if not model.exists():
                model.write_bytes(RECIPES[name].make())
            work = [pool.submit(generated, sides[s], Path(scratch, s), model, board) for s in sides]
            old, new = (each.result() for each in work)
            for side, files in zip(sides, (old, new), strict=True):
                for path, content in files.items():
                    (file := out / side / board / path).parent.mkdir(parents=True, exist_ok=True)
                    file.write_bytes(content)
            yield sorted(path for path in old.keys() | new.keys() if old.get(path) != new.get(path))


def main() -> int:
    """Print a line for each module; return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m scripts.generated_c", description=__doc__)
    parser.add_argument("commit", help="what to compare with, such as main or HEAD")
    parser.add_argument("--board", action="append", choices=FAMILIES, help="only this; repeatable")
    parser.add_argument("--model", action="append", choices=RECIPES, help="only this; repeatable")
    asked = parser.parse_args()
    cases = [(b, model) for b in asked.board or FAMILIES for model in asked.model or FAMILIES[b]]
    if not asked.board:  # not every model fits every board
        cases = [(board, model) for board, model in cases if model in FAMILIES[board]]
    changed, out = 0, commits.ROOT / "out" / "generated-c"
    try:
        with commits.tree_of(asked.commit) as other:
            found = differences(other, commits.ROOT, cases, out)
            for (board, model), files in zip(cases, found, strict=True):
                changed += bool(files)
                print(f"{board:<20}{model:<9}{', '.join(files) or 'same'}", flush=True)
    except commits.Failed as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    print(f"{changed} of {len(cases)} modules differ; their files are in {out}")
    return int(bool(changed))


if __name__ == "__main__":
    sys.exit(main())
