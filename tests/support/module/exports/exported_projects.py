"""Exports a module for a build system, and checks what its example prints."""

from __future__ import annotations

import re
from pathlib import Path

import numpy as np
import pytest

from tinymlaas.client.delivery.exporting import export
from tinymlaas.module.archive import read_archive
from tinymlaas.module.exports.package import PackageMetadata
from tinymlaas.module.exports.systems import find_build_systems
from tinymlaas.module.golden_vectors import decode_golden

slow = pytest.mark.slow
each_model = pytest.mark.parametrize(
    "name",
    [
        "digits",
        pytest.param("real", marks=slow),
        pytest.param("kws", marks=[slow, pytest.mark.shared]),
    ],
)


def exported(module: Path, system: str, folder: Path) -> Path:
    archive = read_archive(module.read_bytes())
    return Path(export(archive, *find_build_systems([system]), folder, PackageMetadata()).path)


def assert_golden(said: str, module: Path) -> None:
    """The example agrees, and what it prints is the reference's prediction."""
    archive = read_archive(module.read_bytes())
    name, steps = archive.manifest.name, archive.manifest.outputs[0].spec.quantization
    assert f"{name}: 5 of 5 golden samples are right" in said
    scores = decode_golden(archive.members).outputs[0].reshape(5, -1).astype(float)
    scores = (scores - steps.zero_point) * steps.scale if steps else scores
    printed = np.array(re.findall(rf"{name}: class (\d+) with (\S+), as expected", said), float)
    assert printed[:, 0].tolist() == scores.argmax(1).tolist()
    assert printed[:, 1] == pytest.approx(scores.max(1), abs=1e-3)


def both(first: str, second: str, show: str, entry: str) -> str:
    """Return a program that runs two modules."""
    return program_for([first, second], show, entry)


def program_for(names: list[str], show: str, entry: str) -> str:
    arena = "static _Alignas({1}_ARENA_ALIGN) uint8_t {0}_arena[{1}_ARENA_BYTES];"
    return "\n".join(
        [
            "#include <stdio.h>",
            *(f"#include <{name}_golden.h>" for name in names),
            *(arena.format(name, name.upper()) for name in names),
            f"static void show(const char *text) {{ {show}; }}",
            entry % "".join(f"{name}_golden({name}_arena, show);" for name in names),
        ]
    )
