"""Converts the pods of the overlay dev to ``compose.yaml``, so that both run the same farm.

| in a pod | in Compose |
| --- | --- |
| a container, or a sidecar | a service; a sidecar's has no network |
| an init container | a first command of the sidecar, with which it shares a folder in memory |
| a ConfigMap or Secret | files below ``state/``, which are written as ``inputs.yaml`` says |
| an emptyDir | a tmpfs, or a volume in memory if two services share it |
| a volume claim with ``fsGroup`` | a volume, whose owner the service ``volume-owners`` sets |
| a CronJob | a service that runs the command every night |
"""

from __future__ import annotations

import functools
import shlex
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml

from deploy.build_images import LOCAL_REGISTRY, LOCAL_TAG
from deploy.chart_data import read_yaml, unhashed
from deploy.check import render
from deploy.check.model import Object, Overlay, Pod, quantity
from deploy.compose.state import COMPOSE_FILE, FOLDER, INPUTS_FILE, OWNERS_SERVICE, STORE_SERVICE
from deploy.prometheus.rule import BlockDumper
from tinymlaas.contract.errors import Failure
from tinymlaas.farm.private_servers import NO_PROXY_VARIABLES

_HEAD = """\
# Written by `python -m deploy.generate` from deploy/k8s/overlays/dev and additions.yaml.
# Start it with `make compose`, which writes the folder state/: docs/farm/compose.md.
"""
_OURS = "tinymlaas/"
_SETTINGS = {"TINYMLAAS_S3_ENDPOINT": "http://s3:8333", "TINYMLAAS_LOG_LEVEL": "${LOG_LEVEL:-INFO}"}
_GC_COMPONENT = render.K8S / "components" / "store-gc" / "gc.yaml"
# The folders that everybody may write to in the images that mount a tmpfs there.
_WRITABLE_IN_IMAGES = {"/tmp", "/var/lib/rabbitmq", "/var/log/rabbitmq"}  # noqa: S108
# The scheduler may need the engine's proxy for webhooks and sign-in, so it keeps the engine's list
# of exceptions. A variable in the Compose file would replace that list.
_WITH_DIRECT_STORE = ("sh", "-c", 'export no_proxy="s3,$${no_proxy:-$$NO_PROXY}"; exec "$$@"', "sh")
# This replaces the store's sidecar, which must keep running only because a pod's volume is root's.
# The program itself always succeeds, but the images of 0.6.0 lack it.
_MAKE_DURABLE = (
    "python -m tinymlaas.system.durable_folder {path} 2>&1 ||\n"
    "  echo 'warning: the images are too old to keep jobs through a power cut: run make images'\n"
)
_SANDBOX_OPTIONS = (
    "seccomp=./state/seccomp.json",
    # The engines' default profile forbids the sandbox's mounts.
    "apparmor=${APPARMOR_PROFILE:-unconfined}",
)
# Probes only restart a container on Kubernetes, and Compose would not.
_IGNORED_FIELDS = {"ports", "lifecycle", "startupProbe", "livenessProbe", "readinessProbe"}
_CONVERTED_FIELDS = {
    *("name", "image", "imagePullPolicy", "command", "args", "env", "envFrom"),
    *("resources", "securityContext", "volumeMounts", "restartPolicy"),
}


@dataclass
class ComposeProject:
    """What the generated files hold."""

    # The content of compose.yaml.
    compose: Object
    # For each service, the Secret and key of each of its secret variables.
    secret_variables: dict[str, dict[str, list[str]]] = field(default_factory=dict)
    # The files of each ConfigMap that a service mounts.
    config_maps: dict[str, dict[str, str]] = field(default_factory=dict)


def files() -> dict[Path, Callable[[], str]]:
    """Return the function that generates each file."""
    project = functools.cache(lambda: convert(render.objects(render.K8S / "overlays" / "dev")))
    return {
        COMPOSE_FILE: lambda: _to_yaml(project().compose),
        INPUTS_FILE: lambda: _to_yaml(
            {"secretVariables": project().secret_variables, "configMaps": project().config_maps}
        ),
    }


