"""Renders the report of a compile: one HTML page that loads nothing, on a laptop and on a farm."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import islice
from typing import Any

from markupsafe import Markup

from tinymlaas import __version__
from tinymlaas.client.inference.profiles import profile_of
from tinymlaas.client.reports.anonymous import without_names
from tinymlaas.client.reports.headline import describe_outcome
from tinymlaas.client.reports.layer_names import rename_layers
from tinymlaas.client.reports.layer_times import describe_scaling, scale_to_stated_time
from tinymlaas.client.reports.reproduction import reproduce_order
from tinymlaas.client.reports.result_views import candidate_table_values
from tinymlaas.client.reports.templating import FOLDER, Templates
from tinymlaas.client.reports.training import (
    describe_doubts,
    list_sketch_lines,
    list_training_facts,
    list_training_tables,
)
from tinymlaas.contract.compiler_names import pools_of
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.errors import UnknownBoard
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.models.box_layout import DEFAULT_MAX_IOU, DEFAULT_MIN_SCORE
from tinymlaas.contract.module.training_report import TrainingReport
from tinymlaas.contract.results.report import CompileResult
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.models import class_names
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.record import class_names_of, read_record
from tinymlaas.module.signing import dsse
from tinymlaas.module.source_digest import service_digest
from tinymlaas.storage import keys
from tinymlaas.storage.accuracies import Accuracy, read_stored_accuracy
from tinymlaas.storage.box_pictures import BoxPicture, box_picture_key
from tinymlaas.storage.finished_work import read_finished
from tinymlaas.storage.port import ObjectNotFound, ObjectStore
from tinymlaas.targets import catalog

# The page's Content Security Policy.
POLICY = (
    "default-src 'none'; style-src 'unsafe-inline'; img-src data:; base-uri 'none'; "
    "form-action 'none'"
)
_MAX_CLASSES = 20  # in a matrix; with more, this many of the most frequent mistakes are listed
_MAX_HORIZONTAL_CHARS = 3  # longer names stand upright above their columns
_TEMPLATES = Templates()


def render_report(
    result: CompileResult,
    order: CompileOrder,
    store: ObjectStore,
    pool: str | None = None,
    typed: Mapping[str, Any] | None = None,
    layer_names: Mapping[str, str] | None = None,
    archive: Archive | None = None,
    unpacked: Mapping[str, str] | None = None,
    *,
    with_data: bool = False,
) -> bytes:
    """Render a compile job's HTML report. Anything that `store` has lost is shown as missing.

    `pool` is the group of workers that has measured the accuracy; by default the chosen compiler's.
    `typed` has the arguments as the user gave them, for the command that repeats the compile.
    `layer_names` has the names to show for layers (see `rename_layers`). The module's `archive` is
    by default the store's. For `unpacked`, see `JobEnd`. Only `with_data` does the page show
    rows, sketches, a picture or names from the user's samples.

    Raises:
        StoreError: the store cannot be read.
    """
    has_samples = bool(order.training or order.data or order.calibration)
    if has_samples and not with_data:
        result = without_names(result)
    winner = None if result.chosen is None else result.candidates[result.chosen]
    board = _find_board_profile(order)
    facts: dict[str, Any] = dict.fromkeys(
        ("manifest", "profile", "matrix", "signers", "training", "picture")
    )
    names: Sequence[str] = order.classes or ()
    outputs: Sequence[TensorSpec] = ()
    samples = _find_sample_digests(order, unpacked or {})
    if winner is not None and (digest := winner.module_digest) is not None:
        pools = (pool,) if pool else pools_of(winner.compiler)
        with contextlib.suppress(ObjectNotFound):
            archive = archive or read_archive(store.get(keys.module_archive(digest)))
            facts["manifest"] = archive.manifest
            if profile := board and profile_of(archive, board):
                profile = rename_layers(profile, result, layer_names or {}, archive.manifest)
                facts["profile"] = scale_to_stated_time(profile, winner)
                facts["scaling"] = describe_scaling(profile, winner)
            record = read_record(archive)
            names = class_names_of(record) or names
            if with_data and record.box_layout is not None:
                facts["picture"] = _find_picture(
                    winner.built_digest or digest, [*samples.values()], store, pools
                )
            if record.training is not None:
                training = result.training or record.training  # only a result has the preview
                training = training if with_data else training.without_user_data()
                facts["training"] = {
                    "facts": list_training_facts(training),
                    "tables": list_training_tables(training, board),
                    "list_lines": list_sketch_lines,
                    "report": training,
                    "doubts": describe_doubts(training),
                }
                if training.confusion:
                    facts["matrix"] = _training_matrix(training)
            outputs = [output.spec for output in archive.manifest.outputs]
        # An envelope is a signature of the module. Its file is named after the signing key.
        envelopes = islice(store.list(keys.envelopes_prefix(digest)), dsse.MAX_ENVELOPES)
        facts["signers"] = [info.key.path.rpartition("/")[2].split(".")[0] for info in envelopes]
        # The confusion matrix of the user's own samples replaces that of the training.
        if order.data is not None:
            service = service_digest()
            criteria = order.criteria
            stored_accuracies = (
                read_stored_accuracy(
                    module=winner.built_digest or digest,
                    data=samples["data"],
                    store=store,
                    service=service,
                    pool=worker_pool,
                    sequence=order.sequence,
                    meanings=criteria.meanings,
                    limits=criteria.limits,
                )
                for worker_pool in pools
            )
            accuracy = next(filter(None, stored_accuracies), None)
            if accuracy is not None and accuracy.confusion:
                facts["matrix"] = _sample_matrix(accuracy, names, outputs)
    if winner is not None:
        facts["headline"] = describe_outcome(
            winner, is_trained=result.training is not None, has_reasons=bool(result.reasons)
        )
    sheets = (FOLDER / "static" / name for name in ("style.css", "report.css"))
    command, files = reproduce_order(order, typed or {})
    return _TEMPLATES.render_page(
        "report.html",
        style=Markup("".join(sheet.read_text("utf-8") for sheet in sheets)),  # noqa: S704 - our own files
        policy=POLICY,
        has_data=has_samples and with_data,
        version=__version__,
        result=result,
        order=order,
        chosen=winner,
        device=board,
        board=board.name if board else order.board,
        command=command,
        # `...` marks an argument that was an object in memory; see `find_typed_values`.
        objects=[name for name, value in (typed or {}).items() if value is ...],
        files=files,
        min_score=DEFAULT_MIN_SCORE,
        max_iou=DEFAULT_MAX_IOU,
        **candidate_table_values(result),
        **facts,
    )


def _find_sample_digests(order: CompileOrder, unpacked: Mapping[str, str]) -> dict[str, str]:
    """Return the digests of the sample files that the workers have used, by their role."""
    payloads = {"data": order.data, "calibration": order.calibration and order.calibration.samples}
    return {
        role: unpacked.get(role, payload.digest) for role, payload in payloads.items() if payload
    }


def _find_picture(
    module: str, files: Sequence[str], store: ObjectStore, pools: Sequence[str]
) -> BoxPicture | None:
    """Return the sample with a detector's boxes that one of `pools` has stored, if any has."""
    picture_keys = (box_picture_key(module, files, service_digest(), pool) for pool in pools)
    pictures = (read_finished(store, key, BoxPicture) for key in picture_keys if files)
    return next(filter(None, pictures), None)


