"""Arm's CMSIS-NN sources: their release, what they offer, and the files that a module needs."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from tinymlaas.contract.errors import ToolchainError, UsageError
from tinymlaas.module.source_digest import files_digest
from tinymlaas.workers.compilers.source_trees import tree_search

_COMMENT = re.compile(r"/\*.*?\*/|//[^\n]*", re.DOTALL)
# These match the definitions of C functions and constant arrays that are not static.
_FUNCTION = re.compile(
    r"^(?!.*\bstatic\b)[\w *]+?\b(\w+)\s*\((?:[^;{}()]|\([^()]*\))*\)\s*\{", re.MULTILINE
)
_TABLE = re.compile(r"^(?!.*\bstatic\b)const [\w ]+?\b(\w+)\s*\[[^\]]*\]\s*=", re.MULTILINE)
_WORD = re.compile(r"\b[A-Za-z_]\w+\b")

_REVISION = re.compile(r"\$Revision:\s*V\.?\s*(\d+)\.(\d+)\.(\d+)")

ROOT_VARIABLE = "TINYMLAAS_CMSIS_NN_ROOT"
# The folder of a module into which Arm's sources are copied.
FOLDER = "cmsis_nn"
# Before 8.1, arm_softmax_s16 rounds its normalised sum in 31 bits. That overflows for a sum just
# below a power of two from 2¹⁸ on, and doubles the row's results. Eight terms never get there.
MAX_SOFTMAX_S16_SIZE = 8
# Faults that Arm has fixed, as arguments of `source_contains`: a function, and a piece of its fix.
# An SDK may have any commit, so its release does not tell.
FIXED_SOFTMAX_S16 = ("arm_softmax_s16", "(uint32_t)sum")  # 346be27
FIXED_LSTM_CELL = ("arm_elementwise_mul_acc_s16", "CLAMP(mul_res")  # 6d530a9
FIXED_CROPPED_ROWS = ("arm_transpose_conv_s8", "MIN(output_y")  # 752dd5e
# The advice for a user who has no tree.
HOW = (
    f"set {ROOT_VARIABLE} to a checkout of github.com/ARM-software/CMSIS-NN, or to a Zephyr "
    "workspace or a CMSIS pack folder that has it"
)
_MAIN_HEADER = "Include/arm_nnfunctions.h"
# The files of release 8's float kernels. TFLM names some, but only within an #if that is off.
_FLOAT_ENDINGS = ("_f16", "_f32", "_flt")
# Glob patterns of the folders in which CMSIS-NN may lie: in a TFLM tree, in SDKs, and elsewhere.
PATTERNS_IN_TFLM = ("tensorflow/lite/micro/tools/make/downloads/cmsis_nn", "third_party/cmsis_nn")
PATTERNS_IN_SDKS = (
    "modules/lib/cmsis-nn",  # a Zephyr workspace
    "../modules/lib/cmsis-nn",  # its ZEPHYR_BASE
    "ARM/CMSIS-NN/*",  # CMSIS_PACK_ROOT
)
_OTHER_PATTERNS = ("CMSIS-NN/*", "*", "CMSIS/NN", "Drivers/CMSIS/NN")
# The sources do not state their release. These are the revisions that arm_nnfunctions.h and
# arm_nnsupportfunctions.h state at each tag of Arm's repository; both only ever rise.
_RELEASES = {
    "4.0.0": ((11, 2, 0), (14, 0, 0)),
    "4.1.0": ((11, 3, 0), (16, 0, 0)),
    "5.0.0": ((12, 4, 0), (17, 6, 0)),
    "6.0.0": ((16, 0, 0), (22, 0, 0)),
    "7.0.0": ((18, 0, 0), (22, 7, 0)),
    "8.0.0": ((19, 1, 0), (22, 11, 0)),
    "8.1.0": ((19, 2, 1), (22, 14, 3)),
}
_OLDEST = "4.1.0"  # the first that tells a host how much scratch each kind of core needs


@dataclass(frozen=True)
class CmsisNnTree:
    """A folder of CMSIS-NN sources, with ``Include/`` and ``Source/``."""

    root: Path

    @cached_property
    def release(self) -> str:
        """The CMSIS-NN release: ``6.0.0``, ``7.0.0+later`` after that tag, or ``unknown``."""
        if pack_version := tree_search.read_pack_version(self.root, "ARM.CMSIS-NN.pdsc"):
            return pack_version
        reached_releases = [
            name for name, revisions in _RELEASES.items() if self._header_revisions >= revisions
        ]
        if not reached_releases:
            return tree_search.UNKNOWN
        newest = reached_releases[-1]
        return newest if self._header_revisions == _RELEASES[newest] else f"{newest}+later"

    @property
    def version(self) -> str:
        """The version of these CMSIS-NN sources: their release, and a digest of their files."""
        return tree_search.version_of(self.release, self.digest)

    @property
    def too_old_message(self) -> str | None:
        """A message if these CMSIS-NN sources are too old to use; otherwise None."""
        if self._header_revisions and self._header_revisions < _RELEASES[_OLDEST]:
            return f"the CMSIS-NN in {self.root} is older than {_OLDEST}: name a newer one"
        return None

    @cached_property
    def _header_revisions(self) -> tuple[tuple[int, ...], ...]:
        paths = (self.root / _MAIN_HEADER, self.root / "Include" / "arm_nnsupportfunctions.h")
        matches = [_REVISION.search(p.read_text(errors="replace")) for p in paths if p.is_file()]
        return tuple(tuple(map(int, match.groups())) for match in matches if match)

    @cached_property
    def digest(self) -> str:
        """The SHA-256 of all files that can become part of a module."""
        paths = (*self.root.glob("Include/**/*.h"), *self.root.glob("Source/**/*.[ch]"))
        return files_digest(self.root, sorted(paths))

    def defines(self, function: str) -> bool:
        """Return whether these CMSIS-NN sources define the C function `function`."""
        return function in self._symbol_files

    def declares(self, function: str) -> bool:
        """Return whether CMSIS-NN's public header declares `function`; faster than `defines`."""
        return self.has_parameter(function, r"\w+")

    def has_parameter(self, function: str, word: str) -> bool:
        """Return whether `word` occurs in the parameter list of the CMSIS-NN `function`."""
        return re.search(rf"\b{function}\s*\([^)]*\b{word}\b", self._main_header_text) is not None

    def source_contains(self, function: str, word: str) -> bool:
        """Return whether the source file of a CMSIS-NN `function` contains `word`.

        This detects whether a release has a certain feature or bug fix.
        """
        return self.defines(function) and word in self._source_texts[self._symbol_files[function]]

    def functions_in(self, text: str) -> set[str]:
        """Return the CMSIS-NN functions that the C or C++ source `text` refers to."""
        return set(_WORD.findall(_COMMENT.sub(" ", text))) & self._symbol_files.keys()

    @cached_property
    def _main_header_text(self) -> str:
        return _COMMENT.sub(" ", (self.root / _MAIN_HEADER).read_text(errors="replace"))

    @cached_property
    def _source_texts(self) -> dict[str, str]:
        paths = sorted((self.root / "Source").rglob("*.c"))
        return {
            path.relative_to(self.root).as_posix(): _COMMENT.sub(
                " ", path.read_text(errors="replace")
            )
            for path in paths
            if not path.stem.endswith(_FLOAT_ENDINGS)
        }

    @cached_property
    def _symbol_files(self) -> dict[str, str]:
        """A map from each CMSIS-NN function or table to the source file that defines it."""
        files_by_symbol: dict[str, str] = {}
        for path, text in self._source_texts.items():
            for name in (*_FUNCTION.findall(text), *_TABLE.findall(text)):
                files_by_symbol.setdefault(name, path)
        return files_by_symbol

    def required_sources(self, functions: Iterable[str]) -> tuple[str, ...]:
        """Return the CMSIS-NN source files that `functions` need, directly or indirectly.

        Raises:
            UsageError: the tree does not define one of `functions`.
        """
        functions = sorted(functions)
        missing = [name for name in functions if name not in self._symbol_files]
        if missing:
            raise UsageError(
                f"the CMSIS-NN tree {self.root} does not define {', '.join(missing)}. Use a "
                "complete, newer CMSIS-NN"
            )
        pending_paths = [self._symbol_files[name] for name in functions]
        done: set[str] = set()
        while pending_paths:
            path = pending_paths.pop()
            if path in done:
                continue
            done.add(path)
            words = set(_WORD.findall(self._source_texts[path]))
            pending_paths += [
                self._symbol_files[word] for word in words & self._symbol_files.keys()
            ]
        return tuple(sorted(done))

    def copy(self, functions: Iterable[str], out: Path) -> tuple[str, ...]:
        """Copy the CMSIS-NN sources that `functions` need into `out`; return their paths.

        All headers and the licence are copied too.
        """
        sources = self.required_sources(functions)
        headers_and_licences = (*self.root.glob("Include/**/*.h"), *tree_search.licences(self.root))
        for path in (*(self.root / name for name in sources), *headers_and_licences):
            target = out / FOLDER / path.relative_to(self.root)
            target.parent.mkdir(parents=True, exist_ok=True)
            target.write_bytes(path.read_bytes())
        return tuple(f"{FOLDER}/{path}" for path in sources)


