"""Our own C files are compiled once for a worker, not for each image."""

from __future__ import annotations

from pathlib import Path

import pytest

from tinymlaas import sandbox
from tinymlaas.module.toolchain.cross_compilers import toolchain_for
from tinymlaas.module.toolchain.image import linking
from tinymlaas.targets import catalog

SOURCE = b"#include <math.h>\nfloat f(float x);\nfloat f(float x) { return x * powf(x, x); }\n"


@pytest.mark.slow
def test_an_image_from_cached_objects_equals_one_from_sources(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    target = catalog.get("rpi-pico").capability_class()
    flags = toolchain_for(target.core).cflags(target)
    bare = linking.ImageRecipe(target.core, {"f.c": SOURCE}, ("f.c",), flags, ("f",))
    recipe = linking.add_own_objects(bare, tmp_path / "cache")

    def link_in(folder: str, recipe: linking.ImageRecipe) -> linking.LinkedImage:
        (tmp_path / folder).mkdir()
        monkeypatch.chdir(tmp_path / folder)
        return linking.link(recipe)

    from_sources = link_in("sources", bare)
    monkeypatch.setattr(sandbox, "call", lambda *_, **__: pytest.fail("compiled again"))
    monkeypatch.setattr(linking, "make_object", lambda *_: pytest.fail("compiled in the job"))
    assert linking.add_own_objects(bare, tmp_path / "cache") == recipe
    assert link_in("objects", recipe) == from_sources
