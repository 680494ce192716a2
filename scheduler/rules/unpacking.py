"""Lists the tasks that unpack an order's files, and puts their results into the order.

A file's *role* says what it is for: the model, calibration samples, test data, or a *student* (a
smaller model to train in the original's place). An order for training has *recordings* where others
have their model.
"""

from __future__ import annotations

from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.job.order import CompileOrder, Payload, upload_key
from tinymlaas.contract.job.pool_messages import ModelFile
from tinymlaas.contract.job.unpacking import FileRole, UnpackedFile, UnpackTask
from tinymlaas.contract.prepared import Prepared


def must_read_samples_first(order: CompileOrder) -> bool:
    """Return whether the order's samples have an index, must be new, or are named ``.zip``.

    Such samples are unpacked first, because a worker would notice them only after a build. The
    model's name is no such sign: a client keeps the name ``net.zip`` after it has unpacked the
    model.
    """
    prepared = order.prepared or Prepared()
    if order.index is not None or prepared.known_recordings or prepared.training_data:
        return True
    samples = (order.data, order.calibration.samples if order.calibration else None)
    return any(payload and payload.filename.lower().endswith(".zip") for payload in samples)


def list_unpack_tasks(order: CompileOrder) -> list[UnpackTask]:
    """Return an unpacking task for each of the order's files."""
    prepared = order.prepared or Prepared()
    tasks = []
    for role, payload in _files_by_role(order).items():
        fields: dict[str, object] = {"role": role}
        fields["file"] = ModelFile(digest=payload.digest, filename=payload.filename)
        if role not in ("model", "student"):
            fields |= {"classes": order.classes, "file_pattern": dict(order)["file_pattern"]}
        if role == "calibration":
            fields["whole"] = order.race.limits.loss is not None
        if role == "recordings":
            fields |= {"sensor": Sensor.of(order, order.rate), "training": order.training}
        if role == "data" and prepared.known_recordings:
            fields |= {"sensor": order.sensor, "known_recordings": prepared.known_recordings}
        if role == "data" and prepared.training_data:
            fields |= {"sensor": order.sensor, "training_data": prepared.training_data}
        if role in ("recordings", "data") and (index := order.index):
            field = "index" if role == "recordings" else "data_index"
            fields[field] = ModelFile(digest=index.digest, filename=index.filename)
        essential = ("index", "data_index", "training_data")
        fields["must_understand"] = tuple(name for name in essential if name in fields)
        tasks.append(UnpackTask.model_validate(fields))
    return tasks


def with_unpacked_file(order: CompileOrder, role: FileRole, file: UnpackedFile) -> CompileOrder:
    """Return `order` with the unpacked `file` in place of the upload that has this `role`."""
    if file.is_known:
        return order.model_copy(update={"data": None, "index": None})
    if file.digest is None:
        return order
    upload = _files_by_role(order)[role]
    reference = upload_key(order.tenant, file.digest)
    payload = Payload(digest=file.digest, reference=reference, filename=upload.filename)
    changes: dict[str, object] = {role: payload}
    if role == "recordings":  # for the module, a rate would count inferences
        changes = {"model": payload, "rate": None, "file_pattern": None, "index": None}
    elif role == "data":  # the packed samples hold what the index says
        changes["index"] = None
    elif role == "calibration" and order.calibration:
        changes[role] = order.calibration.model_copy(update={"samples": payload})
    elif role == "model":
        prepared = order.prepared or Prepared()
        changes["prepared"] = prepared.model_copy(update={"converted_from": upload.digest})
        if file.is_keras and order.calibration:
            changes["calibration"] = order.calibration.model_copy(update={"only": True})
    return order.model_copy(update=changes)


def _files_by_role(order: CompileOrder) -> dict[FileRole, Payload]:
    files: dict[FileRole, Payload | None] = {
        "model" if order.training is None else "recordings": order.model,
        "calibration": order.calibration.samples if order.calibration else None,
        "data": order.data,
        "student": order.student,
    }
    return {role: payload for role, payload in files.items() if payload is not None}
