"""A module's record, and the places in which earlier versions kept the same facts."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.support.module import modules
from tests.support.module.example_record import (
    BOARD,
    BUILT,
    FACTS,
    THRESHOLD,
    built_module,
    module_with,
)
from tinymlaas.contract.errors import UsageError, VerificationError
from tinymlaas.contract.module.module_record import RECORD_PATH, BuildFacts, JobFacts, ModuleRecord
from tinymlaas.module import stored_zip
from tinymlaas.module.archive import read_archive, write_archive
from tinymlaas.module.archive_layout import pack
from tinymlaas.module.record import add_job_facts, encode_record, read_record
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.module.signing.provenance import Builder, build_statement
from tinymlaas.module.signing.verify import trusted_key, verify_module
from tinymlaas.targets import profile_text

# As commit 504001e4 wrote them.
FORMER = {
    "verify/classes.json": b'["\\u00d6l", "a \\"b\\""]',
    "verify/own_classes.json": b'["1", "3"]',
    "verify/logit": b"",
    "verify/inputs.json": b'{"missing_values": true}',
    "verify/scales.json": b'{"tensors":{"x":{"scale":0.25,"zero_point":-3}}}',
    "verify/sensor.json": b'{"columns":["x","y"],"rate":50.0}',
    "verify/detector.json": b'{"threshold":0.75,"smooth":3,"pause":0,"ignore":[]}',
    "verify/anomaly.json": json.dumps(THRESHOLD | {"left_out": 0, "by_module": True}).encode(),
    "verify/own_arithmetic.json": b'{"reference":"LiteRT"}',
}
FORMER_ELSEWHERE = {
    "verify/original.txt": b"c" * 64,
    "verify/coverage.json": json.dumps(
        {"inputs": 4, "references": ["r"], "export": BUILT["export"]}
    ).encode(),
    "sbom.cdx.json": b'{"description": "quantised by tinymlaas from a float model"}',
}


def test_every_fact_is_read_as_it_was_written() -> None:
    assert set(BUILT) == set(BuildFacts.model_fields)
    assert FACTS.model_fields_set == set(JobFacts.model_fields)
    built = built_module()
    finished = read_archive(add_job_facts(built, FACTS))
    assert read_record(finished) == ModuleRecord.model_validate(BUILT | dict(FACTS))
    assert read_record(finished).job_facts == FACTS
    assert [p for p in finished.members if finished.members[p] != built.members[p]] == [RECORD_PATH]


def test_a_module_of_an_earlier_version_has_the_same_record(tmp_path: Path) -> None:
    old, path = module_with(FORMER | FORMER_ELSEWHERE), tmp_path / "net.zip"
    named = {"archive": old.digest}
    Path(f"{path}.columns.json").write_text(json.dumps(named | {"headings": FACTS.headings}))
    Path(f"{path}.task.json").write_text(
        json.dumps(named | {"meaning": "score", "task": "anomaly"})
    )
    Path(f"{path}.board.toml").write_text(profile_text.as_toml(BOARD))
    beside = {"headings": FACTS.headings, "task": FACTS.task, "board": BOARD}
    assert read_record(old, path) == ModuleRecord.model_validate(
        BUILT
        | beside
        | {"tensor_names": {}, "columns": [], "updatable": None, "readings": None}
        | {"bounded_sums": False, "emulated": False, "stack_is_bound": None, "input_costs": None}
        | {"box_meanings": {}, "box_words": None, "box_layout": None, "graph_facts": None}
        | {"open_split": False, "box_heads": None}
    )
    other = read_record(read_archive(modules.archive()), path)
    assert other == ModuleRecord(), "the files are about another archive and target"


def test_of_the_former_members_a_new_module_has_only_its_classes() -> None:
    members = built_module().members
    assert {path: members[path] for path in FORMER if path in members} == {
        "verify/classes.json": FORMER["verify/classes.json"]
    }


@pytest.mark.parametrize(("name", "option"), [("task", "--meaning"), ("columns", "--columns")])
def test_a_damaged_side_file_is_refused(name: str, option: str, tmp_path: Path) -> None:
    (tmp_path / f"net.zip.{name}.json").write_text("{")
    with pytest.raises(UsageError, match=f"delete it, and give {option}"):
        read_record(module_with({}), tmp_path / "net.zip")


def test_a_changed_record_fails_verification() -> None:
    signer = LocalSigner.generate()
    built = read_archive(pack(modules.manifest(), modules.MEMBERS | encode_record(ModuleRecord())))
    data, trusted = add_job_facts(built, FACTS), [trusted_key(signer.public_key.pem)]
    envelope = modules.envelope(data, signer)
    archive = verify_module(data, envelope, trusted).archive
    changed = {RECORD_PATH: archive.members[RECORD_PATH].replace(b"temp", b"load")}
    without = {path: content for path, content in archive.members.items() if path != RECORD_PATH}
    with pytest.raises(VerificationError, match=r"record\.json differs"):
        verify_module(stored_zip.write(stored_zip.read(data) | changed), envelope, trusted)
    for members in ({**archive.members, **changed}, without):
        with pytest.raises(VerificationError, match="the manifest was changed"):
            verify_module(write_archive(archive.manifest, members), envelope, trusted)


def test_provenance_names_the_files_that_the_user_gave() -> None:
    finished = read_archive(add_job_facts(built_module(), FACTS))
    definition = build_statement(finished, modules.asked(), Builder()).predicate.build_definition
    named = {e.name: e.digest.sha256[0] for e in definition.resolved_dependencies if e.digest}
    sources = {"quantised-from": "1", "converted-from": "2", "calibration": "3"}
    assert named == {"model": "b", "compressed-from": "c", **sources}
