"""This machine: its processes, tools, files and installed extras."""
