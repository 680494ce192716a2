"""Opens the files, folders and arrays of samples that a job is given."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from tinymlaas.client.orders.class_files import classes_of
from tinymlaas.client.orders.data_set_summary import load_index
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.requests.options import Options, Samples
from tinymlaas.data.user_files.excerpts import UserFile

if TYPE_CHECKING:
    from tinymlaas.contract.tensors import InputShapes

DATA = "data"


def read_samples_each_way(
    path: Path,
    *class_lists: Sequence[str],
    is_data: bool,
    pattern: str | None = None,
    index: Path | None = None,
) -> Iterator[UserFile]:
    """Pack the samples at `path` in each way that a job might have, and yield each result.

    The caller looks among them for the digest that a module has recorded. How a folder is packed
    depends on the job's options and class names, so every combination is tried. `class_lists` has
    the possible class names, and `pattern` and `index` are the job's.

    Raises:
        UsageError: they cannot be read in any way.
    """
    from tinymlaas.data.samples import open_job_path
    from tinymlaas.data.user_files.zipped_folders import is_folder_or_zipped

    pattern = Options(file_pattern=pattern).checked().file_pattern
    # Each packing says whether all samples are taken, and has the class names.
    packings: list[tuple[bool, tuple[str, ...]]] = [(False, ()), (True, ())]
    if is_data:  # only these have labels
        packings = [(True, classes) for classes in sorted({(), *map(tuple, class_lists)})]
    # A plain file is not packed, so one attempt is enough.
    packings = packings[: None if is_folder_or_zipped(path) else 1]
    errors = []
    index_file = load_index(index)
    for takes_all, classes in packings:
        try:
            yield open_job_path(
                path,
                is_data=is_data,
                read_all=takes_all,
                classes=classes or None,
                pattern=pattern,
                index=index_file,
            )
        except UsageError as error:
            errors.append(error)
    if len(errors) == len(packings):
        raise errors[0]


def collect_job_samples(options: Options, inputs: InputShapes) -> tuple[Options, tuple[str, ...]]:
    """Read the generators and data sets in `options` into arrays; return new options and notes.

    A job reads its samples several times, but a generator may yield them only once.

    Raises:
        UsageError: see `collect_samples`.
    """
    # The keys are the sources' `id`, so that one generator may serve as both options.
    collected: dict[int, Samples] = {}
    notes: tuple[str, ...] = ()
    in_order = options.sequence or options.stream is not None  # the steps of one recording
    for name in ("calibration", DATA):
        source = options[name]
        if isinstance(source, str | Path | bytes | UserFile | None):  # which need no NumPy
            continue
        from tinymlaas.data.samples import collect_samples

        if id(source) not in collected:
            collected[id(source)], source_notes = collect_samples(
                source, name, inputs, in_order=in_order
            )
            notes += source_notes
    calibration, data = (collected.get(id(x), x) for x in (options.calibration, options.data))
    options = replace(options, calibration=calibration, data=data)
    if options.groups is None:
        return options, notes
    from tinymlaas.data.samples import attach_groups

    return attach_groups(options), notes


def open_job_samples(
    source: Samples, file_role: str, takes_all: bool, options: Options
) -> UserFile:
    """Return a job's samples as one file: a file is used in place, folders and arrays are packed.

    `file_role` is "data" for labelled samples, and otherwise names them in messages.
    Without `takes_all`, only as many are packed as calibration needs.
    The sandbox checks the content later.

    Raises:
        UsageError: they cannot be read.
    """
    from tinymlaas.data.samples import CALIBRATION_SAMPLES, open_job_path, pack_samples

    if isinstance(source, str | Path):
        class_source = options.classes
        return open_job_path(
            Path(source),
            is_data=file_role == DATA,
            read_all=takes_all,
            classes=None
            if class_source is None
            else classes_of(class_source, options.classes_encoding),
            pattern=options.file_pattern,
            index=load_index(options.index),
        )
    if file_role == DATA and options.index is not None:
        raise UsageError(
            "an index is for files, but `data` is not a path: give the path of the recordings, "
            "or leave the index out"
        )
    return pack_samples(
        source, file_role.removesuffix(" file"), None if takes_all else CALIBRATION_SAMPLES
    )
