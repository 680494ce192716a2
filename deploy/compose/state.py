"""Writes the folder ``state/``: a Compose farm's keys and passwords, and what its services read.

Only its owner may enter it. The folders in ``mounts/`` are readable by all, for each container has
its own user, and sees only those that it mounts.
"""

from __future__ import annotations

import hashlib
import json
import secrets
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import yaml

from deploy import secrets as farm_secrets
from tinymlaas.contract.errors import UsageError
from tinymlaas.farm.roles import tenant_role
from tinymlaas.sandbox.namespace_rights import CONTAINER_PROFILE
from tinymlaas.system import files

FOLDER = Path(__file__).parent
COMPOSE_FILE = FOLDER / "compose.yaml"
INPUTS_FILE = FOLDER / "inputs.yaml"
OWNERS_SERVICE = "volume-owners"
FIRST_TENANT = "default"
_MOUNTS = "./state/mounts/"
# The files of deploy/ that are copied into each mounted folder. A checkout's own may be private.
_COPIES = {
    "relay": "compose/relay.py",
    "prometheus": "prometheus/rules/*.yaml",
    "grafana-dashboards": "grafana/dashboards/*.json",
    "grafana-providers": "grafana/provisioning/dashboards.yaml",
    "grafana-datasources": "grafana/provisioning/datasource.yaml",
}
_SALTED = "rabbitmq-definitions"  # differs in each run, although no password has changed


@dataclass(frozen=True)
class ComposeState:
    """What a user needs of a written state."""

    folder: Path
    # The API token of each tenant.
    api_tokens: Mapping[str, str]
    status_token: str
    grafana_password: str
    # Changes whenever something that a container reads does.
    checksum: str

    def write_client_variables(self, tenant: str, url: str) -> Path:
        """Write the variables with which `tenant` uses the farm at `url`; return their file."""
        variables = {
            "TINYMLAAS_API_URL": url,
            "TINYMLAAS_API_TOKEN": self.api_tokens[tenant],
            "TINYMLAAS_KEYRING": str(self.folder / "secrets" / "keys" / "keyring.json"),
        }
        lines = (f"export {name}={shlex.quote(value)}\n" for name, value in variables.items())
        path = self.folder / f"{tenant_role(tenant)}.env"
        files.replace(path, "".join(lines).encode(), self.folder)
        return path


def write_state(folder: Path, tenants: Sequence[str]) -> ComposeState:
    """Bring `folder` up to date. Its keys, passwords and tenants are kept, and `tenants` added.

    Raises:
        UsageError: the folder cannot be written, or a file in it is damaged.
    """
    try:
        files.make_private_folder(folder)
        inputs = yaml.safe_load(INPUTS_FILE.read_text(encoding="utf-8"))
        sources = _write_secrets(folder / "secrets", tenants) | inputs["configMaps"]
        password = _grafana_password(folder)
        variables = {
            service: {name: sources[secret][key] for name, (secret, key) in references.items()}
            for service, references in inputs["secretVariables"].items()
        }
        variables["grafana"] = {"GF_SECURITY_ADMIN_PASSWORD": password}
        mounts = {name: sources.get(name, {}) | _read_copies(name) for name in _mounted_names()}
        _write_variables(folder / "env", variables)
        _write_mounts(folder / "mounts", mounts)
        profile = _seccomp_profile()
        files.replace(folder / "seccomp.json", profile.encode(), folder)
    except OSError as error:
        raise UsageError(f"cannot write into {folder}: {error.strerror or error}") from error
    content = json.dumps([variables, {**mounts, _SALTED: None}, profile], sort_keys=True)
    tokens = sources[farm_secrets.API_TOKENS]["tokens"].split(",")
    return ComposeState(
        folder=folder,
        api_tokens=dict(token.split("=", 1) for token in tokens),
        status_token=sources[farm_secrets.STATUS]["token"],
        grafana_password=password,
        checksum=hashlib.sha256(content.encode()).hexdigest(),
    )


def _write_secrets(folder: Path, tenants: Sequence[str]) -> dict[str, dict[str, str]]:
    """Run `deploy.secrets`, and return the content of its Secrets and of the keyring, by name."""
    if not tenants and not (folder / "secrets.yaml").exists():
        tenants = [FIRST_TENANT]
    spec = farm_secrets.SecretsSpec(
        farm_secrets.POOLS,
        tuple(tenants),
        broker="amqp://rabbitmq:5672",
        management="http://rabbitmq:15672",
    )
    objects = yaml.safe_load_all(farm_secrets.write(spec, folder).read_text(encoding="utf-8"))
    return {item["metadata"]["name"]: item.get("stringData") or item["data"] for item in objects}


def _grafana_password(folder: Path) -> str:
    path = folder / "grafana-password"
    files.create(path, secrets.token_urlsafe(24).encode(), folder)
    return path.read_text(encoding="utf-8").strip()


def _seccomp_profile() -> str:
    """Return the workers' profile without RISC-V, for which Debian 12's runc refuses all of it."""
    profile = json.loads(CONTAINER_PROFILE.read_text(encoding="utf-8"))
    profile["architectures"].remove("SCMP_ARCH_RISCV64")
    return json.dumps(profile, indent=1)


def _mounted_names() -> set[str]:
    services = yaml.safe_load(COMPOSE_FILE.read_text(encoding="utf-8"))["services"].values()
    sources = (mount.partition(":")[0] for service in services for mount in service["volumes"])
    return {Path(source).relative_to(_MOUNTS).parts[0] for source in sources if "/" in source}


def _read_copies(name: str) -> dict[str, str]:
    paths = FOLDER.parent.glob(_COPIES[name]) if name in _COPIES else ()
    return {path.name: path.read_text(encoding="utf-8") for path in paths}


def _write_variables(folder: Path, variables: Mapping[str, Mapping[str, str]]) -> None:
    files.make_private_folder(folder)
    for service, values in variables.items():
        lines = "".join(f"{name}={value}\n" for name, value in values.items())
        files.replace(folder / f"{service}.env", lines.encode(), folder)


def _write_mounts(folder: Path, mounts: Mapping[str, Mapping[str, str]]) -> None:
    for name, content in mounts.items():
        mount = folder / name
        mount.mkdir(parents=True, exist_ok=True)
        mount.chmod(0o755)
        for outdated in {path.name for path in mount.iterdir()} - {*content}:
            (mount / outdated).unlink()
        for file_name, text in content.items():
            # In place: a running container keeps the file that it has mounted, and its label.
            (mount / file_name).write_text(text, encoding="utf-8")
            (mount / file_name).chmod(0o644)
