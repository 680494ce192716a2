"""Verifies and runs a module on the user's board, through a debug probe."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from pathlib import Path

from tinymlaas.client.delivery.module_files import image_name
from tinymlaas.client.fleet import images
from tinymlaas.client.inference import profiles
from tinymlaas.client.inference.modules import CheckedModule
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.module.manifest import Verification
from tinymlaas.contract.progress import Progress
from tinymlaas.module import image
from tinymlaas.module.archive import Archive
from tinymlaas.module.image import Image
from tinymlaas.module.image_layers import LayerEntries, decode_entries
from tinymlaas.module.stored_zip import MAX_ARCHIVE_BYTES
from tinymlaas.module.verify.harness_streams import Sample
from tinymlaas.module.verify.probe.connection import ProbeSetup, check_target, connect
from tinymlaas.module.verify.replay import probe_run
from tinymlaas.module.verify.replay.archive_run import BoardRun
from tinymlaas.module.verify.run_job import RunResult
from tinymlaas.sandbox.configuration import has_job_runner
from tinymlaas.system.inputs import read_input


class ProbeRunner:
    """Runs a verified module on a real board, through the debug probe at `connection`."""

    def __init__(
        self,
        checked: CheckedModule,
        path: Path,
        connection: ProbeSetup,
        board: str | None = None,
        *,
        profile: bool = False,
    ) -> None:
        """Load or link the module's image, without touching the board yet.

        `path` is the module's file, and `board` names the board profile to compare with. With
        `profile`, each layer is timed.

        Raises:
            Rejection: the module has no image, or is for a core that a probe cannot run it on.
        """
        self._archive = checked.archive
        self._connection = connection
        self._profile = profile
        self.device = profiles.board_of(checked.archive, path, board)
        check_target(checked.archive.manifest.target, self.device)
        self._image, self._entries = _load_linked_image(checked, path)

    def verify(self, progress: Progress) -> Verification:
        """Run the module's test inputs on the board, and compare with the stored outputs."""
        with connect(self._connection, self._archive.manifest.target, self.device) as board:
            return probe_run.verify_image(
                board,
                self._archive,
                self._image,
                device=self.device,
                entries=self._entries,
                profile=self._profile,
                progress=progress,
            )

    def make_sample_runner(self, progress: Progress) -> BoardRun:
        """Return a function that runs samples through the probe, for `run_samples`."""

        def run(archive: Archive, samples: Sequence[Sample], resets: Collection[int]) -> RunResult:
            with connect(self._connection, archive.manifest.target, self.device) as board:
                return probe_run.run_image(
                    board,
                    archive,
                    self._image,
                    samples,
                    resets,
                    device=self.device,
                    entries=self._entries,
                    profile=self._profile,
                    progress=progress,
                )

        return run


def _load_linked_image(checked: CheckedModule, path: Path) -> tuple[Image, LayerEntries]:
    """Return the module's linked image, and the offsets at which its layers begin.

    The file beside the module is used if the farm has signed it. Otherwise the image is linked
    here.

    Raises:
        UsageError: the module can have no image, or there is no signed one and this is not Linux.
    """
    image_path = path.with_name(image_name(path.name))
    manifest = checked.archive.manifest
    if obstacle := image.find_module_obstacle(manifest):
        raise UsageError(
            "a debug probe runs the module's image, but no image can be made of this module: "
            f"{obstacle}. Run it with 'tinymlaas harness' and --serial instead"
        )
    if checked.image_digest is not None and image_path.exists():
        data = read_input(image_path, "image", MAX_ARCHIVE_BYTES)
        if sha256(data) == checked.image_digest:
            return image.decode(data), decode_entries(checked.image_layers, checked.archive)
    if not has_job_runner():
        raise UsageError(
            f"a probe runs the module's image, and {image_path.name} is missing or not the one "
            "that the farm has signed. Download the module on this machine with 'tinymlaas compile "
            "--farm' or 'tinymlaas fetch', which write both"
        )
    link_result = images.link_image(checked.archive)
    return link_result.image, link_result.layers
