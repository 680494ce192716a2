"""The file, the comparison and the history of `tinymlaas check`."""

from __future__ import annotations

from pathlib import Path

import pytest
from markdown_it import MarkdownIt

from tests.support.ci_gate.git_history import commit, git
from tinymlaas.client.ci_gate.config import AllowedRegressions, read_config
from tinymlaas.client.ci_gate.history import Repository
from tinymlaas.client.ci_gate.verdict import CheckReport, Figures, Row, markdown, regressions
from tinymlaas.contract.errors import UsageError

MODEL = "[[model]]\nfile = 'models\\kws.tflite'\nboard = 'host'\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_handwritten_check_config_is_parsed(tmp_path: Path, encoding: str) -> None:
    own = "max-flash = '64 KiB'\ndata = 'x.npz'\nmin_accuracy = '97%'\nallow.ram = '1k'"
    file = tmp_path / "t.toml"
    file.write_text(f"[allow]\nflash = '2,5 %'\nram = '9%'\n{MODEL}{own}", encoding, newline="\r\n")
    config = read_config(file)
    entry, allow = config.model[0], config.allowed_regressions("kws", "host")
    assert (entry.max_flash, entry.min_accuracy) == (65536, 0.97)
    assert (allow.flash.share, allow.ram.share, allow.ram.bytes) == (0.025, 0, 1024)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "names no model"),
        ("[[model]", "is not TOML"),
        (MODEL * 2, "kws on host twice"),
        (MODEL + "max_flsh = 1", "max_flsh"),
        (MODEL + "max_ram = 'much'", "max_ram: write bytes"),
        (MODEL + "max_instructions = -1", "instructions"),
        (MODEL + "min_accuracy = 0.9", "labelled samples"),
        (MODEL + "[allow]\naccuracy = 0.5", "allow.accuracy: write a percentage"),
        (MODEL + "[allow]\nflash = 0.02", "allow.flash: write a percentage"),
        (MODEL + "[allow]\ntime = 'nan%'", "allow.time"),
    ],
)
def test_check_config_error_is_named(tmp_path: Path, text: str, reason: str) -> None:
    (tmp_path / "t.toml").write_text(text)
    with pytest.raises(UsageError, match=reason):
        read_config(tmp_path / "t.toml")


@pytest.mark.parametrize(
    ("field", "allowed", "beyond", "word"),
    [
        ("flash_bytes", 129, 130, "flash"),
        ("ram_bytes", 116, 117, "RAM"),
        ("instructions", 100, 101, "time"),
        ("instructions", 1, None, "time"),
        ("accuracy", 0.895, 0.894, "accuracy"),
        ("accuracy", 1.0, None, "accuracy"),
    ],
)
def test_regression_allowance_has_an_exact_boundary(
    field: str, allowed: float, beyond: float, word: str
) -> None:
    before = Figures(flash_bytes=100, ram_bytes=100, instructions=100, accuracy=0.9)
    allow = AllowedRegressions.model_validate({"flash": "29%", "ram": 16, "accuracy": "0.5%"})
    assert not list(regressions(before, before.model_copy(update={field: allowed}), allow))
    (fault,) = regressions(before, before.model_copy(update={field: beyond}), allow)
    assert fault.startswith(word)


def test_time_regression_compares_cycles_when_both_sides_have_them() -> None:
    now = Figures(instructions=11, cycles=19)
    assert not list(regressions(Figures(instructions=10, cycles=20), now, AllowedRegressions()))
    assert list(regressions(Figures(instructions=10), now, AllowedRegressions()))


def test_names_are_escaped_in_the_check_table() -> None:
    row = Row(model="a|b <i> _c_ d_e", board="[x](y)", faults=("`no`\n# way",))
    text = "\n".join(markdown(CheckReport(passed=False, base=None, rows=(row,))))
    page = MarkdownIt().enable("table").render(text)
    assert "<td>a|b &lt;i&gt; _c_ d_e</td>\n<td>[x](y)</td>" in page
    assert "`no` # way</li>" in page


@pytest.mark.parametrize("below", [".", "modèles [1]"])
def test_a_model_is_copied_as_it_was_with_its_weights(tmp_path: Path, below: str) -> None:
    root = tmp_path / "repo"
    folder = root / below
    folder.mkdir(parents=True)
    for name, text in {"m.onnx": "see w.bin", "w.bin": "old", "other.bin": ""}.items():
        (folder / name).write_text(text)
    first, repository = commit(root), Repository(root)
    assert repository.find_baseline_commit([folder / "w.bin"]) is None
    second = commit(root)
    (folder / "w.bin").write_text("new")
    assert repository.find_baseline_commit([folder / "m.onnx"]) == first
    assert repository.find_baseline_commit([folder / "w.bin"]) == second
    copy = repository.copy_from_commit(first, folder / "m.onnx", tmp_path / "copy")
    assert copy is not None
    copied = {each.name: each.read_text() for each in copy.parent.iterdir()}
    assert copied == {"m.onnx": "see w.bin", "w.bin": "old"}
    assert repository.copy_from_commit(first, tmp_path / "outside.onnx", tmp_path / "copy") is None
    with pytest.raises(UsageError, match="cannot find the commit"):
        repository.resolve_commit("--all")


def test_a_shallow_clone_is_not_taken_for_a_first_commit(tmp_path: Path) -> None:
    commit(tmp_path)
    commit(tmp_path)
    git(tmp_path, "clone", "-q", "--depth=1", tmp_path.as_uri(), "clone")
    with pytest.raises(UsageError, match="fetch-depth"):
        Repository(tmp_path / "clone").find_baseline_commit([])
