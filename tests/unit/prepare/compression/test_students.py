"""Generated and untrained students; LiteRT and onnxruntime run the results."""

import re
from dataclasses import replace

import numpy as np
import pytest

from tests.support.compiler.onnx_networks import Net
from tests.support.compression.networks import (
    Builder,
    by_litert,
    npz,
    renamed,
    wave_classifier,
    waves,
)
from tests.support.project.project import ROOT
from tests.unit.prepare.compression.labelled_task import (
    LABELS,
    X,
    accuracy,
    by_onnxruntime,
    request,
)
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.feature_keys import Features
from tinymlaas.contract.job.jobs import Inspection
from tinymlaas.contract.models.evaluation import Criteria, MetricLimit, MetricName
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compression import MIN_STUDENT_SAMPLES
from tinymlaas.models.graph import from_tflite, to_tflite
from tinymlaas.models.onnx.ort import ort
from tinymlaas.models.summary import summarise
from tinymlaas.prepare.compression import distillation, divergence, running, source, variant_search
from tinymlaas.prepare.compression.architectures import DESIGNS, Generator
from tinymlaas.prepare.compression.compressor import Compressor
from tinymlaas.prepare.compression.costs import ModuleCosts, VariantEstimator
from tinymlaas.prepare.compression.distillation import Teacher
from tinymlaas.prepare.compression.initialisation import standardise
from tinymlaas.prepare.compression.labelled_pool import KnownSamples, label_pool
from tinymlaas.prepare.compression.network import from_graph
from tinymlaas.prepare.compression.request import Watcher
from tinymlaas.prepare.compression.splitting import LabelledFile, split_samples
from tinymlaas.prepare.compression.students import StudentSearch
from tinymlaas.prepare.compression.task import load_task
from tinymlaas.prepare.compression.time_axis import TimeLayout, find_time_layout
from tinymlaas.prepare.compression.variant_search import search_variants
from tinymlaas.prepare.compression.variation import Augmentation


def load(model, tmp_path, *, smooth=False):
    """Return the network of a file, samples for it, and their layout."""
    given = source.read(model, "model", {}, None, tmp_path)
    shape = given.model.boundary.inputs[0].shape
    x = np.random.default_rng(0).normal(size=(48, *shape)).astype(np.float32)
    if smooth:  # three interleaved random walks
        x = x.reshape(48, -1, 3).cumsum(axis=1).reshape(x.shape)
    network = from_graph(given.quantisable_graph([x]))
    heads = divergence.terms(network, [x], network.heads)
    return network, x, find_time_layout(network, heads, [x], None)


def channels_first(channels=40, steps=24):
    n = Net(1, channels, steps)
    x = n("GlobalAveragePool", n("Relu", n.conv("x", 8, channels, 3)))
    return n.model(n("Softmax", n.dense(n("Flatten", x), 3, 8)))


def tflite(shape, folded, kernel):
    g = Builder(*shape)
    g.outputs = [g.layer(g.conv(g.reshape(g.inputs[0], folded), 4, kernel), 3)]
    return to_tflite.write(g, ["x", "y"])


def dense(size):
    n = Net(1, size)
    return n.model(n.dense(n("Relu", n.dense("x", 8, size)), 2, 8))


def recurrent():
    n = Net(10, 1, 12)
    _, state = n("GRU", "x", n.weights(1, 12, 12), n.weights(1, 12, 4), hidden_size=4, results=2)
    return n.model(n.dense(n("Reshape", state, [1, 4]), 3, 4))


def labels_for_each_step():
    n = Net(1, 3, 32)
    return n.model(n("Sigmoid", n.conv(n("Relu", n.conv("x", 8, 3, 3, pads=[1, 1])), 2, 8, 1)))


def scaler_and_two_outputs():
    n = Net(1, 3, 50)
    x = n("Relu", n.conv(n("Abs", n("Sub", "x", np.full((3, 1), 0.5))), 8, 3, 3))
    x = n("Flatten", n("GlobalAveragePool", x))
    return n.model(n.dense(x, 2, 8), n("Softmax", n.dense(x, 4, 8)))


