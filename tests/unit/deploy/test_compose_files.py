"""The Compose file confines what the pods confine, and gives each service its own secrets.

tests/integration/deploy/compose/ starts it.
"""

import asyncio
import json
import os
import stat
import subprocess
from functools import partial

import pytest
import yaml

from deploy.check import render
from deploy.compose import from_manifests, relay, state
from deploy.compose.__main__ import main
from deploy.secrets import POOLS
from tests.support.deploy.planting import WORKER, container, find
from tinymlaas.contract.errors import Failure, UsageError
from tinymlaas.farm.services.rabbitmq import HALT_ON_WRITE_ERROR

COMPOSE = yaml.safe_load(state.COMPOSE_FILE.read_text())
SERVICES = COMPOSE["services"]


def readable_by(service: str, folder) -> str:
    """Return the content of all files that a service mounts or takes variables from."""
    sources = [mount.partition(":")[0] for mount in SERVICES[service]["volumes"]]
    paths = [folder / name for name in [*sources, *SERVICES[service].get("env_file", ())]]
    paths = [path for path in paths if path.is_relative_to(folder / "state")]
    assert all(path.exists() for path in paths), paths
    every_file = (file for path in paths for file in [path, *path.glob("*")] if file.is_file())
    return "\n".join(file.read_text() for file in every_file)


def test_a_change_to_a_pod_reaches_the_compose_file():
    farm = render.render(render.K8S / "overlays" / "dev")
    worker = container(find(farm, WORKER))
    worker["env"].append({"name": "TINYMLAAS_LOG_FORMAT", "value": "console"})
    worker["resources"]["limits"]["memory"] = "1Gi"
    service = from_manifests.convert(farm.objects).compose["services"]["worker-tvm"]
    assert service["environment"]["TINYMLAAS_LOG_FORMAT"] == "console"
    assert service["mem_limit"] == "4096m"  # with its two folders, of 2 and 1 GiB

    worker["workingDir"] = "/tmp"
    with pytest.raises(Failure, match=r"worker-tvm.*cannot convert workingDir"):
        from_manifests.convert(farm.objects)


def test_no_service_is_open_to_other_machines_or_pulls_an_image_of_ours():
    for name, service in SERVICES.items():
        assert all(port.startswith("127.0.0.1:") for port in service.get("ports", ())), name
        is_ours = "tinymlaas" in service["image"]
        assert (service.get("pull_policy") == "never") == is_ours, name
    for pool in POOLS:
        networks = SERVICES[f"worker-{pool}"]["networks"]
        assert all(COMPOSE["networks"][network]["internal"] for network in networks)
        assert SERVICES[f"signer-{pool}"]["network_mode"] == "none"
    assert SERVICES["rabbitmq"]["networks"] == SERVICES["seaweedfs"]["networks"] == ["farm"]


def test_the_broker_ends_after_a_write_error_as_a_private_one_does():
    assert SERVICES["rabbitmq"]["environment"]["RABBITMQ_SERVER_START_ARGS"] == HALT_ON_WRITE_ERROR


def test_every_service_starts_at_boot_and_has_a_limit_on_its_log():
    for name, service in SERVICES.items():
        assert service["restart"] == ("no" if name == state.OWNERS_SERVICE else "always")
        assert service["logging"]["options"]["max-size"]


@pytest.mark.parametrize("name", ["no_proxy", "NO_PROXY"])
def test_scheduler_adds_its_store_to_the_engines_hosts_without_a_proxy(name):
    wrapper = [word.replace("$$", "$") for word in SERVICES["scheduler"]["entrypoint"][:4]]
    output = subprocess.check_output(
        [*wrapper, "printenv", "no_proxy"], env={"PATH": os.defpath, name: ".example.com"}
    )
    assert output == b"s3,.example.com\n"


