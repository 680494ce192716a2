"""Determines which compilers and kernel libraries made a module, correcting old manifests.

"Ours" and `NATIVE` mean tinymlaas's own compiler. A "tree" is a copy of CMSIS-NN's sources. A
manifest's `kernels` is a library's name, followed by its version if it is a separate component.
"""

from __future__ import annotations

import json
import re

from tinymlaas.contract.base import Model
from tinymlaas.contract.compiler_names import FORMER_POOLS, NATIVE
from tinymlaas.module.archive import Archive
from tinymlaas.module.sbom import SBOM_PATH

UNKNOWN = "unknown"
_ANY_TREE = re.compile(r"7\.0\+tree\.\w+")  # what every tree of CMSIS-NN used to be called
# Our compiler plans the memory of their modules, and may supply kernels.
_COMPILERS_BUILT_ON_OURS = ("cmsis-nn", "ethos-u", "gpu", "tvm")
# Matches the C function of a layer that TVM has generated.
_TVM_LAYER = re.compile(rb"void k\d+_\w*\(")


class Maker(Model):
    """A compiler or a kernel library. Its `version` is ``unknown`` if it was not recorded."""

    name: str
    version: str


def list_build_components(archive: Archive) -> tuple[tuple[Maker, ...], str]:
    """Return the compilers and kernel libraries whose code is in a module, and a remark.

    The main compiler comes first. The remark says what the module's manifest records wrongly, and
    is empty if the manifest is accurate.
    """
    used = archive.manifest.compiler
    kernels, _, version = used.kernels.partition(" ")
    recorded = f"recorded as {used.name} {used.version}"
    paths = (f"src/{archive.manifest.name}_model.c", "src/model.c")
    source = b"".join(archive.members.get(path, b"") for path in paths)
    as_object = used.name == "tvm" and not source  # TVM compiled the entire model
    native_maker = Maker(name=NATIVE, version=version_in_sbom(archive, "tinymlaas"))
    # Old manifests name these modules after another compiler, although ours has built them.
    if FORMER_POOLS.get(used.name) == kernels and not as_object:
        if used.name == "tvm" and _TVM_LAYER.search(source):
            return (native_maker, Maker(name="tvm", version=used.version)), recorded
        return (native_maker,), f"{recorded}, but the module has none of that compiler's code"
    if used.name == "cmsis-nn" and _ANY_TREE.fullmatch(used.version):
        return (
            Maker(name=used.name, version=UNKNOWN),
            native_maker,
        ), f"{recorded}, as every release was"
    if used.calls_users_cmsis_nn:  # the recorded version is that of a tree which took no part
        return (Maker(name=used.name, version=UNKNOWN), native_maker), ""
    makers = [Maker(name=used.name, version=used.version)]
    if version:
        makers.append(Maker(name=kernels, version=version))
    if used.name == "gpu" and used.version != native_maker.version:  # before 0.9.0 it was TVM's
        makers.append(Maker(name="tvm", version=version_in_sbom(archive, "apache-tvm")))
    if used.name in _COMPILERS_BUILT_ON_OURS:
        makers.append(native_maker)
    return tuple(makers), ""


def version_in_sbom(archive: Archive, package: str) -> str:
    """Return the version of a Python package that took part in the build."""
    try:
        parts = json.loads(archive.members[SBOM_PATH])["components"]
        return str({part["bom-ref"]: part.get("version") for part in parts}[f"pypi:{package}"])
    except (KeyError, TypeError, ValueError, RecursionError):  # the first modules have no bill
        return UNKNOWN
