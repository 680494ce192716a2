"""Writes the reference page of messages, from asyncapi.yaml, JSON Schemas and recorded examples."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import yaml

ROOT = Path(__file__).parents[1]
EXAMPLES = ROOT / "docs" / "reference" / "examples.json"
# What the farm takes its users send, and the reverse; the rest is between scheduler and workers.
CLIENTS = ("requests", "cancels", "questions", "answers", "results", "rollouts", "wakes")
INTERNAL = {
    "takeOutcome": "worker → scheduler",
    "takeHeartbeat": "worker → scheduler",
    "sendTask": "scheduler → worker",
    "sendKill": "scheduler → workers",
}
HEAD = """\
# Messages

All messages are CloudEvents 1.0 in structured JSON mode over AMQP 0-9-1.
Their content type is `application/cloudevents+json`.
[asyncapi.yaml](../../asyncapi.yaml) describes them for machines.
`tinymlaas/contract/schemas/` has a JSON Schema for each.
[Python and AMQP clients](../service/client.md#send-a-job-from-any-language) shows how to send one.

- All names on RabbitMQ begin with `TINYMLAAS_QUEUE_PREFIX`, if it is set.
- A message from a client has at most 256 KiB.
- The id of a compile request is the job's id: up to 64 letters, digits, `_` and `-`.
  The same request sent again under the same id is the same job.

The envelope:

| field | |
| --- | --- |
| `specversion` | `1.0` |
| `id` | 1 to 128 visible ASCII characters |
| `source` | the sender; up to 200 visible ASCII characters |
| `type` | as below |
| `time` | RFC 3339; optional |
| `datacontenttype` | `application/json`; optional |
| `traceparent`, `tracestate` | W3C trace context; optional |
| `data` | as below; unknown fields are refused |
"""
INTERNAL_HEAD = """
## Between scheduler and workers

Clients never see these messages.
Each message's schema describes its fields.
"""


class Types:
    """Describes each type once: under the message whose data it is, or at the end of the page."""

    def __init__(self) -> None:
        self.schemas: dict[str, dict[str, Any]] = {}
        self.linked: set[str] = set()
        self.message_of: dict[str, str] = {}

    def describe_data(self, schema: dict[str, Any], message: str) -> str:
        """Return the description of a message's `data`, or a link to an earlier one."""
        self.schemas |= schema["$defs"]
        name = schema["properties"]["data"]["$ref"].rpartition("/")[2]
        text = self._describe(name)
        self.message_of.setdefault(name, message)
        return f"\n{text}"

    def describe_linked(self) -> list[str]:
        """Return a section for each type that the page links to, in the order of their names."""
        texts: dict[str, str] = {}
        while missing := self.linked - texts.keys():  # a description may link to further types
            texts |= {name: self._describe(name) for name in missing}
        return [f"\n### {name}\n\n{text}" for name, text in sorted(texts.items())]

    def _describe(self, name: str) -> str:
        if message := self.message_of.get(name):
            return f"The same fields as in [{message}](#{message.replace('.', '')}).\n"
        schema = self.schemas[name]
        return f"{_prose(schema)}\n{_fields(schema, self)}" if schema else "Any JSON value.\n"

    def shown(self, schema: dict[str, Any]) -> str:
        """Return a type in words, with links to the types that it refers to."""
        if "$ref" in schema:
            name = schema["$ref"].rpartition("/")[2]
            self.linked.add(name)
            return f"[{name}](#{name.lower()})"
        for several in ("anyOf", "oneOf"):
            if several in schema:
                shown = [self.shown(each) for each in schema[several] if each.get("type") != "null"]
                return " or ".join(dict.fromkeys(shown))
        if "const" in schema:
            return f"`{json.dumps(schema['const'])}`"
        if schema.get("type") == "array":
            return f"list of {self.shown(schema.get('items') or {'type': 'anything'})}"
        if schema.get("type") == "object":
            values = [*schema.get("patternProperties", {}).values()]
            inner = schema.get("additionalProperties") or (values[0] if values else None)
            return f"object of {self.shown(inner)}" if isinstance(inner, dict) else "object"
        return str(schema.get("type", "anything")) + _bounds(schema)


def page() -> str:
    """Return the page: the clients' messages, the farm's own, and the types of the former."""
    api = yaml.safe_load((ROOT / "asyncapi.yaml").read_text())
    examples = json.loads(EXAMPLES.read_text())
    types = Types()
    parts = [HEAD, "\n## Between clients and the farm\n"]
    inside = [INTERNAL_HEAD]
    for name, channel in api["channels"].items():
        sections = _channel(api, name, channel, examples, types)
        (parts if name in CLIENTS else inside).extend(sections)
    return "".join([*parts, *inside, "\n## Types\n", *types.describe_linked()])


def _channel(
    api: dict[str, Any], name: str, channel: dict[str, Any], examples: dict[str, Any], types: Types
) -> list[str]:
    parts = []
    # The table names the exchange and the key already.
    about = re.sub(r"^Exchange \S+(, key \S+)?\.( |$)", "", _prose(channel))
    for message, reference in channel["messages"].items():
        if name == "answers" and message in api["channels"]["results"]["messages"]:
            continue
        described = api["components"]["messages"][reference["$ref"].rpartition("/")[2]]
        file = described["payload"]["$ref"]
        schema = json.loads((ROOT / file).read_text())
        exchange = channel["bindings"]["amqp"].get("exchange", {}).get("name")
        parts += [
            f"\n### {described['name']}\n\n{_prose(schema)}\n\n| | |\n| --- | --- |\n",
            f"| direction | {_direction(api, name)} |\n",
            f"| exchange | {f'`{exchange}`' if exchange else 'none: sent to the queue'} |\n",
            f"| {'routing key' if exchange else 'queue'} | {_address(channel)} |\n",
            f"| schema | [{Path(file).name}](../../{file}) |\n",
            f"\n{about}\n" if about else "",
        ]
        if name in CLIENTS:
            parts.append(types.describe_data(schema, described["name"]))
        example = json.dumps(examples[message], indent=2, ensure_ascii=False)
        parts.append(f"\n```json\n{example}\n```\n")
    return parts


def _direction(api: dict[str, Any], channel: str) -> str:
    for name, operation in api["operations"].items():
        if operation["channel"]["$ref"].rpartition("/")[2] == channel:
            taken = operation["action"] == "receive"
            return INTERNAL.get(name, "client → farm" if taken else "farm → client")
    raise KeyError(channel)


def _address(channel: dict[str, Any]) -> str:
    if channel["address"] is None:
        return "the reply queue that the question names"
    address = re.sub(r"\{(\w+)\}", r"<\1>", channel["address"])
    return f"`{address}`"


def _prose(schema: dict[str, Any]) -> str:
    """Return a schema's description, with each paragraph or list item on a line of its own."""
    text = schema.get("description", "").replace("``", "`").replace("<", "\\<")
    return "\n\n".join(
        "\n".join(" ".join(item.split()) for item in re.split(r"\n(?=- )", paragraph))
        for paragraph in text.split("\n\n")
    )


def _fields(schema: dict[str, Any], types: Types) -> str:
    if "enum" in schema:
        return f"\nOne of {', '.join(f'`{value}`' for value in schema['enum'])}.\n"
    rows = []
    for name, field in schema.get("properties", {}).items():
        required = name in schema.get("required", ())
        default = "required" if required else f"`{json.dumps(field.get('default'))}`"
        rows.append(f"| `{name}` | {types.shown(field)} | {_short(default)} |\n")
    return "\n| field | type | default |\n| --- | --- | --- |\n" + "".join(rows)


def _short(default: str) -> str:
    return {"`null`": "–"}.get(default, default if len(default) < 60 else "its own defaults")


def _bounds(schema: dict[str, Any]) -> str:
    words = []
    low, high = schema.get("minimum"), schema.get("maximum")
    if low is not None and high is not None:
        words.append(f"{low:,} to {high:,}")
    elif low is not None:
        words.append(f"{low:,} or more")
    if "exclusiveMinimum" in schema:
        words.append(f"above {schema['exclusiveMinimum']}")
    if "maxLength" in schema and "pattern" not in schema:
        words.append(f"up to {schema['maxLength']} characters")
    if "pattern" in schema:
        pattern = schema["pattern"].replace("|", "\\|")
        words.append(f"`{pattern}`")
    if "format" in schema:
        words.append(str(schema["format"]))
    return f", {', '.join(words)}" if words else ""
