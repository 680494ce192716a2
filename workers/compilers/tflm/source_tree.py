"""A source tree of TensorFlow Lite Micro (TFLM): its folder, version, and the files a module needs.

`methods` are those of TFLM's operator resolver, such as ``AddConv2D``. Each calls a ``Register_``
function, which a kernel's source file defines.
"""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cache, cached_property
from pathlib import Path

from tinymlaas.contract.errors import ToolchainError
from tinymlaas.module.source_digest import files_digest
from tinymlaas.workers.compilers.source_trees import arm_tree, git_head, tree_search
from tinymlaas.workers.compilers.source_trees.arm_tree import CmsisNnTree

VARIABLE = "TINYMLAAS_TFLM_ROOT"
FOLDER = "tflm"  # the folder of a module into which the sources are copied
HOW = (
    f"set {VARIABLE} to a checkout of github.com/tensorflow/tflite-micro with its third-party "
    "downloads, or to a Zephyr workspace or a CMSIS pack folder that has it"
)
# Glob patterns of where the tree may lie, relative to the folder that the user names.
_SUBFOLDERS = (
    *(f"{up}{top}modules/lib/tflite-micro" for up in ("", "../") for top in ("optional/", "")),
    "tensorflow/tensorflow-lite-micro/*",  # CMSIS_PACK_ROOT
    "tensorflow-lite-micro/*",
    "*",
)
_PACK = "tensorflow.tensorflow-lite-micro.pdsc"  # the description file of TFLM's CMSIS pack

# Folders of sources below the root.
_SOURCES = (
    "tensorflow/lite/micro",
    "tensorflow/lite/micro/kernels",
    "tensorflow/lite/micro/memory_planner",
    "tensorflow/lite/micro/arena_allocator",
    "tensorflow/lite/micro/tflite_bridge",
    "tensorflow/lite/micro/core/api",
    "tensorflow/lite/micro/kernels/internal",
    "tensorflow/lite/micro/kernels/internal/reference",
    "tensorflow/lite/core/api",
    "tensorflow/lite/core/c",
    "tensorflow/lite/kernels",
    "tensorflow/lite/kernels/internal",
    "tensorflow/lite/kernels/internal/reference",
    "tensorflow/lite/schema",
    "tensorflow/compiler/mlir/lite/core/api",
    "tensorflow/compiler/mlir/lite/schema",
    "signal/src",
    "signal/src/kiss_fft_wrappers",
    "signal/micro/kernels",
)
_KERNELS = "tensorflow/lite/micro/kernels"
_ARM_KERNELS = f"{_KERNELS}/cmsis_nn"  # each takes the place of the file of its name above
# TFLM's third-party libraries, each with the subfolder that holds its headers.
_THIRD_PARTY = {"flatbuffers": "include", "gemmlowp": "", "ruy": "", "kissfft": ""}
_DOWNLOADS = "tensorflow/lite/micro/tools/make/downloads"
# Where they are after create_tflm_tree.py, after `make third_party_downloads`, and in Zephyr.
_THIRD_PARTY_ROOTS = ("third_party", _DOWNLOADS, "third_party_static")
_SUFFIXES = (".cc", ".cpp")  # the CMSIS pack renames the sources
_TEST_FILE_ENDINGS = ("_test", "_test_common", "_benchmark", "test_helpers", "test_helper")
_HEADERS = (".h", ".hpp", ".inc", ".c")  # some of the signal library's files include a .c
_RESOLVER = "tensorflow/lite/micro/micro_mutable_op_resolver.h"
# These declare the registration of every operator, so their includes do not show what is needed.
_OPERATOR_LIST_HEADERS = (_RESOLVER, "tensorflow/lite/micro/kernels/micro_ops.h")
# The headers that the module's own source includes; see `cpp_source`. The schema's header has moved
# in October 2026, and the interpreter's includes it in every version.
_MODULE_HEADERS = (
    "tensorflow/lite/micro/micro_allocator.h",
    "tensorflow/lite/micro/micro_interpreter.h",
    _RESOLVER,
    "tensorflow/lite/micro/micro_resource_variable.h",
)
_INCLUDED = re.compile(r'^\s*#\s*include\s+["<]([^">]+)[">]', re.MULTILINE)
_REGISTER = re.compile(r"\bRegister_\w+")
_DEFINED = re.compile(r"\b(Register_\w+)\s*\([^)]*\)\s*\{")
_MAIN_HEADER = "tensorflow/lite/micro/micro_interpreter.h"


