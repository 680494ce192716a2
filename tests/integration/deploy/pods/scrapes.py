"""Scrapes pods as Prometheus does with the shipped PodMonitors, and selects among the series."""

from __future__ import annotations

import re
from urllib.parse import urlencode

from prometheus_client.parser import text_string_to_metric_families

from tests.integration.deploy.pods.manifests import Object, chosen, loaded
from tests.integration.deploy.pods.pods import RunningPod
from tests.support.project.project import ROOT

Labels = dict[str, str]  # of one series; its metric is the label __name__

_COMPONENT = ROOT / "deploy" / "k8s" / "components" / "prometheus-operator"


def list_endpoints(running: RunningPod) -> list[Object]:
    """Return where the monitors look for a pod's metrics. They skip a port that it lacks."""
    objects = [each for path in _COMPONENT.glob("*.yaml") for each in loaded(path)]
    monitors = [each["spec"] for each in objects if each["kind"] == "PodMonitor"]
    ports = {port["name"] for port in running.main.spec.get("ports", ())}
    return [
        endpoint
        for monitor in monitors
        if chosen(monitor["selector"], running.pod.labels)
        for endpoint in monitor["podMetricsEndpoints"]
        if endpoint["port"] in ports
    ]


def scrape(running: RunningPod, endpoint: Object) -> list[Labels]:
    """Return the series that Prometheus would keep of one endpoint."""
    path = endpoint["path"]
    if "params" in endpoint:
        path += "?" + urlencode(endpoint["params"], doseq=True)
    status, text = running.page(running.main.port(endpoint["port"]), path)
    assert status == 200, f"{running.name} {path}"
    (job,) = (rule for rule in endpoint["relabelings"] if rule["targetLabel"] == "job")
    series = [
        sample.labels | {"__name__": sample.name, "job": job["replacement"]}
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    ]
    for rule in endpoint.get("metricRelabelings", ()):
        series = [labels for labels in series if _is_kept(labels, rule)]
    return series


def _is_kept(labels: Labels, rule: Object) -> bool:
    (source,) = rule["sourceLabels"]
    matches = re.fullmatch(rule["regex"], labels.get(source, "")) is not None
    return {"keep": matches, "drop": not matches}[rule["action"]]


def is_selected(labels: Labels, selector: str) -> bool:
    """Return whether a selector such as ``up{job="a", instance=~"b.*"}`` takes this series."""
    name, _, matchers = selector.partition("{")
    patterns = {"__name__": name}
    for label, operator, value in re.findall(r'(\w+)([=!~]+)"([^"]*)"', matchers):
        patterns[label] = {"=": re.escape(value), "=~": value}[operator]
    return all(re.fullmatch(each, labels.get(label, "")) for label, each in patterns.items())