@pytest.mark.parametrize(
    ("model", "smooth", "shape"),
    [
        pytest.param(channels_first(), False, (40, 24, 1), id="more channels than steps"),
        pytest.param(tflite((1, 24, 40), (1, 1, 24, 40), (1, 3)), False, (1, 24, 40), id="Conv1D"),
        pytest.param(tflite((1, 300), (1, 30, 10, 1), (3, 3)), False, (1, 30, 10), id="folded"),
        pytest.param(recurrent(), False, (1, 10, 12), id="recurrent"),
        pytest.param(dense(120), True, (1, 40, 3), id="interleaved"),
        pytest.param(dense(120), False, None, id="table"),
        pytest.param(tflite((1, 12, 12), (1, 12, 12, 1), (3, 3)), False, None, id="grey picture"),
        pytest.param(tflite((1, 9, 12, 3), (1, 9, 12, 3), (3, 3)), False, None, id="picture"),
    ],
)
def test_time_axis_is_found_in_signals_only(model, smooth, shape, tmp_path):
    layout = load(model, tmp_path, smooth=smooth)[2]
    assert (layout and layout.shape) == shape


@pytest.mark.parametrize(
    "make", [channels_first, recurrent, labels_for_each_step, scaler_and_two_outputs]
)
def test_generated_student_has_the_originals_interface(make, tmp_path):
    original, x, layout = load(make(), tmp_path)
    generator = Generator(original, layout, streams=False)
    assert generator.can_replace
    heads = [head.value for head in original.heads]
    want = running.run_in_batches(original, [x], heads)
    for design in generator.distinct_designs():
        student = standardise(generator.generate(design, 8), [x], want)
        got = running.run_in_batches(student, [x], heads)
        assert [each.shape for each in got] == [each.shape for each in want]
        first = replace(student, outputs=(heads[0],), tail=())
        assert by_litert(first, x[:2]) == pytest.approx(got[0][:2].reshape(2, -1), abs=1e-4)


def test_student_keeps_a_softmax_over_the_first_axis_of_each_step(tmp_path):
    n = Net(1, 3, 32)
    logits = n.conv(n("Relu", n.conv("x", 8, 3, 3, pads=[1, 1])), 4, 8, 1)
    original, x, layout = load(n.model(n("Softmax", logits, axis=1)), tmp_path)
    student = Generator(original, layout, streams=False).generate(DESIGNS[0], 8)
    assert by_litert(student, x[:2]).reshape(2, 4, 32).sum(axis=1) == pytest.approx(1, abs=1e-5)


ENDINGS = {
    "none": lambda n, x: x,
    "softmax": lambda n, x: n("Softmax", x),
    "log-softmax": lambda n, x: n("LogSoftmax", x),
    "log of softmax": lambda n, x: n("Log", n("Softmax", x)),
    "sigmoid": lambda n, x: n("Sigmoid", x),
    "scaled sigmoid": lambda n, x: n("Mul", n("Sigmoid", x), 5.0),
    "unit length": lambda n, x: n("LpNormalization", x),
    "divided by length": lambda n, x: n("Div", x, n("ReduceL2", x, axes=[1])),
}


def pooled(ending, steps=32, outputs=4, channels=8):
    n = Net(1, 3, steps)
    x = n("Flatten", n("GlobalAveragePool", n("Relu", n.conv("x", channels, 3, 3))))
    return n.model(ENDINGS.get(ending, ending)(n, n.dense(x, outputs, channels)))


def finish(ending, values):
    """Return what onnxruntime makes of one row of `values` with `ending`."""
    n = Net(1, len(values))
    model = n.model(n("Identity", ENDINGS[ending](n, "x")))
    return ort.InferenceSession(model).run(None, {"x": np.float32([values])})[0][0]