def find_in(folder: Path, subfolders: Iterable[str]) -> CmsisNnTree | None:
    """Find CMSIS-NN's sources in `folder`, or at one of the `subfolders` below it; else None."""
    root = tree_search.find(
        folder, subfolders, _MAIN_HEADER, lambda candidate: CmsisNnTree(candidate).release
    )
    return CmsisNnTree(root) if root else None


def configured_tree(environment: Mapping[str, str] = os.environ) -> CmsisNnTree | None:
    """Return the tree that ``TINYMLAAS_CMSIS_NN_ROOT`` leads to, or None if it is not set.

    Raises:
        ToolchainError: it names a folder without one.
    """
    setting = environment.get(ROOT_VARIABLE)
    if not setting:
        return None
    tree = find_in(
        tree_search.resolve_folder(setting),
        (*PATTERNS_IN_SDKS, *PATTERNS_IN_TFLM, *_OTHER_PATTERNS),
    )
    if tree is None:
        raise ToolchainError(
            f"{ROOT_VARIABLE}={setting} is not a CMSIS-NN tree ({_MAIN_HEADER} is missing), "
            "and none is where a Zephyr workspace ('west update cmsis-nn') "
            "or a CMSIS pack folder has it. Correct the variable"
        )
    return tree


def tree_use(tree: CmsisNnTree | None) -> tree_search.TreeUse:
    """Describe the CMSIS-NN sources in use, or how to supply them, for users and the sandbox."""
    root_and_release = (tree.root, tree.release) if tree else (None, "")
    return tree_search.TreeUse("CMSIS-NN sources", ROOT_VARIABLE, HOW, *root_and_release)
