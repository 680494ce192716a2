"""From a detector and pictures to the same boxes in firmware, `run`, `predict` and the report."""

from __future__ import annotations

import re
import subprocess
import sys
import zipfile
from dataclasses import replace
from itertools import count, islice
from pathlib import Path

import numpy as np
import pytest
from PIL import Image

import tinymlaas
from tests.fuzz.graphs.detector_ends import COLOURS, CYCLE, FAMILIES, draw_detector
from tests.fuzz.graphs.detectors import find_wrong_box, find_wrong_raw_box
from tests.fuzz.graphs.raw_detectors import draw_raw_detector
from tests.support.detectors import colour_detector
from tests.support.docs.pages import blocks, read_page
from tinymlaas.client.audit import affected, recheck
from tinymlaas.contract.errors import UnsupportedModel, UsageError
from tinymlaas.contract.module.module_record import ModuleRecord
from tinymlaas.contract.progress import Silent
from tinymlaas.models.summary import inspect
from tinymlaas.module.archive import read_archive
from tinymlaas.module.record import encode_record, read_record
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.workers.build.updates.new_weights import _check_box_layout
from tinymlaas.workers.build.verification.detector_boxes import describe_detector, list_real_outputs
from tinymlaas.workers.build.verification.reference_outputs import make_reference

pytestmark = pytest.mark.slow

# The model's 64×64 pixels have borders of 8 above and below, and each covers two of the frame.
CAMERA = """kind = "image"
format = "rgb888"
width = 128
height = 96
deviation = 255
resize = "letterbox"
"""
ORDER = ("compile", "cam.onnx", "--board", "host", "--compiler", "native", "--first")
LABELS = ("--labels", "red,green,<b>blue")
SQUARES = [(8, 16, 40, 48, 0), (80, 56, 112, 88, 2)]
FIRMWARE = r"""
#include <stdio.h>
#include "cam_golden.h"

static _Alignas(CAM_ARENA_ALIGN) uint8_t arena[CAM_ARENA_BYTES];
static void print(const char *text) { fputs(text, stderr); }

int main(void) {
  cam_box boxes[10];
  if (cam_self_test(arena) != 0) return 1;
  if (cam_golden(arena, print) != 0) return 2;
  if (fread(cam_input(0), CAM_INPUT0_BYTES, 1, stdin) != 1 || cam_invoke() != 0) return 3;
  const int32_t count = cam_boxes(cam_output(CAM_BOXES_OUTPUT), 0.25f, 0.45f, boxes, 10);
  for (const cam_box *box = boxes; box != boxes + count; box++) {
    printf("%.9g %.9g %.9g %.9g %.9g %d\n", box->left, box->top, box->right, box->bottom,
           box->score, (int)box->class_id);
  }
  cam_golden_prediction(print);
  return 0;
}
"""

# What a farm's scheduler does, whose image has no NumPy.
EXPORT_WITHOUT_NUMPY = """
import sys
from pathlib import Path
sys.modules["numpy"] = None
from tinymlaas.module.archive import read_archive
from tinymlaas.module.archive_layout import write_to_new_folder
from tinymlaas.module.exports.package import PackageMetadata, make_files
from tinymlaas.module.exports.systems import SYSTEMS
(cmake,) = (system for system in SYSTEMS if system.name == "cmake")
archive = read_archive(Path("cam-host.zip").read_bytes())
write_to_new_folder(make_files(archive, cmake, PackageMetadata()), Path("from-farm"))
"""


@pytest.fixture
def frame(cli, monkeypatch):
    for name, value in cli.environment.items():
        monkeypatch.setenv(name, value)
    pixels = np.zeros((96, 128, 3), np.uint8)
    for left, top, right, bottom, colour in SQUARES:
        pixels[top:bottom, left:right, colour] = 255
    (cli.home / "photos").mkdir()
    Image.fromarray(pixels).save(cli.home / "photos/squares.png")
    (cli.home / "camera.toml").write_text(CAMERA)
    (cli.home / "cam.onnx").write_bytes(colour_detector())
    return pixels