@dataclass(frozen=True)
class TflmTree:
    """A folder of TFLM's sources. `named` is the folder that the user named, perhaps an SDK."""

    root: Path
    named: Path

    @cached_property
    def release(self) -> str:
        """A pack's version, or the commit of a checkout: TFLM itself makes no releases."""
        commit = git_head.read_head_commit(self.root)
        version = tree_search.read_pack_version(self.root, _PACK) or (
            commit and f"git.{commit[:12]}"
        )
        return version or tree_search.UNKNOWN

    @property
    def version(self) -> str:
        """The version of these TFLM sources: their release or commit, and a digest of the files."""
        return tree_search.version_of(self.release, digest(self))

    @cached_property
    def third_party(self) -> dict[Path, str]:
        """Maps TFLM's third-party header folders, such as flatbuffers, to paths in a module.

        A git checkout also has empty ones, for Bazel. A CMSIS pack has them in separate packs.
        """
        module_paths = {}
        for name, inner in _THIRD_PARTY.items():
            for base in _THIRD_PARTY_ROOTS:
                module_paths[self.root / base / name / inner] = f"{base}/{name}/{inner}".rstrip("/")
            if (self.root / _PACK).is_file():
                pack = self.root.parent.parent / name / self.root.name / "src" / inner
                module_paths[pack] = f"third_party/{name}/{inner}".rstrip("/")
        return {
            path: module_path
            for path, module_path in module_paths.items()
            if next(path.rglob("*.h"), None)
        }

    def find_cmsis_nn(self, environment: Mapping[str, str] = os.environ) -> CmsisNnTree | None:
        """Return the CMSIS-NN to build with: the tree's own, its SDK's, or the one that is named.

        The first two come first because TFLM's kernels are written for one release of it.
        """
        if not (self.root / _ARM_KERNELS).is_dir():
            return None
        bundled_tree = arm_tree.find_in(self.root, arm_tree.PATTERNS_IN_TFLM)
        return (
            bundled_tree
            or arm_tree.find_in(self.named, arm_tree.PATTERNS_IN_SDKS)
            or arm_tree.configured_tree(environment)
        )

    def cmsis_nn_kernel_files(self, methods: Iterable[str]) -> list[Path]:
        """Return TFLM's CMSIS-NN kernel files that implement any of the resolver's `methods`."""
        return self._files_defining(methods, _find_sources(self.root, (_ARM_KERNELS,)))

    def copy_sources(
        self, out: Path, methods: Iterable[str], arm: CmsisNnTree | None = None
    ) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """Copy the files that a module needs for these resolver `methods` to `out`.

        With `arm` the kernels are those of TFLM's ``OPTIMIZED_KERNEL_DIR=cmsis_nn``. Return the
        sources and the include folders there.
        """
        needed = self._needed_sources(methods, optimised=arm is not None)
        starts = [*(self.root / name for name in _MODULE_HEADERS), *needed]
        licence_folders = [
            self.root,
            *(p.parent if p.name == "include" else p for p in self.third_party),
        ]
        files = self._include_closure(starts)
        # A licence is copied only if a file that it covers is.
        licences = [
            path
            for top in licence_folders
            for path in tree_search.licences(top)
            if _has_any(top, files)
        ]
        for path in (*files, *licences):
            if module_path_of_file := self._path_in_module(path):
                (out / module_path_of_file).parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(path, out / module_path_of_file)
        folders = dict.fromkeys(
            f"{FOLDER}/{module_path}" for module_path in self.third_party.values()
        )
        includes = (FOLDER, *(name for name in folders if (out / name).is_dir()))
        sources = tuple(f"{FOLDER}/{path.relative_to(self.root)}" for path in needed)
        if arm is None:
            return sources, includes
        called = arm.functions_in("\n".join(map(_read, needed)))
        arm_includes = arm_tree.FOLDER, f"{arm_tree.FOLDER}/Include"
        return (*sources, *arm.copy(called, out)), (*includes, *arm_includes)

    def _path_in_module(self, path: Path) -> str | None:
        """Return where a file of the tree, or of a pack beside it, lies in a module."""
        if path.is_relative_to(self.root):
            return f"{FOLDER}/{path.relative_to(self.root)}"
        for folder, module_path in self.third_party.items():
            if path.is_relative_to(folder):
                return f"{FOLDER}/{module_path}/{path.relative_to(folder)}"
        return None

    def _files_defining(self, methods: Iterable[str], files: Iterable[Path]) -> list[Path]:
        """Return the `files` that define the operators which TFLM's resolver `methods` register."""
        resolver = _read(self.root / _RESOLVER)
        registered = {name for method in methods for name in _registrations(resolver, method)}
        return [path for path in files if registered.intersection(_DEFINED.findall(_read(path)))]

    def _needed_sources(self, methods: Iterable[str], *, optimised: bool) -> list[Path]:
        """Return the sources of the interpreter and of the operators that `methods` register.

        TFLM defines the declarations of ``x.h`` in ``x.cc`` and ``x_common.cc`` beside it. So
        includes lead from the interpreter's headers, and from the files that define registrations,
        to the rest.
        """
        root = self.root
        arm_kernels = _find_sources(root, (_ARM_KERNELS,)) if optimised else []
        replacements = {root / _KERNELS / path.name: path for path in arm_kernels}
        kernels = self._files_defining(methods, (*_find_sources(root, _SOURCES), *arm_kernels))
        todo = [
            *(root / name for name in _MODULE_HEADERS if name not in _OPERATOR_LIST_HEADERS),
            *kernels,
        ]
        visited_paths: set[Path] = set()
        while todo:
            path = todo.pop()
            path = replacements.get(path, path)
            if path in visited_paths or not path.is_file() or _is_test(path):
                continue
            visited_paths.add(path)
            if path.relative_to(root).as_posix() in _OPERATOR_LIST_HEADERS:
                continue
            todo += [root / name for name in _INCLUDED.findall(_read(path))]
            if path.suffix == ".h":
                stems = (path.stem, f"{path.stem}_common")
                todo += [path.with_name(stem + end) for stem in stems for end in _SUFFIXES]
        return sorted(path for path in visited_paths if path.suffix in _SUFFIXES)

    def _include_closure(self, starts: Iterable[Path]) -> set[Path]:
        """Return `starts` and all files of the tree that they include."""
        folders = [self.root, *self.third_party]
        todo = list(starts)
        visited_paths: set[Path] = set()
        while todo:
            path = todo.pop()
            if path in visited_paths:
                continue
            visited_paths.add(path)
            for name in _INCLUDED.findall(_read(path)):
                candidates = (folder / name for folder in (path.parent, *folders))
                if included_path := next(
                    (candidate for candidate in candidates if candidate.is_file()), None
                ):
                    todo.append(Path(os.path.normpath(included_path)))
        return visited_paths


