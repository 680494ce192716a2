"""``python -m deploy.check``: runs all checks, and prints a table and a line for each finding."""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from deploy import generate
from deploy.check import (
    components,
    files,
    images,
    network,
    pod_security,
    probes,
    references,
    render,
    schemas,
    settings,
    sizes,
)
from deploy.check.model import Finding, Overlay
from tinymlaas.contract.errors import TinymlaasError, UsageError

_EXAMPLE_HOST = "tinymlaas.example.com"
_RULES = (
    pod_security.check,
    sizes.check,
    probes.check,
    settings.check,
    references.check,
    files.check,
    network.check,
    images.check,
)


def main(arguments: Sequence[str] | None = None) -> int:
    """Check the repository's manifests; return the process's status."""
    parser = argparse.ArgumentParser(prog="python -m deploy.check", description=__doc__)
    parser.add_argument(
        "--release", action="store_true", help="report images without a digest as findings"
    )
    parser.add_argument(
        "--overlay",
        action="append",
        default=[],
        metavar="NAME",
        help="check only this overlay; repeatable",
    )
    asked = parser.parse_args(arguments)
    began = time.monotonic()
    try:
        folders = _chosen(asked.overlay)
        overlays = render.render_all(folders)
    except TinymlaasError as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    found, lines = report(overlays, release=asked.release)
    found += [*_generated(), *(() if asked.overlay else components.check(folders))]
    print(_table(overlays, found))
    for line in (*lines, *(each.line() for each in found)):
        print(line)
    done = f"{len(found)} findings" if found else "no problems found"
    print(f"Kubernetes {', '.join(schemas.versions())}: {done}, {time.monotonic() - began:.1f} s")
    return 1 if found else 0


def _chosen(names: Sequence[str]) -> list[Path]:
    """Return the folders of the overlays `names`, or of all without a name.

    Raises:
        UsageError: none is called so.
    """
    folders = {each.name: each for each in render.overlays()}
    for name in names:
        if name not in folders:
            raise UsageError(f"no overlay is called {name}; there are: {', '.join(folders)}")
    return [folders[name] for name in names or folders]


def report(overlays: Iterable[Overlay], *, release: bool) -> tuple[list[Finding], list[str]]:
    """Return the findings of `overlays`, and notes about placeholders that are left."""
    found = []
    notes = []
    for overlay in overlays:
        found += check(overlay)
        if overlay.pinned and (number := images.unset(overlay)):
            why = f"{number} images have no digest yet; after a build: {images.HOW}{overlay.name}"
            if release:
                found.append(overlay.finding("images", "image", why))
            else:
                notes.append(f"note: {overlay.name}: {why}")
        if release and _EXAMPLE_HOST in _list_hosts(overlay):
            notes.append(f"note: {overlay.name}: the host is still {_EXAMPLE_HOST}; set your own")
    return found, notes


def _list_hosts(overlay: Overlay) -> Iterator[str]:
    for route in overlay.of("Ingress", "HTTPRoute"):
        spec = route.get("spec") or {}
        yield from spec.get("hostnames") or ()
        yield from (rule.get("host", "") for rule in spec.get("rules") or ())


def check(overlay: Overlay) -> list[Finding]:
    """Return the findings of one overlay. If objects are malformed, only that is reported."""
    malformed = sorted(set(schemas.check(overlay)))
    for_nodes = {pod.kind for pod in overlay.pods} == {"DaemonSet"}  # no farm, and not restricted
    rules = (images.check,) if for_nodes else _RULES
    return malformed or sorted({each for rule in rules for each in rule(overlay)})


def _generated() -> Iterator[Finding]:
    for path, made in generate.files().items():
        if not path.exists() or path.read_text(encoding="utf-8") != made():
            why = "is outdated; run python -m deploy.generate"
            yield Finding("generated", path.parent.name, path.name, why)


def _table(overlays: Sequence[Overlay], found: Sequence[Finding]) -> str:
    lines = [f"{'overlay':<14}{'objects':>8}{'pods':>6}{'findings':>10}"]
    for each in overlays:
        mine = sum(finding.overlay == each.name for finding in found)
        lines.append(f"{each.name:<14}{len(each.objects):>8}{len(each.pods):>6}{mine:>10}")
    return "\n".join(lines)


if __name__ == "__main__":
    sys.exit(main())