def test_each_private_key_and_password_reaches_only_its_own_service(tmp_path):
    written = state.write_state(tmp_path / "state", state.TenantChanges(added=("acme",)))
    contents = {name: readable_by(name, tmp_path) for name in SERVICES}

    def readers(secret: str) -> list[str]:
        return sorted(name for name, content in contents.items() if secret in content)

    folder = written.folder / "secrets"
    owners = {f"builder-{pool}.key": [f"signer-{pool}"] for pool in POOLS}
    keys = list((folder / "keys").glob("*.key"))
    assert len(keys) > len(POOLS), "the root key is among them"
    for key in keys:
        assert readers(key.read_text()) == owners.get(key.name, [])
    passwords = json.loads((folder / "passwords.json").read_text())
    for role in ("scheduler", *(f"worker-{pool}" for pool in POOLS)):
        assert readers(passwords[role]) == [role]
        assert readers(passwords[f"s3 {role}"]) == sorted([role, "seaweedfs"])
    assert readers(passwords["s3 operator"]) == ["seaweedfs", "store-gc"]
    assert readers(written.api_tokens["acme"]) == ["scheduler"]
    assert readers(written.grafana_password) == ["grafana"]


def test_grafana_gets_every_dashboard_where_its_provider_looks(tmp_path):
    folder = state.write_state(tmp_path / "state").folder / "mounts"
    targets = dict(mount.split(":")[1::-1] for mount in SERVICES["grafana"]["volumes"])
    providers = yaml.safe_load((folder / "grafana-providers" / "dashboards.yaml").read_text())
    dashboards = tmp_path / targets[providers["providers"][0]["options"]["path"]]
    assert sorted(os.listdir(dashboards)) == sorted(
        os.listdir(state.FOLDER.parent / "grafana" / "dashboards")
    )
    assert "http://prometheus:9090" in readable_by("grafana", tmp_path)
    assert {*SERVICES["grafana"]["networks"]} & {*SERVICES["prometheus"]["networks"]}


@pytest.mark.parametrize("umask", [0o000, 0o077])
def test_containers_can_read_their_files_and_other_users_none(tmp_path, umask):
    former_umask = os.umask(umask)
    try:
        folder = state.write_state(tmp_path / "state").folder
    finally:
        os.umask(former_umask)
    assert stat.S_IMODE(folder.stat().st_mode) == 0o700
    for path in (folder / "mounts").rglob("*"):
        assert stat.S_IMODE(path.stat().st_mode) == (0o755 if path.is_dir() else 0o644)


def test_a_state_that_cannot_be_written_is_one_line(tmp_path):
    (tmp_path / "state").touch()
    with pytest.raises(UsageError, match="cannot write into"):
        state.write_state(tmp_path / "state")


@pytest.mark.parametrize(
    ("programs", "message"),
    [
        ({"buildah": ""}, "no container engine works"),
        ({"docker": '[ "$1" != compose ]'}, "Docker needs its plugin compose"),
        ({"podman": ""}, "podman-compose 1.5 or later"),
        ({"podman": "", "podman-compose": "echo podman-compose version: 1.0.6"}, "1.5 or later"),
    ],
)
def test_a_missing_or_old_program_is_named(tmp_path, monkeypatch, capsys, programs, message):
    for name, script in programs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv("ENGINE", raising=False)
    assert main([]) == 2
    assert message in capsys.readouterr().err


def test_relay_passes_on_a_large_answer_after_the_client_has_finished(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # the path of a socket must be short
    request = os.urandom(3 << 20)

    async def reverse(reader, writer):
        writer.write((await reader.read())[::-1])
        await writer.drain()
        writer.close()

    async def ask(port: int, content: bytes) -> bytes:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(content)
        writer.write_eof()
        answer = await asyncio.wait_for(reader.read(), 30)
        writer.close()
        return answer

    async def check() -> None:
        server = await asyncio.start_unix_server(reverse, "socket")
        handler = partial(relay.relay, "socket")
        async with await asyncio.start_server(handler, "127.0.0.1") as front:
            port = front.sockets[0].getsockname()[1]
            assert await ask(port, request) == request[::-1]
            server.close()
            assert await ask(port, b"") == b""

    asyncio.run(check())