def configured_tflm_tree(environment: Mapping[str, str] = os.environ) -> TflmTree | None:
    """Return the tree that ``TINYMLAAS_TFLM_ROOT`` leads to, or None if it is not set.

    Raises:
        ToolchainError: it names a folder without a complete one.
    """
    setting = environment.get(VARIABLE)
    if not setting:
        return None
    folder = tree_search.resolve_folder(setting)
    root = tree_search.find(
        folder, _SUBFOLDERS, _MAIN_HEADER, lambda candidate: TflmTree(candidate, folder).release
    )
    if root is None:
        raise ToolchainError(
            f"{VARIABLE}={setting} is not a TFLM source tree ({_MAIN_HEADER} is missing), and none "
            "is where a Zephyr workspace ('west config manifest.project-filter -- +tflite-micro', "
            "then 'west update') or a CMSIS pack folder has it. Correct the variable"
        )
    tree = TflmTree(root, folder)
    if not tree.third_party:
        raise ToolchainError(
            f"{VARIABLE}={setting} has no third-party headers (such as flatbuffers): "
            "make the tree with create_tflm_tree.py, or run its third_party_downloads"
        )
    return tree


def tree_use(tree: TflmTree | None) -> tree_search.TreeUse:
    """Describe the TFLM sources in use, or how to supply them, for users and the sandbox."""
    title = "TFLM sources"
    if tree is None:
        return tree_search.TreeUse(title, VARIABLE, HOW)
    related_folders = (*tree.third_party, *git_head.git_folders(tree.root))
    outside_folders = tuple(path for path in related_folders if not path.is_relative_to(tree.root))
    return tree_search.TreeUse(title, VARIABLE, HOW, tree.root, tree.release, outside_folders)


@cache
def digest(tree: TflmTree) -> str:
    """Return the SHA-256 of all files that can become part of a module."""
    root = tree.root
    tflm_folders = (root / "tensorflow/lite", root / "tensorflow/compiler", root / "signal")
    headers = {
        path
        for folder in (*tflm_folders, *tree.third_party)
        for path in _find_headers(folder, root)
    }
    files = sorted({*headers, *_find_sources(root, (*_SOURCES, _ARM_KERNELS))})
    # The third-party packs of a CMSIS pack lie beside it, so paths are taken from two levels up.
    top = root if all(path.is_relative_to(root) for path in files) else root.parent.parent
    return files_digest(top, files)


def _find_headers(folder: Path, root: Path) -> Iterable[Path]:
    for parent, folders, names in os.walk(folder):
        if Path(parent) == root / _DOWNLOADS:  # they may include whole toolchains
            folders.clear()
        paths = (Path(parent, name) for name in names if name.endswith(_HEADERS))
        yield from (path for path in paths if path.is_file())


def _registrations(resolver: str, method: str) -> list[str]:
    """Return the functions that the `resolver`'s `method` registers an operator with."""
    _, separator, after = resolver.partition(f"TfLiteStatus {method}(")
    return _REGISTER.findall(after.partition("TfLiteStatus Add")[0]) if separator else []


def _find_sources(root: Path, folders: Iterable[str]) -> list[Path]:
    paths = [
        path for folder in folders for end in _SUFFIXES for path in (root / folder).glob(f"*{end}")
    ]
    return sorted(path for path in paths if not _is_test(path) and path.is_file())


def _is_test(path: Path) -> bool:
    return path.suffix in _SUFFIXES and path.stem.endswith(_TEST_FILE_ENDINGS)


def _has_any(folder: Path, files: Iterable[Path]) -> bool:
    return any(path.is_relative_to(folder) for path in files)


def _read(path: Path) -> str:
    return path.read_text(errors="replace")
