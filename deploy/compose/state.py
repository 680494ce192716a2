"""Writes the folder ``state/``: a Compose farm's keys and passwords, and what its services read.

Only its owner may enter it. The folders in ``mounts/`` are readable by all, for each container has
its own user, and sees only those that it mounts.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import secrets
import shutil
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

from deploy import secrets as farm_secrets
from tinymlaas.contract.errors import UsageError
from tinymlaas.farm import env_files
from tinymlaas.farm.private_servers import NO_PROXY_VARIABLES, strip_aws
from tinymlaas.farm.private_tenants import unknown_tenant_warnings
from tinymlaas.farm.roles import tenant_role
from tinymlaas.module.signing import key_folder
from tinymlaas.module.signing.keys import PublicKey
from tinymlaas.module.signing.own_keyring import KEYRING_NAME
from tinymlaas.sandbox.namespace_rights import CONTAINER_PROFILE
from tinymlaas.system import files, settings

FOLDER = Path(__file__).parent
COMPOSE_FILE = FOLDER / "compose.yaml"
INPUTS_FILE = FOLDER / "inputs.yaml"
OWNERS_SERVICE = "volume-owners"
BROKER_SERVICE = "rabbitmq"
STORE_SERVICE = "seaweedfs"
GATEWAY_SERVICE = "gateway"
GC_SERVICE = "store-gc"
AMQP_PORT = 5672
S3_PORT = 8333
FIRST_TENANT = "default"
_SECRETS = "secrets"
_GRAFANA_PASSWORD = "grafana-password"  # noqa: S105 - a file's name
# All else in a state is derived from these. The last one has the keys.
ORIGINALS = (_GRAFANA_PASSWORD, _SECRETS)
_BROKER_HOST = f"{BROKER_SERVICE}:{AMQP_PORT}"
_MOUNTS = "./state/mounts/"
# The files of deploy/ that are copied into each mounted folder. A checkout's own may be private.
_COPIES = {
    "relay": "compose/relay.py",
    "nightly": "compose/nightly.py",
    "prometheus": "prometheus/rules/*.yaml",
    "grafana-dashboards": "grafana/dashboards/*.json",
    "grafana-providers": "grafana/provisioning/dashboards.yaml",
    "grafana-datasources": "grafana/provisioning/datasource.yaml",
}
_IDENTITIES = "seaweedfs-identities"
_KEEPER = "seaweedfs-keeper"
# Running processes read these mounts again, so a change to them replaces no container.
_RELOADED_MOUNTS = {"keyring", "rabbitmq-definitions", _IDENTITIES}
_READABLE_FILE = 0o644
_READABLE_FOLDER = 0o755


@dataclass(frozen=True)
class TenantChanges:
    """The tenants to add, those to remove, and those that get new credentials.

    A restored state may not know of the tenants that were `removed_earlier`, or `readded` as in
    `SecretsSpec`.
    """

    added: tuple[str, ...] = ()
    removed: tuple[str, ...] = ()
    renewed: tuple[str, ...] = ()
    removed_earlier: tuple[str, ...] = ()
    readded: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        """Raise UsageError if a tenant is both to be removed and to stay."""
        for tenant in self.removed:
            if tenant in (*self.added, *self.renewed):
                raise UsageError(f"WITHOUT={tenant}: do not name it in TENANTS or RENEW too")


@dataclass(frozen=True)
class ComposeState:
    """What a user needs of a written state."""

    folder: Path
    # The API token of each tenant.
    api_tokens: Mapping[str, str]
    removed_tenants: tuple[str, ...]
    readded_tenants: tuple[str, ...]
    status_token: str
    grafana_password: str
    # For each service, a checksum of the files that it reads only when it starts.
    checksums: Mapping[str, str]
    warnings: tuple[str, ...]

    def write_client_files(self, url: str, ports: Mapping[int, int]) -> list[Path]:
        """Write the variables of each tenant and of the operator; return the tenants' files.

        `url` is that of the HTTP API. `ports` has this machine's ports for `AMQP_PORT` and
        `S3_PORT`, and is empty if they are not published.
        """
        environment = dict(os.environ)
        strip_aws(environment)
        common = {name: environment[name] for name in NO_PROXY_VARIABLES}
        common[settings.KEYRING_VARIABLE] = str(keys_folder(self.folder) / KEYRING_NAME)

        def write(path: Path, role: str, variables: Mapping[str, str]) -> Path:
            logins = _login_variables(self.folder, role, ports) if ports else {}
            values = env_files.select_client_variables({**common, **logins, **variables})
            env_files.write_env_files(path, values | {settings.API_URL_VARIABLE: url})
            return path

        operators_file = self.folder / env_files.OPERATORS_ENV_FILE
        if ports:
            write(operators_file, farm_secrets.OPERATOR, {})
        else:
            env_files.delete_env_files(operators_file)
        for tenant in self.removed_tenants:
            env_files.delete_env_files(self._tenant_file(tenant))
        return [
            write(
                self._tenant_file(tenant),
                tenant_role(tenant),
                {settings.TENANT_VARIABLE: tenant, settings.API_TOKEN_VARIABLE: token},
            )
            for tenant, token in self.api_tokens.items()
        ]

    def _tenant_file(self, tenant: str) -> Path:
        return self.folder / f"{tenant_role(tenant)}.env"


def read_own_keys(folder: Path) -> list[PublicKey]:
    """Return the root key and the signing keys of the state in `folder`, also retired ones.

    Raises:
        StoreError: a key is damaged.
    """
    keys = keys_folder(folder)
    root = key_folder.root_public_key(keys)
    signing_keys = [signer.public_key for signer in key_folder.private_keys(keys)]
    return [*([root] if root else []), *signing_keys]


def may_have_keys(folder: Path) -> bool:
    """Return whether the state in `folder` has keys, or is another user's, who may have some."""
    try:
        return any(keys_folder(folder).iterdir())
    except OSError as error:
        return isinstance(error, PermissionError)


