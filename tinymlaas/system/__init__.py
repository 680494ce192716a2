"""The local machine: its processes, tools, files and installed extras."""
