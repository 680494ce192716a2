"""Converts the manifests of ``deploy/k8s/`` to the data in ``deploy/helm/generated/``.

The chart has no manifests of its own, so Helm and kustomize install the same farm.
"""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import yaml

from deploy.check import render
from deploy.check.model import Object, name_of
from deploy.check.references import OF_THE_CLUSTER
from deploy.check.settings import SECRETS
from deploy.check.variables import variables
from deploy.placeholders import DEVICES_TEMPLATE, POOL, POOL_TEMPLATE
from deploy.pool_objects import external_secret, scaled_object
from deploy.prometheus.rule import BlockDumper
from deploy.secrets import keys_made
from tinymlaas.contract.errors import Failure

_HERE = Path(__file__).parent
CHART = _HERE / "helm"
INDEX = Path("generated", "index.yaml")
_BASE = render.K8S / "base" / "namespaced"
_LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
_UNDERSTOOD = {
    *("apiVersion", "kind", "resources", "components", "patches"),
    *("configMapGenerator", "generatorOptions"),
}


def files() -> dict[Path, Callable[[], str]]:
    """Return the function that generates each file."""
    folder = CHART / INDEX.parent
    return {
        CHART / "Chart.yaml": _chart_with_version,
        CHART / "values.schema.json": _schema,
        CHART / INDEX: lambda: index(default_images()),
        folder / "base.yaml": _base,
        folder / "pool.yaml": _pool,
        folder / "devices.yaml": _devices,
        **{
            folder / "components" / f"{name}.yaml": partial(_component, name)
            for name in component_names()
        },
    }


def component_names() -> list[str]:
    """Return the chart's components, in the order in which their patches are applied."""
    return list(read_yaml(CHART / "values.yaml")["components"])


def default_images() -> dict[str, str]:
    """Return the images of the overlay dev, by their names in the manifests."""
    images = read_yaml(render.K8S / "overlays" / "dev" / "kustomization.yaml")["images"]
    return {
        each["name"]: f"{each.get('newName', each['name'])}:{each['newTag']}" for each in images
    }


def index(images: Mapping[str, str]) -> str:
    """Return the text of the file `INDEX` for a chart that installs `images`."""
    content = {
        "components": component_names(),
        "images": dict(images),
        "clusterKinds": sorted(OF_THE_CLUSTER),
    }
    return _to_yaml(content, Path(__file__))


def _chart_with_version() -> str:
    project = tomllib.loads((_HERE.parent / "pyproject.toml").read_text(encoding="utf-8"))
    version = project["project"]["version"]
    text = (CHART / "Chart.yaml").read_text(encoding="utf-8")
    return re.sub(r"(?m)^(version|appVersion): .*", rf"\1: {version}", text)


def _schema() -> str:
    """Return values.schema.yaml as JSON, with the names of components, images and settings."""
    schema = read_yaml(CHART / "values.schema.yaml")
    del schema["definitions"]
    values = schema["properties"]
    values["components"]["properties"] = {name: {"type": "boolean"} for name in component_names()}
    values["images"]["properties"] = {
        Path(name).name: {"type": "string"} for name in default_images()
    }
    (setting,) = values["settings"]["patternProperties"].values()
    ours = sorted(name for name in variables() - set(SECRETS) if name.startswith("TINYMLAAS_"))
    values["settings"]["properties"] = dict.fromkeys(ours, setting)
    return json.dumps(schema, indent=1) + "\n"


def _base() -> str:
    return _to_yaml({"objects": unhashed(render.objects(_BASE))}, _BASE)


def _pool() -> str:
    """Return the objects of an added pool. Its RabbitMQ user comes with the Secrets."""
    objects = render.objects(POOL_TEMPLATE)
    (labels,) = read_yaml(_BASE / "kustomization.yaml")["labels"]
    for each in objects:
        each["metadata"]["labels"] |= labels["pairs"]
        if each["kind"] == "Deployment":
            each["spec"]["template"]["metadata"]["labels"] |= labels["pairs"]
    secrets = [
        external_secret(name, keys) for (_, name), keys in keys_made([POOL]).items() if POOL in name
    ]
    by_component = {"external-secrets": secrets, "keda": [scaled_object(POOL)]}
    return _to_yaml({"objects": objects, "byComponent": by_component}, POOL_TEMPLATE)


def _devices() -> str:
    return _to_yaml({"objects": _read_objects(DEVICES_TEMPLATE)}, DEVICES_TEMPLATE)


def _component(name: str) -> str:
    return _to_yaml(_read_component(_folder_of(name)), _folder_of(name))


def unhashed(objects: Sequence[Object]) -> list[Object]:
    """Return rendered objects whose ConfigMaps have no digest in their names, and may be pruned."""
    text = json.dumps(objects)
    for name in (name_of(each) for each in objects if each["kind"] == "ConfigMap"):
        text = text.replace(name, name.rpartition("-")[0])
    found: list[Object] = json.loads(text)
    for each in found:
        if each["kind"] == "ConfigMap":
            each["metadata"].pop("annotations", None)
    return found


def _folder_of(name: str) -> Path:
    if name.startswith("node-"):
        return _HERE / "node" / name.removeprefix("node-")
    return render.K8S / "components" / name


def _read_component(folder: Path) -> dict[str, list[Object]]:
    """Return the objects and patches of a kustomize component.

    Raises:
        Failure: it uses more of kustomize than the chart can do.
    """
    content = read_yaml(folder / "kustomization.yaml")
    if unknown := sorted(set(content) - _UNDERSTOOD):
        raise Failure(f"{folder}: the chart cannot do {unknown[0]}; write a strategic merge patch")
    parts = [_read_component(folder / name) for name in content.get("components", ())]
    objects = [each for part in parts for each in part["objects"]]
    patches = [each for part in parts for each in part["patches"]]
    for name in content.get("resources", ()):
        objects += _read_objects(folder / name)
    for each in content.get("configMapGenerator", ()):
        data = dict(literal.split("=", 1) for literal in each.get("literals", ()))
        data |= {n: (folder / n).read_text(encoding="utf-8") for n in each.get("files", ())}
        named = {"name": each["name"]}
        if each.get("behavior") == "merge":
            patches.append({"target": {"kind": "ConfigMap", **named}, "patch": {"data": data}})
        else:
            objects.append(
                {"apiVersion": "v1", "kind": "ConfigMap", "metadata": named, "data": data}
            )
    for each in content.get("patches", ()):
        patch = yaml.safe_load(each.get("patch", ""))
        if not isinstance(patch, dict):
            raise Failure(f"{folder}: the chart takes only inline strategic merge patches")
        del patch["apiVersion"], patch["kind"], patch["metadata"]["name"]
        patches.append({"target": each["target"], "patch": patch})
    return {"objects": objects, "patches": patches}


def read_yaml(path: Path) -> dict[str, Any]:
    """Return the only document of a YAML file."""
    (document,) = _read_objects(path)
    return document


def _read_objects(path: Path) -> list[Object]:
    return list(yaml.load_all(path.read_text(encoding="utf-8"), _LOADER))


def _to_yaml(content: Mapping[str, Any], source: Path) -> str:
    path = source.relative_to(_HERE.parent).as_posix()
    text = yaml.dump(content, Dumper=BlockDumper, sort_keys=False, width=10_000)
    return f"# Written by `python -m deploy.generate` from {path}.\n{text}"
