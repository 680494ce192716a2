"""Nothing is reported to anyone: onnxruntime leaves no identifier and no queue of events."""

import os
import re
import subprocess
import sys
from pathlib import Path

from tests.support.models.builders import tiny_onnx
from tests.support.project.project import ROOT, tracked

RUN = """
import sys
from pathlib import Path
from tinymlaas.models.onnx.ort import ort
ort.InferenceSession(Path(sys.argv[1]).read_bytes())
"""


def test_onnxruntime_leaves_no_telemetry_files(tmp_path: Path) -> None:
    model, home = tmp_path / "model.onnx", tmp_path / "home"
    model.write_bytes(tiny_onnx())
    home.mkdir()
    subprocess.run(
        [sys.executable, "-c", RUN, str(model)],
        cwd=ROOT,
        # No more than this: the variable CI, for one, would keep it quiet too.
        env={"PATH": os.environ["PATH"], "HOME": str(home), "TMPDIR": str(home)},
        check=True,
    )
    assert not list(home.iterdir())


def test_onnxruntime_is_imported_in_one_place() -> None:
    direct = re.compile(r"^\s*(import|from) onnxruntime\b", re.MULTILINE)
    found = [path for path in tracked() if path.suffix == ".py" and direct.search(_text(path))]
    assert [path for path in found if path.parts[0] != "examples"] == [
        Path("tinymlaas/models/onnx/ort.py")
    ]
    for path in found:  # examples may use the stable API alone
        assert 'os.environ["ORT_DISABLE_TELEMETRY"] = "1"' in direct.split(_text(path))[0]


def _text(path: Path) -> str:
    return (ROOT / path).read_text(encoding="utf-8")
