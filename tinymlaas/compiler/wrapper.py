"""Adds feature extraction, streaming and state around a network that any compiler has built.

The network stays a black box: a function of an arena, with its inputs and outputs at known
offsets. Our steps run before and after it, and keep what they need behind that arena.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from tinymlaas.compiler import placed
from tinymlaas.compiler.emit.source import emit_weights
from tinymlaas.compiler.layers.steps import Program, Step, Value
from tinymlaas.compiler.pipeline import add_stream_and_features
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.module.compiler import ArenaPlan, Compiled, CompileTask, StateRange

# These steps only copy bytes and compute features, so no layer gains from a specialised kernel.
_SWITCHES = replace(placed.SWITCHES, off=placed.SWITCHES.off | {"specialise"})
# `{name}_network` is the step that calls the network, and `{name}_run` the module's new entry.
_GLUE = """
{declarations}
/* The network's status waits behind its part of the arena until the inference has ended. */
void {name}_network(uint8_t *arena) {{
  const int32_t status = {call};
  memcpy(arena + {status}u, &status, sizeof status);
}}

int32_t {name}_run(uint8_t *arena);
int32_t {name}_run(uint8_t *arena) {{
  int32_t status = {entry}(arena);
  if (status == 0) memcpy(&status, arena + {status}u, sizeof status);
  return status;
}}
"""

_SETUP = """
int32_t {name}_setup(uint8_t *arena);
int32_t {name}_setup(uint8_t *arena) {{
  {init}(arena);
  return {network};
}}
"""


def needs_wrapper(task: CompileTask) -> bool:
    """Return whether `task` asks for streaming, state or feature extraction around the network."""
    return task.summary.stream is not None or task.summary.front_end is not None


def wrapper_file_name(name: str) -> str:
    """Return the name of the C file that holds the streaming and feature code of module `name`."""
    return f"{name}_core.c"


def wrap_compiled_network(
    network: Compiled, files: Mapping[str, bytes], task: CompileTask
) -> tuple[Compiled, dict[str, bytes]]:
    """Add the streaming, state and feature code of `task` to a compiled network; return all files.

    `network` and `files` are a compiler's result for ``task.summary.unstreamed()``.

    Raises:
        UnsupportedModel: the network's functions have the module's names, and are object code.
    """
    name = task.name
    stream = task.summary.stream
    network, files = _rename_entry_points(network, files, name)
    # Treat the network as one step with fixed tensors, and compile our own steps around it.
    bare, offsets = _as_single_step_program(network, f"{name}_network")
    status_offset = placed.round_up_to_cache_lines(network.arena.size)
    built = placed.build_around_placed_tensors(
        add_stream_and_features(bare, task.summary, placed=True),
        f"{name}_core_run",
        task.target,
        offsets,
        status_offset + placed.CACHE_LINE,
        switches=_SWITCHES,
        overlap=True,  # whether outputs lie on inputs was up to the network's compiler
    )
    wrapper = built.to_record(task, network.compiler, network.version)
    # Append the C that joins both parts.
    call = f"{network.entry}(arena)"
    if network.stateful and stream is not None and stream.overlaps:
        # Each window is a sample of its own to the model, so its variables begin anew.
        # The status is -2 if that fails.
        call = f"{network.init}(arena) ? -2 : {call}"
    functions = filter(None, (network.entry, network.init))
    source = built.source + _GLUE.format(
        declarations="".join(f"int32_t {function}(uint8_t *arena);\n" for function in functions),
        name=name,
        call=call,
        status=status_offset,
        entry=wrapper.entry,
    )
    init = network.init
    if wrapper.init is not None:
        rest = f"{network.init}(arena)" if network.init else "0"
        source += _SETUP.format(name=name, init=wrapper.init, network=rest)
        init = f"{name}_setup"
    # Describe both parts as one module.
    alignment = max(wrapper.arena.alignment, network.arena.alignment)
    changes = {
        "entry": f"{name}_run",
        "init": init,
        "inputs": wrapper.inputs,
        "outputs": wrapper.outputs,
        "arena": ArenaPlan(size=wrapper.arena.size, alignment=alignment),
        "sources": (*network.sources, wrapper_file_name(name)),
        "cflags": tuple(dict.fromkeys((*network.cflags, *wrapper.cflags))),
        "weight_bytes": network.weight_bytes + wrapper.weight_bytes,
        "stateful": network.stateful or wrapper.stateful,
        "state": _locate_state(network, wrapper),
        "checked_inputs": wrapper.checked_inputs,
        "checks_state": network.checks_state if network.stateful else wrapper.checks_state,
        "notes": (*network.notes, *placed.no_streaming_note(task.summary, network.compiler)),
        "stream": stream,
        "front_end": task.summary.front_end,
    }
    added = {wrapper_file_name(name): source, built.module.weights_file: emit_weights(built.module)}
    encoded = {path: text.encode() for path, text in added.items()}
    return network.model_copy(update=changes), {**files, **encoded}


def _locate_state(network: Compiled, wrapper: Compiled) -> StateRange | None:
    """Return where a wrapped module's state is; None if the network keeps a part of it."""
    if network.stateful or wrapper.state is None:
        return None
    return wrapper.state.model_copy(update={"needs_init": True}) if network.init else wrapper.state


def _rename_entry_points(
    network: Compiled, files: Mapping[str, bytes], name: str
) -> tuple[Compiled, Mapping[str, bytes]]:
    """Free the names ``<name>_run`` and ``<name>_setup``, which firmware calls, for the wrapper."""
    functions = {"entry": network.entry, "init": network.init}
    clashes = {
        key: old for key, old in functions.items() if old in (f"{name}_run", f"{name}_setup")
    }
    if not clashes:
        return network, files
    if network.objects:
        raise UnsupportedModel(
            f"{network.compiler} gives object code with the function {min(clashes.values())}, so "
            "--features, --stream and --state cannot be built around it. Try another --compiler"
        )
    new = {key: f"{name}_net{old.removeprefix(name)}" for key, old in clashes.items()}
    macros = "".join(f"#define {clashes[key]} {new[key]}\n" for key in clashes).encode()
    sources = {path: macros + files[path] for path in network.sources}
    return network.model_copy(update=new), {**files, **sources}


def _as_single_step_program(network: Compiled, function: str) -> tuple[Program, dict[int, int]]:
    """Return a one-step program that calls the compiled network, and its tensors' arena offsets."""
    tensors = dict(enumerate((*network.inputs, *network.outputs)))
    values = {n: Value(t.spec.name, t.spec.shape, t.spec.dtype) for n, t in tensors.items()}
    offsets = {number: tensor.offset for number, tensor in tensors.items()}
    inputs = tuple(range(len(network.inputs)))
    # A model may list one tensor as several outputs.
    first: dict[tuple[object, ...], int] = {}
    outputs = tuple(
        first.setdefault((offsets[n], values[n].nbytes, values[n].dtype), n)
        for n in range(len(inputs), len(tensors))
    )
    call = placed.accelerator_call(function, len(inputs), len(first))
    step = Step(call, inputs, tuple(first.values()), "network")
    return Program(values, (step,), inputs, outputs), offsets
