"""Builds a source module for this machine, with stand-ins for the library that it calls."""

from __future__ import annotations

from pathlib import PurePosixPath

from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.module.compiler import Compiled

HOST = CapabilityClass(core=Core.HOST)
STAND_INS = "tinymlaas's stand-ins for the kernels"
"""The `simulator` in the verification of such a module."""


def has_stand_ins(compiled: Compiled) -> bool:
    """Return whether a module stays source code, and its compiler has given stand-ins for it."""
    return compiled.unlinked is not None and bool(compiled.unlinked.stand_ins)


def link_stand_ins(compiled: Compiled) -> Compiled:
    """Return the description of a complete module for `HOST`, which includes the stand-ins."""
    stand_ins = compiled.unlinked.stand_ins if compiled.unlinked else ()
    folders = dict.fromkeys(str(PurePosixPath(source).parent) for source in stand_ins)
    return compiled.model_copy(
        update={
            "unlinked": None,
            "sources": (*compiled.sources, *stand_ins),
            "include_dirs": (*compiled.include_dirs, *folders),
            # A flag with -m is for the board's processor.
            "cflags": tuple(flag for flag in compiled.cflags if not flag.startswith("-m")),
        }
    )
