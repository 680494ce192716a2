"""An updatable module's header follows the image in use, or else plainly the linked weights."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.support.module.example_image import IMAGE
from tests.unit.module.toolchain.weights_header import CODE_ID, STRICT, tensors
from tinymlaas.contract.front_ends.stream import Detector, Stream, StreamRequest
from tinymlaas.contract.models.evaluation import Interval
from tinymlaas.contract.module.anomaly import AnomalyThreshold
from tinymlaas.contract.module.compiler import ArenaPlan, Compiled
from tinymlaas.models.class_names import Decision
from tinymlaas.module import image
from tinymlaas.module.toolchain.c_interface import HeaderFacts, generate_header
from tinymlaas.module.weights_image import Weights, with_weights

MAIN = """
#include <stdio.h>
static unsigned char slot[1024];
static const unsigned char *in_use;
#include "net.h"
int main(void) {
  static const uint8_t id[] = NET_CODE_ID;
  const int8_t scores[] = {0, 10};
  net_detector detector;
  in_use = fread(slot, 1, sizeof slot, stdin) ? slot : 0;
  net_detector_start(&detector);
  printf("%d|%d %d %d|%g|", id[31], net_quantise_input0(2), net_quantise_input0(-1e9f),
         net_quantise_input0(1e9f), (double)net_class_score(scores, 1));
  printf("%s %d %d|%d|%g|", net_class_name(1), (int)NET_CLASS_NO, (int)NET_CLASS_YES,
         (int)net_best_class(scores), (double)NET_ANOMALY_THRESHOLD);
  printf("%d %u %u %lx", (int)detector.least, (unsigned)detector.smooth, (unsigned)detector.pause,
         (unsigned long)detector.ignored);
  return 0;
}
"""
LINKED = "31|5 -128 127|2.5|yes 0 1|1|0.5|12 3 4 1"


def write_header(folder: Path) -> None:
    x, y = tensors((0.5, 1), (0.25, 0))
    compiled = Compiled(
        **{"compiler": "native", "version": "1", "entry": "net_run", "weight_bytes": 0},
        **{"inputs": (x,), "outputs": (y,), "arena": ArenaPlan(size=16)},
        stream=Stream(asked=StreamRequest(), inputs=(x.spec,), outputs=(y.spec,)),
    )
    rate = Interval(value=0, low=0, high=0)
    facts = HeaderFacts(
        classes=("no", "yes"),
        scored=0,
        threshold=AnomalyThreshold(value=0.5, output=0, samples=1, false_alarms=rate),
        detector=Detector(threshold=1, smooth=3, pause=4, ignore=("no",)),
        decision=Decision(1, 2.0),
        code_id=CODE_ID,
    )
    (folder / "net.h").write_text(generate_header("net", compiled, facts))
    (folder / "main.c").write_text(MAIN)


def build(folder: Path, *flags: str) -> subprocess.CompletedProcess[str]:
    command = ["gcc", *STRICT, *flags, "main.c"]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)


def run(folder: Path, stored: bytes) -> str:
    return subprocess.check_output([folder / "a.out"], input=stored).decode()


@pytest.mark.parametrize("language", ["-xc", "-xc++"])
def test_every_value_follows_the_image_in_use(tmp_path: Path, language: str) -> None:
    write_header(tmp_path)
    weights = Weights(CODE_ID, bytes(16), ("yes", "nobody"), (7, 50, 6, 2, 9, 2, 0x8000))
    new = image.encode(with_weights(IMAGE, weights, tensors((0.1, -20), (2, 3))))
    assert build(tmp_path, language, "-DNET_WEIGHTS=in_use").stderr == ""
    assert run(tmp_path, new) == "31|0 -128 127|14|nobody -1 0|0|7|12 2 9 80000002"
    assert run(tmp_path, b"") == LINKED
    assert build(tmp_path, language).stderr == ""
    assert run(tmp_path, new) == LINKED


def test_beside_the_agent_a_linked_value_cannot_be_used_by_mistake(tmp_path: Path) -> None:
    write_header(tmp_path)
    for macro, compiles in (("NET_INPUT0_ELEMENTS", True), ("NET_INPUT0_ZERO_POINT", False)):
        (tmp_path / "main.c").write_text(f'#include "net.h"\nint main(void) {{ return {macro}; }}')
        errors = build(tmp_path, "-DTINYMLAAS_MODULE_H").stderr
        assert not errors if compiles else "define_NET_WEIGHTS_before_including_net_h" in errors
