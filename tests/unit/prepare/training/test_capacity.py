"""A trained forest stays within the capacity of an updatable module."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from tests.unit.prepare.training.recordings import make_request, make_windows
from tinymlaas.compiler import pipeline, switches
from tinymlaas.contract.codes import Code
from tinymlaas.contract.compiler_names import CAPACITY, WEIGHTS_BLOCK
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.job.training import Training, TrainingGoal
from tinymlaas.prepare.training.classical import fit_forest
from tinymlaas.prepare.training.packing import pack_data_set
from tinymlaas.prepare.training.request import Design
from tinymlaas.prepare.training.sandboxed import train_in_process
from tinymlaas.prepare.training.train_and_test import train_model
from tinymlaas.prepare.training.windows import WindowPool

TRAINING, TEST = np.arange(300), np.arange(300, 400)


def fit_noisy_forest(request, classes):
    """Fit a forest to rows with a quarter of random labels; one class means a regression."""
    random = np.random.default_rng(classes)
    x = random.random((400, 1, 3), np.float32)
    values = np.where(random.random(400) < 0.25, random.random(400), x[:, 0, 0])
    labels = (values * classes).astype(int)
    pool = WindowPool(x, labels, np.arange(400), 0, values if classes == 1 else None)
    design = Design(window=1, axes=3, outputs=classes, family="forest", size=8)
    return fit_forest(design, pool, TRAINING, request), x[TEST]


def compile_updatable(file, request, capacity):
    how = switches.parse({WEIGHTS_BLOCK: "on", CAPACITY: str(capacity)})
    program = pipeline.to_program(pipeline.to_graph(file.data, file.format, how), how)
    pipeline.assemble(program, "model", request.target, how)


@pytest.mark.parametrize("board", ["nucleo-l4r5zi", "rpi-pico"])  # with and without an FPU
@pytest.mark.parametrize("classes", [1, 2, 4])
def test_a_forest_is_shrunk_only_if_it_exceeds_the_capacity(board, classes):
    request = make_request(make_windows(), board=board)
    full = fit_noisy_forest(request, classes)[0].write()
    fitted, x = fit_noisy_forest(replace(request, capacity=2048), classes)
    small = fitted.write()
    compile_updatable(small, request, 2048)
    with pytest.raises(UnsupportedModel, match="the trees take"):  # it uses most of the room
        compile_updatable(small, request, 1536)
    outputs = small.run(x)
    assert outputs == pytest.approx(fitted.score(TEST), abs=1e-5)
    if classes == 1:
        assert np.corrcoef(outputs[:, 0], x[:, 0, 0])[0, 1] > 0.9
    else:
        assert np.mean(outputs.argmax(axis=1) == (x[:, 0, 0] * classes).astype(int)) > 0.8

    (note,) = small.notes
    size = note.fields["size"]
    with pytest.raises(UnsupportedModel, match=f"the trees take {size:,} B"):
        compile_updatable(full, request, size - 1)
    assert fit_noisy_forest(replace(request, capacity=size), classes)[0].write() == full


def test_a_forest_is_not_shrunk_if_even_stumps_exceed_the_capacity():
    request = make_request(make_windows())
    full = fit_noisy_forest(request, 2)[0].write()
    assert fit_noisy_forest(replace(request, capacity=16), 2)[0].write() == full


def test_the_search_rules_out_forests_that_cannot_fit():
    request = make_request(make_windows(steps=1, axes=3), capacity=512)
    request = replace(request, data=replace(request.data, is_table=True))
    (refused,) = (x for x in train_model(request).report.candidates if x.score is None)
    assert (refused.name, refused.too_slow) == ("forest-32", False)


def test_retraining_keeps_the_architecture_and_reports_a_shrunk_forest():
    design = Design(window=32, axes=1, outputs=2, family="forest", size=8).model_dump()
    request = make_request(make_windows())
    goal = TrainingGoal(asked=Training(design=design), target=request.target, capacity=512)
    trained = train_in_process(pack_data_set(request.data), goal).facts
    (note,) = filter(Code.SMALLER_TREES.matches, trained.notes)
    assert (trained.report.design, note.fields["capacity"]) == (design, 512)