def has_store_logins(folder: Path) -> bool:
    """Return whether SeaweedFS can start with the state in `folder`, and the operator log in."""
    paths = (
        _secret_path(folder, farm_secrets.OPERATOR),
        folder / "mounts" / _IDENTITIES / "s3.json",
    )
    return all(path.is_file() for path in paths)


def write_store_keeper(folder: Path) -> None:
    """Write the script that SeaweedFS starts with. A state from an earlier release lacks it."""
    inputs = yaml.safe_load(INPUTS_FILE.read_text(encoding="utf-8"))
    _write_mounts(folder / "mounts", {_KEEPER: inputs["configMaps"][_KEEPER]})


def store_variables(folder: Path, role: str, port: int) -> dict[str, str]:
    """Return the variables with which `role` uses the store on a `port` of this machine."""
    secret = _read_secret(folder, role)
    return {
        settings.ENDPOINT_VARIABLE: f"http://127.0.0.1:{port}",
        settings.BUCKET_VARIABLE: farm_secrets.SecretsSpec.bucket,
        "AWS_ACCESS_KEY_ID": secret["s3-access-key-id"],
        "AWS_SECRET_ACCESS_KEY": secret["s3-secret-access-key"],
        "AWS_SESSION_TOKEN": "",
        "AWS_DEFAULT_REGION": "us-east-1",
    }


@contextlib.contextmanager
def provisional_state(folder: Path, other_files: Collection[Path] = ()) -> Iterator[None]:
    """If the context fails, delete what it has added to the state in `folder` and `other_files`."""

    def list_paths() -> set[Path]:
        return {path for path in (folder, *folder.rglob("*"), *other_files) if path.exists()}

    former_paths = list_paths()
    try:
        yield
    except BaseException:
        for path in sorted(list_paths() - former_paths, reverse=True):
            path.rmdir() if path.is_dir() else path.unlink()
        raise


