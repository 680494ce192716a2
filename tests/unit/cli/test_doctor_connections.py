"""`tinymlaas doctor` shows the way to each service, and no password."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest
import typer

from tests.support.certificates import Authority
from tests.support.gateways import fixed_answer
from tinymlaas.cli.doctor import doctor

ACCESS = """[[oidc]]
issuer = "https://id.example.test/realm"
audience = "farm"
scopes = ["jobs:read"]
tenant = "acme"
claims = {sub = "me"}
"""


def run_doctor(capsys: pytest.CaptureFixture[str], *, as_json: bool) -> str:
    with pytest.raises(typer.Exit):
        doctor(farm_only=True, no_jobs=True, as_json=as_json)
    printed = capsys.readouterr()
    assert "hunter" not in printed.out + printed.err
    return printed.out


def test_doctor_shows_each_service_with_its_proxy_and_cas(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    for name in [name for name in os.environ if name.upper().endswith(("_PROXY", "_CA_BUNDLE"))]:
        monkeypatch.delenv(name)
    ca, of_store = Authority(tmp_path), Authority(tmp_path)
    (tmp_path / "access.toml").write_text(ACCESS)
    with fixed_answer(403) as proxy:
        address = f"127.0.0.1:{proxy.server_port}"
        variables = {
            "HTTPS_PROXY": f"me:hunter/2@{address}",
            "NO_PROXY": "198.51.100.0/24",
            "TINYMLAAS_CA_FILE": ca.file,
            "AWS_CA_BUNDLE": of_store.file,
            "TINYMLAAS_API_URL": "https://farm.test/prefix",
            "TINYMLAAS_API_TOKEN": "hunter" * 4,
            "TINYMLAAS_AMQP_URL": "amqps://me:hunter2@mq-0.test/%2F,amqp://me:hunter2@mq-1.test",
            "TINYMLAAS_S3_ENDPOINT": "https://me:hunter2@198.51.100.7:9000",
            "OTEL_EXPORTER_OTLP_ENDPOINT": "http://me:hunter2@collector.test:4318",
            "TINYMLAAS_API_ACCESS": tmp_path / "access.toml",
            "TINYMLAAS_WEBHOOK_HOSTS": "hooks.test",
            **ca.issue("acme").client_variables(),
        }
        for name, value in variables.items():
            monkeypatch.setenv(name, str(value))
        report = json.loads(run_doctor(capsys, as_json=True))
        monkeypatch.setenv("TINYMLAAS_CA_FILE", str(tmp_path / "missing"))
        text = run_doctor(capsys, as_json=False)
    through = f"through the proxy http://{address} (HTTPS_PROXY)"
    cas = f"CAs of {ca.file} (TINYMLAAS_CA_FILE) and "
    expected = [
        f"HTTP API: https://farm.test, {through}; {cas}",
        f"RabbitMQ: mq-0.test:5671, directly; {cas}",
        "RabbitMQ: mq-1.test:5672, directly; no TLS",
        f"S3: https://198.51.100.7:9000, directly; {cas}{of_store.file} (AWS_CA_BUNDLE)",
        "traces: http://collector.test:4318, directly; no TLS",
        f"sign-in keys: https://id.example.test, {through}; {cas}",
        f"webhooks: the hosts of TINYMLAAS_WEBHOOK_HOSTS, directly; {cas}",
    ]
    lines = [f"{each['service']}: {each['detail']}" for each in report["connections"]]
    assert [line[: len(start)] for line, start in zip(lines, expected, strict=True)] == expected
    assert ["client certificate" in line for line in lines] == [True] * 2 + [False] * 5
    assert "answers 403 Forbidden: allow the host on the proxy" in report["findings"][0]["detail"]
    assert "WRONG HTTP API      TINYMLAAS_CA_FILE: cannot read" in text


def test_doctor_says_why_it_does_not_name_a_broker(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("TINYMLAAS_AMQP_URL", "amqp://me:12/hunter@mq.test/%2F")
    monkeypatch.delenv("TINYMLAAS_S3_BUCKET", raising=False)
    assert "write a / in a password as %2F" in run_doctor(capsys, as_json=False)
