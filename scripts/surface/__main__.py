"""Compare what this tree offers to programs with what the last release's manual showed.

Additions pass, and so do the breaks that the upgrade guide declares.
The exit status is 1 if something is gone or incompatible, 2 if the tree cannot be read.
"""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
from pathlib import Path

from scripts import commits
from scripts.surface import commands, firmware, python, wire
from scripts.surface.listing import Surface, breaks, written
from scripts.surface.manual import read_shown_names, select_shown
from scripts.surface.tree import Tree
from scripts.surface.upgrade_guide import find_undeclared

RELEASED = Path(__file__).with_name("released.json")
_READERS = (
    *(commands.commands, commands.variables, commands.names, python.python),
    *(wire.routes, wire.schemas, wire.addresses, wire.metrics, firmware.agent, firmware.module),
    commands.programs,  # last: a program may set the process up for itself
)


def read(root: Path, released: Surface) -> Surface:
    """Return the surface of the tree at `root`. Only once in a process: it imports the tree."""
    if "tinymlaas" in sys.modules:
        raise commits.Failed("tinymlaas is already imported, so another tree would be read")
    sys.path.insert(0, str(root))
    with tempfile.TemporaryDirectory() as home:
        tree = Tree(root, Path(home), released)
        return {reader.__name__: reader(tree) for reader in _READERS}


def record(commit: str) -> None:
    """Replace the list with what the manual of `commit` shows."""
    with commits.tree_of(commit) as root:
        shown_names = read_shown_names(root)
        surface = {name: select_shown(part, shown_names) for name, part in read(root, {}).items()}
    surface["python"] = python.drop_unreachable_classes(surface["python"])
    RELEASED.write_text(written(sys.modules["tinymlaas"].__version__, surface), encoding="utf-8")


def compare() -> int:
    """Print the breaks that the upgrade guide does not declare, and return their number."""
    listing = json.loads(RELEASED.read_bytes())
    release = listing["release"]
    all_breaks = breaks(listing["surface"], read(commits.ROOT, listing["surface"]))
    guide = (commits.ROOT / "docs/reference/upgrades.md").read_text(encoding="utf-8")
    lines = find_undeclared(all_breaks, guide, release)
    summary = f"{len(all_breaks)} breaks of {release}, {len(lines)} without an upgrade step"
    print(*lines, summary, sep="\n")
    return len(lines)


def main() -> int:
    """Compare, or record a release; return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m scripts.surface", description=__doc__)
    parser.add_argument("--record", metavar="COMMIT", help="replace the list with this release's")
    arguments = parser.parse_args()
    try:
        if arguments.record:
            record(arguments.record)
            return 0
        return int(compare() > 0)
    except commits.Failed as error:
        print(f"error: {error}", file=sys.stderr)
        return 2


if __name__ == "__main__":
    sys.exit(main())
