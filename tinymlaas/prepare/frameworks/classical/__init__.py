"""Converts fitted models of scikit-learn, XGBoost, LightGBM and CatBoost to ONNX."""
