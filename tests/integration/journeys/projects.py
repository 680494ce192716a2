"""What a user has and types on a journey, up to the module and its new weights."""

from __future__ import annotations

import json
import os
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np

import tinymlaas
from scripts.reference_journeys import Delivery, Input, Journey, Numbers, Source
from tests.integration.journeys.network import FFT, Network, compute_motion_features
from tests.integration.journeys.sensor import AXES, CLASSES, RATE_HZ, WINDOW, Recording, Sensor
from tests.support.cli.runner import Cli

_STREAM_HOP = 8


class Refused(Exception):
    """A command has ended with status 2; the text is what it has printed on stderr."""


def _choose_units(journey: Journey) -> tuple[float, ...]:
    """Return the size of each axis. One large axis damages plain int8, so the job mixes types."""
    if journey.numbers in (Numbers.INT8, Numbers.COMPRESSED):
        return (0.4, 0.4, 0.8)
    if journey.numbers is Numbers.MIXED and journey.input is Input.FEATURES:
        return (0.4, 0.4, 3000.0)  # logarithmic spectra survive coarser steps than readings do
    return (0.4, 0.4, 300.0)  # g, and degrees a second


class Project:
    """A user's folder, in which the commands of one journey run."""

    def __init__(self, journey: Journey, cli: Cli) -> None:
        self.journey = journey
        self.folder = cli.home
        self.board = "arduino-mega2560" if journey.delivery is Delivery.ARDUINO else "nucleo-l4r5zi"
        self.module = self.folder / f"net-{self.board}.zip"
        self.hop = _STREAM_HOP if journey.input is Input.STREAM else WINDOW
        self._cli = cli
        self.sensor = Sensor(
            units=_choose_units(journey),
            same_spectra=journey.source is Source.RECORDINGS and journey.input is Input.PLAIN,
            take_windows=200 if journey.long_memory else 4,
        )

    def run(self, *arguments: str | Path, **options: Any) -> str:
        """Run a command with `options` as its flags, and return what it prints."""
        words = list(arguments)
        for name, value in options.items():
            words.append(f"--{name.replace('_', '-')}")
            if value is not True:
                words.append(str(value))
        ran = self._cli(*words)
        if ran.status == 2:
            raise Refused(ran.err)
        assert ran.status == 0, ran.err
        return ran.out

    def change_movements(self) -> None:
        """Let the world change, so that the first weights are wrong and their scales too small."""
        units = tuple(1.5 * each for each in self.sensor.units)
        self.sensor = replace(self.sensor, units=units, class_shift=1)

    def _choose_options(self) -> dict[str, Any]:
        """Return the options that `compile` and `train` have in common on this journey."""
        options = {"name": "net", "compiler": "native", "first": True}
        if self.journey.numbers is Numbers.COMPRESSED:
            options |= {"max_loss": "5%", "max_flash": "16k"}
        if self.journey.input is Input.STREAM:
            options["stream"] = self.hop
        if self.journey.input is Input.STATE:
            options["state"] = "auto"
        if self.journey.delivery is Delivery.NEW_WEIGHTS:
            options |= {"updatable": True, "min_accuracy": "90%"}
        return options


