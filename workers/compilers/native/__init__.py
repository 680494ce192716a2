"""The compiler ``native``: our own, `tinymlaas.compiler`, behind the plugin interface."""
