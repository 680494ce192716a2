"""Preloads TensorFlow in the sandbox's fork server, so that each Keras job need not import it."""

import importlib.util

from tinymlaas.prepare.frameworks.libraries import import_tensorflow

if importlib.util.find_spec("tensorflow") is not None:
    import_tensorflow()