def convert(objects: list[Object]) -> ComposeProject:
    """Return the Compose project for a farm's rendered manifests.

    Raises:
        Failure: a container has a field that Compose would silently go without.
    """
    gc_objects = yaml.safe_load_all(_GC_COMPONENT.read_text(encoding="utf-8"))
    overlay = Overlay("dev", [*unhashed(objects), *gc_objects])
    project = ComposeProject(read_yaml(FOLDER / "additions.yaml"))
    additions = project.compose["services"]
    project.compose["services"] = {}
    for pod in overlay.pods:
        _PodConverter(overlay, pod, project).add_services()
    for name, addition in additions.items():
        _extend_service(project.compose["services"].setdefault(name, {}), addition)
    scheduler = project.compose["services"]["scheduler"]
    scheduler["entrypoint"] = [*_WITH_DIRECT_STORE, *scheduler["entrypoint"]]
    for service in project.compose["services"].values():
        if service is not scheduler:
            service["environment"] = dict.fromkeys(NO_PROXY_VARIABLES, "*") | service.get(
                "environment", {}
            )
        _complete_service(service)
    project.config_maps["prometheus"] = {"prometheus.yml": _prometheus_settings(overlay)}
    return project


@dataclass(frozen=True)
class _PodConverter:
    """Adds the services and volumes of one pod to a project."""

    overlay: Overlay
    pod: Pod
    project: ComposeProject

    def add_services(self) -> None:
        name = self.pod.name
        (container,) = self.pod.spec["containers"]
        service = self._add_service(name, container)
        service["networks"] = ["farm"]
        service["stop_grace_period"] = f"{self.pod.spec['terminationGracePeriodSeconds']}s"
        if (self.pod.replicas or 1) > 1:
            service["deploy"] = {"mode": "replicated", "replicas": self.pod.replicas}
        if self.pod.kind == "StatefulSet":
            service["hostname"] = name  # RabbitMQ finds its data by this name
        elif self.pod.kind == "CronJob":
            service["entrypoint"] = [*self._nightly_command(), *service["entrypoint"]]
            service["depends_on"] = ["s3"]
        else:
            service["depends_on"] = ["rabbitmq", "s3", *self._add_sidecar()]

    def _nightly_command(self) -> list[str]:
        """Return the words that run a command at the time of the pod's CronJob."""
        cron_job = self.overlay.get("CronJob", self.pod.name) or {}
        minute, hour, *days = cron_job["spec"]["schedule"].split()
        if days != ["*"] * 3:
            raise Failure(f"{self.pod.owner}: deploy/compose/ converts only a daily schedule")
        variable = f"{self.pod.name.upper().replace('-', '_')}_TIME"
        time_of_day = f"${{{variable}:-{int(hour):02}:{int(minute):02}}}"
        return ["python", "/etc/nightly/nightly.py", time_of_day]

    def _add_sidecar(self) -> list[str]:
        """Add the pod's sidecar, if it has one, and return its name."""
        if "initContainers" not in self.pod.spec:
            return []
        setup, sidecar = self.pod.spec["initContainers"]
        mounts = {m["name"]: m for m in [*setup["volumeMounts"], *sidecar["volumeMounts"]]}
        script = f'{shlex.join(setup["command"])} && exec "$$@"'
        command = ["sh", "-c", script, "sh", *sidecar["command"]]
        name = f"{sidecar['name']}-{self.pod.labels['tinymlaas.dev/pool']}"
        container = {**sidecar, "command": command, "volumeMounts": list(mounts.values())}
        self._add_service(name, container)["network_mode"] = "none"
        return [name]

    def _add_service(self, name: str, container: Mapping[str, Any]) -> Object:
        if unknown := sorted({*container} - _CONVERTED_FIELDS - _IGNORED_FIELDS):
            raise Failure(f"{self.pod.owner}: deploy/compose/ cannot convert {unknown[0]} yet")
        security = container["securityContext"]
        volumes, tmpfs_bytes = self._convert_mounts(container)
        # An emptyDir is on the node's disk, but a tmpfs counts as the container's memory.
        memory = quantity(container["resources"]["limits"]["memory"]) + sum(tmpfs_bytes.values())
        service = {
            "image": container["image"],
            "entrypoint": container.get("command"),
            "command": container.get("args"),
            **self._convert_variables(name, container),
            "user": self._owner,
            "read_only": security["readOnlyRootFilesystem"],
            "security_opt": list(_SANDBOX_OPTIONS) if "seccompProfile" in security else None,
            "mem_limit": f"{int(memory) >> 20}m",
            "volumes": volumes,
            "tmpfs": list(_tmpfs_mounts(tmpfs_bytes)),
        }
        service = {key: value for key, value in service.items() if value}
        self.project.compose["services"][name] = service
        return service

    def _convert_variables(self, name: str, container: Mapping[str, Any]) -> Object:
        plain: dict[str, str] = {}
        for source in container.get("envFrom", ()):
            plain |= self._config_map(source["configMapRef"]["name"]) | _SETTINGS
        secret = {}
        for variable in container.get("env", ()):
            if "value" in variable:
                plain[variable["name"]] = variable["value"]
            else:
                reference = variable["valueFrom"]["secretKeyRef"]
                secret[variable["name"]] = [reference["name"], reference["key"]]
        if not secret:
            return {"environment": plain}
        self.project.secret_variables[name] = secret
        return {"environment": plain, "env_file": [f"./state/env/{name}.env"]}

    def _convert_mounts(self, container: Mapping[str, Any]) -> tuple[list[str], dict[str, int]]:
        """Return the service's volumes, and the size of each of its tmpfs mounts by path."""
        sources = {volume["name"]: volume for volume in self.pod.spec["volumes"]}
        volumes, tmpfs_bytes = [], {}
        for mount in container["volumeMounts"]:
            source, path = sources.get(mount["name"]), mount["mountPath"]
            if source is None:
                volumes.append(f"{self._add_claimed_volume(mount['name'])}:{path}")
            elif "emptyDir" not in source:
                folder = Path(self._add_files(source), mount.get("subPath", ""))
                volumes.append(f"./state/mounts/{folder}:{path}:ro,z")
            elif mount["name"] in self._shared_volumes():
                volumes.append(f"{self._add_shared_volume(source)}:{path}:z")
            else:
                tmpfs_bytes[path] = int(quantity(source["emptyDir"]["sizeLimit"]))
        return volumes, tmpfs_bytes

    def _add_files(self, source: Object) -> str:
        """Return the name of the Secret or ConfigMap that a volume shows."""
        if "secret" in source:
            return str(source["secret"]["secretName"])
        name: str = source["configMap"]["name"]
        if content := self._config_map(name):  # the keyring comes with the Secrets
            self.project.config_maps[name] = content
        return name

    def _add_claimed_volume(self, claim: str) -> str:
        name = f"{self.pod.name}-{claim}"
        self.project.compose["volumes"][name] = {}
        owners = self.project.compose["services"].setdefault(OWNERS_SERVICE, _owners_service())
        path = f"/volumes/{name}"
        owners["volumes"].append(f"{name}:{path}")
        # Docker gives an empty volume the owner that the folder has in the next image to mount it.
        change = f"touch {path}/.keep; chown {self._owner} {path}"
        owners["command"][0] += f"if [ -O {path} ]; then {change}; fi\n"
        if self.pod.name == STORE_SERVICE:
            owners["command"][0] += _MAKE_DURABLE.format(path=path)
        return name

    def _add_shared_volume(self, source: Object) -> str:
        name = f"{self.pod.name}-{source['name']}"
        # It has no size, which Podman would take for a quota on the disk.
        self.project.compose["volumes"][name] = {
            "driver_opts": {"type": "tmpfs", "device": "tmpfs", "o": "mode=1777"}
        }
        return name

    def _shared_volumes(self) -> set[str]:
        """Return the volumes that both the main container and another one mount."""
        main, others = (
            {mount["name"] for container in containers for mount in container["volumeMounts"]}
            for containers in (self.pod.spec["containers"], self.pod.spec.get("initContainers", ()))
        )
        return main & others

    def _config_map(self, name: str) -> dict[str, str]:
        return dict((self.overlay.get("ConfigMap", name) or {}).get("data", {}))

    @property
    def _owner(self) -> str:
        return "{runAsUser}:{runAsGroup}".format_map(self.pod.spec["securityContext"])


