"""The tutorials and guides that begin with the reader's own model or recordings."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from examples.motion.recordings import write_logs
from tests.integration.docs import own_files
from tests.support.docs.pages import (
    SECONDS,
    environment_of,
    newcomer,
    read_page,
    read_tutorial,
    run,
    steps,
)
from tinymlaas.system import guardian


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "last_line"),
    [
        ("pytorch", "an image of 6 is recognised as six"),
        ("keras", "an image of 6 is recognised as six"),
        ("scikit-learn", "window 6: upright row"),
    ],
)
def test_a_tutorial_ends_in_firmware_that_prints_the_classes(name: str, last_line: str) -> None:
    page = read_tutorial(name)
    *_, firmware = steps(page)
    assert firmware.command.startswith("qemu-system-arm ")
    assert firmware.shown[-1] == last_line
    assert not any("…" in line for line in firmware.shown), "every class is compared"
    with guardian.scratch_folder("test-pages") as folder:
        assert run(page, newcomer(folder), environment_of(folder), SECONDS) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "write_files"),
    [
        ("docs/models/features.md", own_files.write_audio_files),
        ("docs/models/cameras.md", own_files.write_camera_files),
        ("docs/models/streams.md", own_files.write_motion_files),
        ("docs/start/train-a-model.md", lambda folder: write_logs(folder / "recordings")),
    ],
)
def test_a_guide_works_with_the_readers_own_model(
    name: str, write_files: Callable[[Path], None]
) -> None:
    with guardian.scratch_folder("test-pages") as folder:
        write_files(folder)
        assert run(read_page(name), folder, environment_of(folder), SECONDS) == []