def write_programs(folder: Path) -> None:
    """Write what Compose needs before a farm has keys: the relay, and empty files of variables.

    Raises:
        UsageError: the folder cannot be written.
    """
    with _as_usage_error(folder):
        files.make_private_folder(folder / "env")
        folder.chmod(files.PRIVATE_FOLDER)  # Docker creates a lost folder again, readable by all
        for name, service in _read_services().items():
            if "env_file" in service:
                files.create(folder / "env" / f"{name}.env", b"", folder)
        _write_mounts(folder / "mounts", {"relay": _read_copies("relay")})


def write_state(folder: Path, changes: TenantChanges | None = None) -> ComposeState:
    """Bring `folder` up to date. Its keys, passwords and tenants are kept, but for the `changes`.

    Raises:
        UsageError: the folder cannot be written, a file in it is damaged, or no tenant is left.
    """
    changes = changes or TenantChanges()
    services = _read_services()
    with _as_usage_error(folder):
        files.make_private_folder(folder)
        known_tenants = _read_known_tenants(folder)
        inputs = yaml.safe_load(INPUTS_FILE.read_text(encoding="utf-8"))
        sources = _write_secrets(folder / _SECRETS, changes) | inputs["configMaps"]
        api_tokens, removed_tenants = _parse_tenants(sources[farm_secrets.API_TOKENS])
        _lock_out(sources[_IDENTITIES], removed_tenants)
        password = _grafana_password(folder)
        variables = {
            service: {name: sources[secret][key] for name, (secret, key) in references.items()}
            for service, references in inputs["secretVariables"].items()
        }
        variables["grafana"] = {"GF_SECURITY_ADMIN_PASSWORD": password}
        mount_names = {name for service in services.values() for name in _mounted_names(service)}
        mounts = {name: sources.get(name, {}) | _read_copies(name) for name in mount_names}
        _write_variables(folder / "env", variables)
        _write_mounts(folder / "mounts", mounts)
        profile = _seccomp_profile()
        files.replace(folder / "seccomp.json", profile.encode(), folder)

    def checksum(name: str) -> str:
        content = [
            variables.get(name),
            {mount: mounts[mount] for mount in _mounted_names(services[name]) - _RELOADED_MOUNTS},
            profile if any("seccomp" in text for text in services[name]["security_opt"]) else None,
        ]
        return hashlib.sha256(json.dumps(content, sort_keys=True).encode()).hexdigest()

    return ComposeState(
        folder=folder,
        api_tokens=api_tokens,
        removed_tenants=removed_tenants,
        readded_tenants=tuple(filter(None, sources[farm_secrets.API_TOKENS]["readded"].split(","))),
        status_token=sources[farm_secrets.STATUS]["token"],
        grafana_password=password,
        checksums={name: checksum(name) for name in services},
        warnings=tuple(unknown_tenant_warnings(changes.removed, known_tenants)),
    )