def read_files(folder):
    paths = (path for path in folder.rglob("*") if path.is_file() and path.name != "SHA256SUMS")
    return {path.relative_to(folder): path.read_bytes() for path in paths}


def run_firmware(folder, frame, source=FIRMWARE):
    (folder / "main.c").write_text(source)
    includes = {f"-I{header.parent}" for header in folder.rglob("*.h")}
    sources = ["main.c", *map(str, folder.glob("src/*.c"))]
    flags = ["-O2", "-Wall", "-Wextra", "-Werror"]
    subprocess.run(["gcc", *flags, *includes, *sources, "-lm"], cwd=folder, check=True)
    return subprocess.run(
        [folder / "a.out"], input=frame.tobytes(), capture_output=True, check=False
    )


def run_manuals_example(folder, frame, count=1):
    examples = (x for x in blocks(read_page("docs/models/cameras.md"), "c") if "boxes[" in x)
    example = "".join(islice(examples, count)).replace("model_", "cam_").replace("MODEL_", "CAM_")
    until_inference = FIRMWARE.partition("  const int32_t count")[0]
    source = until_inference.replace("cam_box boxes[10];", "") + example + "}"
    return run_firmware(folder, frame, source)


def test_firmware_run_predict_and_report_give_the_same_boxes_in_the_frame(cli, frame):
    camera = ("--features", "camera.toml", "--data", "photos")
    made = cli(*ORDER, *LABELS, *camera, "--report", "report.html", "--report-data", "--json")
    (note,) = (note for note in made.json["notes"] if "_boxes" in note)
    assert "corners in the frame's pixels: output 'output0' has 169 boxes" in note

    (boxes,) = cli("run", "cam-host.zip", "photos", "--json").json["boxes"]
    rows = [[*box.values()][:6] for box in boxes]
    assert sorted((*row[:4], row[5]) for row in rows) == SQUARES
    assert "red 1.00: from (8, 16) to (40, 48)" in cli("run", "cam-host.zip", "photos").out
    assert (
        len(cli("run", "cam-host.zip", "photos", "--max-iou", "1", "--json").json["boxes"][0]) > 2
    )
    predicted = tinymlaas.load(cli.home / "cam-host.zip").predict(frame, boxes=True)
    assert [box.model_dump() for box in predicted] == boxes
    picture = cli.home / "photos/squares.png"
    module = tinymlaas.load(cli.home / "cam-host.zip")
    assert module.predict([str(picture)], boxes=True) == [predicted]
    assert module.predict([picture, picture], boxes=True) == [predicted, predicted]

    page = (cli.home / "report.html").read_text()
    assert '<rect x="8.00" y="16.00" width="32.00" height="32.00"/>' in page
    assert "&lt;b&gt;blue" in page
    assert "Confusion matrix" not in page

    assert cli("export", "cam-host.zip", "--as", "cmake", "-o", "exported").status == 0
    (header,) = (cli.home / "exported").rglob("cam.h")
    folder = header.parent.parent
    assert "cam_boxes(cam_output(CAM_BOXES_OUTPUT)" in (folder / "README.md").read_text()
    subprocess.run([sys.executable, "-c", EXPORT_WITHOUT_NUMPY], cwd=cli.home, check=True)
    assert read_files(cli.home / "from-farm") == read_files(folder)
    firmware = run_firmware(folder, frame)
    assert firmware.returncode == 0
    assert np.array_equal(np.array(firmware.stdout.split(), "f4"), np.float32(rows).ravel())
    assert b"from (8.000, 16.000) to (40.000, 48.000)" in firmware.stderr
    assert b"class 0: 1.00 from (8, 16) to (40, 48)" in run_manuals_example(folder, frame).stdout
    header.write_text(header.read_text().replace("- both) * max_iou", "- both) * (max_iou + 1)"))
    assert run_firmware(folder, frame).returncode == 1  # the self-test sees the duplicates


