"""Makes the model that is compiled; on a farm, the pool `prepare` does this work.

`frameworks` converts a model of Keras, PyTorch or scikit-learn, and `training` makes one from
recordings. `quantise` and `compression` then make it small.
A model that can run code when it is loaded, such as a pickle, is converted by the client.
It may use the packages from `compiler` down but `broker`.
"""
