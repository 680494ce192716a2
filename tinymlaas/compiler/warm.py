"""Preloads templates in the sandbox's fork server, so that no compile job has to."""

from tinymlaas.compiler.kernels.common import library, templates

templates.load()
library.library_file_paths()
