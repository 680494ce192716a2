"""`affected` finds a module by who really made it, whatever an older record says."""

from __future__ import annotations

import json
import subprocess
import wave
from pathlib import Path

import pytest

from tests.support.module import modules
from tinymlaas.client.audit.affected import (
    keep_made_from,
    parse_version_range,
    search,
    write_modules,
)
from tinymlaas.client.audit.rebuild.module_rebuild import compiler_and_kernels_of
from tinymlaas.client.orders.compile_order import make_order
from tinymlaas.client.orders.sample_files import DATA, open_job_samples
from tinymlaas.client.orders.user_digests import digest_user_files
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.module.module_record import ModuleRecord, Origin
from tinymlaas.contract.requests.options import Options
from tinymlaas.module.archive import read_archive
from tinymlaas.module.archive_layout import pack
from tinymlaas.module.record import encode_record
from tinymlaas.module.sbom import SBOM_PATH
from tinymlaas.storage import keys
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.storage.port import ObjectStore

OURS, TVMS = b"static void net_run_l0(void) {}", b"static void k0_sin(float *a) {}"
RECORDS = {
    "old_ours": ("cmsis-nn", "7.0", "portable", OURS),
    "old_float": ("tvm", "0.27.0.post1", "generated", OURS),
    "old_mixed": ("tvm", "0.27.0.post1", "generated", TVMS),
    "old_object": ("tvm", "0.27.0.post1", "generated", None),
    "old_tflm": ("tflm", "0.dev20250101", "reference", OURS),
    "old_arm": ("cmsis-nn", "7.0+tree.0123456789ab", "arm", OURS),
    "ours": ("native", "0.2.0", "portable", OURS),
    "mixed": ("native", "0.2.0", "tvm 0.28.0", TVMS),
    "alone": ("tvm", "0.28.0", "alone", TVMS),
    "arm": ("cmsis-nn", "7.0.0+tree.0123456789ab", "arm", OURS),
    "both": (
        "tflm",
        "git.90b983c2b3f1+tree.0123456789ab",
        "cmsis-nn 6.0.0+tree.0123456789ab",
        OURS,
    ),
}


def module(name: str, path: str = "src/{}_model.c") -> bytes:
    compiler, version, kernels, source = RECORDS[name]
    facts = {"name": compiler, "version": version, "kernels": kernels}
    used = modules.manifest().compiler.model_copy(update=facts)
    members = {f"include/{name}.h": b"", f"lib/lib{name}.a": b""}
    members |= {path.format(name): source} if source else {}
    return pack(modules.manifest(name=name, compiler=used), members)


@pytest.fixture(scope="module", params=["src/{}_model.c", "src/model.c"])
def store(request: pytest.FixtureRequest) -> MemoryStore:
    made = MemoryStore()
    for name in RECORDS:
        data = module(name, request.param)
        made.put(keys.module_archive(sha256(data)), data)
    return made


@pytest.mark.parametrize(
    ("compiler", "version", "found"),
    [
        ("native", "", "alone arm mixed old_arm old_float old_mixed old_object old_ours ours"),
        ("native", "<0.2", "alone arm old_arm old_float old_mixed old_object old_ours"),
        ("native/portable", "", "old_float old_ours ours"),
        ("native/tvm", "", "mixed old_mixed"),
        ("tvm", "0.28", "alone mixed"),
        ("tvm", "0.27", "old_float old_mixed old_object"),
        ("tflm/cmsis-nn", "", "both"),
        ("cmsis-nn", "<7", "both old_arm"),
        ("cmsis-nn/portable", "7.0", "old_ours"),
        ("cmsis-nn/arm", "", "arm old_arm"),
    ],
)
def test_affected_modules_are_found_by_compiler_and_version(
    store: MemoryStore, compiler: str, version: str, found: str
) -> None:
    assert [each.name for each in search(store, "", compiler, version, "").modules] == found.split()


def test_search_corrects_the_compiler_named_in_an_older_record(store: MemoryStore) -> None:
    said = {
        each.name: ([f"{by.name} {by.version}" for by in each.made_by], each.remark)
        for each in search(store, "", "", "", "").modules
    }
    none = "recorded as tvm 0.27.0.post1, but the module has none of that compiler's code"
    assert said["old_float"] == (["native unknown"], none)
    assert said["old_mixed"][0] == ["native unknown", "tvm 0.27.0.post1"]
    assert said["old_arm"][0] == ["cmsis-nn unknown", "native unknown"]
    assert said["mixed"] == (["native 0.2.0", "tvm 0.28.0"], "")


@pytest.mark.parametrize(
    ("name", "today"),
    [
        ("old_float", "native/portable"),
        ("old_mixed", "native/tvm"),
        ("old_object", "tvm/generated"),
        ("alone", "tvm/alone"),
        ("old_tflm", "tflm/source"),
        ("both", "tflm/cmsis-nn"),
    ],
)
def test_module_is_rebuilt_by_the_compiler_that_really_made_it(name: str, today: str) -> None:
    assert "/".join(compiler_and_kernels_of(read_archive(module(name)))) == today


@pytest.mark.parametrize(
    ("wanted", "found"),
    [
        *((each, True) for each in ("6.0", "7.0", "8", ">6.0.0", ">7,<7.0.1", "~=7.1", "<7")),
        *((each, False) for each in ("5", "<6", ">=4,<=5.0.0", "7.0.0+tree.ba9876543210")),
    ],
)
def test_post_release_commit_matches_any_later_version(wanted: str, found: bool) -> None:
    assert parse_version_range(wanted)("6.0.0+later.tree.0123456789ab") == found


