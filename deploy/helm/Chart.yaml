# `python -m deploy.generate` sets both versions from pyproject.toml.
apiVersion: v2
name: tinymlaas
description: A farm of TinyML compilers behind one interface
type: application
version: 0.9.0
appVersion: 0.9.0
kubeVersion: ">=1.30.0-0"
