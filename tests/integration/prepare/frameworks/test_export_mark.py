"""The marks of a converted model: what it was compared with, and the user's names."""

from pathlib import Path

import onnx
import pytest

import tinymlaas
from tinymlaas.client.inference import modules
from tinymlaas.contract.module.export_check import NOT_CHECKED, ExportCheck
from tinymlaas.models import user_names
from tinymlaas.models.export_mark import add_mark, read_check
from tinymlaas.models.summary import inspect
from tinymlaas.module.archive import read_archive

DIGITS = Path(__file__).parents[4] / "examples/digits"


def test_a_marked_onnx_model_has_the_mark_among_its_metadata() -> None:
    data = (DIGITS / "digits.onnx").read_bytes()
    marked = add_mark(data, "Frame<work> " + "é" * 200, 999_999_999)
    assert onnx.load_from_string(marked).metadata_props[-1].key == "tinymlaas.export"
    assert inspect(marked, "m").summary.operators == inspect(data, "m").summary.operators
    assert read_check(marked).framework.startswith("Frame?work? ??")
    assert read_check(data) == NOT_CHECKED


@pytest.mark.parametrize("marked", [False, True])
def test_result_and_manifest_say_what_the_export_was_compared_with(tmp_path, marked) -> None:
    proto = onnx.load(DIGITS / "digits.onnx")
    scores = proto.graph.output[0].name
    if marked:
        text = user_names.encode_names({scores: "digit scores"})
        proto.metadata_props.add(key=user_names.METADATA_KEY, value=text)
    model = proto.SerializeToString()
    options = {"calibration": DIGITS / "calibration_digits.npz", "quantised_only": True}
    module = tinymlaas.compile(
        add_mark(model, "Trainer 1.2", 1200) if marked else model,
        "host",
        tmp_path,
        compiler="native",
        first=True,
        name="net",
        **(options if marked else {}),
    )
    archive = read_archive(module.path.read_bytes())
    manifest, header = archive.manifest, archive.members["include/net.h"]
    assert manifest.outputs[0].spec.name == scores
    assert (b"#define NET_OUTPUT_INDEX_DIGIT_SCORES 0\n" in header) == marked
    assert modules.verify(module.path).export == module.report.coverage.export
    if marked:
        assert module.report.quantised
        wanted = ExportCheck(checked=True, framework="Trainer 1.2", inputs=1200)
        assert module.report.coverage.export == wanted
        assert (
            "(export: agrees with Trainer 1.2 on 1,200 inputs)" in manifest.verification.reference
        )
    else:
        assert module.report.coverage.export == NOT_CHECKED
        assert "(export: not checked against its framework)" in manifest.verification.reference
    line = (
        "agrees with Trainer 1.2 on 1,200 test inputs"
        if marked
        else "not compared with the framework"
    )
    assert line in module.summary()
    assert "not checked against" not in module.summary() + module.report().read_text()
