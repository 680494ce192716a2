"""The guides whose commands need only the examples of a clone."""

from __future__ import annotations

import pytest

from tests.support.docs.pages import SECONDS, environment_of, newcomer, read_page, run
from tinymlaas.system import guardian


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [
        "docs/compile-a-model.md",
        "docs/choose-a-compiler.md",
        "docs/migrate.md",
        "docs/classical-models.md",
        "docs/accuracy.md",
        "docs/time-and-energy.md",
        "docs/linux.md",
        "docs/client.md",
        "docs/notebooks.md",
        "docs/evidence.md",
        "docs/verified.md",
        "docs/exports.md",
        "docs/measure-on-a-board.md",
        "docs/farm.md",
        "docs/http.md",
        "docs/observability.md",
        "docs/security.md",
        "docs/device-keys.md",
        "docs/updatable-weights.md",
    ],
)
def test_doc_page_commands_produce_the_documented_output(name: str) -> None:
    with guardian.scratch_folder("test-pages") as folder:
        newcomer(folder)
        assert run(read_page(name), folder, environment_of(folder), SECONDS) == []


@pytest.mark.slow
@pytest.mark.parametrize("heading", ["Ethos-U", "GPU", "FPGA"])
def test_an_accelerators_commands_produce_the_documented_output(heading: str) -> None:
    sections = read_page("docs/accelerators.md").split("\n## ")
    (section,) = (each for each in sections if each.startswith(f"{heading}\n"))
    with guardian.scratch_folder("test-pages") as folder:
        assert run(section, newcomer(folder), environment_of(folder), SECONDS) == []
