"""Tests a compiler against the plugin interface: `tinymlaas compilers check`."""