def run_to_last_layer(network, x):
    last = network.trainable[-1].output
    return running.run_in_batches(network, [x[:1]], [last])[0].ravel()


@pytest.mark.parametrize("ending", ENDINGS)
def test_generated_student_ends_as_the_original_and_learns_through_it(ending, tmp_path):
    original, x, layout = load(pooled(ending), tmp_path)
    generator = Generator(original, layout, streams=False)
    assert generator.can_replace
    assert generator.barrier is None
    student = generator.generate(DESIGNS[0], 4)
    want = finish(ending, run_to_last_layer(student, x))
    assert by_litert(student, x[:1])[0] == pytest.approx(want, abs=1e-4)
    parts = divergence.terms(original, [x], original.heads)
    answers = divergence.run_outputs(original, parts, [x])
    last = student.trainable[-1]

    def measure(shift):
        moved = student.replace_nodes(
            [replace(last, bias=last.bias + np.float32([shift, 0, 0, 0]))]
        )
        return divergence.total(parts, answers, divergence.run_outputs(moved, parts, [x]))

    slope = distillation.gradients(student, parts, [x, *answers])[last][1][0]
    assert slope == pytest.approx((measure(0.002) - measure(-0.002)) / 0.004, rel=0.05)


def test_ending_without_a_gradient_gives_a_note_and_no_student(tmp_path):
    model = pooled(lambda n, x: n("Slice", n("Softmax", x), [1], [3], [1]))
    asked, notes = replace(request(model, max_loss=0.05), data=None), []
    compressor = Compressor(asked, load_task(asked, tmp_path), Log())
    assert StudentSearch.create(compressor, Log(), notes) is None
    (note,) = notes
    assert (Code.NO_NEW_NETWORK.matches(note), "SLICE" in note) == (True, True)


def test_model_with_two_inputs_gets_a_note_and_no_student(tmp_path):
    n = Net(1, 3, 32)
    n.inputs["z"] = (1, 3, 32)
    model = n.model(n.dense(n("Flatten", n.conv(n("Add", "x", "z"), 2, 3, 3)), 4, 60))
    asked = replace(request(model, max_loss=0.05), calibration=npz(x=X, z=X[::-1]), data=None)
    compressor, notes = Compressor(asked, load_task(asked, tmp_path), Log()), []
    assert StudentSearch.create(compressor, Log(), notes) is None
    (note,) = notes
    assert (Code.NO_NEW_NETWORK.matches(note), "2 inputs" in note) == (True, True)


@pytest.mark.parametrize("ending", ["softmax", "sigmoid", "none"])
def test_classifier_with_as_many_classes_as_steps_gets_a_student_that_pools(ending, tmp_path):
    original, _, layout = load(pooled(ending, steps=16, outputs=16), tmp_path)
    student = Generator(original, layout, streams=False).generate(DESIGNS[0], 4)
    assert "AVERAGE_POOL_2D" in [node.name for node in student.nodes]


def test_one_value_for_each_step_gets_a_student_that_does_not_pool(tmp_path):
    n = Net(1, 3, 16)
    x = n("Flatten", n.conv(n("Relu", n.conv("x", 8, 3, 3, pads=[1, 1])), 1, 8, 1))
    original, _, layout = load(n.model(x), tmp_path)
    student = Generator(original, layout, streams=False).generate(DESIGNS[0], 4)
    assert not {"AVERAGE_POOL_2D", "FULLY_CONNECTED"} & {node.name for node in student.nodes}


@pytest.mark.parametrize("steps", [8, 9, 49, 128, 1000])
@pytest.mark.parametrize("hop", [1, 3, 4, 6])
def test_student_of_a_stream_never_pads_and_its_strides_divide_the_hop(steps, hop):
    g = Builder(1, steps, 1, 2)
    g.outputs = [g.layer(g.conv(g.inputs[0], 2, (3, 1)), 3)]
    original = from_graph(g)
    layout = TimeLayout(original.inputs[0], (), (1, steps, 2), hop)
    for design in DESIGNS:
        student = Generator(original, layout, streams=False).generate(design, 4)
        layers = [node for node in student.trainable if "stride_h" in node.options]
        assert hop % np.prod([node.options["stride_h"] for node in layers]) == 0
        assert all(node.options["padding"] == 1 for node in layers)
        assert min(student.shapes[node.output][1] for node in layers) >= 1


