"""The files that a user gives again are checked against a module's record."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.support.module import modules
from tinymlaas.client.audit.rebuild import layer_comparison
from tinymlaas.client.audit.rebuild.model_origin import GivenFiles, find_built_model
from tinymlaas.client.orders.sample_files import DATA, open_job_samples
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.module.module_record import ModuleRecord, Origin, OriginStep
from tinymlaas.contract.progress import Silent
from tinymlaas.contract.requests.options import Options
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.archive_layout import MODEL_PATH, pack
from tinymlaas.module.record import encode_record

MODEL, SAMPLES = b"model", b"1,2\n"


def module_with(record: ModuleRecord | None) -> Archive:
    members = modules.MEMBERS | {MODEL_PATH: MODEL} | (encode_record(record) if record else {})
    return read_archive(pack(modules.manifest(model_digest=sha256(MODEL)), members))


def find_with(record: ModuleRecord | None, option: str, content: bytes, home: Path) -> bytes:
    (home / "x.csv").write_bytes(content)
    return find_built_model(module_with(record), GivenFiles(**{option: home / "x.csv"}), None).data


@pytest.mark.parametrize("option", ["calibration", "data"])
def test_samples_are_checked_although_no_step_reads_them(option: str, tmp_path: Path) -> None:
    record = ModuleRecord(origin=Origin(model=sha256(MODEL), **{option: sha256(SAMPLES)}))
    assert find_with(record, option, SAMPLES, tmp_path) == MODEL
    with pytest.raises(UsageError, match=f"is not the file .* as --{option}"):
        find_with(record, option, b"3,4\n", tmp_path)


@pytest.mark.parametrize("option", ["calibration", "data", "student"])
def test_a_file_that_the_record_does_not_name_is_refused(option: str, tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=f"leave out --{option}"):
        find_with(ModuleRecord(), option, SAMPLES, tmp_path)


def test_a_module_without_a_record_takes_what_its_version_took(tmp_path: Path) -> None:
    assert find_with(None, "calibration", SAMPLES, tmp_path) == MODEL
    with pytest.raises(UsageError, match="leave out --data"):
        find_with(None, "data", SAMPLES, tmp_path)


def test_comparing_layers_asks_for_no_option_that_verify_lacks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("KEYS", "STORE"):
        monkeypatch.setenv(f"TINYMLAAS_{name}", str(tmp_path / name))
    monkeypatch.setattr(layer_comparison, "configure_sandbox", lambda: None)
    files = {"model": {"digest": "a" * 64}, "samples": {"digest": "c" * 64}}
    step = OriginStep(kind="quantised", result="b" * 64, parameters=files)
    record = ModuleRecord(origin=Origin(model="a" * 64, steps=(step,)))
    used = modules.manifest().compiler.model_copy(update={"name": "native", "kernels": "portable"})
    built = pack(modules.manifest(compiler=used), modules.MEMBERS | encode_record(record))
    checked = SimpleNamespace(archive=read_archive(built))
    with pytest.raises(UsageError, match="any more: compile your model again"):
        layer_comparison.compare_layers(checked, None, Silent())


def test_a_folder_is_recognised_with_the_jobs_file_pattern(tmp_path: Path) -> None:
    for name in ("ann-up", "bob-down", "other"):
        (tmp_path / f"{name}.csv").write_bytes(SAMPLES)
    pattern = "{group}-{label}"
    packed = open_job_samples(tmp_path, DATA, True, Options(file_pattern=pattern))
    module = module_with(ModuleRecord(origin=Origin(model=sha256(MODEL), data=packed.digest)))
    given = GivenFiles(data=tmp_path, file_pattern=pattern)
    assert find_built_model(module, given, None).data == MODEL
    with pytest.raises(UsageError, match="add the job's --file-pattern"):
        find_built_model(module, GivenFiles(data=tmp_path), None)
