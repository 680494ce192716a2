"""Creates a farm's secrets: ``python -m deploy.secrets --out DIR --tenant acme``.

Each role (docs/farm/run-a-farm.md) gets a user of RabbitMQ and credentials for S3, each compiler's
pool a signing key. The status page gets its token, and the keyring, which is public, is written as
well. Apply ``DIR/secrets.yaml`` with ``kubectl apply -f``, and ``DIR/tenants.yaml`` too if
RabbitMQ's operators create its users. Existing secrets and options are kept: to add a tenant, run
it again with one more ``--tenant``. ``DIR/store/`` has each Secret as JSON, for a store of secrets.
After ``--without`` and ``--renew`` it prints the commands that end the former access.
"""

from __future__ import annotations

import argparse
import json
import re
import secrets
import shlex
import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from deploy import rabbitmq, tenant_steps
from tinymlaas.broker import rights as on_broker
from tinymlaas.broker.topology import Names
from tinymlaas.contract.errors import TinymlaasError, UsageError
from tinymlaas.contract.job.pool_messages import PREPARE_POOL
from tinymlaas.farm.environment import parse_pools
from tinymlaas.farm.private_tenants import unknown_tenant_warnings
from tinymlaas.farm.roles import SCHEDULER, Role, build_roles, tenant_role
from tinymlaas.module.signing import key_folder
from tinymlaas.module.signing.own_keyring import add_folder_keys
from tinymlaas.module.signing.provenance import pool_builder
from tinymlaas.storage import rights as in_bucket
from tinymlaas.system import files, settings
from tinymlaas.system.settings import PREFIX_VARIABLE, prefix_from_environment, valid_tenant

POOLS = ("native", "tvm", "tflm", "cmsis-nn", PREPARE_POOL)
OPERATOR = "operator"
SCALER = "scaler"
STATUS = "status-page"
API_TOKENS = "api-tokens"
_STATE = "passwords.json"
_OUT = "secrets.yaml"
_TENANTS = "tenants.yaml"
_KEYS = "keys"
_OPTIONS = "options.json"
_STORE = "store"
_OPERATORS_ENV = "operator.env"
_REMOVED = "removed "  # before a former tenant's name, among the passwords
_READDED = "readded "  # before the name of one that came back; its value is the time
_FORWARDED_S3 = "http://127.0.0.1:8333"
_NOTHING = on_broker.BrokerRights()
_NAMES = {
    "namespace": "[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?",
    "bucket": "[a-z0-9][a-z0-9.-]{1,61}[a-z0-9](/.*)?",
}


@dataclass(frozen=True)
class SecretsSpec:
    """The wanted secrets.

    `without` are tenants to remove. `broker` and `management` are URLs without a user, or None for
    RabbitMQ in the cluster. `s3` has existing credentials by role: access key id and secret.
    `board_pool` names the pools of real boards, which get a role and no signing key.
    The tenants in `renew` get new credentials. `readded` has ``NAME=TIME`` for removed tenants that
    were added again, in case the folder does not know.
    """

    pools: tuple[str, ...]
    tenants: tuple[str, ...]
    without: tuple[str, ...] = ()
    namespace: str = "tinymlaas"
    prefix: str = ""
    bucket: str = "tinymlaas"
    broker: str | None = None
    management: str | None = None
    s3: Mapping[str, tuple[str, str]] | None = None
    board_pool: tuple[str, ...] = ()
    renew: tuple[str, ...] = ()
    readded: tuple[str, ...] = ()

    @property
    def broker_url(self) -> str:
        """The URL for clients, in any namespace."""
        return self.broker or f"amqp://rabbitmq.{self.namespace}.svc:5672"

    @property
    def management_url(self) -> str:
        """The URL for KEDA, which runs in another namespace."""
        return self.management or f"http://rabbitmq.{self.namespace}.svc:15672"


