"""PyTorch models, with the real exporter. `make test-all` installs torch."""

import io
import zipfile
from pathlib import Path
from typing import NamedTuple

import numpy as np
import onnx
import pytest

import tinymlaas
from tests.support.cli.runner import Cli
from tinymlaas.client.orders.model_files import load_job_model, read_model, serialise_model
from tinymlaas.contract.codes import fields_of
from tinymlaas.contract.errors import InvalidModel, UnsupportedModel, UsageError
from tinymlaas.contract.requests.options import Options
from tinymlaas.models import user_names
from tinymlaas.models.export_mark import read_check
from tinymlaas.models.file_check import check_format
from tinymlaas.models.reference import OnnxReference
from tinymlaas.models.summary import inspect
from tinymlaas.module.archive import read_archive
from tinymlaas.module.verify.replay.archive_run import run_archive

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def torch():
    import torch

    torch.manual_seed(0)
    return torch


@pytest.fixture
def net(torch):
    """A network in training mode, whose dropout and batch statistics would show."""
    nn = torch.nn
    layers = nn.Conv2d(1, 4, 3), nn.BatchNorm2d(4), nn.ReLU(), nn.Dropout(0.5), nn.Flatten()
    found = nn.Sequential(*layers, nn.Linear(144, 3))
    found(3 * torch.randn(16, 1, 8, 8) + 1)
    return found


def saved(save, what) -> bytes:
    file = io.BytesIO()
    save(what, file)
    return file.getvalue()


def assert_computes(module: Path, net, torch, cache: Path) -> None:
    x = torch.randn(5, 1, 1, 8, 8)
    ran = run_archive(read_archive(module.read_bytes()), [[each] for each in x.numpy()], cache)
    wanted = net.eval()(x[:, 0]).detach().numpy()
    np.testing.assert_allclose(np.concatenate([y for (y,) in ran.outputs]), wanted, atol=1e-5)


def test_pytorch_module_compiles_without_being_modified(net, torch, cli: Cli, cache, monkeypatch):
    for name, value in cli.environment.items():
        monkeypatch.setenv(name, value)
    net[1].eval()
    before = {name: each.clone() for name, each in net.state_dict().items()}
    example = np.zeros((1, 1, 8, 8))  # float64, as NumPy makes it
    made = tinymlaas.compile(net, "host", cli.home, example=example, compiler="native", first=True)
    assert [each.training for each in net] == [True, False, True, True, True, True]
    assert all(each.equal(before[name]) for name, each in net.state_dict().items())
    assert_computes(made.path, net, torch, cache)


@pytest.mark.no_fork
def test_the_commands_take_a_pt2_file(net, torch, cli: Cli, cache):
    batch = {0: torch.export.Dim.DYNAMIC}
    program = torch.export.export(net.eval(), (torch.randn(2, 1, 8, 8),), dynamic_shapes=[batch])
    torch.export.save(program, cli.home / "net.pt2")
    ran = cli("compile", "net.pt2", "--board", "host", "--compiler", "native", "--first")
    assert ran.status == 0, ran.err
    assert_computes(cli.home / "net-host.zip", net, torch, cache)
    again = cli("rebuild", "net-host.zip", "--model", "net.pt2", "--json")
    assert again.json["identical"], again.err


def test_a_pt2_file_is_loaded_in_the_sandbox_only(net, torch, tmp_path: Path):
    """torch falls back to unrestricted unpickling for the example inputs of a program."""
    trace = tmp_path / "written-while-loading"

    class WritesAFile:
        def __reduce__(self):
            return open, (str(trace), "w")

    program = torch.export.export(net.eval(), (torch.randn(1, 1, 8, 8),))
    path = tmp_path / "net.pt2"
    file = io.BytesIO(saved(torch.export.save, program))
    with zipfile.ZipFile(file) as given, zipfile.ZipFile(path, "w") as changed:
        for name in given.namelist():
            inputs = "sample_inputs" in name
            changed.writestr(name, saved(torch.save, WritesAFile()) if inputs else given.read(name))
    with pytest.raises(InvalidModel, match=r"net\.pt2: torch .* cannot load"):
        read_model(path, 1 << 20)
    assert not trace.exists()