def test_labels_correct_the_teachers_mistakes_unless_they_mean_something_else(tmp_path):
    x, right = waves(200, 1)
    given = source.read(wave_classifier(8), "model", {}, None, tmp_path)
    network = from_graph(given.quantisable_graph([x[:, None]]), logits={0})
    heads = divergence.terms(network, [x[:, None]], network.heads)
    teacher = Teacher(network, [x[:, None]], Augmentation(((),), ((),)))
    layout = TimeLayout(network.inputs[0], (), (3, 32, 1))

    def share_of_class_0(labels):
        pool = label_pool(teacher, heads, layout, KnownSamples(labels), 512, lambda *_: None)
        return np.mean(pool.answers[0].argmax(axis=-1) == 0)

    usual = share_of_class_0(None)
    assert share_of_class_0(np.where(right == 0, 1, right)) < usual / 2
    assert share_of_class_0(np.where(right == 1, 2, 1)) == usual


def test_untrained_student_learns_whatever_the_size_of_its_starting_weights(tmp_path):
    n = Net(1, 3, 32)
    x = n("Relu", n("Conv", "x", 1e-3 * n.weights(8, 3, 5), np.full(8, -1.0), strides=[2]))
    x = n("Flatten", n("GlobalAveragePool", n("Relu", n.conv(x, 8, 8, 3))))
    asked = replace(request(), student=n.model(n.dense(x, 4, 8)), student_name="s", effort=0.03)
    (best,) = search_variants(asked, tmp_path).forms
    assert accuracy(best.model) > 0.95
    assert [each.name for each in summarise(best.model, ModelFormat.TFLITE).outputs] == ["y"]
    assert (best.form.student.samples, best.form.student.generated) == (263, False)


@pytest.mark.parametrize(
    ("theirs", "ours", "said"),
    [
        ("Softmax", "Identity", ["now has logits, where waves.onnx gives probabilities"]),
        ("Identity", "Softmax", ["now has probabilities, where waves.onnx gives logits"]),
        ("Softmax", "Softmax", []),
    ],
)
def test_student_that_keeps_another_ending_than_the_originals_gets_a_note(
    theirs, ours, said, tmp_path
):
    def ending_in(operator):
        n = Net(1, 3, 32)
        return n.model(n(operator, n.dense(n("Flatten", "x"), 4, 96)))

    asked = replace(request(ending_in(theirs)), student=ending_in(ours), student_name="s")
    task = load_task(replace(asked, keeps_interface=True, data=None), tmp_path)
    notes = [each for each in task.notes if each.startswith("output ")]
    assert [each.split(" ", 2)[2].partition(":")[0] for each in notes] == said


@pytest.mark.parametrize(
    ("theirs", "ours"),
    [
        *((each, "none") for each in ("softmax", "scaled sigmoid", "unit length")),
        *((each, "softmax") for each in ("none", "softmax", "log-softmax")),
    ],
)
def test_given_student_in_the_originals_place_takes_its_ending(theirs, ours, tmp_path):
    asked = replace(request(pooled(theirs)), student=pooled(ours, channels=4), student_name="s")
    task, x = load_task(replace(asked, data=None), tmp_path), X[:1, None]
    want = finish(theirs, run_to_last_layer(task.student, x))
    assert by_litert(task.student, x)[0] == pytest.approx(want, abs=1e-4)
    assert task.student.heads[0].kind is task.original.heads[0].kind
    assert not [each for each in task.notes if each.startswith("output ")]


