"""Packs a module into its archive, and writes an archive's members to files.

The archive's layout is the same for all compilers:

    manifest.json         what it is, with the digest of every other file
    record.json           what it means and where it came from (`module.record`)
    include/<name>.h      the C interface
    src/...               sources, as far as the compiler gives any
    sources.json          how they are built, unless they are plain C (`module.source_list`)
    lib/lib<name>.a       objects for the target
    lib/<abi>/…           the same for firmware of the other float ABI, where that matters
    verify/...            golden inputs and outputs (`module.golden_vectors`)
    verify/model.tflite   the model that it equals, if the job made that by compressing another
    verify/lib<name>.a    in place of lib/, if the module is source: for the core that checks it
    verify/coverage.json  how thoroughly it was verified (`contract.module.coverage`)
    verify/visible.json   where an inference leaves tensors in the arena, for later comparisons
    verify/boxes.json     a detector's made-up outputs and their boxes (`module.box_self_test`)
    verify/work.json      cycles and reads of flash, by layer (`contract.module.timing`)
    verify/weights.bin    an updatable module's constants, and in weights-layout.json their layout
    verify/classes.json   the names of its classes, as in the record
    sbom.cdx.json         what it was built from and with (`module.sbom`)
    NOTICE.txt            whose code and constants it may contain, under which licences
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from tinymlaas.contract.device import Core
from tinymlaas.contract.errors import Failure
from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.contract.module.module_record import RECORD_PATH
from tinymlaas.module.archive import write_archive
from tinymlaas.module.notice import NOTICE_PATH
from tinymlaas.module.sbom import SBOM_PATH
from tinymlaas.module.source_list import SOURCE_LIST_PATH
from tinymlaas.targets.cores import record_of

FOLDERS = ("include", "lib", "src", "verify")
CLASSES_PATH = "verify/classes.json"
MODEL_PATH = "verify/model.tflite"
TRAINED_MODEL_PATH = "verify/trained-model"  # TFLite or ONNX


def header_path(name: str) -> str:
    """Return the path of the C header in the archive of module `name`."""
    return f"include/{name}.h"


def library_path(name: str, abi: str = "") -> str:
    """Return the path of the static library in the archive of module `name`.

    `abi` is given for the library with the other float ABI.
    """
    return f"lib/{abi}/lib{name}.a" if abi else f"lib/lib{name}.a"


def simulator_library(name: str, core: Core) -> str:
    """Return the archive path of the static library that simulators run.

    A source-only module is verified on a stand-in core. Firmware cannot link that library, so it is
    stored under verify/ instead of lib/.
    """
    return f"verify/lib{name}.a" if record_of(core).source_only else library_path(name)


def pack(manifest: ModuleManifest, members: Mapping[str, bytes]) -> bytes:
    """Return the module archive; the same arguments give the same bytes.

    `members` are all files except the manifest, by path. `manifest.files` is computed from them.

    Raises:
        Failure: a member lies outside the layout, the header or the library is missing, or the
            archive cannot be written (see `module.archive.write_archive`).
    """
    for path in sorted(members):
        in_folder = "/" in path and path.partition("/")[0] in FOLDERS
        if not in_folder and path not in (RECORD_PATH, SBOM_PATH, NOTICE_PATH, SOURCE_LIST_PATH):
            raise Failure(
                f"cannot pack {path!a}: it lies in none of {', '.join(FOLDERS)}, "
                "the folders of a module archive. Please report this bug"
            )
    for path in (
        header_path(manifest.name),
        simulator_library(manifest.name, manifest.target.core),
    ):
        if path not in members:
            raise Failure(
                f"cannot pack module {manifest.name}: {path} is missing. Please report this bug"
            )
    return write_archive(manifest, members)


def write_to_new_folder(files: Mapping[str, bytes], folder: Path) -> None:
    """Write `files` below a new or empty `folder`; their paths are plain and relative.

    Raises:
        Failure: the folder is not empty, or cannot be written.
    """
    try:
        folder.mkdir(parents=True, exist_ok=True)
        if any(folder.iterdir()):
            raise Failure(f"cannot write into {folder}: it is not empty. Choose another folder")
        for path, content in files.items():
            target = folder / path
            target.parent.mkdir(parents=True, exist_ok=True)
            target.write_bytes(content)
    except OSError as error:
        raise Failure(
            f"cannot write into {folder}: {error.strerror or error}. "
            "Check the folder's permissions and free space"
        ) from error
