"""Manifests, records and results may gain fields, and requests may not: reference/formats.md."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from pydantic import BaseModel, ValidationError

from tests.support.module import example_record, modules
from tinymlaas.client.audit import evidence
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import TinymlaasError, VerificationError
from tinymlaas.contract.job.client_messages import CompileRequested, JobChanged, JobEnded
from tinymlaas.contract.module.module_record import RECORD_PATH
from tinymlaas.contract.wire import MalformedMessage, parse, parse_stored
from tinymlaas.module import stored_zip
from tinymlaas.module.archive import MANIFEST_PATH, decode_manifest, read_archive
from tinymlaas.module.golden_files import GOLDEN_INDEX, GoldenIndex, read_golden_files
from tinymlaas.module.record import add_job_facts, read_record
from tinymlaas.module.signing import dsse
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.module.signing.provenance import (
    PAYLOAD_TYPE,
    Builder,
    build_statement,
    decode_statement,
    encode_statement,
)
from tinymlaas.module.signing.verify import trusted_key, verify_module

EXAMPLES = json.loads((Path(__file__).parents[3] / "docs/reference/examples.json").read_text())
SIGNER = LocalSigner.generate()
TRUSTED = [trusted_key(SIGNER.public_key.pem)]
MEMBERS = stored_zip.read(modules.archive())
STATEMENT = encode_statement(
    build_statement(read_archive(modules.archive()), modules.asked(), Builder())
)
RECORD = stored_zip.read(add_job_facts(example_record.built_module(), example_record.FACTS))[
    RECORD_PATH
]
GOLDEN = {
    "samples": 1,
    "inputs": [{"name": "x", "dtype": "int8", "shape": [2], "file": "x.bin"}],
    "outputs": [{"name": "y", "dtype": "int8", "shape": [1], "file": "y.bin"}],
}
# An unknown object may require fields of its own: only a reader that enters it needs them.
UNKNOWN = {"colour": {"shade": [1, None], "must_understand": ["shade"]}}
REQUIRED = {"colour": 1, "must_understand": ["colour"]}


def example(kind: type[BaseModel]) -> bytes:
    wanted = kind.model_fields["type"].default
    return json.dumps(next(e for e in EXAMPLES.values() if e.get("type") == wanted)).encode()


def read_golden(data: bytes) -> object:
    return read_golden_files({GOLDEN_INDEX: data, "x.bin": b"12", "y.bin": b"3"})


def find_models(parsed: object, value: Any, place: tuple = ()) -> Iterator[tuple]:
    """Yield the places of the JSON's objects that have fields, unlike maps with free keys."""
    if isinstance(parsed, BaseModel):
        yield place
        for name, field in type(parsed).model_fields.items():
            key = field.alias or name
            if key in value and key != "externalParameters":
                yield from find_models(getattr(parsed, name), value[key], (*place, key))
    elif isinstance(parsed, tuple):
        for index, item in enumerate(parsed):
            yield from find_models(item, value[index], (*place, index))


def with_fields(data: bytes, place: tuple, fields: dict[str, object]) -> bytes:
    target = value = json.loads(data)
    for step in place:
        target = target[step]
    target.update(fields)
    return json.dumps(value).encode()


FORMATS: dict[str, tuple[bytes, Callable[[bytes], object]]] = {
    "manifest": (MEMBERS[MANIFEST_PATH], decode_manifest),
    "module's record": (
        RECORD,
        lambda data: read_record(example_record.module_with({RECORD_PATH: data})),
    ),
    "provenance": (STATEMENT, decode_statement),
    "golden index": (json.dumps(GOLDEN).encode(), read_golden),
    "job record": (example(JobEnded), lambda data: parse_stored(data, JobEnded)),
    "final event": (example(JobEnded), lambda data: parse(data, JobEnded, refuse_unknown=False)),
    "state event": (
        example(JobChanged),
        lambda data: parse(data, JobChanged, refuse_unknown=False),
    ),
}


def places_of(name: str) -> list[tuple]:
    data, read = FORMATS[name]
    parsed = GoldenIndex.model_validate(GOLDEN) if read is read_golden else read(data)
    places = list(find_models(parsed, json.loads(data)))
    assert len(places) > 1
    return places