def test_compiled_student_without_a_softmax_gives_probabilities_by_the_originals_name(tmp_path):
    student = renamed(pooled("none", channels=4), "x", "own")
    asked = replace(request(pooled("softmax")), student=student, student_name="s", data=None)
    (best,) = search_variants(replace(asked, judge=False, effort=0.005), tmp_path).forms
    assert by_litert(best.model, X[:8]).sum(axis=1) == pytest.approx(1, abs=0.02)
    assert summarise(best.model, ModelFormat.TFLITE).inputs[0].name == "x"


def test_shape_option_reaches_a_student_whose_input_has_another_name(tmp_path):
    model, student = (pooled("softmax", steps="steps", channels=each) for each in (8, 4))
    asked = replace(request(model), shapes={"x": (1, 3, 32)}, student_name="s.onnx", data=None)
    found = load_task(replace(asked, student=renamed(student, "x", "own")), tmp_path).student
    assert found.shapes[found.inputs[0]] == (1, 3, 32)
    with pytest.raises(UsageError, match=r"the student s.onnx: .* fixes this input to \(1, 3, 16"):
        load_task(replace(asked, student=pooled("softmax", steps=16)), tmp_path)


def test_estimate_names_the_features_part_of_a_modules_time():
    model = tflite((1, 16, 8), (1, 1, 16, 8), (1, 3))
    module = Inspection.model_construct(summary=summarise(model, ModelFormat.TFLITE))
    keys = {"kind": "log-mel", "like": "tf.signal", "sample_rate": 8000, "window": 64, "hop": 64}
    network, bare = from_graph(from_tflite.read(model)), replace(request(), module=module)
    behind = VariantEstimator(replace(bare, features=Features(**keys, bands=8)))
    whole, alone = (
        each.sizes(network, model, {}).cycles for each in (behind, VariantEstimator(bare))
    )
    assert behind.feature_cycles == pytest.approx(whole - alone, rel=0.1)


def test_less_sure_copy_of_a_classifier_diverges_but_changes_no_class(tmp_path):
    network, x, _ = load(channels_first(), tmp_path)
    heads, last = divergence.terms(network, [x], network.heads), network.trainable[-1]
    probe = divergence.Probe(network, heads, [x])
    unsure, opposite = (
        network.replace_nodes([replace(last, weights=last.weights * by, bias=last.bias * by)])
        for by in (0.1, -1)
    )
    assert probe.measure(unsure) > 0
    assert probe.measure_disagreement(unsure, heads) == 1 / 49
    assert probe.measure_disagreement(opposite, heads) == 1


class Log(Watcher, list):
    report_stage = report_warning = list.append


def tight(**goal):
    """Return a request that leaves the wave classifier a tenth of its time."""
    return replace(request(wave_classifier(48), **{"instructions": 26_000} | goal), effort=0.04)


def accuracy_of_onnx(model):
    return np.mean(by_onnxruntime(model).argmax(axis=1) == LABELS)


@pytest.fixture(scope="module")
def contest(tmp_path_factory):
    """A request in which students compete with pruning, its variants as ONNX, and its log."""
    asked, log = replace(tight(max_loss=0.1), format=ModelFormat.ONNX), Log()
    return asked, search_variants(asked, tmp_path_factory.mktemp("contest"), log).forms, log


@pytest.mark.slow
def test_student_competes_under_a_time_limit_and_few_samples_are_named_first(contest):
    _, forms, log = contest
    student = next(each for each in forms if each.form.student)
    assert student.form.fits
    assert student.form.instructions <= 26_000
    assert student.form.loss.accuracy == pytest.approx(accuracy_of_onnx(student.model), abs=0.01)
    assert accuracy_of_onnx(forms[0].model) > 0.9
    warned = next(at for at, line in enumerate(log) if line.startswith("only 263 samples"))
    assert warned < log.index("sizing new networks")


