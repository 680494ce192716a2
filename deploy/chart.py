"""Builds a release's chart: ``python -m deploy.chart --out out/chart --metadata out/images.json``.

It is ``deploy/helm/``, brought up to date with ``deploy/k8s/``, with the given images.
"""

from __future__ import annotations

import argparse
import shutil
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from deploy import chart_data, set_images
from deploy.chart_data import CHART, INDEX
from tinymlaas.contract.errors import TinymlaasError, UsageError

_MARKERS = ("Chart.yaml", "images.txt")  # every chart that this command wrote has them


def main(arguments: Sequence[str] | None = None) -> int:
    """Write the chart; return the process's status."""
    parser = argparse.ArgumentParser(prog="python -m deploy.chart", description=__doc__)
    parser.add_argument("--out", type=Path, default=Path("out/chart"), metavar="DIR")
    parser.add_argument("--metadata", type=Path, metavar="FILE", help="from docker buildx bake")
    parser.add_argument("--image", action="append", default=[], metavar="NAME=REF@DIGEST")
    asked = parser.parse_args(arguments)
    try:
        write(asked.out, set_images.given(asked.metadata, asked.image))
    except (TinymlaasError, OSError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    print(asked.out)
    return 0


def write(folder: Path, images: Mapping[str, tuple[str, str]]) -> None:
    """Write the chart. Images that are not given are those of the overlay dev.

    Raises:
        UsageError: `folder` has other files, or there is no image of a given name.
    """
    if any(folder.glob("*")) and not all((folder / name).exists() for name in _MARKERS):
        raise UsageError(f"{folder} holds files that are not part of a chart: choose another --out")
    pinned = _pin_images(images)
    shutil.copytree(
        CHART, folder, ignore=shutil.ignore_patterns("*.schema.yaml"), dirs_exist_ok=True
    )
    for path, generate in chart_data.files().items():
        (folder / path.relative_to(CHART)).write_text(generate(), encoding="utf-8")
    (folder / INDEX).write_text(chart_data.index(pinned), encoding="utf-8")
    (folder / "images.txt").write_text("".join(f"{each}\n" for each in pinned.values()))


def _pin_images(given: Mapping[str, tuple[str, str]]) -> dict[str, str]:
    found = chart_data.default_images()
    if unknown := sorted(set(given) - set(found)):
        raise UsageError(f"no image is called {unknown[0]}; there are: {', '.join(found)}")
    return found | {name: "@".join(image) for name, image in given.items()}


if __name__ == "__main__":
    sys.exit(main())