def _tmpfs_mounts(sizes: Mapping[str, int]) -> Iterator[str]:
    """Yield a writable tmpfs for each path, with its size in bytes.

    Before 1.1.8, runc ignores ``mode=`` if the mount point exists, as it does from a container's
    second start on (opencontainers/runc#3911). Podman refuses ``uid=``. So the parent folder is a
    tmpfs too, in which the mount point is new at each start.
    """
    for path, size in sizes.items():
        if path not in _WRITABLE_IN_IMAGES:
            yield f"{Path(path).parent}:mode=755"
        yield f"{path}:exec,mode=1777,size={size}"


def _owners_service() -> Object:
    """Return a service that gives new volumes their owners, and makes the store's durable.

    `make compose` runs it first, and also reads and writes the volumes' marks with it.
    Podman would not restart a server that depended on it.
    """
    return {
        "image": f"{_OURS}scheduler",
        "entrypoint": ["sh", "-ec"],
        "command": [""],
        "user": "0:0",
        "read_only": True,
        "cap_add": ["CHOWN", "DAC_OVERRIDE", "FOWNER"],
        "network_mode": "none",
        "volumes": [],
        "restart": "no",
    }


def _extend_service(service: Object, addition: Object) -> None:
    for key, value in addition.items():
        service[key] = [*service.get(key, ()), *value] if isinstance(value, list) else value
    if "network_mode" in service:
        del service["networks"]


