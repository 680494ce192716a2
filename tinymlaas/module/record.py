"""Reads and writes a module's record; `contract.module.module_record` defines it."""

from __future__ import annotations

import json
from pathlib import Path

from tinymlaas.contract import strict_json
from tinymlaas.contract.module.module_record import RECORD_PATH, JobFacts, ModuleRecord
from tinymlaas.models.class_names import UserClassNames
from tinymlaas.module import former_files
from tinymlaas.module.archive import Archive, write_archive
from tinymlaas.module.archive_layout import CLASSES_PATH, TRAINED_MODEL_PATH


def read_record(archive: Archive, path: Path | None = None) -> ModuleRecord:
    """Return a module's metadata, such as its classes and origin, whichever version has built it.

    `path` is the module's file. If the archive lacks the job's part, files beside it are read.

    Raises:
        VerificationError: the record is damaged, or has a required field that is unknown here.
        Rejection: a file beside the module is damaged.
    """
    if not has_record(archive):
        return former_files.read_facts(archive, path)
    record = strict_json.parse(archive.members[RECORD_PATH], ModuleRecord, RECORD_PATH)
    if path is None or record.job_facts != JobFacts():
        return record
    return record.model_copy(update=former_files.read_side_files(archive, path))


def has_record(archive: Archive) -> bool:
    """Return whether a module's archive has ``record.json``; those of earlier versions do not."""
    return RECORD_PATH in archive.members


def is_updatable(archive: Archive) -> bool:
    """Return whether a verified module takes new weights.

    Every compile asks this, and building the validator of a whole record takes over 10 ms.
    """
    if not has_record(archive):
        return read_record(archive).updatable is not None
    return json.loads(archive.members[RECORD_PATH]).get("updatable") is not None


def class_names_of(record: ModuleRecord) -> UserClassNames:
    """Return a module's class names, with the model's original ones in the attribute `own`."""
    names = UserClassNames(record.classes)
    names.own = record.own_classes
    return names


def encode_record(record: ModuleRecord) -> dict[str, bytes]:
    """Return the archive's members for `record`."""
    text = json.dumps(record.model_dump(mode="json"), sort_keys=True, indent=1, ensure_ascii=False)
    classes = {CLASSES_PATH: json.dumps(record.classes).encode()} if record.classes else {}
    return {RECORD_PATH: f"{text}\n".encode(), **classes}


def add_job_facts(archive: Archive, facts: JobFacts, trained: bytes | None = None) -> bytes:
    """Return the module `archive` with a job's `facts` in its record, and any model it `trained`.

    No other file changes.
    """
    record = read_record(archive).model_copy(update=dict(facts))
    model = {} if trained is None else {TRAINED_MODEL_PATH: trained}
    return write_archive(archive.manifest, {**archive.members, **encode_record(record), **model})