def test_keyword_inputs_and_nested_outputs_keep_their_order(torch):
    class Two(torch.nn.Module):
        def forward(self, a, b):
            return {"sum": a.add_(b), "more": (b * 2, b - a)}

    data = serialise_model(Two(), {"b": torch.ones(1, 3), "a": torch.zeros(1, 3)})
    given = {"a": np.full((1, 3), 5, np.float32), "b": np.full((1, 3), 2, np.float32)}
    inputs = [given[each.name] for each in onnx.load_from_string(data).graph.input]
    assert [each[0, 0] for each in OnnxReference(data).run(inputs)] == [7, 4, -5]
    assert Path(__file__).name.encode() not in data


@pytest.mark.filterwarnings("ignore")
def test_pytorch_inputs_stay_distinct_and_ordered_for_any_example_form(torch):
    class Difference(torch.nn.Module):
        def forward(self, a, b):
            return a - 2 * b

    x, script = torch.ones(1, 3), torch.jit.script(Difference().eval())
    for model, example in (
        (Difference(), (x, x)),
        (script, {"b": x, "a": x + 1}),
        (torch.jit.freeze(script), (x, x + 1)),
    ):
        inputs = [np.full((1, 3), value, np.float32) for value in (5, 2)]
        assert OnnxReference(serialise_model(model, example)).run(inputs)[0][0, 0] == 1


@pytest.mark.filterwarnings("ignore")
def test_torchscript_and_eager_quantisation_are_converted(net, torch, monkeypatch):
    from torch.ao import quantization

    # The engine must match the configuration: see the next test.
    monkeypatch.setattr(torch.backends.quantized, "engine", "qnnpack")
    aware = torch.nn.Sequential(quantization.QuantStub(), torch.nn.Linear(8, 3))
    aware.append(quantization.DeQuantStub()).qconfig = quantization.get_default_qat_qconfig(
        "qnnpack", version=0
    )
    quantization.prepare_qat(aware, inplace=True)(torch.randn(50, 8))
    x = torch.randn(1, 1, 8, 8)
    for model, operator in (
        (torch.jit.script(net), "Conv"),
        (aware, "QuantizeLinear"),
        (quantization.convert(aware), "QuantizeLinear"),
    ):
        graph = onnx.load_from_string(serialise_model(model, x)).graph
        assert operator in {node.op_type for node in graph.node}
    assert aware[0].activation_post_process.observer_enabled
    fused = torch.nn.Sequential(quantization.FusedMovingAvgObsFakeQuantize())
    with pytest.raises(UnsupportedModel, match=r"quantization\.convert"):
        serialise_model(fused, x)


@pytest.mark.filterwarnings("ignore")
def test_overflowing_quantisation_engine_is_named_and_the_advice_works(torch, monkeypatch):
    """`get_default_qconfig` in torch/ao/quantization/qconfig.py reduces the range for fbgemm."""
    from torch.ao import quantization

    x = torch.ones(1, 8)

    def converted(engine):
        monkeypatch.setattr(torch.backends.quantized, "engine", engine)
        layer = torch.nn.Linear(8, 2, bias=False)
        layer.weight.data = torch.tensor([[1.0] * 8, [0.0] * 8])
        model = torch.nn.Sequential(quantization.QuantStub(), layer, quantization.DeQuantStub())
        model.qconfig = quantization.get_default_qconfig("qnnpack")
        quantization.prepare(model.eval(), inplace=True)(torch.linspace(0, 1, 50)[:, None] * x)
        return quantization.convert(model)

    assert serialise_model(converted("qnnpack"), x)
    if "fbgemm" not in torch.backends.quantized.supported_engines:
        pytest.skip("this processor has no engine that overflows")
    model = converted("fbgemm")
    if model(x)[0, 0] > 7:
        pytest.skip("this processor has VNNI, with which the sums do not overflow")
    with pytest.raises(UnsupportedModel, match=r'fbgemm engine can overflow .* = "qnnpack"'):
        serialise_model(model, x)


def test_a_model_that_the_export_changes_is_refused(torch):
    class Noisy(torch.nn.Module):
        def forward(self, x):
            return x + float(np.random.default_rng().random())

    with pytest.raises(UnsupportedModel, match="other results than in PyTorch"):
        serialise_model(Noisy(), torch.ones(1, 3))


def test_pytorch_is_compared_on_the_users_samples_too(torch):
    class Limited(torch.nn.Module):
        def forward(self, x):
            return 2 * (x if torch.compiler.is_exporting() else x.clamp(max=50))

    def load(value):
        options = Options(data={"x": np.full((7, 3), value, np.float32)})
        return load_job_model(Limited(), options, torch.ones(1, 3))

    loaded = load(40)
    assert loaded.compared_samples == 7
    assert read_check(loaded.data).framework == f"PyTorch {torch.__version__}"
    with pytest.raises(UnsupportedModel, match="other results than in PyTorch on your samples"):
        load(60)


