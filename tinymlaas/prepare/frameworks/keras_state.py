"""Turns the state of Keras's layers with ``stateful=True`` into inputs and outputs."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any


class RecurrentState:
    """The state `variables` of a Keras model's recurrent layers, and their `names`."""

    def __init__(self, tf: Any, model: Any) -> None:
        """Find the stateful layers of `model`, also inside wrappers and inner models."""
        self._tf = tf
        self._layers = [
            layer
            for layer in model._flatten_layers()
            if hasattr(layer, "cell") and getattr(layer, "stateful", False)
        ]
        self.names: list[str] = []
        self.variables: list[Any] = []
        for layer in self._layers:
            for number, variable in enumerate(tf.nest.flatten(layer.states)):
                name = f"{layer.name}.{number}"
                while name in self.names:  # inner models may repeat a layer's name
                    name += "_"
                self.names.append(name)
                self.variables.append(variable)

    @contextmanager
    def zeroed(self) -> Iterator[None]:
        """Set the state to zeros, as Keras's ``reset_state`` does, and restore it afterwards."""
        before = [variable.numpy() for variable in self.variables]
        for variable in self.variables:
            variable.assign(self._tf.zeros(variable.shape, variable.dtype))
        try:
            yield
        finally:
            for variable, value in zip(self.variables, before, strict=True):
                variable.assign(value)

    @contextmanager
    def replaced_by(self, tensors: Sequence[Any]) -> Iterator[list[Any]]:
        """Let the layers start from `tensors`; the yielded list then gets their next values."""
        current = list(tensors)
        first = 0
        returned = [layer.return_state for layer in self._layers]
        for layer in self._layers:
            state_slice = slice(first, first + len(self._tf.nest.flatten(layer.states)))
            vars(layer)["call"] = self._wrap_call(layer, current, state_slice)
            layer.stateful = False
            layer.return_state = True
            first = state_slice.stop
        try:
            yield current
        finally:
            for layer, return_state in zip(self._layers, returned, strict=True):
                del vars(layer)["call"]
                layer.stateful = True
                layer.return_state = return_state

    def _wrap_call(self, layer: Any, current: list[Any], state_slice: slice) -> Callable[..., Any]:
        """Return a `call` for `layer` that reads and writes its `state_slice` of `current`."""
        nest = self._tf.nest
        original = layer.call
        returns_state = layer.return_state

        def call(*args: Any, initial_state: Any = None, **kwargs: Any) -> Any:
            if initial_state is None:
                initial_state = nest.pack_sequence_as(layer.states, current[state_slice])
            result = original(*args, initial_state=initial_state, **kwargs)
            current[state_slice] = nest.flatten(list(result[1:]))
            return result if returns_state else result[0]

        return call
