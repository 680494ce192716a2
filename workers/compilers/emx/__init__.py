"""emmtrix's emx-onnx-cgen, as a program behind the plugin interface."""