def main(arguments: Sequence[str] | None = None) -> int:
    """Write the secrets; return the process's status."""
    parser = argparse.ArgumentParser(prog="python -m deploy.secrets", description=__doc__)
    parser.add_argument("--out", type=Path, required=True, metavar="DIR", help="kept between runs")
    parser.add_argument("--tenant", action="append", default=[], metavar="NAME")
    parser.add_argument(
        "--without", action="append", default=[], metavar="NAME", help="remove this tenant"
    )
    parser.add_argument(
        "--renew", action="append", default=[], metavar="NAME", help="replace its credentials"
    )
    kept = parser.add_argument_group("kept for the next run")
    kept.add_argument(
        "--add-pool", action="append", default=[], metavar="NAME", help="besides the present ones"
    )
    kept.add_argument(
        "--pool", action="append", metavar="NAME", help=f"default: {', '.join(POOLS)}"
    )
    kept.add_argument(
        "--board-pool", action="append", metavar="NAME", help="all pools of real boards"
    )
    for name in ("namespace", "prefix", "bucket"):
        kept.add_argument(f"--{name}", metavar="NAME", help=f"{getattr(SecretsSpec, name)!r}")
    kept.add_argument("--broker", metavar="URL", help="another RabbitMQ: amqps://HOST:5671")
    kept.add_argument("--management", metavar="URL", help="its management: https://HOST:15671")
    kept.add_argument("--s3", type=Path, metavar="FILE", help='{"role": ["id", "secret"], …}')
    asked = parser.parse_args(arguments)
    try:
        earlier = _loaded(asked.out / _OPTIONS)
        options = {**earlier, **_given(asked)}
        if asked.add_pool:
            options["pool"] = [*dict.fromkeys([*options.get("pool", POOLS), *asked.add_pool])]
        wanted = _wanted(asked, options)
        _check_new_s3_keys(wanted, earlier.get("s3") or {})
        before = _State(asked.out / _STATE)
        for line in unknown_tenant_warnings(wanted.without, [*before.served(), *before.removed()]):
            print(f"# {line}", file=sys.stderr)
        print(write(wanted, asked.out))
        for role in map(tenant_role, wanted.without):  # or a later tenant would get the same keys
            options.get("s3", {}).pop(role, None)
        _save(asked.out / _OPTIONS, options)
    except TinymlaasError as error:
        for reason in error.reasons:
            print(f"error: {reason}", file=sys.stderr)
        return 2
    if wanted.without or wanted.renew:
        steps = tenant_steps.steps(_cluster(wanted, asked.out), wanted.without, wanted.renew)
        print(*steps, sep="\n", file=sys.stderr)
    return 0


def _cluster(wanted: SecretsSpec, folder: Path) -> tenant_steps.Cluster:
    return tenant_steps.Cluster(
        folder / _OUT,
        folder / _TENANTS,
        wanted.namespace,
        wanted.prefix,
        external_broker=bool(wanted.broker),
        external_store=wanted.s3 is not None,
    )


def _check_new_s3_keys(wanted: SecretsSpec, earlier: Mapping[str, Sequence[str]]) -> None:
    """Raise UsageError if a tenant to renew would keep the key that an external S3 has given it."""
    for tenant in wanted.renew:
        role = tenant_role(tenant)
        if wanted.s3 and role in earlier and [*wanted.s3.get(role, ())] == [*earlier[role]]:
            raise UsageError(
                f"--renew {tenant}: create a new key for {role} at your S3 provider, and give it "
                "with --s3"
            )


def _given(asked: argparse.Namespace) -> dict[str, Any]:
    """Return the given options that are kept, with the content of the `--s3` file."""
    names = ("pool", "board_pool", "namespace", "prefix", "bucket", "broker", "management")
    found = {name: value for name in names if (value := getattr(asked, name)) is not None}
    return found | ({"s3": _credentials_of(asked.s3)} if asked.s3 else {})