@pytest.mark.parametrize("name", FORMATS)
def test_an_unknown_field_is_ignored_in_every_object(name: str) -> None:
    data, read = FORMATS[name]
    for place in places_of(name):
        assert read(with_fields(data, place, UNKNOWN)) == read(data), place


@pytest.mark.parametrize("name", FORMATS)
def test_an_unknown_field_that_is_required_is_refused_in_every_object(name: str) -> None:
    data, read = FORMATS[name]
    for place in places_of(name):
        with pytest.raises((TinymlaasError, ValidationError), match="upgrade tinymlaas") as caught:
            read(with_fields(data, place, REQUIRED))
        assert ".".join(map(str, (*place, "colour"))) in str(caught.value)


def test_a_required_field_that_is_known_is_read() -> None:
    data = with_fields(MEMBERS[MANIFEST_PATH], ("arena",), {"must_understand": ["size"]})
    assert decode_manifest(data).arena.size == 64


@pytest.mark.parametrize("listed", ["colour", [["colour"]], {"a": 1}, ["\x1b[2J" + "x" * 9000], 5])
def test_a_malformed_list_of_required_fields_is_refused_in_one_line(listed: object) -> None:
    with pytest.raises(VerificationError, match="cannot be read") as caught:
        decode_manifest(with_fields(MEMBERS[MANIFEST_PATH], (), {"must_understand": listed}))
    assert str(caught.value).isprintable()
    assert len(str(caught.value)) < 250


def test_a_request_refuses_an_unknown_field_in_every_object_of_its_data() -> None:
    data = example(CompileRequested)
    places = list(find_models(parse(data, CompileRequested), json.loads(data)))
    for place in places[1:]:  # CloudEvents lets the envelope have extensions
        with pytest.raises(MalformedMessage, match="colour"):
            parse(with_fields(data, place, UNKNOWN), CompileRequested)


@pytest.mark.parametrize("inner", [(), ("target",)])
def test_provenance_refuses_an_unknown_external_parameter(inner: tuple) -> None:
    place = ("predicate", "buildDefinition", "externalParameters", *inner)
    with pytest.raises(VerificationError, match=r"externalParameters\S*colour"):
        decode_statement(with_fields(STATEMENT, place, UNKNOWN))


def test_a_module_with_unknown_fields_verifies_and_its_signature_covers_them() -> None:
    def pack(fields: dict[str, object]) -> bytes:
        manifest = with_fields(MEMBERS[MANIFEST_PATH], ("compiler",), fields)
        return stored_zip.write(MEMBERS | {MANIFEST_PATH: manifest})

    archive = pack(UNKNOWN)
    statement = encode_statement(build_statement(read_archive(archive), modules.asked(), Builder()))
    place = ("predicate", "buildDefinition", "internalParameters", "compiler")
    envelope = dsse.sign(PAYLOAD_TYPE, with_fields(statement, place, UNKNOWN), SIGNER)

    assert verify_module(archive, envelope, TRUSTED).manifest.compiler.name == "tvm"
    with pytest.raises(VerificationError, match=r"manifest\.json"):
        verify_module(pack({"colour": "another"}), envelope, TRUSTED)


def test_an_evidence_file_with_unknown_fields_verifies(tmp_path: Path) -> None:
    check = evidence.Check(command="tinymlaas verify", outcome="not run")
    known = evidence.Evidence(
        name="net",
        made=datetime(2026, 1, 1, tzinfo=UTC),
        tinymlaas="9.0",
        signer=SIGNER.public_key.fingerprint,
        tests=check,
        rebuild=check,
        files={"a.txt": sha256(b"a")},
    )
    index = with_fields(known.model_dump_json().encode(), ("tests",), UNKNOWN)
    signature = dsse.sign(evidence.EVIDENCE_TYPE, index, SIGNER)
    members = {"a.txt": b"a", "evidence.json": index, evidence.SIGNATURE: signature}
    (tmp_path / "net.zip").write_bytes(stored_zip.write(members))
    (tmp_path / "key.pub").write_bytes(SIGNER.public_key.pem)

    assert evidence.verify(tmp_path / "net.zip", tmp_path / "key.pub") == known
