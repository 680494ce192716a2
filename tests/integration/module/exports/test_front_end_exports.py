"""Front ends with assembly or intrinsics work in an export, whichever compiler builds it."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.support.compiler.onnx_networks import Net
from tinymlaas.module.archive import read_archive
from tinymlaas.module.exports.package import PackageMetadata, make_files
from tinymlaas.module.exports.systems import SYSTEMS

_FEATURES = {
    "micro": "",
    "mfcc": 'like = "tf.signal"\nfft = 120\nlow = 20\nhigh = 7000\ncoefficients = 10\n',
}
_COMMON = "sample_rate = 16000\nwindow = 117\nhop = 51\nbands = 10\ncontinuous = true\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("board", "kind"), [("mps3-an547", "micro"), ("mps3-an547", "mfcc"), ("mps2-an386", "micro")]
)
def test_an_updatable_listener_computes_its_golden_outputs(board, kind, user, cross, tmp_path):
    n = Net(1, 10)
    (tmp_path / "ear.onnx").write_bytes(n.model(n("Softmax", y := n.dense("x", 5, 10)), y))
    (tmp_path / "ear.toml").write_text(f'kind = "{kind}"\n{_COMMON}{_FEATURES[kind]}')
    asked = ("--board", board, "--compiler=native", "--features=ear.toml", "--updatable")
    options = ("--option=objective=latency", "--option=specialise=on", "--option=steps=layers")
    ran = user("compile", "ear.onnx", *asked, *options, "--first", "--json", cwd=tmp_path)
    assert ran.status == 0, ran.err
    archive = read_archive((tmp_path / ran.json["module"]).read_bytes())
    system = next(each for each in SYSTEMS if each.name == "cmake")
    (sources := tmp_path / "sources").mkdir()
    for path, text in make_files(archive, system, PackageMetadata()).items():
        if Path(path).parent in (Path(system.sources), Path(system.headers)):
            (sources / Path(path).name).write_bytes(text)
    assert "NN_PASS void" in (sources / "ear_model.c").read_text()
    for compiler, flags in (("clang", "-O2"), ("clang", "-O0"), ("gcc", "-Os"), ("gcc", "-O0")):
        (build := tmp_path / f"{compiler}{flags}").mkdir()
        said = cross(board).golden(sources, "ear", compiler, flags, build)
        assert re.search(r"ear: ([1-9]\d*) of \1 golden samples are right", said), said