def _wanted(asked: argparse.Namespace, options: Mapping[str, Any]) -> SecretsSpec:
    """Return the wanted secrets, from the options of this run and of earlier ones.

    Raises:
        UsageError: an option is malformed, or needs another that is missing.
    """
    found = dict(options)
    pools = parse_pools(",".join(found.pop("pool", POOLS)))
    found["board_pool"] = parse_pools(",".join(found.get("board_pool", ())))
    if taken := sorted({*pools} & {*found["board_pool"]}):
        raise UsageError(f"--board-pool: there is already a pool called {taken[0]}")
    prefix_from_environment({PREFIX_VARIABLE: found.get("prefix", "")})
    for name, pattern in _NAMES.items():
        if not re.fullmatch(pattern, found.get(name, getattr(SecretsSpec, name))):
            raise UsageError(f"--{name}: '{found[name][:80]}' is not a valid name")
    for name, schemes in (("broker", ("amqp", "amqps")), ("management", ("http", "https"))):
        if found.get(name):
            found[name] = _address(f"--{name}", found[name], schemes)
    if found.get("broker") and not found.get("management"):
        raise UsageError("--broker: give --management as well, for KEDA: https://HOST:15671")
    tenants = tuple(valid_tenant(name, "--tenant") for name in asked.tenant)
    without = tuple(valid_tenant(name, "--without") for name in asked.without)
    renew = tuple(valid_tenant(name, "--renew") for name in asked.renew)
    return SecretsSpec(pools, tenants, without, renew=renew, **found)


def _address(option: str, text: str, schemes: Sequence[str]) -> str:
    """Return the URL, if it has no user, password or path."""
    url = urlsplit(text)
    plain = url.hostname and "@" not in url.netloc and url.path in {"", "/"} and not url.query
    if url.scheme not in schemes or not plain:
        raise UsageError(f"{option}: write {schemes[-1]}://HOST:PORT, without user and path")
    return text


def write(wanted: SecretsSpec, folder: Path) -> Path:
    """Write the secrets into `folder`, created with mode 0700; return the path of the YAML.

    Raises:
        StoreError: a key cannot be read or created.
        UsageError: credentials of a role are missing, or the folder cannot be used.
    """
    try:
        files.make_secret_folder(folder)
        state = _State(folder / _STATE)
        wanted = replace(wanted, tenants=state.tenants(wanted))
        keys = folder / _KEYS
        for pool in wanted.pools:
            key_folder.signing_key(keys, pool_builder(pool))
        keyring = add_folder_keys(keys).read_text(encoding="utf-8")
        made = [*_objects(wanted, state, keys), _config("keyring", {"keyring.json": keyring})]
        state.save()
        for name, objects in ((_OUT, made), (_TENANTS, _tenants(wanted))):
            for each in objects:
                each["metadata"]["namespace"] = wanted.namespace
            files.replace(folder / name, rabbitmq.written(objects).encode(), folder)
        _write_store(made, folder / _STORE)
        files.replace(folder / _OPERATORS_ENV, _operators_variables(wanted, state).encode(), folder)
    except OSError as error:
        raise UsageError(f"cannot write into {folder}: {error.strerror or error}") from error
    return folder / _OUT


def read_api_tokens(folder: Path) -> dict[str, str]:
    """Return the API token of each tenant that the secrets in `folder` have."""
    state = _State(folder / _STATE)
    return {tenant: state.of(f"api {tenant_role(tenant)}") for tenant in state.served()}


def _operators_variables(wanted: SecretsSpec, state: _State) -> str:
    """Return the variables for `tinymlaas store`. SeaweedFS is reached by a forwarded port."""
    key, secret = _credentials(OPERATOR, wanted, state)
    variables = {
        settings.BUCKET_VARIABLE: wanted.bucket,
        "AWS_ACCESS_KEY_ID": key,
        "AWS_SECRET_ACCESS_KEY": secret,
        **({settings.ENDPOINT_VARIABLE: _FORWARDED_S3} if wanted.s3 is None else {}),
    }
    return "".join(f"export {name}={shlex.quote(value)}\n" for name, value in variables.items())


def _write_store(made: Iterable[Mapping[str, Any]], folder: Path) -> None:
    files.make_private_folder(folder)
    for former in folder.glob(f"{tenant_role('')}*.json"):
        former.unlink()
    for each in made:
        if each["kind"] == "Secret":
            _save(folder / f"{each['metadata']['name']}.json", each["stringData"])


