"""Compare what this tree offers to programs with the released list; additions pass.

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
from scripts.surface.listing import Surface, breaks, merged, written
from scripts.surface.tree import Tree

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


def main() -> int:
    """Compare, or record a release; return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m scripts.surface", description=__doc__)
    parser.add_argument("--record", metavar="COMMIT", help="add a release to the list")
    asked = parser.parse_args()
    released = json.loads(RELEASED.read_bytes())
    try:
        if asked.record:
            with commits.tree_of(asked.record) as root:
                RELEASED.write_text(written(merged(released, read(root, {}))), encoding="utf-8")
            return 0
        lines = breaks(released, read(commits.ROOT, released))
    except commits.Failed as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    total = sum(map(len, released.values()))
    print(*lines, f"{len(lines)} incompatible changes to {total:,} released things", sep="\n")
    return int(bool(lines))


if __name__ == "__main__":
    sys.exit(main())