@pytest.mark.parametrize("kind", ["float64", "float16", "bfloat16"])
def test_pytorch_model_of_another_float_type_is_computed_in_float32(net, torch, kind):
    net.eval().to(getattr(torch, kind))
    found = inspect(serialise_model(net, np.ones((1, 1, 8, 8))), "net")
    assert [fields_of(note) for note in found.notes] == [{"types": kind}]
    x = torch.randn(1, 1, 8, 8)
    (got,) = OnnxReference(found.model).run([x.numpy()])
    np.testing.assert_allclose(got, net.float()(x).detach(), atol=0.02)


@pytest.mark.filterwarnings("ignore")
def test_pytorch_inputs_and_outputs_have_the_exporters_names_and_the_users(torch):
    class Pressure(NamedTuple):
        systolic: object
        relu: object

    class Vitals(torch.nn.Module):
        def forward(self, pulse):
            return {
                "pressure": Pressure(pulse.relu() + 1, -pulse),
                "relu": 2 * pulse,
                "pulse": pulse + 2,
            }

    def names(model):
        found = inspect(serialise_model(model, x), "net")
        own = user_names.read_embedded(found.model)
        return {
            each.name: own.get(each.name) for each in found.summary.inputs + found.summary.outputs
        }

    x, file = torch.ones(1, 3), io.BytesIO()
    graph = torch.onnx.export(Vitals(), (x,), dynamo=True, verbose=False).model_proto.graph
    exported = [each.name for each in (*graph.input, *graph.output)]
    own = ["pulse", "pressure_systolic", "pressure_relu", "relu", "pulse"]
    assert names(Vitals()) == dict(zip(exported, own, strict=True))
    script = torch.jit.script(torch.nn.Linear(3, 2))
    torch.onnx.export(script, (x,), file, dynamo=False)
    graph = onnx.load_from_string(file.getvalue()).graph
    assert names(script) == {graph.input[0].name: "input", graph.output[0].name: None}


def test_pytorch_usage_errors_are_explained(net, torch):
    class Branching(torch.nn.Module):
        def forward(self, x):
            return x + 1 if x.sum() > 0 else x

    x = torch.randn(2, 1, 8, 8)
    for model, example, error, said in (
        (net, None, UsageError, "example=torch.randn"),
        (net, torch.zeros(1, 7), UsageError, "does not accept the example: .*conv2d"),
        (net.state_dict(), x, UsageError, "state dict"),
        ({"epoch": 3, "model": net.state_dict()}, None, UsageError, "state dict"),
        (torch.export.export(net, (x,)), None, UnsupportedModel, r"call model\.eval"),
        (Branching(), x, UnsupportedModel, "cannot export .*data-dependent"),
    ):
        with pytest.raises(error, match=said) as raised:
            serialise_model(model, example)
        assert "\n" not in str(raised.value)


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_unsupported_torch_file_formats_are_named_in_the_error(net, torch):
    program = torch.export.export(net.eval(), (torch.randn(1, 1, 8, 8),))
    for data, said in (
        (saved(torch.save, net.state_dict()), "state dict or checkpoint"),
        (saved(torch.save, net), "pickled PyTorch module"),
        (saved(torch.jit.save, torch.jit.script(net)), "TorchScript"),
        (saved(torch.export.save, program), "a farm does not load"),
    ):
        with pytest.raises(InvalidModel, match=said):
            check_format(data, "upload")


@pytest.mark.parametrize("int8", [False, True])
def test_layers_are_listed_under_the_names_of_the_users_modules(torch, int8, tmp_path):
    nn = torch.nn
    net = nn.Sequential()
    net.add_module("stem", nn.Sequential(nn.Conv2d(1, 4, 3), nn.BatchNorm2d(4), nn.ReLU()))
    net.add_module("pool", nn.MaxPool2d(2))
    net.add_module("flat", nn.Flatten())
    net.add_module("head", nn.Linear(36, 3))
    x = torch.rand(32, 1, 8, 8)
    options = {"int8": True, "calibration": x, "accept_loss": True} if int8 else {}
    module = tinymlaas.compile(
        net, "nucleo-f446re", tmp_path, example=x[:1], compiler="native", first=True, **options
    )
    _, *rows = module.summary().rpartition("\n\n")[2].splitlines()
    assert [row.split()[0] for row in rows] == ["stem.0", "pool", "head"]
