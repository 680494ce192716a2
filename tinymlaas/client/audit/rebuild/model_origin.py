"""Gets the model that a module was built from, starting at the files that its user gave.

That model may be derived from the user's by a step, which is a quantisation or a compression. The
module's record names the step and the digests of its files.
"""

from __future__ import annotations

import contextlib
import json
from dataclasses import dataclass, replace
from pathlib import Path

from pydantic import ValidationError

from tinymlaas.client.orders.model_files import read_model
from tinymlaas.client.orders.sample_files import read_samples_each_way
from tinymlaas.contract.digest import digest_of, sha256
from tinymlaas.contract.errors import Failure, Rejection, UsageError
from tinymlaas.contract.job.pool_messages import PREPARE_POOL, ModelFile, PoolTask, QuantiseTask
from tinymlaas.contract.module.module_record import ModuleRecord, OriginStep
from tinymlaas.contract.results.rebuild import Difference
from tinymlaas.contract.wire import parse_stored
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models.model_limits import DEFAULT_LIMITS
from tinymlaas.module.archive import Archive
from tinymlaas.module.archive_layout import MODEL_PATH, TRAINED_MODEL_PATH
from tinymlaas.module.record import has_record, read_record
from tinymlaas.module.source_digest import service_digest
from tinymlaas.storage import keys
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.storage.port import ObjectNotFound
from tinymlaas.system.settings import from_environment
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.models.quantised_model import SECONDS
from tinymlaas.workers.tasks.execution import execute_task


@dataclass(frozen=True)
class GivenFiles:
    """The original input files that the user supplies to rebuild a module."""

    model: Path | None = None
    calibration: Path | None = None
    data: Path | None = None
    student: Path | None = None
    file_pattern: str | None = None
    index: Path | None = None


@dataclass(frozen=True)
class BuiltModel:
    """The model from which a module is rebuilt.

    Attributes:
        data: The model's file.
        name: Its name in messages.
        step: How the original job derived it from the user's model, if it did.
        repeated: Whether that step was run again.
        difference: Set if running the step again gave a different model.
    """

    data: bytes
    name: str = "model"
    step: str | None = None
    repeated: bool = False
    difference: Difference | None = None


def find_built_model(
    archive: Archive, source_files: GivenFiles, tools: BuildTools, *, takes_samples: bool = True
) -> BuiltModel:
    """Return the model that `archive` was built from.

    With calibration samples, the job's quantisation or compression is repeated. Otherwise the model
    comes from the archive, the given file or the store. Errors ask for samples only if the
    user's command `takes_samples`.

    Raises:
        UsageError: a file is missing or is another one; says which to give.
        Rejection, Failure: the step cannot be repeated today.
    """
    record = read_record(archive)
    digest = archive.manifest.model_digest
    step = next(iter(record.origin.steps), None) if record.origin else None
    original_digest = record.origin.model if record.origin else record.compressed_from or digest
    embedded_model = archive.members.get(MODEL_PATH) or archive.members.get(TRAINED_MODEL_PATH)
    if embedded_model is not None and sha256(embedded_model) != digest:
        raise UsageError(
            f"{MODEL_PATH} is not the model that the module was built from. Get the module again "
            "from its maker"
        )
    files = _open_named_files(source_files, record, is_former=not has_record(archive))
    # The user's model must be the built model itself, or the original that the step began with.
    given_model = None
    name = source_files.model.name if source_files.model else "model"
    if source_files.model is not None and (
        embedded_model is None or record.compressed_from is not None
    ):
        given_model = read_model(source_files.model, DEFAULT_LIMITS.file_bytes)
        if sha256(given_model) == digest:
            return BuiltModel(given_model, name, step.kind if step else None)
        if sha256(given_model) != original_digest:
            raise UsageError(_explain_other_model(source_files.model, record))
    # Repeat the step if the user has given what it needs. Otherwise look for its result.
    needs_only_model = step is not None and "samples" not in step.parameters
    if step is not None and (
        source_files.calibration is not None or (needs_only_model and given_model)
    ):
        model = UserFile.of(given_model or _require_stored(original_digest), name)
        return _repeat_step(step, model, files, source_files, record, tools)
    if step is None:
        return BuiltModel(embedded_model or _require_stored(digest))
    if (derived := embedded_model or _read_stored(digest)) is None:
        advice = "compile your model again on this machine, and use that module"
        if takes_samples or needs_only_model:
            advice = f"give {list_needed_options(record)}, as to compile"
        raise UsageError(
            f"the module was built from a {step.kind} model, which the store does not have any "
            f"more: {advice}"
        )
    return BuiltModel(derived, step=step.kind)


def list_needed_options(record: ModuleRecord) -> str:
    """Return the options needed to rebuild a module, such as ``--model MODEL --data DATA``."""
    words = ["--model MODEL"]
    if record.origin is not None and record.origin.steps:
        files = _list_files(_parse_task(record.origin.steps[0]))
        words += [f"--{option} {option.upper()}" for option in files]
    elif record.own_arithmetic is not None and record.own_arithmetic.calibration:
        words.append("--calibration CALIBRATION")
    return " ".join(words)


def open_given_file(
    option: str, source_files: GivenFiles, digest: str, record: ModuleRecord
) -> UserFile:
    """Open the user's file for an `option` such as "calibration", and check its `digest`.

    Raises:
        UsageError: it is not given, or is another one.
    """
    path: Path | None = getattr(source_files, option)
    if path is None:
        raise UsageError(
            f"the module was made with the file {digest[:12]}…: give that file as --{option}"
        )
    if option == "student":
        candidates = iter([UserFile.of(read_model(path, DEFAULT_LIMITS.file_bytes), path.name)])
    else:
        candidates = read_samples_each_way(
            path,
            record.classes,
            is_data=option == "data",
            pattern=source_files.file_pattern,
            index=source_files.index,
        )
    if (
        matching_file := next(
            (candidate for candidate in candidates if candidate.digest == digest), None
        )
    ) is None:
        raise UsageError(_explain_other_file(path, option, digest, record))
    return matching_file


