"""Runs a module's own C on this machine, for more samples than its simulator has time for."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from tinymlaas import sandbox
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.models.arrays import Array
from tinymlaas.module.archive import Archive
from tinymlaas.module.archive_layout import header_path
from tinymlaas.module.source_list import SOURCE_LIST_PATH
from tinymlaas.module.toolchain.cross_compilers import toolchain_for
from tinymlaas.module.toolchain.library_job import Recipe, make_library
from tinymlaas.module.verify.run import RunResult, run_module
from tinymlaas.system.host import is_linux

_HOST = CapabilityClass(core=Core.HOST)


@dataclass(frozen=True)
class HostLibrary:
    """The sources of the module `archive`, built for this machine."""

    archive: Archive
    library: bytes

    @property
    def header(self) -> bytes:
        """The module's C header, from its archive."""
        return self.archive.members[header_path(self.archive.manifest.name)]

    @staticmethod
    def of(archive: Archive, extra_flags: Sequence[str] = ()) -> HostLibrary | None:
        """Compile a module's sources in the sandbox; None unless all are plain C and this is Linux.

        Raises:
            Failure: they do not compile here.
        """
        files = {p: c for p, c in archive.members.items() if p.startswith(("src/", "include/"))}
        units = tuple(path.removeprefix("src/") for path in files if path.endswith(".c"))
        if SOURCE_LIST_PATH in archive.members or not units or not is_linux():
            return None
        if archive.manifest.compiler.calls_users_cmsis_nn:
            return None
        flags = (*toolchain_for(Core.HOST).cflags(_HOST), "-Iinclude", "-fno-strict-aliasing")
        recipe = Recipe(
            name=archive.manifest.name,
            core=Core.HOST,
            files=files,
            units=units,
            flags=(*flags, *extra_flags),
            objects={},
            supplied_objects={},
            two_abis=False,
            entries=(),
        )
        step = sandbox.WorkKind.COMPILE
        activity = "compiling the module's sources"
        return HostLibrary(
            archive, sandbox.call(make_library, recipe, step=step, what=activity).library
        )

    def run(
        self,
        samples: Sequence[Sequence[Array]],
        cache: Path,
        resets: Sequence[int] = (),
        arena: bytes | None = None,
    ) -> RunResult:
        """Run the module natively on `samples`, resetting before each unless it is a stream."""
        manifest = self.archive.manifest
        return run_module(
            self,
            name=manifest.name,
            target=_HOST,
            boundary=manifest,
            samples=samples,
            cache=cache,
            sequence=manifest.is_streaming,
            resets=resets,
            arena=arena,
        )