def _find_board_profile(order: CompileOrder) -> DeviceProfile | None:
    try:
        return order.device or catalog.get(order.board or "")
    except UnknownBoard:
        return None


def _sample_matrix(
    accuracy: Accuracy, names: Sequence[str], outputs: Sequence[TensorSpec]
) -> dict[str, Any]:
    counts = Counter({(label, predicted): count for label, predicted, count in accuracy.confusion})
    classes = sorted({class_number for pair in counts for class_number in pair})
    return _lay_out_matrix(
        counts, class_names.display_names(names, outputs, classes), accuracy.samples
    )


def _training_matrix(report: TrainingReport) -> dict[str, Any]:
    counts = Counter[tuple[int, int]]()
    for label, row in enumerate(report.confusion):
        counts.update({(label, predicted): count for predicted, count in enumerate(row) if count})
    return _lay_out_matrix(counts, dict(enumerate(report.classes)), counts.total())


def _lay_out_matrix(
    counts: Counter[tuple[int, int]], names: Mapping[int, str], samples: int
) -> dict[str, Any]:
    """Return the template's values for `counts` by true and predicted class."""
    matrix_classes = sorted(names) if len(names) <= _MAX_CLASSES else []
    mistakes = [(*pair, count) for pair, count in counts.most_common() if pair[0] != pair[1]]
    return {
        "samples": samples,
        "names": names,
        "has_long_names": any(len(name) > _MAX_HORIZONTAL_CHARS for name in names.values()),
        "rows": {
            label: [counts[label, predicted] for predicted in matrix_classes]
            for label in matrix_classes
        },
        "mistakes": mistakes[:_MAX_CLASSES],
    }