def test_an_open_layout_gives_no_function_until_an_option_settles_it(cli, frame):
    (cli.home / "cam.onnx").write_bytes(colour_detector(gain=0.1))  # all scores are near 0.5
    made = cli(*ORDER, "--meaning", "boxes")
    assert "--box-layout classes or --box-layout objectness" in made.err
    assert b"cam_boxes" not in zipfile.ZipFile(cli.home / "cam-host.zip").read("include/cam.h")
    with pytest.raises(UsageError, match=r"gives no boxes.*box.layout"):
        tinymlaas.load(cli.home / "cam-host.zip").predict(np.zeros((3, 64, 64)), boxes=True)
    assert cli(*ORDER, "--box-layout", "YOLOv5", "--labels", "a,b").status == 0
    assert b"cam_boxes" in zipfile.ZipFile(cli.home / "cam-host.zip").read("include/cam.h")
    rebuilt = cli("rebuild", "cam-host.zip", "--model", "cam.onnx")
    assert rebuilt.status == 0, rebuilt.err
    assert "--labels has 5 names" in cli(*ORDER, "--meaning", "boxes", "--labels", "a,b,c,d,e").err


def test_new_weights_must_keep_the_layout_of_the_header(cli, frame):
    order = ("compile", "cam.onnx", "--board", "nucleo-f446re", "--updatable", "--first", *LABELS)
    assert "_boxes function gives" in cli(*order).err
    update = ("image", "new.onnx", "--for", "cam-nucleo-f446re.zip", "-o", "new.tmi")
    (cli.home / "new.onnx").write_bytes(colour_detector(gain=20))
    updated = cli(*update)
    assert updated.status == 0, updated.err
    assert "class names do not suit" in cli(*update, "--labels", "???,red,green,blue").err
    (cli.home / "new.onnx").write_bytes(colour_detector(unit=1))
    assert "does not suit the module's header" in cli(*update).err


def test_a_module_with_raw_heads_takes_new_weights_without_a_second_description(cli, frame):
    detector = draw_raw_detector(10)
    (cli.home / "cam.tflite").write_bytes(detector.file)
    (cli.home / "heads.toml").write_text(detector.toml)
    order = ("compile", "cam.tflite", "--board", "nucleo-f446re", "--updatable", "--first")
    assert "the raw heads have" in " ".join(cli(*order, "--heads", "heads.toml").err.split())
    update = ("image", "cam.tflite", "--for", "cam-nucleo-f446re.zip", "-o", "new.tmi")
    updated = cli(*update)
    assert updated.status == 0, updated.err
    assert "keep the anchors in the module's header" in " ".join(updated.err.split())
    assert "has 5 names" in " ".join(cli(*update, "--labels", "a,b,c,d,e").err.split())


def test_a_header_with_an_earlier_releases_guess_still_takes_new_weights():
    model = colour_detector()
    inspected = inspect(model, "cam.onnx")
    files = ModelFiles(inspected.summary, inspected.model, model)
    golden = make_reference(files).golden
    facts = describe_detector(files, COLOURS, {}, None)
    outputs = list_real_outputs(facts, golden)
    layout = facts.decide(outputs).layout
    guess = {"objectness": layout.scores.part(0, 1), "scores": layout.scores.part(1, 2)}
    record = ModuleRecord(classes=COLOURS, box_layout=layout.model_copy(update=guess))
    assert facts.find_contradiction(record.box_layout, outputs)
    _check_box_layout(record, COLOURS, files, golden)
    with pytest.raises(UnsupportedModel, match="class names do not suit"):
        _check_box_layout(record, ("a", "b", "c"), files, golden)


def find_detector(*phrases):
    """Return a drawn detector whose description has all `phrases`; the first is its family."""
    seeds = count(list(FAMILIES).index(phrases[0]), len(FAMILIES))
    drawn = map(draw_detector, islice(seeds, 10 * CYCLE))
    return next(x for x in drawn if all(phrase in x.description for phrase in phrases))