def _explain_other_file(path: Path, option: str, digest: str, record: ModuleRecord) -> str:
    """Return the message for a file or folder that is not read as the module's `digest` says."""
    from tinymlaas.client.orders.user_digests import digest_user_files

    advice = "add the job's --file-pattern and --index, or use the tinymlaas that sent the job"
    if record.origin and digest_user_files(path) in record.origin.user_files.values():
        return f"the module was made from {path}, but read it differently as --{option}: {advice}"
    return (
        f"{path} is not the file {digest[:12]}… that the module was made with: give that file "
        f"as --{option}" + (f"; if it is the same folder, {advice}" if path.is_dir() else "")
    )


def _open_named_files(
    source_files: GivenFiles, record: ModuleRecord, *, is_former: bool
) -> list[UserFile]:
    """Open the given calibration, data and student files, and check their digests in `record`.

    A module of an earlier version (`is_former`) may not name its calibration samples.

    Raises:
        UsageError: a file is not the one that the module was made with.
    """
    source_digests = record.sources
    opened = []
    for option in ("calibration", "data", "student"):
        if (path := getattr(source_files, option)) is None:
            continue
        digest = source_digests.get(option)
        if digest is None and record.origin is not None and record.origin.steps:
            task_file = _list_files(_parse_task(record.origin.steps[0])).get(option)
            digest = task_file.digest if task_file else None  # one file may serve twice
        if digest is not None:
            opened.append(open_given_file(option, source_files, digest, record))
        elif not (is_former and option == "calibration"):
            raise UsageError(
                f"{path} cannot be checked, as the module's record names no such file: leave out "
                f"--{option}"
            )
    return opened


def _explain_other_model(path: Path, record: ModuleRecord) -> str:
    """Return the message for a model at `path` that is not the one that the record names."""
    source = record.origin.converted_from if record.origin else None
    if source is not None and path.is_file() and sha256(path.read_bytes()) == source:
        return (
            f"{path} is the module's model, but converts to another graph today. Use the versions "
            "of its libraries, and any files of weights, that it was compiled with"
        )
    if record.origin is None and record.from_float:
        return (
            f"{path} is not the model that the module was built from, which is an integer model: "
            "give the file that 'tinymlaas quantize' makes"
        )
    return f"{path} is not the model that the module was built from"


def _parse_task(step: OriginStep) -> QuantiseTask:
    try:
        return parse_stored(json.dumps(step.parameters).encode(), QuantiseTask)
    except ValidationError:
        raise UsageError("the module was made by a newer tinymlaas: upgrade tinymlaas") from None


def _list_files(task: QuantiseTask) -> dict[str, ModelFile]:
    """Return the "calibration", "data" and "student" files of `task` by name, if it has them."""
    compression = task.compressing
    files = {
        "calibration": task.samples,
        "data": compression.data if compression else task.data,
        "student": compression.student if compression else None,
    }
    return {option: file for option, file in files.items() if file is not None}


def _repeat_step(
    step: OriginStep,
    model: UserFile,
    opened: list[UserFile],
    source_files: GivenFiles,
    record: ModuleRecord,
    tools: BuildTools,
) -> BuiltModel:
    """Repeat the job's quantisation or compression of `model`, and note if the result differs.

    `opened` are the `source_files` that were read already.

    Raises:
        UsageError: a file that the step needs is missing, or is not the original.
        Rejection, Failure: the step gives no model today.
    """
    work = _parse_task(step)
    files = {user_file.digest: user_file for user_file in (model, *opened)}
    for option, file in _list_files(work).items():
        if file.digest not in files:  # one file may serve twice
            files[file.digest] = open_given_file(option, source_files, file.digest, record)
    # Run the step as a worker would. A task's `action` is the digest that identifies its work.
    action = digest_of(step.parameters)
    task = PoolTask(
        task_id=action[:32],
        action=action,
        pool=PREPARE_POOL,
        service=service_digest(),
        seconds=SECONDS,
        work=work,
    )
    end = execute_task(task, "rebuild", replace(tools, given=files))
    model_digests = (
        [variant.inspection.source_digest for variant in end.compression.forms]
        if end.compression
        else []
    )
    model_digests += [end.quantisation.model_digest] if end.quantisation else []
    if not model_digests:
        reasons = end.reasons or (f"no {step.kind} model meets the job's limits today",)
        raise (Rejection if end.refused or not end.reasons else Failure)(*reasons)
    # A compression gives several variants; take the recorded one if it is among them.
    digest = step.result if step.result in model_digests else model_digests[0]
    difference = Difference(what=f"the {step.kind} model", before=step.result, now=digest)
    return BuiltModel(
        tools.store.get(keys.blob(digest)),
        step=step.kind,
        repeated=True,
        difference=None if digest == step.result else difference,
    )


def _read_stored(digest: str) -> bytes | None:
    with contextlib.suppress(ObjectNotFound):
        return DirectoryStore(from_environment().store).get(keys.blob(digest))
    return None


def _require_stored(digest: str) -> bytes:
    if (content := _read_stored(digest)) is None:
        raise UsageError(
            f"the store does not have the model {digest[:12]}… any more: give --model FILE"
        )
    return content
