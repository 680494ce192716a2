"""Reads a generated data set as `train` does, and compares the result with the truth."""

from __future__ import annotations

import unicodedata
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from itertools import chain, groupby
from pathlib import Path

import numpy as np

from tests.fuzz.data_sets.commands import list_command_faults
from tests.fuzz.data_sets.layouts import Case, write_files
from tinymlaas.contract.codes import code_of
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.sensor import KnownRecordings
from tinymlaas.contract.job.training import Training
from tinymlaas.data.samples.folders.index_files import IndexFile
from tinymlaas.data.samples.training_sets.given_recordings import read_for_training
from tinymlaas.data.samples.training_sets.recording_reader import ReadOptions, Recording
from tinymlaas.data.samples.training_sets.whole_data_set import DataSet
from tinymlaas.data.samples.training_sets.written_index import write_index
from tinymlaas.models.known_recordings import Novelty
from tinymlaas.prepare.training.data_checks import split_recordings
from tinymlaas.prepare.training.fingerprints import check_novelty, encode_fingerprints
from tinymlaas.prepare.training.packing import pack_data_set, unpack_data_set
from tinymlaas.prepare.training.request import TrainingRequest
from tinymlaas.targets import catalog

READ = "read rightly"
EXPLAINED = "refused with the cause"


def read_case(case: Case, folder: Path) -> DataSet:
    write_files(case, folder)
    return _read(case, folder, _follow_advice(case))


def _has_way_on(case: Case, option: str) -> bool:
    return case.stop is not None and case.stop[1] == option


def _read(case: Case, folder: Path, options: ReadOptions) -> DataSet:
    training = Training(ignore_split=_has_way_on(case, "--ignore-split"))
    return read_for_training(folder, None, options, training)


def _make_request(data: DataSet) -> TrainingRequest:
    board = catalog.get("nucleo-f446re")
    return TrainingRequest(data, board.capability_class(), board.timing, effort=0.1)


def _list_stop_faults(case: Case, folder: Path) -> Iterator[tuple[str, str]]:
    """Yield a fault unless a training stops before its search exactly where the case says so."""
    options = ReadOptions(file_pattern=case.pattern) if case.stop else _follow_advice(case)
    try:
        split_recordings(_make_request(read_for_training(folder, None, options, Training())))
    except UsageError as error:
        reason = error.reasons[0]
        if case.stop is None or code_of(reason) != case.stop[0] or case.stop[1] not in reason:
            yield "stops wrongly", reason
    else:
        yield from [("does not stop", case.stop[0])] if case.stop else []


def _follow_advice(case: Case) -> ReadOptions:
    return ReadOptions(
        columns=case.columns,
        rate=1000 / case.session.period_ms if _has_way_on(case, "--rate") else None,
        leaves_out_classes=_has_way_on(case, "--leave-out-classes"),
        averages_channels=_has_way_on(case, "--average-channels"),
        label_column=case.advice.partition("--label-column ")[2] or None,
        file_pattern=case.corrected_pattern or case.pattern,
        index=IndexFile("takes.csv", case.index.encode()) if case.index else None,
    )


def _list_advice_faults(case: Case, folder: Path) -> Iterator[tuple[str, str]]:
    if not case.advice:
        return
    try:
        messages = read_for_training(folder, None, ReadOptions(), Training()).notes
    except UsageError as error:
        messages = error.reasons
    if not any(case.advice in message for message in messages):
        yield "the advice is wrong", "\n".join(messages)


def check_case(case: Case, folder: Path) -> tuple[str, str]:
    """Return `READ`, `EXPLAINED` or the kind of fault, and details."""
    try:
        data = read_case(case, folder)
    except UsageError as error:
        return EXPLAINED if case.cause and case.cause in str(error) else "refused", str(error)
    faults = chain(
        _list_faults(case, data),
        _list_stop_faults(case, folder),
        _list_advice_faults(case, folder),
        _list_index_faults(case, data, folder),
        _list_memory_faults(case, data, folder),
        # These commands read only one split.
        ()
        if _has_way_on(case, "--ignore-split")
        else list_command_faults(case, folder, _follow_advice(case)),
    )
    return next(faults, (READ, ""))


def _list_index_faults(case: Case, data: DataSet, folder: Path) -> Iterator[tuple[str, str]]:
    index = IndexFile("index.csv", write_index(data))
    try:
        options = replace(_follow_advice(case), index=index, file_pattern=None)
        again = _read(case, folder, options)
    except UsageError as error:
        yield "its index is refused", str(error)
        return
    if describe_takes(again) != describe_takes(data):
        yield "its index gives other takes", index.data.decode()