def test_the_manuals_example_reads_the_key_points_of_a_box(cli, frame):
    detector = find_detector("own branches", "float ONNX", "1 classes", "21 key points")
    (cli.home / "cam.onnx").write_bytes(detector.file)
    assert "and one score" in " ".join(cli(*ORDER).err.split())
    module = tinymlaas.load(cli.home / "cam-host.zip")
    boxes = module.predict(detector.picture[0], boxes=True)
    assert not find_wrong_box(detector, boxes, named=False)
    assert cli("export", "cam-host.zip", "--as", "cmake", "-o", "exported").status == 0
    (header,) = (cli.home / "exported").rglob("cam.h")
    printed = run_manuals_example(header.parent.parent, detector.picture, count=2).stdout.decode()
    points = np.array(re.findall(r"point \d+: \((.*), (.*)\)", printed), float)
    points *= (96, 64) if "shares" in detector.words else 1
    best = boxes[0]
    assert len(points) == 17
    assert ((points > (best.left, best.top)) & (points < (best.right, best.bottom))).all()


def test_an_ssd_takes_a_first_name_for_the_background_and_recheck_finds_a_shift(
    cli, frame, monkeypatch
):
    detector = find_detector("suppression", "float TFLite", "3 classes")
    (cli.home / "ssd.tflite").write_bytes(detector.file)
    order = ("compile", "ssd.tflite", *ORDER[2:], "--labels")
    refused = cli(*order, "red,green")
    assert refused.status == 2
    assert "has 2 names, but the detector has 3 classes" in " ".join(refused.err.split())
    assert "stands for the background" in " ".join(
        cli(*order, f"???,{','.join(COLOURS)}").err.split()
    )
    boxes = tinymlaas.load(cli.home / "ssd-host.zip").predict(detector.picture[0], boxes=True)
    assert not find_wrong_box(detector, boxes, named=True)
    report = cli("recheck", "--json").json
    assert {entry["finding"] for entry in report["modules"]} == {"right"}

    def read_as_earlier(data, read=recheck.read_archive):
        archive = read(data)
        record = read_record(archive)
        layout = record.box_layout.model_copy(update={"first_class": 0})
        record = record.model_copy(update={"box_layout": layout})
        return replace(archive, members={**archive.members, **encode_record(record)})

    monkeypatch.setattr(recheck, "read_archive", read_as_earlier)
    store = DirectoryStore(Path(report["store"]))
    modules = affected.search(store, "", "", "", "").modules
    shifted = next(recheck.recheck(store, modules, cli.home, Silent()))
    assert shifted.finding == "wrong"
    assert "'???', stands for the background" in shifted.reasons[0]


@pytest.mark.parametrize(("seed", "quantises"), [(0, True), (4, False), (11, False)])
def test_described_raw_heads_give_their_true_boxes_in_firmware_and_python(
    cli, frame, seed, quantises
):
    detector = draw_raw_detector(seed)
    (cli.home / "cam.model").write_bytes(detector.file)
    (cli.home / "heads.toml").write_text(detector.toml)
    arguments = ["compile", "cam.model", *ORDER[2:], "--heads", "heads.toml", "--json"]
    if quantises:
        shifted = [np.roll(detector.picture[0], 16 * step, axis=-1) for step in range(6)]
        np.savez(cli.home / "pictures.npz", x=shifted * 20)
        arguments += ["--calibration", "pictures.npz", "--int8"]
    made = cli(*arguments)
    assert made.status == 0, made.out
    assert not quantises or '"map"' in made.out.lower()
    module = tinymlaas.load(cli.home / "cam-host.zip")
    (boxes,) = module.predict([detector.picture], boxes=True)
    assert not find_wrong_raw_box(replace(detector, max_pixels_off=1.5), boxes)

    assert cli("export", "cam-host.zip", "--as", "cmake", "-o", "exported").status == 0
    (header,) = (cli.home / "exported").rglob("cam.h")
    picture = detector.picture
    archive = read_archive((cli.home / "cam-host.zip").read_bytes())
    table_sizes = [x.bytes for x in archive.manifest.footprint.sections if "header" in x.section]
    assert bool(table_sizes) == (detector.keys["kind"] == "ssd")
    if steps := archive.manifest.inputs[0].spec.quantization:
        picture = (np.rint(picture / steps.scale) + steps.zero_point).astype(np.int8)
    firmware = run_firmware(header.parent.parent, picture)
    assert firmware.returncode == 0, firmware.stderr
    rows = np.loadtxt(firmware.stdout.decode().splitlines(), np.float32)
    assert rows.tolist() == [[*box.model_dump().values()][:6] for box in boxes]
