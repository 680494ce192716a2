"""Sets an overlay's image digests: ``python -m deploy.set_images --overlay production …``.

The repository has no digests: until images are built and pushed, the overlays have a digest of
zeros, which no registry has. ``--metadata`` takes the file that ``docker buildx bake --push
--metadata-file`` writes, and ``--image NAME=REF@sha256:…`` any other image.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import yaml

from tinymlaas.contract.errors import TinymlaasError, UsageError

UNSET = "sha256:" + 64 * "0"
OVERLAYS = Path(__file__).parent / "k8s" / "overlays"
_NO_POD = "private-farm"  # built with the others, but no part of a cluster
_OURS = "tinymlaas/"
_SMALLEST = f"{_OURS}scheduler"
_DIGEST = re.compile(r"sha256:[0-9a-f]{64}")
_HEAD = """\
# Written by `python -m deploy.set_images`; a digest of zeros stands for one that is not known yet.
"""


def main(arguments: Sequence[str] | None = None) -> int:
    """Write the file; return the process's status."""
    parser = argparse.ArgumentParser(prog="python -m deploy.set_images", description=__doc__)
    parser.add_argument(
        "--overlay", required=True, metavar="NAME", help="production, air-gapped, nodes"
    )
    parser.add_argument("--metadata", type=Path, metavar="FILE", help="from docker buildx bake")
    parser.add_argument("--image", action="append", default=[], metavar="NAME=REF@DIGEST")
    asked = parser.parse_args(arguments)
    try:
        path = OVERLAYS / asked.overlay / "images" / "kustomization.yaml"
        found = given(asked.metadata, asked.image)
        if not found:
            raise UsageError("give --metadata FILE or --image NAME=REPOSITORY@sha256:…")
        if asked.overlay == "nodes":  # it runs only the smallest image of a build
            found = {n: found[n] for n in found if n == _SMALLEST or not n.startswith(_OURS)}
        write(path, found)
    except TinymlaasError as error:
        for reason in error.reasons:
            print(f"error: {reason}", file=sys.stderr)
        return 2
    return 0


def given(metadata: Path | None, images: Sequence[str]) -> dict[str, tuple[str, str]]:
    """Return repository and digest by name, from the options ``--metadata`` and ``--image``."""
    return {**(_built(metadata) if metadata else {}), **_named(images)}


def write(path: Path, found: Mapping[str, tuple[str, str]]) -> None:
    """Set repository and digest of the images in `path` that `found` names.

    Raises:
        UsageError: the overlay has no such file, or no image of that name.
    """
    try:
        content = yaml.safe_load(path.read_text(encoding="utf-8"))
        images: list[dict[str, Any]] = content["images"]
        known = {image["name"] for image in images}
    except OSError as error:
        raise UsageError(f"cannot read {path}: {error.strerror or error}") from error
    except (yaml.YAMLError, TypeError, KeyError) as error:
        raise UsageError(f"{path} has no list `images` of names; see that of production") from error
    unknown = sorted(set(found) - known)
    if unknown:
        raise UsageError(f"no image is called {unknown[0]}; there are: {', '.join(sorted(known))}")
    for image in images:
        if image["name"] in found:
            image["newName"], image["digest"] = found[image["name"]]
    made = path.with_suffix(".tmp")
    try:
        made.write_text(_HEAD + yaml.safe_dump(content, sort_keys=False), encoding="utf-8")
        os.replace(made, path)
    except OSError as error:
        raise UsageError(f"cannot write {path}: {error.strerror or error}") from error


def _built(path: Path) -> dict[str, tuple[str, str]]:
    """Return repository and digest of each target that was built and pushed."""
    try:
        targets = json.loads(path.read_text(encoding="utf-8"))
        found = {
            f"{_OURS}{target}": (_repository(built["image.name"]), built["containerimage.digest"])
            for target, built in targets.items()
            if isinstance(built, dict) and "containerimage.digest" in built and target != _NO_POD
        }
    except (OSError, ValueError, AttributeError, KeyError) as error:
        raise UsageError(
            f"{path} is not a metadata file of docker buildx bake --push: {error}"
        ) from error
    for name, (_, digest) in found.items():
        if not _DIGEST.fullmatch(digest):
            raise UsageError(f"{path}: {digest[:80]!a} is not the digest of {name}")
    return found


def _repository(name: str) -> str:
    """Return the first of an image's names, without its tag."""
    first = name.partition(",")[0].partition("@")[0]
    head, colon, tag = first.rpartition(":")
    return head if colon and "/" not in tag else first


def _named(texts: Sequence[str]) -> dict[str, tuple[str, str]]:
    found = {}
    for text in texts:
        name, _, reference = text.partition("=")
        repository, _, digest = reference.partition("@")
        if not (name and repository and _DIGEST.fullmatch(digest)):
            raise UsageError(f"--image {text}: write NAME=REPOSITORY@sha256:…")
        found[name] = (repository, digest)
    return found


if __name__ == "__main__":
    sys.exit(main())