def _list_memory_faults(case: Case, data: DataSet, folder: Path) -> Iterator[tuple[str, str]]:
    """Yield a fault if a module that was trained on `data` would not know its folder again."""
    known = KnownRecordings(
        fingerprints=encode_fingerprints(unpack_data_set(pack_data_set(data))),
        rate=data.rate,
        columns=data.axes,
        axes=data.recordings[0].readings.shape[1],
    )
    has_test = any(take.is_for_testing for take in data.recordings)
    if (check_novelty(known, folder, _follow_advice(case)) is Novelty.KNOWN) == has_test:
        yield "a test is taken for known" if has_test else "its own takes are not known", ""


def describe_takes(data: DataSet) -> list[object]:
    """Return all that training knows of a data set's takes, in a form that can be compared."""
    takes = [
        (x.file, x.group, x.split, x.is_window, x.readings.tobytes(), _name_labels(x, data))
        for x in data.recordings
    ]
    values = [x.values.tobytes() for x in data.recordings if x.values is not None]
    return [data.classes, data.axes, data.rate, data.has_named_groups, *takes, *values]


def _name_labels(recording: Recording, data: DataSet) -> list[str]:
    labels = [] if recording.labels is None else recording.labels.tolist()
    return [data.classes[label] if label >= 0 else "" for label in labels]


def _list_faults(case: Case, data: DataSet) -> Iterator[tuple[str, str]]:
    session = case.session
    notes = "\n".join(data.notes)
    if case.cause:
        yield "a class is lost", notes
    if data.recordings[0].readings.shape[1] != len(session.axes) or data.axes not in (
        (),
        session.axes,
    ):
        yield "wrong inputs", f"{data.axes}\n{notes}"
    if "clock" in case.layout.columns and abs((data.rate or 0) * session.period_ms - 1000) > 20:
        yield "wrong rate", f"{data.rate} Hz for {session.period_ms} ms"
    has_people = bool(session.takes[0].person)
    expected = Counter((x.label, x.person, x.intact.astype("f4").tobytes()) for x in session.takes)
    found = Counter(_list_takes(data, has_people=has_people))
    if found != expected:
        row_bytes = 4 * len(session.axes)
        extra = [(x[0], len(x[2]) // row_bytes) for x in (found - expected).elements()]
        lacking = [(x[0], len(x[2]) // row_bytes) for x in (expected - found).elements()]
        surplus = sum(x[1] for x in extra) - sum(x[1] for x in lacking)
        kind = "wrong takes"
        if surplus > 0 and case.copies:
            kind = "readings occur twice"
        elif not surplus and len(extra) < len(lacking):
            kind = "takes are joined"
        yield kind, f"extra {extra[:5]}, lacking {lacking[:5]}\n{notes}"
    has_folders = case.layout.oddity in ("list of labels", "label tracks")  # left and right wrist
    if data.has_named_groups != (has_people or has_folders):
        yield "takes and people are confused", str(data.groups[:5])
    remarks = [
        each for each in data.notes if "left out" in each or "not read" in each or "header" in each
    ]
    if unnamed := [name for name in case.named if not any(name in each for each in remarks)]:
        yield "a loss is not named", f"{unnamed}\n{notes}"
    if data.left_out.files != case.lost_files:
        yield "left-out files are miscounted", f"{data.left_out.files}, not {case.lost_files}"
    if case.told not in notes:
        yield "a guess is not told", f"{case.told}\n{notes}"
    if bool(case.copies) != any("share readings" in each for each in data.notes):
        yield "copies are not named", notes


def _list_takes(data: DataSet, *, has_people: bool) -> Iterator[tuple[str, str, bytes]]:
    for each in data.recordings:
        readings = each.readings * np.float32(32768 if data.is_audio else 1)
        first = 0
        for label, run in groupby([] if each.labels is None else each.labels.tolist()):
            end = first + len(list(run))
            name = unicodedata.normalize("NFC", data.classes[label]) if label >= 0 else ""
            yield name, str(each.group) * has_people, readings[first:end].tobytes()
            first = end


def claims_to_learn(case: Case, folder: Path) -> bool:
    """Run the search at a tenth of its effort, and return whether it says that it beats chance."""
    from tinymlaas.prepare.training.train_and_test import train_model

    data = replace(read_case(case, folder), notes=())  # a worker has none; noise is like a table
    return train_model(_make_request(data)).report.learnt
