"""Compare the C that this tree generates with another commit's, for fixed models and cores.

Each tree compiles all cases in one process, without a C compiler. Also compared are the weights,
the records and estimates of the modules, and the models that inspection and the quantiser write.
The exit status is 1 if a file differs or no case reaches some template, and 2 if a tree fails.
The files stay in out/generated-c/, for `diff -ru before after`.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path
from typing import Any

import numpy as np

from scripts import commits

_IN_PROCESS = Path(__file__).with_name("generate_in_process.py")
_LOADED_TEMPLATES = "loaded templates.txt"  # which that script writes
_KERNELS = "tinymlaas/compiler/kernels"
_JINJA_COMMENT = re.compile(r"\{#.*?#\}", re.DOTALL)
_JINJA_TABLE = re.compile(r"^% set \w+ = \{$.*?^\}.*?$", re.DOTALL | re.MULTILINE)
_JINJA_MARKUP = re.compile(r"\{\{.*?\}\}|\{%.*?%\}|^\s*%.*?$", re.DOTALL | re.MULTILINE)
# A layer's function gets typed tensors, so a template's casts of them are not written.
_TENSOR_CAST = re.compile(r"\(\((const )?\w+ \*\)(in\d?|out)\)|\((const )?\w+ \*\)(in\d?|out)\b")
_MIN_TELLING_LENGTH = 24  # characters; shorter pieces of C occur by chance


def write_cases(folder: Path, only: str = "") -> None:
    """Write each case that has `only` in its name."""
    from tests.integration.module.exports.generated_c_cases import list_cases

    for case in list_cases():
        if only in case.name:
            write_case(folder, case)


def write_case(folder: Path, case: Any) -> None:
    """Write a `Case` as files that any tree can read."""
    own = folder / case.name.replace("/", " by ")
    own.mkdir(parents=True)
    (own / "model").write_bytes(case.file)
    settings = {
        "builds": list(case.builds),
        "stream": case.stream and case.stream.model_dump(mode="json"),
        "front_end": case.front_end and case.front_end.model_dump(mode="json"),
    }
    (own / "case.json").write_text(json.dumps(settings))
    if case.samples is not None:
        np.savez(own / "samples.npz", x=case.samples)


def generate(tree: Path, cases: Path, cache: Path) -> Path:
    """Return the folder of what `tree` makes of the cases. It is kept for the next run.

    Raises:
        Failed: the tree crashed.
    """
    done = cache / _digest(tree, cases)
    if done.exists():
        return done
    cache.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=cache) as scratch:
        results = Path(scratch, "results")
        ran = subprocess.run(
            [sys.executable, _IN_PROCESS, cases, results],
            env=os.environ | {"PYTHONPATH": str(tree)},
            capture_output=True,
            encoding="utf-8",
            check=False,
        )
        if ran.returncode:
            raise commits.Failed(ran.stderr.strip())
        results.rename(done)
    return done


def _digest(tree: Path, cases: Path) -> str:
    """Return a digest of everything that decides what `tree` makes of the cases."""
    digest = hashlib.sha256(_IN_PROCESS.read_bytes())
    for root in (cases, *sorted((tree / "tinymlaas").iterdir())):
        for path in sorted(root.rglob("*")) or [root]:
            is_cache = "__pycache__" in path.parts
            if path.is_file() and not is_cache and path.suffix != ".npz":  # an npz holds its date
                digest.update(path.name.encode() + path.read_bytes())
    return digest.hexdigest()[:16]


def find_differences(before: Path, after: Path) -> list[str]:
    """Return the files that differ between two results of `generate`, or that one of them lacks."""
    names = {str(file.relative_to(side)) for side in (before, after) for file in side.glob("*/*")}
    return sorted(name for name in names if _read(before / name) != _read(after / name))


def _read(file: Path) -> bytes | None:
    return file.read_bytes() if file.exists() else None


def find_unreached_templates(tree: Path, results: Path) -> list[str]:
    """Return the templates of `tree` that have no part in the C of `results`.

    It is not enough that a template was loaded, since the compiler writes many kernels that it does
    not choose. So if a template has text that no other has, some of that must be in a module.
    """
    kernels = tree / _KERNELS
    texts = {
        str(path.relative_to(kernels)): _list_literal_texts(path.read_text())
        for path in kernels.rglob("*.j2")
    }
    templates_with = Counter(text for own in texts.values() for text in own)
    lines = {line for file in results.glob("*/*.c") for line in file.read_text().splitlines()}
    all_c = "\n".join(lines)
    loaded = (results / _LOADED_TEMPLATES).read_text().splitlines()

    def is_reached(name: str) -> bool:
        telling = [text for text in texts[name] if templates_with[text] == 1]
        return name in loaded and (not telling or any(text in all_c for text in telling))

    return sorted(name for name in texts if not is_reached(name))


def _list_literal_texts(template: str) -> set[str]:
    """Return the longer pieces of lines that a template writes as they are."""
    literal = template
    for pattern in (_JINJA_COMMENT, _JINJA_TABLE, _JINJA_MARKUP, _TENSOR_CAST):
        literal = pattern.sub("\n", literal)
    pieces = (line.strip() for line in literal.splitlines())
    return {piece for piece in pieces if len(piece) >= _MIN_TELLING_LENGTH}


def _link(name: Path, target: Path) -> None:
    if name.is_dir() and not name.is_symlink():
        shutil.rmtree(name)
    name.unlink(missing_ok=True)
    name.symlink_to(target)


def main() -> int:
    """Print the files that differ, and the templates that are not reached; return the status."""
    parser = argparse.ArgumentParser(prog="python -m scripts.generated_c", description=__doc__)
    parser.add_argument("commit", help="what to compare with, such as main or HEAD")
    parser.add_argument("--only", default="", help="only the cases with this in their name")
    asked = parser.parse_args()
    out = commits.ROOT / "out" / "generated-c"
    try:
        with commits.tree_of(asked.commit) as other, tempfile.TemporaryDirectory() as folder:
            cases = Path(folder)
            write_cases(cases, asked.only)
            if not any(cases.iterdir()):
                parser.error(f"no case has {asked.only!r} in its name")
            before = generate(other, cases, out / "cache")
            after = generate(commits.ROOT, cases, out / "cache")
    except commits.Failed as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    _link(out / "before", before)
    _link(out / "after", after)
    different = find_differences(before, after)
    unreached = [] if asked.only else find_unreached_templates(commits.ROOT, after)
    for name in different:
        print(f"differs: {name}")
    for name in unreached:
        print(f"no case reaches: {name}")
    modules = len(list(after.glob("*/*.c")))
    print(f"{modules:,} modules; {len(different):,} files differ; all files are in {out}")
    return int(bool(different or unreached))


if __name__ == "__main__":
    sys.exit(main())