def _complete_service(service: Object) -> None:
    """Add what all services have, as Pod Security `restricted` demands, and the image's origin."""
    service["cap_drop"] = ["ALL"]
    service["security_opt"] = ["no-new-privileges", *service.get("security_opt", ())]
    service.setdefault("restart", "always")  # at boot, Podman starts no container with another
    service["logging"] = {"driver": "json-file", "options": {"max-size": "20m", "max-file": "3"}}
    image = service["image"]
    name = image.rpartition("/")[2].partition(":")[0]
    if image.startswith(_OURS):
        service["image"] = f"${{REGISTRY:-{LOCAL_REGISTRY}}}/{name}:${{TAG:-{LOCAL_TAG}}}"
        service["pull_policy"] = "never"
    elif not image.startswith("$"):
        # Podman has no default registry.
        repository = image if "/" in image else f"library/{image}"
        service["image"] = f"${{{name.upper()}_IMAGE:-docker.io/{repository}}}"


def _prometheus_settings(overlay: Overlay) -> str:
    """Return deploy/prometheus/prometheus.yml, with each container that a service's name has."""
    settings = read_yaml(FOLDER.parent / "prometheus" / "prometheus.yml")
    del settings["alerting"]
    settings["rule_files"] = [Path(path).name for path in settings["rule_files"]]
    jobs = []
    for job in settings["scrape_configs"]:
        host, _, port = job.pop("static_configs")[0]["targets"][0].partition(":")
        if names := list(_scraped_services(overlay, job["job_name"], host)):
            lookup = {"names": names, "type": "A", "port": int(port), "refresh_interval": "10s"}
            jobs.append(job | {"dns_sd_configs": [lookup]})
    return yaml.safe_dump(settings | {"scrape_configs": jobs}, sort_keys=False)


def _scraped_services(overlay: Overlay, job: str, example_host: str) -> Iterator[str]:
    for pod in overlay.pods:
        kind = pod.labels["app.kubernetes.io/name"]
        if job == f"tinymlaas-{kind}" or example_host.startswith(f"{kind}-"):
            yield pod.name


def _to_yaml(content: Mapping[str, Any]) -> str:
    return _HEAD + yaml.dump(content, Dumper=BlockDumper, sort_keys=False, width=10_000)
