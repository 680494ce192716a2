"""Checks the settings of containers, using the code that reads them at run time."""

from __future__ import annotations

import re
import tempfile
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from deploy.check.model import Finding, Overlay, Pod
from deploy.check.variables import variables
from tinymlaas.contract.errors import UsageError
from tinymlaas.farm import environment as farm
from tinymlaas.farm.policy import read_policy
from tinymlaas.system.sandbox_choice import UNSAFE_VARIABLE
from tinymlaas.system.settings import AMQP_VARIABLE, SIGNER_VARIABLE
from tinymlaas.system.tls import CA_VARIABLE

TOKENS = ("TINYMLAAS_STATUS_TOKEN", "TINYMLAAS_API_TOKENS")
SECRETS = (AMQP_VARIABLE, "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", *TOKENS)
# Placeholders for values that only the cluster knows.
_FILLED = {
    AMQP_VARIABLE: "amqp://user:secret@rabbitmq:5672/%2F",
    "TINYMLAAS_API_TOKENS": "acme=what-is-in-the-secret",
    "TINYMLAAS_READDED_TENANTS": "acme=2027-01-31T09:30:00Z",
}
POLICY_KEY = "policy.toml"


@dataclass(frozen=True)
class ContainerEnvironment:
    """A container's environment. `plain` are values written in the manifests, `secret` the
    references to Secrets, each a name and a key.
    """

    plain: Mapping[str, str]
    secret: Mapping[str, tuple[str, str]]


def is_ours(container: Mapping[str, Any]) -> bool:
    """Return whether the container runs a program of tinymlaas."""
    command = list(container.get("command") or [])
    return command[:2] == ["python", "-m"] and len(command) > 2


def module(container: Mapping[str, Any]) -> str:
    """Return which of our programs it runs: ``scheduler``, ``workers`` or ``signer``."""
    if not is_ours(container):
        return ""
    return str((container.get("command") or ["", "", ""])[2]).removeprefix("tinymlaas.")


def environment_of(overlay: Overlay, container: Mapping[str, Any]) -> ContainerEnvironment:
    """Return the container's environment, without variables that refer to nothing."""
    plain: dict[str, str] = {}
    secret: dict[str, tuple[str, str]] = {}
    for source in container.get("envFrom") or ():
        config = overlay.get("ConfigMap", (source.get("configMapRef") or {}).get("name", ""))
        plain |= (config or {}).get("data") or {}
    for each in container.get("env") or ():
        source = each.get("valueFrom") or {}
        if reference := source.get("secretKeyRef"):
            secret[each["name"]] = (reference.get("name", ""), reference.get("key", ""))
        elif reference := source.get("configMapKeyRef"):
            config = overlay.get("ConfigMap", reference.get("name", "")) or {}
            plain[each["name"]] = (config.get("data") or {}).get(reference.get("key"), "")
        else:
            plain[each["name"]] = each.get("value", "")
    return ContainerEnvironment(plain, secret)


def option(container: Mapping[str, Any], name: str) -> str | None:
    """Return the value after `name`, such as ``--pool``, among the container's arguments."""
    arguments = [str(each) for each in container.get("args") or ()]
    if name in arguments[:-1]:
        return arguments[arguments.index(name) + 1]
    return None


def build_seconds(overlay: Overlay) -> float | None:
    """Return the time limit of a task in the overlay's policy, or None without a valid policy."""
    try:
        return _policy_seconds(overlay)
    except UsageError:
        return None


def check(overlay: Overlay) -> Iterator[Finding]:
    """Yield errors in the variables and arguments of tinymlaas' containers."""
    yield from _policy(overlay)
    for pod in overlay.pods:
        for path, container in pod.containers():
            if is_ours(container):
                yield from _names(overlay, pod, path, container)
                yield from _values(overlay, pod, path, container)
                yield from _arguments(overlay, pod, path, container)


def _policy(overlay: Overlay) -> Iterator[Finding]:
    try:
        _policy_seconds(overlay)
    except UsageError as error:
        for reason in error.reasons:
            why = re.sub(r"\S*/policy\.toml", POLICY_KEY, reason)
            yield overlay.finding("ConfigMap/policy", POLICY_KEY, why)


def _policy_seconds(overlay: Overlay) -> float:
    texts = [
        each["data"][POLICY_KEY]
        for each in overlay.of("ConfigMap")
        if POLICY_KEY in (each.get("data") or {})
    ]
    if not texts:
        raise UsageError(f"no ConfigMap has {POLICY_KEY}, which the scheduler reads")
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, POLICY_KEY)
        path.write_text(texts[0], encoding="utf-8")
        return read_policy(path)[0].build_seconds


