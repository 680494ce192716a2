"""IREE, as a program behind the plugin interface."""