@contextlib.contextmanager
def _as_usage_error(folder: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise UsageError(f"cannot write into {folder}: {error.strerror or error}") from error


def _write_secrets(folder: Path, changes: TenantChanges) -> dict[str, dict[str, str]]:
    """Run `deploy.secrets`, and return the content of its Secrets and of the keyring, by name."""
    is_new = not (folder / "passwords.json").exists()
    spec = farm_secrets.SecretsSpec(
        farm_secrets.POOLS,
        tenants=changes.added or ((FIRST_TENANT,) if is_new else ()),
        without=(*changes.removed, *changes.removed_earlier),
        renew=changes.renewed,
        readded=changes.readded,
        broker=f"amqp://{_BROKER_HOST}",
        management=f"http://{BROKER_SERVICE}:15672",
    )
    objects = yaml.safe_load_all(farm_secrets.write(spec, folder).read_text(encoding="utf-8"))
    return {item["metadata"]["name"]: item.get("stringData") or item["data"] for item in objects}


def _lock_out(identities_secret: dict[str, str], tenants: tuple[str, ...]) -> None:
    """Give removed `tenants` an identity in SeaweedFS with no rights and a password nobody knows.

    When SeaweedFS reads its file again, it keeps the identities that the file leaves out
    (seaweedfs/seaweedfs#10096).
    """
    content = json.loads(identities_secret["s3.json"])
    for role in map(tenant_role, tenants):
        credentials = [{"accessKey": role, "secretKey": secrets.token_urlsafe(24)}]
        content["identities"].append({"name": role, "credentials": credentials, "actions": []})
    identities_secret["s3.json"] = json.dumps(content)


def keys_folder(folder: Path) -> Path:
    """Return the folder with the keys and the keyring of the state in `folder`."""
    return folder / _SECRETS / "keys"


def _secret_path(folder: Path, name: str) -> Path:
    return folder / _SECRETS / "store" / f"{name}.json"


def _read_secret(folder: Path, name: str) -> dict[str, str]:
    return dict(json.loads(_secret_path(folder, name).read_bytes()))


def read_api_tokens(folder: Path) -> dict[str, str]:
    """Return the API token of each tenant that the state in `folder` serves."""
    return farm_secrets.read_api_tokens(folder / _SECRETS)


def _read_known_tenants(folder: Path) -> list[str]:
    """Return the tenants that the state has, or has had."""
    try:
        api_tokens, removed_tenants = _parse_tenants(_read_secret(folder, farm_secrets.API_TOKENS))
    except (FileNotFoundError, ValueError):  # `deploy.secrets` is about to write that file anew
        return []
    return [*api_tokens, *removed_tenants]


def _parse_tenants(secret: Mapping[str, str]) -> tuple[dict[str, str], tuple[str, ...]]:
    """Return each tenant's token and the removed tenants, from the Secret ``api-tokens``."""
    api_tokens = dict(pair.split("=", 1) for pair in secret["tokens"].split(","))
    return api_tokens, tuple(filter(None, secret["removed"].split(",")))


def _login_variables(folder: Path, role: str, ports: Mapping[int, int]) -> dict[str, str]:
    url = _read_secret(folder, role)["amqp-url"]
    amqp_url = url.replace(f"@{_BROKER_HOST}", f"@127.0.0.1:{ports[AMQP_PORT]}")
    return store_variables(folder, role, ports[S3_PORT]) | {settings.AMQP_VARIABLE: amqp_url}


def _grafana_password(folder: Path) -> str:
    path = folder / _GRAFANA_PASSWORD
    files.create(path, secrets.token_urlsafe(24).encode(), folder)
    return path.read_text(encoding="utf-8").strip()


def _seccomp_profile() -> str:
    """Return the workers' profile without RISC-V, for which Debian 12's runc refuses all of it."""
    profile = json.loads(CONTAINER_PROFILE.read_text(encoding="utf-8"))
    profile["architectures"].remove("SCMP_ARCH_RISCV64")
    return json.dumps(profile, indent=1)


def _read_services() -> dict[str, Any]:
    return dict(yaml.safe_load(COMPOSE_FILE.read_text(encoding="utf-8"))["services"])


def _mounted_names(service: Mapping[str, Any]) -> set[str]:
    """Return the folders of ``mounts/`` that a service of the generated Compose file uses."""
    sources = (mount.partition(":")[0] for mount in service["volumes"])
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
        files.make_private_folder(mount)
        mount.chmod(_READABLE_FOLDER)
        for path in list(mount.iterdir()):
            if path.is_dir():  # Docker puts a folder where a mounted file is missing
                shutil.rmtree(path)
            elif path.name not in content:
                path.unlink()
        for file_name, text in content.items():
            _write_readable_file(mount / file_name, text.encode())


def _write_readable_file(path: Path, content: bytes) -> None:
    """Replace a mounted file in one step, since a running process may read it at any moment."""
    if path.exists() and path.read_bytes() == content:
        path.chmod(_READABLE_FILE)
        return
    # A file that is made in the mounted folder inherits that folder's SELinux label.
    with files.temporary_file(path.parent, content) as new_file:
        new_file.chmod(_READABLE_FILE)
        new_file.replace(path)
    files.sync_folder(path.parent)