def _tenants(wanted: SecretsSpec) -> list[dict[str, Any]]:
    """Return tenants and additional pools as users of RabbitMQ's operator. Its component has the
    others.
    """
    others = [pool for pool in wanted.pools if pool not in POOLS]
    named = build_roles(others, wanted.tenants, Names(wanted.prefix), wanted.board_pool)
    rights = {name: role.broker for name, role in named.items() if name != SCHEDULER}
    return [*map(rabbitmq.user, rights), *rabbitmq.permissions(on_broker.permissions(rights))]


def keys_made(
    pools: Iterable[str] = POOLS, tenants: Iterable[str] = ()
) -> dict[tuple[str, str], set[str]]:
    """Return the objects that this module creates, by kind and name, with their keys."""
    wanted = SecretsSpec(tuple(pools), tuple(tenants))
    made = _objects(wanted, _State(None), None)
    found = {(each["kind"], each["metadata"]["name"]): set(each["stringData"]) for each in made}
    return found | {("ConfigMap", "keyring"): {"keyring.json"}}


class _State:
    """Passwords by name, each created when it is needed first."""

    def __init__(self, path: Path | None) -> None:
        self._path = path
        self._known: dict[str, str] = _loaded(path) if path else {}

    def of(self, name: str) -> str:
        return self._known.setdefault(name, secrets.token_urlsafe(24))

    def tenants(self, wanted: SecretsSpec) -> tuple[str, ...]:
        """Return all tenants: the wanted ones and earlier ones, without those to remove.

        The passwords of those to remove and to renew are discarded.

        Raises:
            UsageError: there are none, or one to renew is not among them.
        """
        found = {*self.served(), *wanted.tenants} - set(wanted.without)
        if not found:
            raise UsageError("name at least one tenant: --tenant NAME")
        if unknown := sorted({*wanted.renew} - found):
            raise UsageError(f"--renew {unknown[0]}: the tenants are {', '.join(sorted(found))}")
        for name in (*wanted.without, *wanted.renew):
            for prefix in ("", "s3 ", "api "):
                self._known.pop(prefix + tenant_role(name), None)
        for name in found:
            if self._known.pop(_REMOVED + name, None) is not None:
                self._known[_READDED + name] = datetime.now(UTC).isoformat()
        for name, _, moment in (entry.partition("=") for entry in wanted.readded):
            self._known[_READDED + name] = max(moment, self._known.get(_READDED + name, ""))
        self._known |= {_REMOVED + name: "" for name in wanted.without}
        return tuple(sorted(found))

    def served(self) -> list[str]:
        """Return the tenants that have passwords."""
        begins = tenant_role("")
        return [n.removeprefix(begins) for n in self._known if n.startswith(begins)]

    def removed(self) -> list[str]:
        """Return the tenants that were removed, and not added again."""
        return sorted(n.removeprefix(_REMOVED) for n in self._known if n.startswith(_REMOVED))

    def readded(self) -> list[str]:
        """Return ``NAME=TIME`` for each tenant that was added again after its removal."""
        names = sorted(name for name in self._known if name.startswith(_READDED))
        return [f"{name.removeprefix(_READDED)}={self._known[name]}" for name in names]

    def save(self) -> None:
        if self._path is not None:
            _save(self._path, self._known)


def _objects(wanted: SecretsSpec, state: _State, keys: Path | None) -> list[dict[str, Any]]:
    """Return all Secrets; without the folder `keys`, those of signing keys are empty."""
    named: dict[str, Role] = {
        OPERATOR: Role(on_broker.operator_rights(), in_bucket.operator_rights()),
        **build_roles(wanted.pools, wanted.tenants, Names(wanted.prefix), wanted.board_pool),
    }
    credentials = {name: _credentials(name, wanted, state) for name in named}
    made = [_role(name, credentials[name], wanted, state) for name in named]
    scaler = _url(wanted.management_url, SCALER, state)
    login = {"username": SCALER, "password": state.of(SCALER)}
    made.append(_secret(SCALER, {"host": scaler, **login}))
    made.append(_secret("rabbitmq-definitions", {"definitions.json": _definitions(named, state)}))
    identities = _identities(named, credentials, wanted.bucket)
    made.append(_secret("seaweedfs-identities", {"s3.json": identities}))
    made.append(_secret(STATUS, {"token": state.of(STATUS)}))
    tokens = (f"{name}={state.of(f'api {tenant_role(name)}')}" for name in wanted.tenants)
    lists = {"tokens": tokens, "removed": state.removed(), "readded": state.readded()}
    made.append(_secret(API_TOKENS, {key: ",".join(values) for key, values in lists.items()}))
    for pool in wanted.pools:
        private = keys and key_folder.private_path(keys, pool_builder(pool))
        pem = private.read_text(encoding="ascii") if private else ""
        made.append(_secret(f"signing-key-{pool}", {f"builder-{pool}.key": pem}))
    return made


