"""`tinymlaas evidence` and `tinymlaas affected`."""

from __future__ import annotations

import shlex
import zipfile
from dataclasses import replace
from pathlib import Path

import pytest

from tests.integration.module.exports.conftest import MODELS, Modules
from tests.support.cli.runner import Cli
from tinymlaas.client.audit import affected, evidence
from tinymlaas.client.audit.rebuild.model_origin import GivenFiles
from tinymlaas.client.inference import modules as client_modules
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import UsageError, VerificationError
from tinymlaas.contract.progress import Silent
from tinymlaas.module import stored_zip
from tinymlaas.module.signing import dsse
from tinymlaas.module.signing.key_folder import signing_key
from tinymlaas.module.signing.permission import EVIDENCE_TYPE, SigningPolicy, SigningRefused
from tinymlaas.module.signing.provenance import LOCAL_BUILDER, pool_builder
from tinymlaas.storage import keys
from tinymlaas.storage.memory import MemoryStore


@pytest.fixture(scope="module")
def file(user: Cli, modules: Modules) -> Path:
    ran = user("evidence", modules("digits"))
    assert ran.out.split()[2:] == ["tests", "passed", "rebuild", "passed"], ran.err
    return modules("digits").with_suffix(".evidence.zip")


@pytest.fixture
def key(user: Cli) -> Path:
    return signing_key(user.home / ".config/tinymlaas", LOCAL_BUILDER).public_path


def test_evidence_signature_covers_every_archive_member(
    file: Path, key: Path, tmp_path: Path
) -> None:
    assert {"sbom.cdx.json", "verify/output_0.bin"} <= evidence.verify(file, key).files.keys()
    members, changed = stored_zip.read(file.read_bytes()), tmp_path / "changed.zip"
    edits = [members | {name: members.get(name, b"") + b"x"} for name in (*members, "more")]
    edits += [{n: c for n, c in members.items() if n != name} for name in members]
    for edit in edits:
        changed.write_bytes(stored_zip.write(edit))
        with pytest.raises(VerificationError):
            evidence.verify(changed, key)
    with pytest.raises(VerificationError, match="not by a trusted key"):
        evidence.verify(file, signing_key(tmp_path / "other", LOCAL_BUILDER).public_path)


@pytest.mark.slow
def test_evidence_can_be_reproduced_with_its_recorded_commands(
    file: Path, key: Path, cli: Cli
) -> None:
    found = cli("evidence", file, "--verify", "--key", key, "--json").json
    zipfile.ZipFile(file).extractall(cli.home)
    (cli.home / "MODEL").write_bytes(MODELS["digits"][0].read_bytes())
    for check in ("tests", "rebuild"):
        ran = cli.run_unforked(*shlex.split(found[check]["command"])[1:])
        assert ran.status == 0, ran.err
    without_model = cli("evidence", "module.zip", "--key", key, "--json").json
    assert without_model["rebuild"]["outcome"] == "not run"
    for wrong in (("--model", MODELS["real"][0]), ("-o", "module.zip")):
        assert cli("evidence", "module.zip", "--key", key, *wrong).status == 2


@pytest.mark.slow
def test_evidence_records_wrong_outputs_as_failed(
    modules: Modules, key: Path, cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in cli.environment.items():
        monkeypatch.setenv(name, value)
    checked = client_modules.verify(modules("digits"), key)
    members = {**checked.archive.members, "verify/output_0.bin": bytes(50)}
    wrong = replace(checked, archive=replace(checked.archive, members=members))
    signer = signing_key(cli.home / "keys", LOCAL_BUILDER).signer
    assert (
        evidence.make_evidence(wrong, modules("digits"), GivenFiles(), signer, Silent())[
            0
        ].tests.outcome
        == "failed"
    )


def test_pool_key_cannot_sign_evidence() -> None:
    with pytest.raises(SigningRefused):
        SigningPolicy(pool_builder("tvm"), "tvm").check(dsse.pae(EVIDENCE_TYPE, b"{}"))


def test_affected_modules_are_found_by_version(user: Cli, modules: Modules) -> None:
    digest = sha256(modules("digits").read_bytes())
    found = user("affected", "--compiler", "Native/portable", "--json").json["modules"]
    (version,) = (each["version"] for each in found if each["digest"] == digest)
    ran = user("affected", "--compiler", "native", "--version", f"<{version}")
    assert ran.out.startswith("affected: 0 of ")
    assert f"native {version}" in ran.err


def test_affected_search_counts_tenant_copies_and_reports_unreadable_ones(modules: Modules) -> None:
    store, data = MemoryStore(), modules("digits").read_bytes()
    for tenant in ("acme", "lab"):
        store.put(keys.tenant_copy(tenant, keys.module_archive(sha256(data))), data)
    store.put(keys.module_archive(sha256(b"x")), b"x")
    found = affected.search(store, "", "native", "", "")
    assert [each.tenants for each in found.modules] == [("acme", "lab")]
    assert (found.searched, found.unreadable) == (2, (sha256(b"x"),))
    assert not affected.search(store, "", "tvm", "", "").modules
    assert not affected.search(store, "", "native", "", "other").modules


@pytest.mark.parametrize(
    ("wanted", "inside", "outside"),
    [
        ("<0.28", "0.27.0.post1", "0.100"),
        ("<0.28", "0.28.dev0", "0.28.0"),
        ("<=0.27.0", "0.27.0.post1", "0.27.1"),
        ("0.27", "0.27.3", "0.270"),
        (">= 0.26 < 0.28", "nightly", "0.25"),
        ("<0.27.0.post1", "0.27.0", "0.27.0.post1"),
    ],
)
def test_version_ranges_match_the_right_versions(wanted: str, inside: str, outside: str) -> None:
    assert affected.parse_version_range(wanted)(inside)
    assert not affected.parse_version_range(wanted)(outside)


def test_malformed_version_range_is_rejected() -> None:
    with pytest.raises(UsageError, match="--version old"):
        affected.parse_version_range("old")
