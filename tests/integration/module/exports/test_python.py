"""pip builds and installs the export for Python, and the package agrees with onnxruntime."""

from __future__ import annotations

import os
import platform
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType

import numpy as np
import pytest
from onnx import TensorProto, helper
from packaging.utils import parse_wheel_filename

import tinymlaas
from tests.integration.module.exports.builds import run
from tests.integration.module.exports.conftest import MODELS, Modules
from tests.support.cli.runner import Cli
from tests.support.compiler.onnx_networks import Net
from tests.support.module.exports.exported_projects import exported
from tests.support.optional import optional
from tests.support.project.project import ROOT
from tinymlaas.contract.errors import UsageError
from tinymlaas.models.onnx.ort import ort
from tinymlaas.module.archive import read_archive
from tinymlaas.module.exports.package import PackageMetadata
from tinymlaas.module.exports.python_package import make_python_files

_COMPILE = ("compile", "net.onnx", "--board", "host", "--first", "--export", "python")
_NATIVE = ("--compiler", "native", "--option", "objective=latency")
_CLASSES = ["cat", 'quote"\\', "größe", "@NAME@"]
_IMAGES = np.random.default_rng(0).normal(size=(6, 1, 16, 24, 32)).astype(np.float32)
_COUNT_THREADS = """
import os, numpy as np, net
net._MIN_SHARED_SECONDS = 0
def count_new_threads(**arguments):
    before = len(os.listdir("/proc/self/task"))
    model = net.Model(**arguments)
    for _ in range(3):
        model.run(np.ones(net.INPUTS[0]["shape"], net.INPUTS[0]["dtype"]))
    return len(os.listdir("/proc/self/task")) - before
"""
# One thread keeps the model's lock and the helpers busy while another forks.
_FORK = f"""{_COUNT_THREADS}
import signal, threading
model, image = net.Model(threads=2), np.ones(net.INPUTS[0]["shape"])
(expected,) = model.run(image)
def run_forever():
    while True:
        model.run(image)
threading.Thread(target=run_forever, daemon=True).start()
for _ in range(10):
    if (child := os.fork()) == 0:
        signal.alarm(60)
        is_right = count_new_threads(threads=2) == 1 and (model.run(image)[0] == expected).all()
        os._exit(0 if is_right else 1)
    assert os.waitpid(child, 0)[1] == 0
"""
# No iteration ends until four run at once, and most of the threads' own shares are empty.
_MEETING = """
#include <pthread.h>
#include <unistd.h>
void tinymlaas_python_limit_threads(int threads);
int main(void) {
  pthread_barrier_t meeting;
  pthread_barrier_init(&meeting, NULL, 4);
  tinymlaas_python_limit_threads(4);
  alarm(60);
  for (int turn = 0; turn < 20; turn++) {
#pragma omp parallel for
    for (int i = 0; i < 4; i++) pthread_barrier_wait(&meeting);
    usleep(turn % 2 * 2000); /* the helpers fall asleep */
  }
}
"""


def _run_pip(*arguments: str | Path, **variables: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "pip", *arguments, "--no-index", "--no-deps", "--no-cache-dir"]
    return subprocess.run(
        command, env=os.environ | variables, capture_output=True, text=True, check=False
    )


def _install(package: Path, name: str = "net") -> ModuleType:
    """Install `package` into the folder ``site`` beside it, and import it."""
    site = package.with_name("site")
    pip = _run_pip("install", package, "--target", site)
    assert pip.returncode == 0, pip.stderr
    spec = spec_from_file_location(name, site / name / "__init__.py")
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    module._MIN_SHARED_SECONDS = 0  # so that the use of threads does not depend on the clock
    return module


def _compile(user: Cli, folder: Path, model: bytes, *options: str) -> Path:
    (folder / "net.onnx").write_bytes(model)
    ran = user(*_COMPILE, *_NATIVE, *options, cwd=folder)
    assert ran.status == 0, ran.err
    assert "pip install net_python/\n" in ran.out
    return folder / "net_python"


def _run_reference(package: Path, **inputs: np.ndarray) -> list[np.ndarray]:
    return ort.InferenceSession(package.with_name("net.onnx")).run(None, inputs)