def test_guides_number_of_samples_leaves_a_student_enough_to_learn_from():
    guide = (ROOT / "docs/models/compression.md").read_text()
    count = int(re.search(r"# ([\d,]+) or more", guide)[1].replace(",", ""))
    file = LabelledFile([waves(count, 1)[0]], "fit.npz", np.zeros(count, int))
    parts = split_samples(file, LabelledFile([X], "check.npz", LABELS))
    assert len(parts.fitting) >= MIN_STUDENT_SAMPLES


def test_best_generated_student_is_as_wide_as_the_time_allows_and_learns(tmp_path):
    asked = replace(request(max_loss=0.05), effort=0.02, judge=False)
    compressor = Compressor(asked, load_task(asked, tmp_path), Log())
    students, options = StudentSearch.create(compressor, Log(), []), {"objective": "latency"}
    trial = students.choose_student(ModuleCosts(1 << 20, 1 << 20, 26_000), options)
    made = students.finish(trial).baseline_int8_variant(options)
    assert 0.7 * 26_000 < made.form.instructions <= 26_000
    assert accuracy(made.model) > 0.9


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["time", "loss"])
def test_no_student_is_tried_unless_both_the_loss_and_a_size_are_limited(
    limit, tmp_path, monkeypatch
):
    monkeypatch.delattr(StudentSearch, "choose_student")
    asked = tight() if limit == "time" else replace(request(max_loss=0.05), smallest=True)
    forms = search_variants(replace(asked, effort=0.005, judge=False), tmp_path).forms
    assert not any(each.form.student for each in forms)


@pytest.mark.slow
def test_students_leave_all_variants_of_pruning_that_can_meet_the_loss(
    contest, tmp_path, monkeypatch
):
    asked, both, _ = contest
    monkeypatch.setattr(StudentSearch, "create", lambda *_: None)
    alone = search_variants(asked, tmp_path).forms
    assert alone[0].form.expected_loss <= 0.1
    assert any(each.form.student for each in both)
    assert {each.model for each in alone} <= {each.model for each in both}


@pytest.mark.slow
@pytest.mark.parametrize("met", [True, False])
def test_pruning_that_looks_hopeless_is_skipped_only_if_the_student_meets_the_limits(
    met, tmp_path, monkeypatch
):
    monkeypatch.setattr(variant_search, "_MAX_TRAINING_GAIN", 0)
    wrong = np.where(np.arange(len(X)) % 4, LABELS, (LABELS + 1) % 4)
    limit = MetricLimit(name=MetricName.ACCURACY, bound=0.5 if met else 0.9)
    criteria = Criteria(limits=(limit,))
    asked = replace(tight(max_loss=0.1), data=npz(x=X, labels=wrong), criteria=criteria)
    log = Log()
    forms = search_variants(replace(asked, judge=False), tmp_path, log).forms
    assert any(each.form.student for each in forms)
    assert any(line.startswith("distilling") for line in log) != met


def test_fitting_int8_variant_ends_the_search_after_the_first_plan(tmp_path, monkeypatch):
    asked, tried = replace(request(wave_classifier(8)), front=True, effort=0, judge=False), []
    plans = variant_search._VariantSearch._candidate_plans
    monkeypatch.setattr(
        variant_search._VariantSearch, "_candidate_plans", lambda *a: 2 * [next(plans(*a))]
    )
    monkeypatch.setattr(
        variant_search._VariantSearch, "_try_smaller_size_targets", lambda *a: tried.append(a)
    )
    assert search_variants(asked, tmp_path).forms[0].form.name == "8-bit"
    assert len(tried) == 1


@pytest.mark.slow
def test_search_with_students_is_reproducible(contest, tmp_path):
    asked, forms, _ = contest
    assert search_variants(asked, tmp_path).forms == forms


@pytest.mark.slow
def test_fastest_variant_within_the_loss_takes_a_fraction_of_the_time(tmp_path):
    asked = tight(instructions=None, max_loss=0.05, fastest=True)
    result = search_variants(replace(asked, data=npz(x=X, labels=LABELS)), tmp_path)
    assert result.forms[0].form.cycles < result.plain.cycles / 4
    assert accuracy(result.forms[0].model) > 0.94