@pytest.mark.parametrize("pattern", [None, "{group}_{label}_*"])
def test_a_folder_is_found_as_it_was_packed_with_a_modules_classes(
    pattern: str | None, tmp_path: Path
) -> None:
    for name in ("foot", "a_hand_1", "3 foot b"):
        with wave.open(str(tmp_path / f"{name}.wav"), "wb") as file:
            file.setparams((1, 2, 16000, 0, "NONE", ""))
            file.writeframes(bytes(64))
    classes = ("foot", "hand")
    packed = open_job_samples(tmp_path, DATA, True, Options(classes=classes, file_pattern=pattern))
    assert packed.digest != open_job_samples(tmp_path, DATA, True, Options()).digest
    record = ModuleRecord(classes=classes, origin=Origin(model="b" * 64, data=packed.digest))
    new, made = pack(modules.manifest(), modules.MEMBERS | encode_record(record)), MemoryStore()
    for data in (new, module("ours")):
        made.put(keys.module_archive(sha256(data)), data)
    found = keep_made_from(search(made, "", "", "", ""), tmp_path, pattern)
    assert ([each.digest for each in found.modules], found.sources_unknown) == ([sha256(new)], 1)


def test_a_trained_module_is_found_by_its_recordings(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    for name in ("up", "down"):
        rows = (f"{at * 20},{at * at % 17 / 4},{at % len(name)}\n" for at in range(40))
        (tmp_path / f"{name}.csv").write_text("time_ms,u,v\n" + "".join(rows))
    released = "33c2e8c2c9bfdf894ed88de7c8eaebc9df85f53fa6fb724574f289c7f29c3e52"  # by c4f589d8c
    record = ModuleRecord(origin=Origin(model="b" * 64, converted_from=released))
    trained = pack(modules.manifest(), modules.MEMBERS | encode_record(record))
    store = MemoryStore()
    store.put(keys.module_archive(sha256(trained)), trained)
    stored = search(store, "", "", "", "")
    found = keep_made_from(stored, tmp_path)
    assert (len(found.modules), found.index_mismatch) == (1, "")

    index = tmp_path_factory.mktemp("index") / "index.csv"
    index.write_text("file,class,used\nlost.csv,up,yes\n")
    found = keep_made_from(stored, tmp_path, index=index)
    assert len(found.modules) == 1
    assert "lost.csv" in found.index_mismatch


def write_sounds(folder: Path, value: int) -> Path:
    for label in ("foot", "hand"):
        (folder / label).mkdir(parents=True)
        with wave.open(str(folder / label / "1.wav"), "wb") as file:
            file.setparams((1, 2, 16000, 0, "NONE", ""))
            file.writeframes(bytes([value]) * 64)
    return folder


def store_module(store: ObjectStore, name: str, release: str, **origin: object) -> None:
    record = ModuleRecord(origin=Origin.model_validate({"model": "b" * 64, **origin}))
    bill = {"components": [{"bom-ref": "pypi:tinymlaas", "version": release}]}
    members = {
        f"include/{name}.h": b"",
        f"lib/lib{name}.a": b"",
        SBOM_PATH: json.dumps(bill).encode(),
    }
    data = pack(modules.manifest(name=name), members | encode_record(record))
    store.put(keys.module_archive(sha256(data)), data)


@pytest.mark.parametrize("is_laptop", [True, False])
def test_a_folder_is_found_however_it_was_read_and_older_modules_are_not_cleared(
    tmp_path: Path, is_laptop: bool
) -> None:
    store = DirectoryStore(tmp_path / "store") if is_laptop else MemoryStore()
    folder = write_sounds(tmp_path / "sounds", 1)
    other_folder = write_sounds(tmp_path / "other", 2)
    packed = "c" * 64  # as no reader of today packs either folder
    for name, source in (("same", folder), ("other", other_folder)):
        order, _ = make_order("t", b"model", Options(board="host", data=source))
        assert order.prepared is not None
        store_module(store, name, "0.8.0", data=packed, user_files=order.prepared.user_files)
    store_module(store, "older", "0.7.0", calibration=packed)
    store_module(store, "from_file", "0.8.0", calibration=packed)
    store_module(store, "no_samples", "0.7.0", converted_from=packed)
    stored = search(store, "", "", "", "")

    moved = folder.rename(tmp_path / "moved")
    (moved / ".DS_Store").touch()
    findings = keep_made_from(stored, moved)
    assert [each.name for each in findings.modules] == ["same"]
    unjudged = ["older"] if is_laptop else ["from_file", "older"]
    assert [each.name for each in findings.unjudged] == unjudged
    assert not keep_made_from(stored, moved / "foot/1.wav").unjudged


def test_a_folders_digest_is_that_of_its_sha256sum_listing(tmp_path: Path) -> None:
    folder = write_sounds(tmp_path, 1)
    (folder / "Notes.txt").write_text("two takes")
    command = "find * -type f | LC_ALL=C sort | xargs sha256sum | sha256sum"
    listing_digest = subprocess.check_output(["sh", "-c", command], cwd=folder, text=True)
    assert digest_user_files(folder) == listing_digest.split()[0]
    (folder / "takes-host.zip").write_text("a module that was written there")
    assert digest_user_files(folder) == listing_digest.split()[0]


def test_an_unsigned_module_is_written_without_a_provenance_file(tmp_path: Path) -> None:
    store, data = MemoryStore(), module("ours")
    store.put(keys.module_archive(sha256(data)), data)
    write_modules(store, search(store, "", "", "", "").modules, tmp_path)
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [data]
