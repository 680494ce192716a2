"""Reads the schemas of messages from asyncapi.yaml."""

from __future__ import annotations

import json

import yaml

from tests.support.project.project import ROOT

API = yaml.safe_load((ROOT / "asyncapi.yaml").read_text())
MESSAGES = API["components"]["messages"]


def payload(name: str) -> dict:
    return json.loads((ROOT / MESSAGES[name]["payload"]["$ref"]).read_text())
