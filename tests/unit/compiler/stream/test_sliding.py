"""A stream gives what its whole model gives on each window."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.fuzz.graphs import onnx_moves, tflite_moves
from tests.fuzz.graphs.tflite_graph import TfliteGrower
from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.running import Oracle, assert_equal
from tests.support.compiler.stream.networks import Causal, onnx_network, tflite_network
from tests.support.compiler.stream.running import Module, ending, recording
from tests.support.pairwise import list_seeds
from tinymlaas import read_features
from tinymlaas.compiler.stream.timeline import Obstacle
from tinymlaas.contract.errors import Rejection, UsageError
from tinymlaas.contract.front_ends.stream import StreamRequest, window_of
from tinymlaas.contract.job.jobs import Inspection
from tinymlaas.models.onnx.ort import ort
from tinymlaas.models.summary import inspect
from tinymlaas.workers.build.inspection.stream_inspection import add_stream_summary

HOPS = 1000


def _whole_model(file: bytes):
    """Return TensorFlow Lite Micro or onnxruntime as a function of one window."""
    if file[4:8] == b"TFL3":
        oracle = Oracle(file)
        return lambda window: oracle.run([window], 1)[0]
    options = ort.SessionOptions()
    options.intra_op_num_threads = 1
    session = ort.InferenceSession(file, options)
    return lambda window: session.run(None, {"x": window})[0]


def _check(network: Causal, folder: Path, hops: int, *, exact: bool, options=None) -> Module:
    axis, hop, rng = network.axis, network.hop, np.random.default_rng(0)
    module, whole = Module(network.file, folder, options, hop=hop), _whole_model(network.file)
    (spec,) = module.summary.unstreamed().inputs
    length = spec.shape[axis]
    for count in (hops, 2 * length // hop):  # the second recording follows a reset
        signal = recording(spec, axis, count * hop, rng)
        ends = range(length + hop, signal.shape[axis] + 1, hop)
        got = np.array([module.run([ending(signal, axis, end, hop)])[0] for end in ends])
        wanted = np.array([whole(ending(signal, axis, end, length)) for end in ends])
        assert len(got) == count
        assert len(np.unique(wanted, axis=0)) > 1
        np.testing.assert_allclose(got, wanted, 0, 0 if exact else 2e-5 * np.abs(wanted).max())
        module.reset()
    return module


@pytest.mark.parametrize("seed", list_seeds(quick=3, usual=5, long=16))
@pytest.mark.parametrize("kind", ["int8", "float32", "onnx"])
def test_a_causal_network_equals_its_model_on_every_window(
    kind: str, seed: int, tmp_path: Path
) -> None:
    quantised = kind == "int8"
    network = onnx_network(seed) if kind == "onnx" else tflite_network(seed, quantised=quantised)
    options = {"objective": ("latency", "ram", "flash")[seed % 3]}
    module = _check(network, tmp_path, HOPS, exact=quantised, options=options)
    assert Obstacle.PADDING.value not in module.notes
    assert Obstacle.STRIDE.value not in module.notes
    assert sum(layer.macs for layer in module.compiled.layers) < 0.7 * module.summary.macs


@pytest.mark.parametrize("seed", list_seeds(quick=6, usual=16, long=60))
def test_streamed_graph_matches_its_unstreamed_module_along_any_axis(
    seed: int, tmp_path: Path
) -> None:
    """Most of these stream in part only, and their layers see time in every way."""
    rng = np.random.default_rng(seed)
    while True:
        graph = (tflite_moves, onnx_moves)[seed % 2].grown(rng, quantised=True, mixed=False)
        try:
            file = graph.file()
            whole = Module(file, tmp_path / f"whole{rng.integers(1 << 30)}")
        except Rejection:
            continue
        specs = whole.summary.inputs
        if len(specs) == 1 and specs[0].size > 2 and specs[0].dtype in ("int8", "float32"):
            break
    (spec,) = specs
    for axis in (at for at, size in enumerate(spec.shape) if size > 1):
        length = spec.shape[axis]
        hop = min(int(rng.choice([1, 1, 2, 3])), length)
        module = Module(file, tmp_path / str(axis), hop=hop, axis=axis)
        signal = recording(spec, axis, 3 * length * hop, rng)
        for end in range(length + hop, signal.shape[axis] + 1, hop):
            got = module.run([ending(signal, axis, end, hop)])
            for ours, theirs in zip(
                got, whole.run([ending(signal, axis, end, length)]), strict=True
            ):
                np.testing.assert_allclose(ours, theirs, 1e-5, 1e-6, err_msg=f"{axis}\n{graph}")


@pytest.mark.parametrize("seed", list_seeds(quick=2, usual=4, long=12))
def test_blocks_that_passes_rewrite_equal_tflm_in_a_stream(seed: int, tmp_path: Path) -> None:
    n = TfliteGrower(np.random.default_rng(seed), quantised=True)
    n.float_ends = False
    n.most_elements = 3000
    n.twin = lambda x: x  # and never a second input
    x = tflite_moves.three_taps(n, n.input([1, 12, n.between(4, 9), n.pick(8, 12)]))
    n.graph.outputs = [tflite_moves.transposed_and_back(n, tflite_moves.layer_norm(n, x))]
    n.graph.outputs.append(tflite_moves.layer_norm(n, n.graph.inputs[0]))
    file = n.graph.file()
    hop = n.pick(1, 2, 4)
    module = Module(file, tmp_path, hop=hop, axis=1)
    oracle = Oracle(file)
    (spec,) = module.summary.unstreamed().inputs
    signal = recording(spec, 1, 24 * hop, n.rng)
    for end in range(12 + hop, signal.shape[1] + 1, hop):
        got = module.run([ending(signal, 1, end, hop)])
        assert_equal(got, oracle.run([ending(signal, 1, end, 12)], 2))


def _two_convolutions(**second) -> bytes:
    n = Net(1, 3, 40)
    x = n.conv(n("Relu", n.conv("x", 4, 3, 5)), 4, 4, 3, **second)
    return n.model(n("GlobalAveragePool", x))


@pytest.mark.parametrize(
    ("second", "hop", "said"),
    [
        ({"pads": [1, 1]}, 2, "it pads in time"),
        ({"pads": [2, 0]}, 2, "it pads in time"),  # causal, but the mean reads the window's start
        ({"strides": [2]}, 3, "its stride does not divide the hop (a hop of 2 or 4 suits"),
    ],
)
def test_layers_before_an_unstreamable_one_stream_and_it_is_named(
    second: dict, hop: int, said: str, tmp_path: Path
) -> None:
    module = _check(Causal(_two_convolutions(**second), 2, hop), tmp_path, 50, exact=False)
    assert f"streaming ends at Conv 2: {said}" in module.notes
    first, _ = (layer.macs for layer in module.compiled.layers if layer.macs)
    assert first == hop * 4 * 3 * 5


def test_a_model_with_its_own_spectrogram_streams_from_its_samples(tmp_path: Path) -> None:
    n = Net(1, 700, 1)
    spectrum = n("STFT", "x", 16, np.hanning(64), 64, onesided=1)
    power = n("ReduceSum", n("Mul", spectrum, spectrum), [3], keepdims=0)
    bands = np.maximum(1 - np.abs(np.arange(33)[:, None] - np.arange(2, 32, 3)) / 3, 0)
    mel = n("Log", n("Add", n("MatMul", power, bands), 0.1))
    x = n.conv(n("Transpose", mel, perm=(0, 2, 1)), 4, 10, 3)
    module = _check(Causal(n.model(n("GlobalAveragePool", x)), 1, 32), tmp_path, 100, exact=False)
    assert "streaming ends at GlobalAveragePool" in module.notes
    assert module.summary.stream.macs < 0.1 * module.summary.macs


def test_a_hop_as_long_as_the_window_still_has_a_reset(tmp_path: Path) -> None:
    module = _check(Causal(_two_convolutions(), 2, 40), tmp_path, 3, exact=False)
    assert module.compiled.stateful


def test_two_sensor_inputs_slide_together_and_a_static_input_does_not(tmp_path: Path) -> None:
    n = Net(1, 3, 20)
    n.inputs |= {"gyro": (1, 2, 20), "gain": (1, 1)}
    x = n("GlobalAveragePool", n.conv(n("Concat", "x", "gyro", axis=1), 4, 5, 3))
    file = n.model(n("Mul", n("Flatten", x), "gain"))
    module, session = Module(file, tmp_path, hop=4), ort.InferenceSession(file)
    assert [spec.shape for spec in module.summary.inputs] == [(1, 3, 4), (1, 2, 4), (1, 1)]
    rng, specs = np.random.default_rng(0), module.summary.unstreamed().inputs
    signals = {spec.name: recording(spec, 2, 80, rng) for spec in specs[:2]}
    for end in range(24, 101, 4):
        gain = rng.normal(size=(1, 1)).astype("f4")
        windows = {name: ending(signal, 2, end, 20) for name, signal in signals.items()}
        (got,) = module.run([*(each[..., -4:] for each in windows.values()), gain])
        np.testing.assert_allclose(got, session.run(None, windows | {"gain": gain})[0], 1e-4, 1e-6)


def test_ambiguous_time_axis_is_reported_and_can_be_chosen() -> None:
    n = Net(1, 1, 12, 30)
    found = inspect(n.model(n.conv("x", 2, 1, 3, 3)), "model")
    guessed = add_stream_summary(found, StreamRequest(hop=2))
    assert guessed.summary.inputs[0].shape == (1, 1, 12, 2)
    assert "--time-axis names another" in guessed.notes[0]
    assert add_stream_summary(found, StreamRequest(hop=2, axis=2)).summary.inputs[0].shape == (
        1,
        1,
        2,
        30,
    )
    with pytest.raises(UsageError, match="the window has only 30 steps of time"):
        add_stream_summary(found, StreamRequest(hop=31))
    with pytest.raises(UsageError, match="has no axis 4"):
        add_stream_summary(found, StreamRequest(hop=1, axis=4))


def test_time_axis_after_a_front_end_is_its_frame_axis() -> None:
    def taken(*shape: int, **asked) -> tuple[int, ...]:
        n = Net(*shape)
        found = inspect(n.model(n("Relu", "x")), "model")
        return add_stream_summary(found, StreamRequest(hop=1, **asked)).summary.inputs[0].shape

    assert taken(1, 2, 54, frame=54) == (1, 1, 54)
    assert taken(1, 54, 2, frame=54) == (1, 54, 1)
    assert taken(1, 54, frame=54) == (1, 54)
    assert taken(1, 8, 8, frame=8, layout="bands-first") == (1, 8, 1)
    with pytest.raises(UsageError, match=r"no axis of input 'x' \(1×2×54\) counts frames of 40"):
        taken(1, 2, 54, frame=40)
    with pytest.raises(UsageError, match="leave --time-axis out"):
        taken(1, 2, 54, frame=54, axis=2)


def _flat_network() -> bytes:
    """Return a model whose input is one row of 20 frames of 8 features."""
    n = Net(1, 160)
    x = n.conv(n("Reshape", "x", np.array([1, 1, 20, 8])), 4, 1, 3, 3, strides=[2, 1])
    return n.model(n("GlobalAveragePool", n("Relu", x)))


@pytest.mark.parametrize("wrapped", [False, True])
def test_a_flat_input_slides_by_whole_frames(wrapped: bool, tmp_path: Path) -> None:
    file = _flat_network()
    module, whole = Module(file, tmp_path, wrapped=wrapped, hop=2, frame=8), _whole_model(file)
    assert "takes 2 of the window's 20 steps" in module.notes
    assert module.summary.stream.macs < module.summary.macs / 4
    signal = recording(module.summary.stream.inputs[0], 1, 480, np.random.default_rng(0))
    for end in range(176, 641, 16):
        (got,) = module.run([ending(signal, 1, end, 16)])
        np.testing.assert_allclose(got, whole(ending(signal, 1, end, 160)), atol=1e-5)


def test_a_flat_input_is_counted_in_frames_and_its_order_is_not_guessed() -> None:
    found = inspect(_flat_network(), "model")
    assert (
        "a hop of 2 or 4 suits"
        in add_stream_summary(found, StreamRequest(hop=3, frame=8)).notes[-1]
    )
    with pytest.raises(UsageError, match="the window has only 20 steps"):
        add_stream_summary(found, StreamRequest(hop=21, frame=8))
    with pytest.raises(UsageError, match="flat and bands-first"):
        add_stream_summary(found, StreamRequest(hop=2, frame=8, layout="bands-first"))
    summary = add_stream_summary(found, StreamRequest(hop=1, frame=8)).summary
    stream = Inspection(source_digest=summary.digest, static_digest=summary.digest, summary=summary)
    keys = {"kind": "log-mel", "like": "torchaudio", "sample_rate": 8000, "center": False}
    keys |= {"fft": 256, "hop": 128, "bands": 8}
    with pytest.raises(UsageError, match="can be read in two ways"):
        stream.with_features(read_features(keys))
    module = stream.with_features(read_features(keys | {"layout": "frames-first"})).summary
    window = window_of(module.stream, module.front_end)
    assert (window.hop, window.length) == (128, 19 * 128 + 256)


def _inspect_plane(rows: int, columns: int):
    n = Net(1, 1, rows, columns)
    return inspect(n.model(n("GlobalAveragePool", n.conv("x", 4, 1, 3, 3))), "model")


def test_a_square_window_needs_a_layout_or_an_axis_of_time() -> None:
    with pytest.raises(UsageError, match="can be read in two ways"):
        add_stream_summary(_inspect_plane(8, 8), StreamRequest(hop=2, frame=8))
    for choice in ({"axis": 3}, {"layout": "bands-first"}):
        request = StreamRequest(hop=2, frame=8, **choice)
        summary = add_stream_summary(_inspect_plane(8, 8), request).summary
        assert window_of(summary.stream, None).axis == 3


@pytest.mark.parametrize(("shape", "layout"), [((24, 8), "frames-first"), ((8, 24), "bands-first")])
def test_a_square_hop_has_the_layout_of_its_window(shape: tuple[int, int], layout: str) -> None:
    summary = add_stream_summary(_inspect_plane(*shape), StreamRequest(hop=8, frame=8)).summary
    stream = Inspection(source_digest=summary.digest, static_digest=summary.digest, summary=summary)
    keys = {"kind": "log-mel", "like": "tf.signal", "sample_rate": 8000, "window": 256}
    module = stream.with_features(read_features(keys | {"hop": 128, "bands": 8})).summary
    assert module.front_end.features.layout == layout


@pytest.mark.parametrize(("hop", "named"), [(5, "4 or 8"), (10, "8 or 12"), (1, "4")])
def test_suggested_hops_suit_every_stride(hop: int, named: str) -> None:
    n = Net(1, 3, 64)
    x = n.conv(n.conv("x", 4, 3, 3, strides=[2]), 4, 4, 3, strides=[2])
    found = inspect(n.model(n("GlobalAveragePool", x)), "model")
    assert f"a hop of {named} suits" in add_stream_summary(found, StreamRequest(hop=hop)).notes[-1]
    for each in map(int, named.split(" or ")):
        assert "stride" not in add_stream_summary(found, StreamRequest(hop=each)).notes[-1]
