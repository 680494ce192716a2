"""The manual's recipe for Kubernetes, with a real API server and its default RBAC."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from unittest.mock import Mock
from urllib.parse import urlsplit

import pytest
import yaml

from tests.integration.deploy.kubernetes.api_server import api_server
from tests.integration.deploy.kubernetes.programs import output
from tests.support.http_api import Http
from tests.support.web.api.served_api import served
from tests.support.web.api.sign_in_recipes import recipe
from tinymlaas import HttpClient
from tinymlaas.farm.web.api import own_cluster

pytestmark = pytest.mark.slow


def test_a_pod_signs_in_with_its_service_account(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    blocks, mount = recipe("Kubernetes"), tmp_path / "mount"
    access, token = tmp_path / "access.toml", tmp_path / "token"
    (volume,) = yaml.safe_load(blocks["yaml"])["spec"]["volumes"]
    audience = volume["projected"]["sources"][0]["serviceAccountToken"]["audience"]
    with api_server(tmp_path) as config:

        def create(arguments: str, given: str = "") -> str:
            return output("kubectl", "create", *arguments.split(), given=given, KUBECONFIG=config)

        for namespace, account in (("farm", "scheduler"), ("ci", "builder"), ("other", "builder")):
            create(f"namespace {namespace}")
            create(f"serviceaccount {account} -n {namespace}")
        create("-f -", blocks["yaml"])
        # There is no kubelet here, so we request the tokens that it would mount.
        mount.mkdir()
        (mount / "token").write_text(create("token scheduler -n farm"))
        shutil.copy(tmp_path / "apiserver.crt", mount / "ca.crt")
        bound = "--bound-object-kind Pod --bound-object-name compile"
        token.write_text(create(f"token builder -n ci --audience {audience} {bound}"))
        address = urlsplit(json.loads(config.read_text())["clusters"][0]["cluster"]["server"])
        monkeypatch.setattr(own_cluster, "MOUNT", mount)
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", address.hostname)
        monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(address.port))
        monkeypatch.setenv("TINYMLAAS_API_TOKEN_FILE", str(token))
        access.write_text(blocks["toml"])
        url = served(Mock(), "", access)
        assert HttpClient(url).tenant == "acme"
        refused = {
            f"token builder -n other --audience {audience}": "match no tenant",
            "token builder -n ci": "audience",
        }
        for arguments, reason in refused.items():
            assert reason in Http(url, create(arguments).strip()).reason("GET", "/v1/token", 401)

        # As a farm outside the cluster would be set up.
        keys = output("kubectl", "get", "--raw", "/openid/v1/jwks", KUBECONFIG=config)
    (tmp_path / "jwks.json").write_text(keys)
    rule = blocks["toml"].replace('"kubernetes"', '"https://cluster.invalid"')
    access.write_text(f'{rule}jwks_file = "jwks.json"')
    assert HttpClient(served(Mock(), "", access)).tenant == "acme"
