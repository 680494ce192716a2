"""Class names and their helpers in a header, as a C compiler reads it."""

import subprocess

import pytest

from tests.support.compiler.operators.litert_cases import detector
from tests.support.graph.from_onnx.onnx_builders import FLOAT, INT, model, node
from tests.support.toolchain.handmade import compiled
from tinymlaas.contract.models.classes import find_classification_output
from tinymlaas.contract.module.compiler import ArenaTensor
from tinymlaas.contract.tensors import DType, Quantization, TensorSpec
from tinymlaas.models.summary import inspect
from tinymlaas.module.toolchain import c_interface


def ran(tmp_path, scores, classes, body, compiler=("gcc", "-std=c99")):
    steps = Quantization(scale=0.25, zero_point=-3)
    ends = [
        ArenaTensor(
            spec=TensorSpec(name="t", shape=s, dtype=DType.INT8, quantization=steps), offset=o
        )
        for s, o in (((1, 4), 0), ((1, scores), 16))
    ]
    facts = c_interface.HeaderFacts(classes=classes, scored=0)
    (tmp_path / "m.h").write_text(
        c_interface.generate_header("m", compiled(ends[:1], ends[1:], 32), facts)
    )
    source = f'#include <math.h>\n#include <stdio.h>\n#include "m.h"\nint main(void) {{ {body} }}\n'
    strict = ("-Wall", "-Wextra", "-Wconversion", "-pedantic", "-Werror")
    (tmp_path / "main.c").write_text(source)
    subprocess.run([*compiler, *strict, "main.c"], cwd=tmp_path, check=True)
    done = subprocess.run([tmp_path / "a.out"], capture_output=True, check=True)
    return done.stdout.decode().splitlines()


@pytest.mark.parametrize("compiler", [("gcc", "-std=c99"), ("g++", "-std=c++11")])
def test_header_escapes_class_names_and_finds_the_best_class(tmp_path, compiler):
    names = ('*/ "a" \\', "??/ %s {0}", "é1", "猫", "_silence_", "go on", "Go-On")
    body = """
        const int8_t scores[] = {-128, 3, 9, -1, 9, 0, 8};
        for (int i = -1; i <= M_CLASSES; i++) puts(m_class_name(i));
        printf("%d %g %d %d\\n", m_best_class(scores), (double)m_class_score(scores, 2),
               M_CLASS_SILENCE, M_CLASS_E1);
        const float reals[] = {0.125f, -0.125f, 0.12499999f, 1.1f, 32.4f, 1e30f, -INFINITY, NAN};
        for (int i = 0; i < 8; i++) printf("%d ", m_quantise_input0(reals[i]));"""
    expected = ["", *names, "", "2 3 4 2", "-2 -4 -3 1 127 127 -128 -3 "]
    assert ran(tmp_path, len(names), names, body, compiler) == expected


@pytest.mark.parametrize("compiler", ["gcc", "g++"])
def test_nan_is_quantised_as_zero_under_fast_math(tmp_path, compiler):
    body = """
        const volatile float reals[] = {NAN, -NAN, INFINITY, -INFINITY, 1.1f};
        for (int i = 0; i < 5; i++) printf("%d ", m_quantise_input0(reals[i]));"""
    assert ran(tmp_path, 2, ("a", "b"), body, (compiler, "-Ofast")) == ["-3 -3 127 -128 1 "]


def test_a_models_own_class_names_may_have_line_breaks_and_broken_unicode(tmp_path):
    names = ("worn\n#error out", "ok\r", "a\udc80")
    body = "for (int i = 0; i < M_CLASSES; i++) puts(m_class_name(i));"
    assert ran(tmp_path, 3, names, body) == ["worn", "#error out", "ok", "a?"]


def test_one_score_is_the_probability_of_the_second_class(tmp_path):
    body = 'for (int8_t q = -2; q < 1; q++) printf("%d %g\\n", m_best_class(&q), (double)m_class_score(&q, 0));'  # noqa: E501
    assert ran(tmp_path, 1, ("off", "on"), body) == ["0 0.75", "1 0.5", "1 0.25"]


def test_boxes_counts_and_sorted_values_are_not_class_scores():
    boxes = inspect(detector("float32"), "m.tflite").summary
    assert [find_classification_output(boxes, count) for count in (2, 4, 12)] == [None] * 3
    nodes = [node("TopK", ["x", "k"], ["v", "i"]), node("Softmax", ["x"], ["y"])]
    outputs = {"v": (FLOAT, 2), "i": (INT, 2), "y": (FLOAT, 2)}
    top = inspect(model(nodes, {"x": (1, 5)}, outputs, k=[3]), "m.onnx").summary
    assert [find_classification_output(top, count) for count in (3, 5)] == [None, 2]
