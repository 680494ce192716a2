"""PyTorch modules that take dictionaries, scale their inputs, or come with a DataLoader."""

import numpy as np
import pytest

import tinymlaas
from tinymlaas.client.orders.model_files import collect_samples_for, load_job_model, serialise_model
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UnsupportedModel, UsageError
from tinymlaas.contract.requests.options import Options
from tinymlaas.models.reference import OnnxReference
from tinymlaas.models.summary import inspect

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]

X = np.random.default_rng(0).normal(size=(40, 6)).astype(np.float32)
Y = np.arange(40) % 3
QUICK = {"compiler": "native", "first": True}


@pytest.fixture
def torch():
    import torch

    torch.manual_seed(0)
    return torch


@pytest.fixture
def fusion(torch):
    class Fusion(torch.nn.Module):
        def __init__(self):
            super().__init__()
            self.head = torch.nn.Linear(6, 3)

        def forward(self, batch):
            return self.head(batch["imu"] - 2 * batch["heat"])

    return Fusion()


@pytest.mark.parametrize("in_tuple", [False, True])
def test_forward_takes_a_dictionary(torch, fusion, in_tuple):
    given = {"imu": torch.tensor(X[:1]), "heat": torch.tensor(X[1:2])}
    data = serialise_model(fusion, (given,) if in_tuple else given)
    (got,) = OnnxReference(data).run([X[:1], X[1:2]])
    np.testing.assert_allclose(got, fusion(given).detach(), atol=1e-5)


def test_loader_of_dictionaries_needs_no_example(torch, fusion, tmp_path):
    given = {"imu": X, "heat": X[::-1].copy()}
    wanted = fusion({name: torch.tensor(x) for name, x in given.items()}).detach().numpy()
    rows = [
        {"label": y.argmax(), "imu": a, "heat": b}
        for y, a, b in zip(wanted, X, X[::-1].copy(), strict=True)
    ]
    loader = torch.utils.data.DataLoader(rows, 16, shuffle=True)
    module = tinymlaas.compile(fusion, "host", tmp_path, data=loader, **QUICK)
    np.testing.assert_allclose(module.predict(given), wanted, atol=1e-5)
    assert (module.report.accuracy, module.report.coverage.export.samples) == (1, len(X))


def test_data_sets_and_loaders_give_the_arrays_that_they_hold(torch):
    data = torch.utils.data

    class Stream(data.IterableDataset):
        def __iter__(self):
            return zip(X, Y.tolist(), strict=True)

    pairs, net = data.TensorDataset(torch.tensor(X), torch.tensor(Y)), torch.nn.Linear(6, 3)
    loaders = [data.DataLoader(pairs, size) for size in (None, 1, 6, 40)]
    for source in (pairs, Stream(), data.DataLoader(Stream(), 7), *loaders, iter(loaders[2])):
        options, _ = collect_samples_for(net, Options(data=source))
        np.testing.assert_array_equal(options.data["x"], X)
        np.testing.assert_array_equal(options.data["y"], Y)


def test_several_inputs_come_from_a_loader_by_position(torch):
    class Two(torch.nn.Module):
        def forward(self, a, b):
            return a - b[:, :1]

    parts = map(torch.tensor, (X, X[:, :2], Y))
    loader = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(*parts), 16)
    found = load_job_model(Two(), collect_samples_for(Two(), Options(data=loader))[0])
    assert [x.shape for x in inspect(found.data, "two").summary.inputs] == [(1, 6), (1, 2)]
    assert found.compared_samples == len(X)


def test_first_sample_gets_the_channel_that_the_module_needs(torch, tmp_path):
    net = torch.nn.Sequential(torch.nn.Conv1d(1, 2, 3), torch.nn.Flatten(), torch.nn.Linear(8, 3))
    np.savez(tmp_path / "samples.npz", labels=Y, x=X.astype(np.float64))
    found = load_job_model(net, Options(calibration=tmp_path / "samples.npz"))
    assert inspect(found.data, "net").summary.inputs[0].shape == (1, 1, 6)
    with pytest.raises(UsageError, match=r"first sample, of the shape \(1, 5\)"):
        load_job_model(net, Options(calibration=X[:, :5]))


def test_fault_in_the_learnt_range_of_a_pytorch_module_is_found(torch):
    class Scaled(torch.nn.Module):
        def __init__(self):
            super().__init__()
            self.register_buffer("mean", torch.arange(300.0, 306))
            self.layer = torch.nn.Linear(6, 3)

        def forward(self, x):
            y = self.layer((x - self.mean) / 0.5)
            return y + (x[:, :1] > 299) if torch.compiler.is_exporting() else y

    with pytest.raises(UnsupportedModel, match="other results than in PyTorch"):
        serialise_model(Scaled(), torch.zeros(1, 6))


def test_each_class_of_a_pytorch_module_is_reached_or_the_comparison_is_weak(torch):
    class Rare(torch.nn.Module):
        def __init__(self, bias, fault=0):
            super().__init__()
            self.bias, self.fault = bias, fault

        def forward(self, x):
            total = 4 * x.sum(1, keepdim=True).clamp(max=30)
            p = torch.cat([-total, 0 * total, total - self.bias], 1).softmax(1)
            return p + self.fault * (p[:, 2:] > 0.5) if torch.compiler.is_exporting() else p

    example = torch.zeros(1, 6)
    assert not load_job_model(Rare(36), Options(), example).notes
    with pytest.raises(UnsupportedModel, match="other results than in PyTorch"):
        serialise_model(Rare(36, fault=1), example)
    (note,) = load_job_model(Rare(200), Options(), example).notes
    assert Code.WEAK_CHECK.matches(note)
    assert "2 of 3 classes" in note
    assert not load_job_model(Rare(200), Options(data=X)).notes


def test_batch_above_one_gets_a_warning_and_a_float_module_its_reason(torch, tmp_path):
    net, example = torch.nn.Linear(6, 3), torch.ones(32, 6)
    text = tinymlaas.compile(net, "host", tmp_path, example=example, **QUICK).summary()
    assert Code.BATCH_ABOVE_ONE(batch=32) in text
    options = {"calibration": X, "accept_loss": True, "compiler": "native", "objective": "flash"}
    module = tinymlaas.compile(net, "nucleo-f446re", tmp_path, **options)
    assert not module.report.quantised
    assert "\nint8        not chosen: " in module.summary()
    assert "first axis" not in module.summary()
