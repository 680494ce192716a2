"""Checks pods against the Pod Security profile ``restricted``, and against stricter rules."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from deploy.check.model import Finding, Object, Overlay, Pod, name_of
from deploy.check.settings import is_ours, module

_PROFILE = "pod-security.kubernetes.io/enforce"
_VOLUMES = {"configMap", "secret", "emptyDir", "projected", "persistentVolumeClaim", "downwardAPI"}
_PROFILES = {"RuntimeDefault", "Localhost"}
_ON_NODES = Path(__file__).parent.parent / "node" / "seccomp"


def check(overlay: Overlay) -> Iterator[Finding]:
    """Yield every right that a namespace, pod or container has but must not have."""
    namespaces = list(overlay.of("Namespace"))
    for thing in namespaces:
        labels = thing["metadata"].get("labels") or {}
        if labels.get(_PROFILE) != "restricted":
            yield overlay.finding(thing, "metadata.labels", f"{_PROFILE} must be restricted")
    if not namespaces:
        yield overlay.finding("Namespace", "(whole)", "is missing, so nothing is enforced")
    for pod in overlay.pods:
        yield from _pod(overlay, pod)
        for path, container in pod.containers():
            yield from _container(overlay, pod, path, container)
    for cluster in overlay.of("RabbitmqCluster"):
        yield from _of_the_operator(overlay, cluster)


def _of_the_operator(overlay: Overlay, cluster: Object) -> Iterator[Finding]:
    """Check the pods that RabbitMQ's operator creates."""
    whole = ((cluster.get("spec") or {}).get("override") or {}).get("statefulSet") or {}
    spec = ((whole.get("spec") or {}).get("template") or {}).get("spec") or {}
    context = spec.get("securityContext") or {}
    sound = context.get("runAsNonRoot") is True
    if overlay.assigns_users:
        if spec.get("securityContext") != {}:
            why = (
                "needs an empty securityContext, or the operator sets a user that OpenShift refuses"
            )
            yield overlay.finding(cluster, "spec.override.statefulSet", why)
    elif not sound or (context.get("seccompProfile") or {}).get("type") not in _PROFILES:
        why = "needs runAsNonRoot and a seccompProfile, or its pods are not admitted"
        yield overlay.finding(cluster, "spec.override.statefulSet", why)
    for field, name in (("initContainers", "setup-container"), ("containers", "rabbitmq")):
        own: Mapping[str, Any] = {}
        for each in spec.get(field) or ():
            own = (each.get("securityContext") or {}) if each.get("name") == name else own
        dropped = (own.get("capabilities") or {}).get("drop") or ()
        if own.get("allowPrivilegeEscalation") is not False or "ALL" not in dropped:
            why = f"{name} must drop ALL and allow no escalation, or its pods are not admitted"
            yield overlay.finding(cluster, f"spec.override.statefulSet.{field}", why)


def _pod(overlay: Overlay, pod: Pod) -> Iterator[Finding]:
    for field in ("hostNetwork", "hostPID", "hostIPC", "shareProcessNamespace"):
        if pod.spec.get(field):
            yield overlay.finding(
                pod, field, "a pod must not share this with its node or its containers"
            )
    for volume in pod.spec.get("volumes") or ():
        if set(volume) == {"name"}:
            yield overlay.finding(pod, f"volumes[{volume['name']}]", "has no type")
        if kinds := set(volume) - {"name"} - _VOLUMES:
            why = f"{sorted(kinds)[0]} is not allowed by the profile restricted"
            yield overlay.finding(pod, f"volumes[{volume.get('name')}]", why)
    account = pod.spec.get("serviceAccountName")
    if pod.spec.get("automountServiceAccountToken") is not False:
        why = "set it to false: no process needs the Kubernetes API"
        yield overlay.finding(pod, "automountServiceAccountToken", why)
    if account is None or overlay.get("ServiceAccount", account) is None:
        yield overlay.finding(pod, "serviceAccountName", f"there is no ServiceAccount {account}")
    context = pod.spec.get("securityContext") or {}
    if context.get("runAsUser") == 0 or context.get("runAsNonRoot") is False:
        yield overlay.finding(pod, "securityContext", "runs as root; set another runAsUser")
    if context.get("sysctls"):
        yield overlay.finding(pod, "securityContext.sysctls", "not allowed")


def _container(
    overlay: Overlay, pod: Pod, path: str, container: Mapping[str, Any]
) -> Iterator[Finding]:
    own = container.get("securityContext") or {}
    whole = {**(pod.spec.get("securityContext") or {}), **own}
    capabilities = own.get("capabilities") or {}
    profile = (whole.get("seccompProfile") or {}).get("type")
    user = whole.get("runAsUser")
    wrong = {
        "runAsNonRoot": whole.get("runAsNonRoot") is not True and "must be true",
        "runAsUser": (not isinstance(user, int) or user == 0) and "must be a number, not 0",
        "allowPrivilegeEscalation": own.get("allowPrivilegeEscalation") is not False
        and "must be false",
        "readOnlyRootFilesystem": own.get("readOnlyRootFilesystem") is not True
        and "must be true; mount an emptyDir where it writes",
        "privileged": bool(own.get("privileged")) and "must not be set",
        "procMount": own.get("procMount", "Default") != "Default" and "must be Default",
        "capabilities.drop": "ALL" not in (capabilities.get("drop") or ()) and "must contain ALL",
        "capabilities.add": bool(capabilities.get("add")) and "must not be set",
        "seccompProfile": profile not in _PROFILES and "must be RuntimeDefault or Localhost",
    }
    if overlay.assigns_users:
        for field in ("runAsUser", "fsGroup"):
            wrong[field] = (
                field in whole and "is set by OpenShift: list the component openshift last"
            )
    if module(container) == "workers":
        place = str((whole.get("seccompProfile") or {}).get("localhostProfile", ""))
        known = {f"profiles/{each.name}" for each in _ON_NODES.glob("*.json")}
        known |= {f"operator/{name_of(each)}.json" for each in overlay.of("SeccompProfile")}
        wrong["seccompProfile.localhostProfile"] = (
            place not in known and "must be one of deploy/node/seccomp/: the sandbox needs it"
        )
    for field, why in wrong.items():
        if why:
            yield overlay.finding(pod, f"{path}.securityContext.{field}", why)
    for port in container.get("ports") or ():
        if port.get("hostPort"):
            yield overlay.finding(pod, f"{path}.ports", "hostPort is not allowed")
    yield from _keys(overlay, pod, path, container)


def _keys(overlay: Overlay, pod: Pod, path: str, container: Mapping[str, Any]) -> Iterator[Finding]:
    """Check that only the signer can read private keys. A worker processes untrusted models."""
    if not is_ours(container) or module(container) == "signer":
        return
    signers = {
        mount["name"]
        for _, each in pod.containers()
        if module(each) == "signer"
        for mount in each.get("volumeMounts") or ()
    }
    private = {
        volume["name"]
        for volume in pod.spec.get("volumes") or ()
        if "secret" in volume
        or (volume["name"] in signers and (volume.get("emptyDir") or {}).get("medium") == "Memory")
    }
    for mount in container.get("volumeMounts") or ():
        if mount["name"] in private:
            why = "the volume with private keys is for the signer only"
            yield overlay.finding(pod, f"{path}.volumeMounts[{mount['name']}]", why)