def _role(name: str, s3: tuple[str, str], wanted: SecretsSpec, state: _State) -> dict[str, Any]:
    url = _url(wanted.broker_url, name, state)
    return _secret(
        name,
        {
            "amqp-url": url,
            "s3-access-key-id": s3[0],
            "s3-secret-access-key": s3[1],
            # RabbitMQ's operator reads these: components/rabbitmq-operator.
            "username": name,
            "password": state.of(name),
            **({"api-token": state.of(f"api {name}")} if name.startswith(tenant_role("")) else {}),
        },
    )


def _url(address: str, user: str, state: _State) -> str:
    return address.rstrip("/").replace("//", f"//{user}:{state.of(user)}@") + "/%2F"


def _credentials(name: str, wanted: SecretsSpec, state: _State) -> tuple[str, str]:
    if wanted.s3 is None:
        return name, state.of(f"s3 {name}")
    if name not in wanted.s3:
        raise UsageError(f"--s3: there are no credentials for the role {name}")
    return wanted.s3[name]


def _definitions(named: Mapping[str, Role], state: _State) -> str:
    """Return RabbitMQ's definitions of all users. The scaler may only read the queues' lengths."""
    users = {name: (state.of(name), role.broker) for name, role in named.items()}
    found = on_broker.make_definitions({**users, SCALER: (state.of(SCALER), _NOTHING)})
    for user in found["users"]:
        if user["name"] == SCALER:
            user["tags"] = "management"
    return json.dumps(found)


def _identities(
    named: Mapping[str, Role], credentials: Mapping[str, tuple[str, str]], bucket: str
) -> str:
    identities = [
        {
            "name": name,
            "credentials": [dict(zip(("accessKey", "secretKey"), credentials[name], strict=True))],
            "actions": in_bucket.seaweedfs_actions(role.bucket, bucket),
        }
        for name, role in named.items()
    ]
    return json.dumps({"identities": identities})


def _secret(name: str, data: dict[str, str]) -> dict[str, Any]:
    metadata = {"name": name, **rabbitmq.labelled(data)}
    return {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": data}


def _config(name: str, data: dict[str, str]) -> dict[str, Any]:
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data}


def _loaded(path: Path) -> dict[str, Any]:
    """Return what an earlier run has saved, or nothing.

    Raises:
        UsageError: the file cannot be read.
    """
    try:
        found = json.loads(files.read(path))
    except FileNotFoundError:
        return {}
    except OSError as error:
        raise UsageError(f"cannot read {path}: {error.strerror or error}") from error
    except ValueError as error:
        raise UsageError(f"{path} is damaged: {error}; restore it from a backup") from error
    if not isinstance(found, dict):
        raise UsageError(f"{path} is damaged: it is not a JSON object; restore it from a backup")
    return found


def _save(path: Path, content: Mapping[str, Any]) -> None:
    try:
        files.replace(path, json.dumps(content, indent=1).encode(), path.parent)
    except OSError as error:
        raise UsageError(f"cannot write {path}: {error.strerror or error}") from error


def _credentials_of(path: Path) -> dict[str, tuple[str, str]]:
    """Read existing credentials for S3.

    Raises:
        UsageError: the file cannot be read, or has another format.
    """
    try:
        found = json.loads(path.read_text(encoding="utf-8"))
        return {str(role): (str(pair[0]), str(pair[1])) for role, pair in found.items()}
    except (OSError, ValueError, AttributeError, LookupError, TypeError) as error:
        raise UsageError(f'--s3 {path}: write {{"role": ["id", "secret"], …}}') from error


if __name__ == "__main__":
    sys.exit(main())