def _names(
    overlay: Overlay, pod: Pod, path: str, container: Mapping[str, Any]
) -> Iterator[Finding]:
    found = environment_of(overlay, container)
    expanded = set(re.findall(r"\$\((\w+)\)", " ".join(found.plain.values())))
    for name in sorted(expanded - {*found.plain, *found.secret}):
        yield overlay.finding(
            pod, f"{path}.env", f"$({name}) is not set: add it to the ConfigMap farm"
        )
    for name in sorted({*found.plain, *found.secret} - variables() - expanded):
        why = f"{name}: the code reads no such variable; is it misspelt?"
        yield overlay.finding(pod, f"{path}.env", why)
    named = [each.get("name") for each in container.get("env") or ()]
    for name in sorted({each for each in named if named.count(each) > 1}):
        yield overlay.finding(pod, f"{path}.env", f"{name} is set twice; only the last counts")
    for name in sorted(set(SECRETS) & set(found.plain)):
        yield overlay.finding(pod, f"{path}.env", f"{name} is secret: read it from a Secret")
    if found.plain.get(UNSAFE_VARIABLE):
        why = f"{UNSAFE_VARIABLE} must not be set: untrusted models need the sandbox"
        yield overlay.finding(pod, f"{path}.env", why)


def _is_mounted(container: Mapping[str, Any], file: str) -> bool:
    mounts = container.get("volumeMounts") or ()
    return any(Path(file).is_relative_to(each.get("mountPath", "?")) for each in mounts)


def _values(
    overlay: Overlay, pod: Pod, path: str, container: Mapping[str, Any]
) -> Iterator[Finding]:
    """Read the variables as the process does, and yield its errors."""
    if module(container) not in {"scheduler", "workers"}:
        return
    found = environment_of(overlay, container)
    filled = {name: _FILLED.get(name, "what-is-in-the-secret") for name in found.secret}
    environment = {"HOME": "/nowhere", **found.plain, **filled}
    if _is_mounted(container, environment.get(CA_VARIABLE, "")):
        del environment[CA_VARIABLE]  # the file exists only in the pod
    try:
        read = farm.from_environment(environment)
    except UsageError as error:
        for reason in error.reasons:
            yield overlay.finding(pod, f"{path}.env", reason)
        return
    if read.http_host not in {"0.0.0.0", "::"}:  # noqa: S104 - probes come from the node
        why = f"{farm.HTTP_HOST_VARIABLE} must be 0.0.0.0 or ::, or probes cannot connect"
        yield overlay.finding(pod, f"{path}.env", why)
    if module(container) == "workers" and read.drain_seconds is None:
        why = f"{farm.DRAIN_VARIABLE} is missing: a worker would drain until it is killed"
        yield overlay.finding(pod, f"{path}.env", why)


def _arguments(
    overlay: Overlay, pod: Pod, path: str, container: Mapping[str, Any]
) -> Iterator[Finding]:
    pool = option(container, "--pool")
    labelled = pod.labels.get("tinymlaas.dev/pool")
    program = module(container)
    if program in {"workers", "signer"} and pool != labelled:
        why = f"--pool {pool} in a pod labelled tinymlaas.dev/pool={labelled}: they must be equal"
        yield overlay.finding(pod, f"{path}.args", why)
    if program in {"scheduler", "workers", "devices"}:
        ports = {p.get("name"): str(p.get("containerPort")) for p in container.get("ports") or ()}
        given = option(container, "--http-port")
        if given is None or given != ports.get("http"):
            why = f"--http-port {given} is not the container port http ({ports.get('http')})"
            yield overlay.finding(pod, f"{path}.args", why)
    if program == "workers":
        yield from _signer(overlay, pod, path, container)


def _signer(
    overlay: Overlay, pod: Pod, path: str, container: Mapping[str, Any]
) -> Iterator[Finding]:
    """Check that a compiler's worker has a signer in its pod, and uses its socket."""
    asked = environment_of(overlay, container).plain.get(SIGNER_VARIABLE)
    found = [each for each in pod.containers() if module(each[1]) == "signer"]
    beside = [each for _, each in found]
    if option(container, "--pool") == "prepare" and not found:
        return
    for where, each in found:
        if where.startswith("init") and each.get("restartPolicy") != "Always":
            why = "must be Always: otherwise the worker would wait for the end of the signer"
            yield overlay.finding(pod, f"{where}.restartPolicy", why)
    if not beside:
        yield overlay.finding(pod, path, "a compiler's worker needs a signer in its pod")
    elif asked != option(beside[0], "--socket"):
        why = f"{SIGNER_VARIABLE}={asked} is not where the signer listens"
        yield overlay.finding(pod, f"{path}.env", why)
