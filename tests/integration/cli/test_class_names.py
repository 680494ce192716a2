"""Class names reach calibration, compression, the header and the report, as a user gives them."""

import html
import os
import re
import shlex
import shutil

import numpy as np
import pytest

from tests.support.cli.named_classes import classifier, names_in
from tinymlaas.models import class_names

NAMES = ["1 палец", "2 пальца, рядом", "a=b"]
HERE = ("--board", "host", "--first", "--name", "net")


def test_quantize_takes_samples_that_are_labelled_by_either_name(cli):
    own = ["one", "two", "other"]
    x, classes = classifier(cli.home / "m.onnx", 3, own)
    (cli.home / "labels.txt").write_bytes("\r\n".join(NAMES).encode("cp1251"))
    command = ("quantize", "m.onnx", "--calibration", "x.npz", "-o", "q.tflite", "--labels")
    for names in (NAMES, own):
        np.savez(cli.home / "x.npz", x=x, labels=np.array(names)[classes])
        ran = cli(*command, "labels.txt", "--labels-encoding", "cp1251", "--json")
        assert ran.json["float_accuracy"] == 1
        assert "classes 3: '1 палец', '2 пальца, рядом', 'a=b'" in ran.err
        assert list(class_names.read_embedded((cli.home / "q.tflite").read_bytes())) == NAMES
    ran = cli(*command, "a,b")
    assert ran.status == 2
    assert "--labels has 2 names, but output 'y' has shape (1, 3)" in ran.err


@pytest.mark.slow
def test_compress_accepts_and_passes_on_class_names(cli):
    x, classes = classifier(cli.home / "m.onnx", 3, width=512)
    np.savez(cli.home / "x.npz", x=x, labels=np.array(NAMES)[classes])
    (cli.home / "my labels.txt").write_text("\n".join(NAMES), "utf-16")
    given = ("--calibration", "x.npz", "--labels", "my labels.txt", "--effort", "0")
    ran = cli("compress", "m.onnx", *given, "-o", "c.tflite")
    assert ran.status == 0, ran.err
    assert "--labels 'my labels.txt'" in ran.out
    assert list(class_names.read_embedded((cli.home / "c.tflite").read_bytes())) == NAMES


@pytest.mark.slow
def test_the_report_names_the_classes_and_its_command_gives_the_same_module(cli):
    x, classes = classifier(cli.home / "m.onnx", 3)
    odd = os.fsdecode(b"donn\xe9es.npz")  # not UTF-8
    for file in ("x.npz", odd):
        np.savez(cli.home / file, x=x, labels=np.array(NAMES)[classes])
    (cli.home / "labels.txt").write_text("\n".join(NAMES), "utf-8")
    order = ("compile", "m.onnx", *HERE, "--labels", "labels.txt", "--int8")
    model = shutil.copy(cli.home / "m.onnx", cli.home / os.fsdecode(b"mod\xe8le.onnx"))
    files = ("--calibration", odd, "--data", odd, "-o", "odd")
    assert cli("compile", model, *order[2:], *files, "--json").json["status"] == "done"
    assert cli("quantize", model, *files[:2], *order[-3:-1], "--json").json["float_accuracy"] == 1
    ran = cli.run_unforked(
        *order, "--calibration", "x.npz", "--data", "x.npz", "--report", "r.html"
    )
    assert ran.out.startswith("classes     3: '1 палец', '2 пальца, рядом', 'a=b'\n")
    page = (cli.home / "r.html").read_text("utf-8")
    assert all(f">{name}<" in page for name in NAMES)
    command = html.unescape(re.search("<pre>tinymlaas (compile .*)", page)[1])
    assert cli(*shlex.split(command), "-o", "again").status == 0
    first, again = (cli.home / folder / "net-host.zip" for folder in (".", "again"))
    assert names_in(first) == NAMES
    assert again.read_bytes() == first.read_bytes()


@pytest.mark.slow
def test_longest_allowed_class_name_list_compiles(cli):
    names = [f"{'ж' * 20} {number}" for number in range(4096)]
    x, classes = classifier(cli.home / "m.onnx", len(names))
    np.savez(cli.home / "x.npz", x=x, labels=np.array(names)[classes])
    (cli.home / "labels.txt").write_text("\n".join(names), "utf-8")
    for more in ((), ("--calibration", "x.npz", "--int8", "--accept-loss")):
        ran = cli("compile", "m.onnx", *HERE, "--labels", "labels.txt", *more)
        assert ran.status == 0, ran.err
        assert len(ran.out) < 3000
        assert names_in(cli.home / "net-host.zip") == names
        assert cli("verify", "net-host.zip").status == 0
