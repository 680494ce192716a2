"""Secrets in files or with a newline, and a process without a home."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.support.gateways import fixed_answer
from tinymlaas.contract.errors import UsageError
from tinymlaas.farm import environment, up
from tinymlaas.storage.s3_client import S3ClientFactory
from tinymlaas.system import settings

URL, TOKEN = "amqp://user:secret@mq.test/%2F", "0123456789abcdef"
FARM = {"TINYMLAAS_AMQP_URL": URL, "TINYMLAAS_S3_BUCKET": "farm"}


def as_files(folder: Path, secrets: dict[str, str], encoding: str = "utf-8") -> dict[str, str]:
    for name, secret in secrets.items():
        (folder / name).write_text(f"{secret}\r\n", encoding)
    return {f"{name}_FILE": str(folder / name) for name in secrets}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_farm_reads_its_secrets_from_files(tmp_path: Path, encoding: str) -> None:
    secrets = {
        "TINYMLAAS_AMQP_URL": URL,
        "TINYMLAAS_STATUS_TOKEN": TOKEN,
        "TINYMLAAS_API_TOKENS": f"acme={TOKEN}",
    }
    variables = as_files(tmp_path, secrets, encoding) | {"TINYMLAAS_S3_BUCKET": "farm\n"}
    assert settings.farm_from_environment(variables) == settings.FarmSettings(URL, "farm")
    found = environment.from_environment(variables | {"TINYMLAAS_STATUS_TOKEN": "x" * 16})
    assert (found.farm.amqp_url, found.status.token) == (URL, TOKEN)
    assert found.api.find_grant(TOKEN).tenant == "acme"


@pytest.mark.parametrize("in_files", [False, True])
def test_s3_credentials_are_trimmed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, in_files: bool
) -> None:
    secrets = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "key", "AWS_SESSION_TOKEN": "t"}
    with_newline = {name: f"{value}\n" for name, value in secrets.items()}
    for name, value in (as_files(tmp_path, secrets) if in_files else with_newline).items():
        monkeypatch.setenv(name, value)
    with fixed_answer() as store:
        factory = S3ClientFactory(f"http://127.0.0.1:{store.server_port}", None)
        factory.client().head_bucket(Bucket="farm")
    assert re.search(r"Credential=id/\d{8}/", store.requests[0])
    assert (factory.credentials().secret_key, factory.credentials().token) == ("key", "t")


def test_all_unusable_files_are_reported_once_and_not_quoted(tmp_path: Path) -> None:
    wrong = {"TINYMLAAS_AMQP_URL_FILE": URL, "TINYMLAAS_CA_FILE": str(tmp_path / "missing")}
    with pytest.raises(UsageError) as refused:
        environment.from_environment(
            FARM | wrong | as_files(tmp_path, {"AWS_SECRET_ACCESS_KEY": ""})
        )
    named = [re.search(r"\w+_FILE", each)[0] for each in refused.value.reasons]
    assert sorted(named) == ["AWS_SECRET_ACCESS_KEY_FILE", *wrong]
    assert "user:secret" not in str(refused.value)


def test_farm_up_leaves_no_file_that_would_override_a_role(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, path in as_files(tmp_path, {"TINYMLAAS_STATUS_TOKEN": TOKEN}).items():
        monkeypatch.setenv(name, path)
    found = up._child_environment(up.FarmSpec(tmp_path, False, {}), None, up.TenantRecord())
    assert (found["TINYMLAAS_STATUS_TOKEN"], found["TINYMLAAS_STATUS_TOKEN_FILE"]) == (TOKEN, "")


def test_process_without_a_home_starts(monkeypatch: pytest.MonkeyPatch) -> None:
    def no_home() -> Path:
        raise RuntimeError("Could not determine home directory.")

    monkeypatch.setattr(Path, "home", no_home)
    assert environment.from_environment(FARM | {"TINYMLAAS_KEYS": "/keys"}).own.keys == Path(
        "/keys"
    )
    assert not environment.from_environment(FARM).own.keys.exists()
    assert settings.cache_folder({}) is None


def test_our_own_key_for_the_store_replaces_all_of_aws(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("ACCESS_KEY_ID", "SECRET_ACCESS_KEY", "SESSION_TOKEN", "DEFAULT_REGION"):
        monkeypatch.setenv(f"AWS_{name}", "pipeline")
    monkeypatch.setenv("TINYMLAAS_S3_ACCESS_KEY_ID", "tenant")
    with pytest.raises(UsageError, match="set both"):
        S3ClientFactory("http://127.0.0.1:9", None)
    monkeypatch.setenv("TINYMLAAS_S3_SECRET_ACCESS_KEY", "secret")
    monkeypatch.setenv("TINYMLAAS_S3_REGION", "eu-north-1")
    factory = S3ClientFactory("http://127.0.0.1:9", None)
    keys = factory.credentials()
    assert (keys.access_key, keys.secret_key, keys.token) == ("tenant", "secret", None)
    assert factory.region == "eu-north-1"