@pytest.fixture(scope="module")
def package(user: Cli, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The export of a network whose layers are large enough for threads."""
    n = Net(*_IMAGES.shape[1:])
    x = n("Relu", n.conv("x", 64, 16, 3, 3, pads=[1, 1, 1, 1]))
    x = n("Relu", n.conv(x, 64, 64, 5, 5))
    model = n.model(n.dense(n("Flatten", n("GlobalAveragePool", x)), 4, 64))
    return _compile(user, tmp_path_factory.mktemp("python"), model, "--labels", ",".join(_CLASSES))


@pytest.fixture(scope="module")
def net(package: Path) -> ModuleType:
    return _install(package)


def test_outputs_are_onnxruntimes_with_any_number_of_threads(package, net) -> None:
    expected = [_run_reference(package, x=image)[0] for image in _IMAGES]
    model = net.Model(threads=1)
    outputs = [model.run(image)[0] for image in _IMAGES]
    np.testing.assert_allclose(outputs, expected, atol=1e-5)
    for threads in (2, 3, 1000, None):
        model = net.Model(threads=threads)
        np.testing.assert_array_equal([model.run(image)[0] for image in _IMAGES], outputs)
    assert (net.CLASSES, net.STATEFUL, net.self_test()) == (_CLASSES, False, True)


def test_python_threads_may_share_a_model_or_have_their_own(net) -> None:
    shared_model = net.Model(threads=2)
    expected = [shared_model.run(image) for image in _IMAGES] * 20
    with ThreadPoolExecutor(4) as pool:
        for infer in (shared_model.run, lambda image: net.Model(threads=2).run(image)):
            np.testing.assert_array_equal(list(pool.map(infer, [*_IMAGES] * 20)), expected)


@pytest.mark.usefixtures("net")
def test_threads_follow_the_models_size_the_argument_and_the_affinity(package) -> None:
    script = f"""{_COUNT_THREADS}
net._MIN_SHARED_SECONDS = 1e9  # every model is small
print(count_new_threads(threads=2))
net._MIN_SHARED_SECONDS = 0
print(count_new_threads(threads=1), count_new_threads(threads=3), count_new_threads(threads=2))
os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
print(net.Model().threads)
"""
    printed = run(sys.executable, "-c", script, cwd=package.with_name("site"))
    assert printed.split() == ["0", "0", "2", "0", "1"]


@pytest.mark.parametrize(("limit", "threads"), [("max 100000", 8), ("250000 100000", 3)])
def test_default_threads_stay_within_a_containers_quota(net, monkeypatch, limit, threads) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(os, "sched_getaffinity", lambda _: range(8))
        patch.setattr(Path, "read_text", lambda _: limit)
        model = net.Model()
    assert model.threads == threads


@pytest.mark.usefixtures("net")
def test_child_of_a_fork_runs_with_threads_of_its_own(package) -> None:
    run(sys.executable, "-c", _FORK, cwd=package.with_name("site"))


def test_all_threads_join_a_loop_with_few_iterations(package, tmp_path: Path) -> None:
    (tmp_path / "meeting.c").write_text(_MEETING)
    run("gcc", "-fopenmp", "-c", "meeting.c", cwd=tmp_path)
    run("gcc", "meeting.o", package / "runtime/threads.c", "-pthread", "-lm", cwd=tmp_path)
    run(tmp_path / "a.out")


def test_wrong_arguments_are_refused_and_other_forms_of_an_input_are_not(net) -> None:
    model = net.Model()
    image = _IMAGES[0]
    (expected,) = model.run(image)
    forms = (image[0], image.ravel(), image.tolist(), image.astype(object), image.astype(">f8"))
    for form in (*forms, np.asfortranarray(image), image.reshape(16, -1)):
        np.testing.assert_array_equal(model.run(form)[0], expected)
    for arrays, reason in (
        ((), r"1 input\(s\), not 0: x"),
        ((_IMAGES[:2, 0],), r"x takes the shape \[1, 16, 24, 32\], not \[2, 16, 24, 32\]"),
        ((image.transpose(0, 2, 3, 1),), "transpose it"),
        ((image.reshape(-1, 16),), r"not \[768, 16\]"),
        ((image.astype(str),), "float32, not of str"),
        ((image * 1j,), "float32, not of complex"),
        (({"x": image},), "float32, not of dict"),
    ):
        with pytest.raises(ValueError, match=reason):
            model.run(*arrays)
    for threads in (0, 1.5, "2"):
        with pytest.raises(ValueError, match="threads must be a whole number"):
            net.Model(threads=threads)


def test_export_needs_a_linux_board_and_avoids_pythons_own_names(package, modules: Modules) -> None:
    with pytest.raises(UsageError, match="raspberry-pi-5 or host"):
        make_python_files(read_archive(modules("digits").read_bytes()), PackageMetadata())
    archive = read_archive(package.with_name("net-host.zip").read_bytes())
    for name in ("json", "lambda", "numpy"):
        members = {path.replace("net", name): data for path, data in archive.members.items()}
        manifest = archive.manifest.model_copy(update={"name": name})
        renamed = replace(archive, manifest=manifest, members=members)
        files = make_python_files(renamed, PackageMetadata())
        assert f"\nName: {name}_model\n" in files["PKG-INFO"].decode()


@pytest.mark.slow
@pytest.mark.parametrize("model", ["digits", "real"])
def test_build_with_a_wrong_output_is_not_installed(model, modules: Modules, tmp_path) -> None:
    package = exported(modules(model, "host"), "python", tmp_path)
    installed = _install(package, model)
    assert installed.self_test()
    for golden in (package / "package/golden.bin", tmp_path / "site" / model / "golden.bin"):
        content = golden.read_bytes()
        golden.write_bytes(content[:-1] + bytes([content[-1] ^ 0x40]))
    assert not installed.self_test()
    pip = _run_pip("install", package, "--target", tmp_path / "other")
    assert pip.returncode != 0
    assert "4 of 5 golden samples are right" in pip.stderr
    assert not (tmp_path / "other").exists()
    assert "apt-get install gcc" in _run_pip("wheel", package, CC="absent-gcc").stderr


@pytest.mark.slow
def test_pip_reuses_no_wheel_of_an_earlier_export(modules: Modules, tmp_path: Path) -> None:
    package = exported(modules("digits", "host"), "python", tmp_path)
    requirement = f"digits @ {package.as_uri()}"  # as `pip freeze` writes it
    options = ("--no-index", "--no-deps", "--cache-dir", tmp_path / "cache")
    for site in ("first", "second"):
        (package / "NOTICE.txt").write_text(site)
        target = ("--target", tmp_path / site)
        run(sys.executable, "-m", "pip", "install", requirement, *options, *target, cwd=tmp_path)
        assert (tmp_path / site / "digits-1.0.0.dist-info/NOTICE.txt").read_text() == site


@pytest.mark.slow
def test_new_environment_gets_only_numpy_and_runs_the_model(tmp_path: Path) -> None:
    model = MODELS["real"][0]
    module = tinymlaas.compile(model, "host", tmp_path, compiler="native", first=True)
    export = module.export("python", version="2.1.0")
    # The HTTP API sends the folder as a ZIP file.
    zipped = shutil.make_archive(export.path, "zip", tmp_path, "digits_python")
    run(sys.executable, "-m", "venv", tmp_path / "venv")
    python = (tmp_path / "venv/bin/python", "-I")
    run(*python, "-m", "pip", "install", zipped)
    shutil.rmtree(export.path)
    lines = run(*python, "-m", "pip", "list", "--format=freeze").split()
    versions = dict(line.split("==") for line in lines if "==" in line)
    assert versions.keys() - {"pip", "setuptools"} == {"digits", "numpy"}
    assert versions["digits"] == "2.1.0"
    samples = ROOT / "examples/digits/test_digits.npz"
    script = f"""import digits, numpy as np
np.save("scores", [digits.Model().run(image)[0] for image in np.load({str(samples)!r})["x"]])"""
    run(*python, "-c", script, cwd=tmp_path)
    session = ort.InferenceSession(model)
    images = np.load(samples)["x"].astype(np.float32)
    expected = [session.run(None, {session.get_inputs()[0].name: x[None]})[0] for x in images]
    np.testing.assert_allclose(np.load(tmp_path / "scores.npy"), expected, atol=1e-4)


@pytest.mark.slow
def test_each_instance_keeps_its_own_state_until_it_is_reset(user: Cli, tmp_path: Path) -> None:
    n = Net(1, 4)
    n.inputs["h"] = (1, 4)
    state = n("Tanh", n("Add", "x", "h"))
    model = n.model(n("Neg", state), state)
    net = _install(_compile(user, tmp_path, model, "--state", f"h={state}"))
    first, second = net.Model(threads=2), net.Model()
    steps = np.random.default_rng(0).normal(size=(5, 1, 4))
    for _ in range(2):
        expected = np.zeros((1, 4))
        for step in steps:
            expected = np.tanh(step + expected)
            np.testing.assert_allclose(first.run(step)[0], -expected, atol=1e-5)
            second.run(-step)
            assert np.isnan(first.run(step * np.nan)[0]).all()  # and the state stays
        first.reset()
    assert net.STATEFUL


@pytest.mark.slow
def test_stream_gives_the_models_output_for_each_window(user: Cli, tmp_path: Path) -> None:
    n = Net(1, 3, 8)
    model = n.model(n.dense(n("Flatten", n.conv("x", 4, 3, 3)), 5, 24))
    package = _compile(user, tmp_path, model, "--stream", "2", "--time-axis", "2")
    stream = _install(package).Model()
    signal = np.random.default_rng(0).normal(size=(1, 3, 20)).astype(np.float32)
    for end in range(2, 21, 2):
        outputs = stream.run(signal[..., end - 2 : end])
        if end >= 8:
            expected = _run_reference(package, x=signal[..., end - 8 : end])
            np.testing.assert_allclose(outputs, expected, atol=1e-5)


@pytest.mark.slow
def test_module_with_features_takes_raw_pixels(user: Cli, tmp_path: Path) -> None:
    n = Net(1, 3, 8, 8)
    model = n.model(n.dense(n("Flatten", "x"), 5, 192))
    (tmp_path / "camera.toml").write_text(
        'kind = "image"\nformat = "rgb888"\nwidth = 8\nheight = 8\ndeviation = 255\n'
    )
    package = _compile(user, tmp_path, model, "--features", "camera.toml")
    net = _install(package)
    frame = np.random.default_rng(0).integers(256, size=(1, 8, 8, 3), dtype=np.uint8)
    expected = _run_reference(package, x=(frame.transpose(0, 3, 1, 2) / 255).astype(np.float32))
    np.testing.assert_allclose(net.Model().run(frame), expected, atol=1e-5)
    assert net.FEATURES["kind"] == "image"
    with pytest.raises(ValueError, match="takes uint8"):
        net.Model().run(frame / 255)


@pytest.mark.slow
def test_plugins_module_with_float16_passes_its_check(user: Cli, tmp_path: Path) -> None:
    # No shipped compiler has such tensors, so the example plugin is changed to negate them.
    program = shutil.copytree(ROOT / "examples/plugin", tmp_path / "plugin") / "elementwise.py"
    text = program.read_text().replace("float32", "float16").replace("(float *)", "(uint16_t *)")
    program.write_text(text.replace('"-{0}"', '"{0} ^ 0x8000"'))
    x, y = (helper.make_tensor_value_info(name, TensorProto.FLOAT16, [16]) for name in "xy")
    graph = helper.make_graph([helper.make_node("Neg", ["x"], ["y"])], "net", [x], [y])
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8)
    (tmp_path / "net.onnx").write_bytes(model.SerializeToString())
    ran = user(*_COMPILE, "--compiler", "elementwise", cwd=tmp_path, TINYMLAAS_COMPILERS="plugin")
    assert ran.status == 0, ran.err
    (output,) = _install(tmp_path / "net_python").Model().run(np.arange(16) / 4)
    np.testing.assert_array_equal(output, -np.arange(16) / 4)


@pytest.mark.slow
def test_module_that_is_more_than_c_is_linked_from_its_library(modules: Modules, tmp_path) -> None:
    archive = read_archive(modules("digits", "host").read_bytes())
    with_cpp = replace(archive, members={**archive.members, "src/kernels/conv.cc": b""})
    files = make_python_files(with_cpp, PackageMetadata())
    assert not any(path.startswith("src/") for path in files)
    for path, content in files.items():
        (tmp_path / "package" / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "package" / path).write_bytes(content)
    assert _install(tmp_path / "package", "digits").self_test()


@pytest.mark.slow
@pytest.mark.skipif(platform.machine() != "x86_64", reason=optional("needs an x86-64 machine"))
@pytest.mark.parametrize(
    ("board", "compiler", "tag"),
    [
        ("raspberry-pi-5", "aarch64-linux-gnu-gcc", "linux_aarch64"),
        ("beaglebone-black", "arm-linux-gnueabihf-gcc", "linux_armv7l"),
        ("visionfive-2", "riscv64-linux-gnu-gcc", "linux_riscv64"),
    ],
)
def test_cross_compiler_builds_a_checked_wheel(board, compiler, tag, user: Cli, tmp_path) -> None:
    n = Net(1, 16, 24, 24)
    (tmp_path / "net.onnx").write_bytes(n.model(n.conv("x", 32, 16, 3, 3)))
    options = ("--board", board, "--first", "--export", "python", *_NATIVE)
    ran = user("compile", "net.onnx", *options, cwd=tmp_path)
    assert ran.status == 0, ran.err
    command = ("wheel", "-v", tmp_path / "net_python", "-w", tmp_path)
    assert "but gcc builds for x86_64" in _run_pip(*command).stderr
    pip = _run_pip(*command, CC=compiler)
    assert "5 of 5 golden samples are right" in pip.stderr
    (wheel,) = tmp_path.glob("*.whl")
    assert [wheel_tag.platform for wheel_tag in parse_wheel_filename(wheel.name)[3]] == [tag]
