"""Records the model of each written module, so another model's is not overwritten unnoticed.

A module file is named after its model, and two models may give the same name: kws-v1.onnx and
kws.v1.onnx, or model.onnx of two folders. The user's store has the list.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from pydantic import ValidationError

from tinymlaas.contract.base import Model
from tinymlaas.contract.digest import Sha256, sha256
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.names import module_name
from tinymlaas.contract.text import path_text
from tinymlaas.contract.wire import parse_stored
from tinymlaas.system import files
from tinymlaas.system.settings import from_environment

_FOLDER = "outputs"
# Beyond this number, the oldest records are deleted.
_KEPT = 1000


class _WrittenModuleRecord(Model):
    """A record that the module with the digest `archive` was compiled from the file `model`."""

    model: str
    archive: Sha256


class OutputGuard:
    """Guards the output file `module` against overwriting the module of another model.

    `model` is the model's path; for a model `on_farm`, only its file name is known. With
    `has_given_name`, the user chose the module's name.
    """

    def __init__(
        self, store: Path, module: Path, model: Path, *, has_given_name: bool, on_farm: bool = False
    ) -> None:
        """Keep the records of which model each module file came from in the folder `store`."""
        self._folder = store / _FOLDER
        self._module = module
        self._model = Path(path_text(model if on_farm else os.path.abspath(model)))
        self._has_given_name = has_given_name

    def check(self) -> tuple[str, ...]:
        """Return a note if writing the module would replace that of another model.

        Raises:
            UsageError: it would, while both models are there under different names, and nobody
                has named the module so.
        """
        other = self._previous_model_path()
        if other is None or other == self._model:
            return ()
        gone = other.is_absolute() and not other.exists()
        if other.stem == self._model.stem and gone:  # it was moved, or was a temporary file
            return ()
        if self._has_given_name or gone or other.stem == self._model.stem:
            return (f"{self._module} was the module of {other} before, and is replaced",)
        raise UsageError(
            f"{self._module} is the module of {other}: give this one another name with --name "
            "NAME, or another folder with -o DIR"
        )

    def remember(self, archive: bytes) -> None:
        """Record that the output file, with the content `archive`, was compiled from this model."""
        written = _WrittenModuleRecord(model=str(self._model), archive=sha256(archive))
        # Without it a later compile can replace this module unseen, which is no reason to fail.
        with contextlib.suppress(OSError, UnicodeEncodeError):
            files.make_private_folder(self._folder)
            files.replace(self._record_path(), written.model_dump_json().encode(), self._folder)
            record_files = sorted(
                self._folder.glob("*.json"), key=lambda path: path.stat().st_mtime
            )
            for old in record_files[:-_KEPT]:
                old.unlink(missing_ok=True)

    def _previous_model_path(self) -> Path | None:
        """Return the model that the existing output file was compiled from, if that is known."""
        try:
            written = parse_stored(files.read(self._record_path()), _WrittenModuleRecord)
            unchanged = sha256(self._module.read_bytes()) == written.archive
        except (OSError, ValidationError, UnicodeEncodeError):
            return None
        return Path(written.model) if unchanged else None

    def _record_path(self) -> Path:
        return self._folder / f"{sha256(str(self._module.resolve()).encode())}.json"


def farm_overwrite_guard(module: Path, order: CompileOrder) -> OutputGuard | None:
    """Return the overwrite guard for a module from a farm, or None without a local store."""
    try:
        store_folder = from_environment().store
    except UsageError:
        return None
    model = Path(order.model.filename)
    return OutputGuard(
        store_folder,
        module,
        model,
        has_given_name=order.name != module_name(model.stem),
        on_farm=True,
    )
