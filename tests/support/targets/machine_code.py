"""Assembles a short sequence of instructions."""

from tinymlaas.targets.instructions import decode_thumb


def code(text, decode=decode_thumb):
    return [decode(*line.strip().partition(" ")[::2], 4) for line in text.split(";")]
