"""Builds the Helm chart: ``python -m deploy.chart --out out/chart --metadata out/images.json``.

The chart has no manifests of its own. It is ``deploy/helm/`` with the objects and patches of
``deploy/k8s/`` as data, so Helm and kustomize install the same farm.
"""

from __future__ import annotations

import argparse
import json
import shutil
import sys
import tomllib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import yaml

from deploy import set_images
from deploy.check import render
from deploy.check.model import Object, name_of
from deploy.check.references import OF_THE_CLUSTER
from deploy.check.settings import SECRETS
from deploy.check.variables import variables
from tinymlaas.contract.errors import Failure, TinymlaasError, UsageError

_HERE = Path(__file__).parent
SOURCE = _HERE / "helm"
_UNDERSTOOD = {
    *("apiVersion", "kind", "resources", "components", "patches"),
    *("configMapGenerator", "generatorOptions"),
}


def main(arguments: Sequence[str] | None = None) -> int:
    """Write the chart; return the process's status."""
    parser = argparse.ArgumentParser(prog="python -m deploy.chart", description=__doc__)
    parser.add_argument("--out", type=Path, default=Path("out/chart"), metavar="DIR")
    parser.add_argument("--metadata", type=Path, metavar="FILE", help="from docker buildx bake")
    parser.add_argument("--image", action="append", default=[], metavar="NAME=REF@DIGEST")
    asked = parser.parse_args(arguments)
    try:
        write(asked.out, set_images.given(asked.metadata, asked.image))
    except (TinymlaasError, OSError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    print(asked.out)
    return 0


def write(folder: Path, images: Mapping[str, tuple[str, str]]) -> None:
    """Write the chart. Images that are not given are those of the overlay dev.

    Raises:
        UsageError: `folder` has other files, or there is no image of a given name.
    """
    if any(folder.glob("*")) and not (folder / "farm.json").exists():
        raise UsageError(f"{folder} holds files that are not part of a chart: choose another --out")
    # Patches are applied in the order of values.yaml.
    names = list(_loaded(SOURCE / "values.yaml")["components"])
    pinned = _images(images)
    farm = {
        "objects": unhashed(render.objects(render.K8S / "base" / "namespaced")),
        "components": [{"name": name, **_component(_folder_of(name))} for name in names],
        "devices": _component(_folder_of("devices"))["objects"],
        "images": pinned,
        "clusterKinds": sorted(OF_THE_CLUSTER),
    }
    version = tomllib.loads((_HERE.parent / "pyproject.toml").read_text())["project"]["version"]
    about = _loaded(SOURCE / "Chart.yaml") | {"version": version, "appVersion": version}
    shutil.copytree(SOURCE, folder, ignore=shutil.ignore_patterns("*.schema.*"), dirs_exist_ok=True)
    (folder / "Chart.yaml").write_text(yaml.safe_dump(about, sort_keys=False))
    (folder / "images.txt").write_text("".join(f"{each}\n" for each in pinned.values()))
    (folder / "farm.json").write_text(json.dumps(farm, indent=1))
    (folder / "values.schema.json").write_text(json.dumps(_schema(names, pinned), indent=1))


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


def _component(folder: Path) -> dict[str, list[Object]]:
    """Return the objects and patches of a kustomize component.

    Raises:
        Failure: it uses more of kustomize than the chart can do.
    """
    content = _loaded(folder / "kustomization.yaml")
    if unknown := sorted(set(content) - _UNDERSTOOD):
        raise Failure(f"{folder}: the chart cannot do {unknown[0]}; write a strategic merge patch")
    parts = [_component(folder / name) for name in content.get("components", ())]
    objects = [each for part in parts for each in part["objects"]]
    patches = [each for part in parts for each in part["patches"]]
    for name in content.get("resources", ()):
        objects += yaml.safe_load_all((folder / name).read_text(encoding="utf-8"))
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


def _images(given: Mapping[str, tuple[str, str]]) -> dict[str, str]:
    local = _loaded(render.K8S / "overlays" / "dev" / "kustomization.yaml")["images"]
    found = {
        each["name"]: f"{each.get('newName', each['name'])}:{each['newTag']}" for each in local
    }
    if unknown := sorted(set(given) - set(found)):
        raise UsageError(f"no image is called {unknown[0]}; there are: {', '.join(found)}")
    return found | {name: "@".join(image) for name, image in given.items()}


def _schema(components: Sequence[str], images: Mapping[str, str]) -> dict[str, Any]:
    schema = _loaded(SOURCE / "values.schema.yaml")
    del schema["definitions"]
    values = schema["properties"]
    values["components"]["properties"] = {name: {"type": "boolean"} for name in components}
    values["images"]["properties"] = {Path(name).name: {"type": "string"} for name in images}
    (setting,) = values["settings"]["patternProperties"].values()
    ours = sorted(name for name in variables() - set(SECRETS) if name.startswith("TINYMLAAS_"))
    values["settings"]["properties"] = dict.fromkeys(ours, setting)
    return schema


def _loaded(path: Path) -> dict[str, Any]:
    return dict(yaml.safe_load(path.read_text(encoding="utf-8")))


if __name__ == "__main__":
    sys.exit(main())