class RecordingsProject(Project):
    """The user has labelled logs, and `train` makes the model."""

    def make_module(self) -> dict[str, Any]:
        """Train the module, and return the job's result."""
        options = self._choose_options()
        if self.journey.numbers is Numbers.INT8:
            options["int8"] = True
        options["max_time"] = "90ms" if self.journey.delivery is Delivery.ARDUINO else "0.3ms"
        options |= {"board": self.board, "rate": RATE_HZ, "window": WINDOW, "json": True}
        options["effort"] = 0.2
        logs = self.sensor.write_logs(self.folder / "logs", seed=1)
        return json.loads(self.run("train", logs, **options))

    def make_weights(self, *, ruined: bool = False) -> Path:
        """Train again, and return the image. Wrong labels make the weights `ruined`."""
        logs = self.folder / ("mislabelled" if ruined else "new-logs")
        self.sensor.write_logs(logs, seed=2, mislabelled_share=0.25 if ruined else 0)
        printed = self.run("train", logs, "--for", self.module, first=True, json=True)
        return self.folder / json.loads(printed)["image"]

    def expect_scores(self, recording: Recording) -> np.ndarray:
        """Return a score of 1 for the movement that fills most of each window."""
        middles = recording.labels[WINDOW // 2 : 1 - WINDOW // 2 : self.hop]
        return np.eye(len(CLASSES))[middles]


class ModelProject(Project):
    """The user has trained a network, and `compile` makes the module."""

    def __init__(self, journey: Journey, cli: Cli) -> None:
        super().__init__(journey, cli)
        is_tflite = journey.source in (Source.TFLITE, Source.C_ARRAY)
        self._brings_int8 = is_tflite and journey.numbers is Numbers.INT8
        self._train(seed=1)

    def make_module(self) -> dict[str, Any]:
        """Compile the module, and return the job's result."""
        options = self._choose_options() | self._write_samples()
        options["classes"] = ",".join(CLASSES)
        if self.journey.numbers in (Numbers.INT8, Numbers.MIXED) and not self._brings_int8:
            options["int8"] = True
        if self.journey.input is Input.FEATURES:
            options["features"] = self._write_features()
        if self.journey.source is Source.OBJECT:
            with mock.patch.dict(os.environ, self._cli.environment):
                made = tinymlaas.compile(
                    self._network.to_keras(), self.board, self.folder, **options
                )
            return made.result.model_dump(mode="json")
        model = self._write_model()
        return json.loads(self.run("compile", model, board=self.board, json=True, **options))

    def make_weights(self, *, ruined: bool = False) -> Path:
        """Train again, and return the image. Wrong labels make the weights `ruined`."""
        self._train(seed=2, label_shift=int(ruined))
        image = self.folder / "weights.tmi"
        options = self._write_samples()
        self.run("image", self._write_model(), "--for", self.module, output=image, **options)
        return image

    def expect_scores(self, recording: Recording) -> np.ndarray:
        """Return the latest network's probabilities for each window."""
        return self._network.predict(self._to_inputs(recording.cut_windows(self.hop)))

    def _to_inputs(self, windows: np.ndarray) -> np.ndarray:
        has_features = self.journey.input is Input.FEATURES
        return compute_motion_features(windows, RATE_HZ) if has_features else windows

    def _record_samples(self, seed: int) -> Recording:
        return self.sensor.record(takes=12 if self.journey.long_memory else 45, seed=seed)

    def _train(self, seed: int, label_shift: int = 0) -> None:
        recording = self._record_samples(seed)
        memory = 0.99 if self.journey.long_memory else 0.3
        self._training_inputs = self._to_inputs(recording.cut_windows())
        self._network = Network(
            self._training_inputs,
            (recording.label_windows() + label_shift) % len(CLASSES),
            width=640 if self.journey.numbers is Numbers.COMPRESSED else 16,
            memory=memory if self.journey.input is Input.STATE else 0,
            seed=seed,
        )

    def _write_model(self) -> Path:
        if self.journey.source is Source.OBJECT:  # `image` takes only files
            path = self.folder / "model.keras"
            self._network.to_keras().save(path)
        elif self.journey.source is Source.ONNX:
            path = self.folder / "model.onnx"
            path.write_bytes(self._network.to_onnx())
        else:
            path = self.folder / "model.tflite"
            calibration = self._training_inputs if self._brings_int8 else None
            path.write_bytes(self._network.to_tflite(calibration))
        if self.journey.source is Source.C_ARRAY:
            elements = ", ".join(f"{byte:#04x}" for byte in path.read_bytes())
            path = self.folder / "model_data.cc"
            path.write_text(f"extern const unsigned char g_model[] = {{{elements}}};\n")
        return path

    def _write_samples(self) -> dict[str, Path]:
        """Write the labelled windows that the journey needs; return them by their options."""
        seeds = {}
        if self.journey.numbers is not Numbers.FLOAT and not self._brings_int8:
            seeds["calibration"] = 3
        if not self.journey.long_memory:
            seeds["data"] = 4
        files = {option: self.folder / f"{option}.npz" for option in seeds}
        for option, seed in seeds.items():
            recording = self._record_samples(seed)
            np.savez(files[option], x=recording.cut_windows(), labels=recording.label_windows())
        return files

    def _write_features(self) -> Path:
        keys = {
            "kind": "motion",
            "sample_rate": RATE_HZ,
            "axes": len(AXES),
            "resolution": [each / 4096 for each in self.sensor.units],
            "window": WINDOW,
            "fft": FFT,
        }
        path = self.folder / "features.toml"
        path.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items()))
        return path


def start_project(journey: Journey, cli: Cli) -> ModelProject | RecordingsProject:
    kind = RecordingsProject if journey.source is Source.RECORDINGS else ModelProject
    return kind(journey, cli)
